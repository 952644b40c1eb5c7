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

// push adds a request. If the queue is full, the oldest one makes room for it.
func (q *requestQueue) push(j authJob) (dropped authJob, isFull bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.jobs = append(q.jobs, j)
	if len(q.jobs) > maxQueuedRequests {
		return q.removeOldest(), true
	}
	q.ready <- struct{}{}
	return authJob{}, false
}

// pop returns the next request, for a caller that has received from ready. One that is past its Deadline goes first, because its
// login is now to be closed.
func (q *requestQueue) pop(now time.Time) authJob {
	q.mu.Lock()
	defer q.mu.Unlock()
	if age := now.Sub(q.jobs[0].received); age < backlogAge || age > Deadline {
		return q.removeOldest()
	}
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
