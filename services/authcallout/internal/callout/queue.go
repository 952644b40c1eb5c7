package callout

import (
	"sync"
	"time"
)

const (
	maxQueuedRequests = 4096
	// backlogAge is how long the oldest request must have waited for the queue to count as overloaded.
	backlogAge = 100 * time.Millisecond
)

// requestQueue holds the requests that wait for a worker. In an overload it hands out the newest first. A client waits for about
// 2 s, including its TLS handshake, so in the order of arrival each answer would come just after its client has left.
type requestQueue struct {
	ready chan struct{} // has one element for each request

	mu   sync.Mutex
	jobs []authJob // oldest first
}

func newRequestQueue() *requestQueue {
	return &requestQueue{ready: make(chan struct{}, maxQueuedRequests)}
}

func (q *requestQueue) depth() int { return len(q.ready) }

// push adds a request. If the queue is full, it drops and returns the oldest one to make room.
func (q *requestQueue) push(job authJob) (dropped authJob, isFull bool) {
	q.mu.Lock()
	defer q.mu.Unlock()

	q.jobs = append(q.jobs, job)
	if len(q.jobs) > maxQueuedRequests {
		return q.removeOldest(), true
	}
	q.ready <- struct{}{} // wake a worker; q.ready holds one element for each queued request
	return authJob{}, false
}

// pop removes and returns the next request to handle. The caller must have received from ready first.
func (q *requestQueue) pop(now time.Time) authJob {
	q.mu.Lock()
	defer q.mu.Unlock()

	// Normally take the oldest request. Also take it if it has waited longer than Deadline, the limit for a reply,
	// because its login must then be closed.
	if age := now.Sub(q.jobs[0].received); age < backlogAge || age > Deadline {
		return q.removeOldest()
	}

	// The queue is overloaded, so take the newest, whose client is most likely still waiting.
	last := len(q.jobs) - 1
	newest := q.jobs[last]
	q.jobs[last] = authJob{}
	q.jobs = q.jobs[:last]
	return newest
}

func (q *requestQueue) removeOldest() authJob {
	oldest := q.jobs[0]
	q.jobs[0] = authJob{}
	q.jobs = q.jobs[1:]
	return oldest
}
