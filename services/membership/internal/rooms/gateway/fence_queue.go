package gateway

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/tick"
)

// This file runs the queued fences, which stop a room's deliveries to users who have lost access. It also tracks the
// rooms in which the recorder must wait for a fence.

const (
	maxParallelFences = 16
	minFenceBackoff   = 50 * time.Millisecond
	maxFenceBackoff   = 2 * time.Second
)

// fenceRequest is a request to fence a room, that is, to stop its deliveries to users who have lost access. Only a
// fence that starts after the request was made satisfies it.
type fenceRequest struct {
	cancelPulls   bool      // also cancel the pulls that are waiting at shared consumers
	stopStoringAt time.Time // from then on the recorder stores nothing in the room until the fence is done; zero: never
	// mayBeConfirmed means that the user's removal may already have been confirmed. The recorder then stays blocked from
	// storing in the room even if the fence fails because a consumer's leader does not respond.
	mayBeConfirmed bool
	done           chan error // gets one result
}

// fenceQueue holds, for each room, the outstanding requests to stop deliveries to users who have lost access (to fence
// the room).
type fenceQueue struct {
	wake chan struct{}

	mu      sync.Mutex
	pending map[bus.RoomID][]fenceRequest
	running map[bus.RoomID]bool
	// allRoomsQueued is set once every room has been queued for fencing since the View last acquired its lease.
	allRoomsQueued bool
	previousState  *access.State  // the state at the last change; only HandleChange uses it
	repeats        repeatDetector // only HandleChange uses it
}

func newFenceQueue() fenceQueue {
	return fenceQueue{wake: make(chan struct{}, 1), pending: map[bus.RoomID][]fenceRequest{}, running: map[bus.RoomID]bool{}}
}

// add queues a request to stop a room's deliveries to users who have lost access. It returns the channel that receives
// the result.
func (q *fenceQueue) add(room bus.RoomID, r fenceRequest) <-chan error {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.addLocked(room, r)
}

func (q *fenceQueue) addLocked(room bus.RoomID, r fenceRequest) <-chan error {
	r.done = make(chan error, 1)
	q.pending[room] = append(q.pending[room], r)
	notify(q.wake)
	return r.done
}

func notify(ch chan struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// blocksRecorder reports whether any of the requests forbids storing messages in its room at this time.
func blocksRecorder(requests []fenceRequest, now time.Time) bool {
	return slices.ContainsFunc(requests, func(r fenceRequest) bool { return !r.stopStoringAt.IsZero() && !now.Before(r.stopStoringAt) })
}

// countBlocked returns the number of rooms in which storing messages is paused until deliveries to removed users have
// been stopped.
func (q *fenceQueue) countBlocked(now time.Time) (rooms int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, requests := range q.pending {
		if blocksRecorder(requests, now) {
			rooms++
		}
	}
	return rooms
}

// IsFenced reports whether it is safe to store a new message in a room. "Fenced" means that removed users are shut out:
// the room's consumers have been checked, and none can deliver to a user whose removal may have been reported as
// complete. The result is valid only while this node holds its lease, the guarantee that its access records are
// current.
func (g *Gateway) IsFenced(room bus.RoomID) bool {
	q := &g.fences
	q.mu.Lock()
	defer q.mu.Unlock()

	// A node that has just got its lease may have missed removals, so it must check every room once. Queue those checks
	// now, if nobody has yet.
	g.requestAllFencesLocked()

	// A pending check blocks storing only once its deadline has passed. Until then, the removal is still waiting for
	// this node.
	requests := q.pending[room]
	return q.allRoomsQueued && (len(requests) == 0 || !blocksRecorder(requests, g.cfg.Now()))
}

// requestAllFencesLocked queues a "fence" for every room: a check that stops the consumers of users who have lost
// access. That is needed each time this node gets its lease back. Without a lease, it wasn't waited for when users were
// removed, and it can't assume that another node stopped their consumers.
//
// The caller must hold g.fences.mu.
func (g *Gateway) requestAllFencesLocked() {
	if g.fences.allRoomsQueued { // already done for this lease; the flag is cleared when the lease is lost
		return
	}
	if _, held := g.cfg.View.Lease(); !held {
		return
	}

	g.fences.allRoomsQueued = true
	state := g.cfg.View.State()

	// A removal may already have been confirmed, so each room stops storing messages right now, until its fence has
	// succeeded. The fence also cancels the pull requests that a removed user may have waiting at shared consumers.
	for _, room := range state.DurableRooms() {
		if room.Status == bus.RoomActive && !room.Encrypted {
			g.fences.addLocked(room.ID, fenceRequest{cancelPulls: true, stopStoringAt: state.Now, mayBeConfirmed: true})
		}
	}
}

// runFences processes the queue of requests to stop deliveries to removed users, until ctx is canceled. It starts one
// worker for each room that has requests.
func (g *Gateway) runFences(ctx context.Context) {
	q := &g.fences
	slots := make(chan struct{}, maxParallelFences)
	var workers sync.WaitGroup
	defer workers.Wait()

	for {
		q.mu.Lock()
		g.requestAllFencesLocked()
		for room := range q.pending {
			if !q.running[room] {
				q.running[room] = true
				workers.Go(func() { g.fenceUntilDone(ctx, room, slots) })
			}
		}
		q.mu.Unlock()

		select {
		case <-ctx.Done():
			return
		case <-q.wake:
		}
	}
}

// fenceUntilDone stops a room's deliveries to users who have lost access (fences it), and repeats that until the room
// has no queued requests left. It backs off after failures. slots limits how many rooms are processed concurrently.
func (g *Gateway) fenceUntilDone(ctx context.Context, room bus.RoomID, slots chan struct{}) {
	q := &g.fences
	for backoff := minFenceBackoff; ; {
		select {
		case slots <- struct{}{}:
		case <-ctx.Done():
			return
		}

		// One pass serves all the requests that were queued before it began.
		q.mu.Lock()
		requests := slices.Clone(q.pending[room])
		q.mu.Unlock()
		cancelPulls := slices.ContainsFunc(requests, func(r fenceRequest) bool { return r.cancelPulls })
		err := g.fenceRoom(ctx, room, cancelPulls)
		<-slots
		if ctx.Err() != nil {
			return
		}

		isIdle := q.finish(room, requests, err)
		if err == nil && blocksRecorder(requests, g.cfg.Now()) {
			g.cfg.OnFenced() // the recorder can store messages again
		}
		if isIdle {
			return
		}
		if err == nil {
			backoff = minFenceBackoff
			continue
		}

		g.metrics.fenceFailures.Inc()
		if backoff == minFenceBackoff { // log only the first failure
			g.cfg.Log.Warn("a room is not fenced yet", "room", room, "err", err)
		}
		if tick.Pause(ctx, backoff) != nil {
			return
		}
		backoff = min(2*backoff, maxFenceBackoff)
	}
}

// finish handles the result of one attempt to fence a room, that is, to stop its deliveries to removed users. requests
// are the queued requests that the attempt covered. It returns true if the room has no requests left. What happens
// depends on err:
//   - nil: the requests are told of the success, and removed.
//   - errLeaderSilent: the leader of a consumer doesn't respond, which can last. The requests are told of the failure
//     at once, so that their removals fail instead of blocking the room. One new request replaces them, to fence the
//     room when the leader is back.
//   - anything else: the requests stay queued for the next attempt.
func (q *fenceQueue) finish(room bus.RoomID, requests []fenceRequest, err error) (isIdle bool) {
	if err != nil && !errors.Is(err, errLeaderSilent) {
		return false
	}

	q.mu.Lock()
	defer q.mu.Unlock()
	var retry fenceRequest // combines the requests, in case a retry is needed
	for _, r := range requests {
		r.done <- err
		retry.cancelPulls = retry.cancelPulls || r.cancelPulls

		// Normally the retry doesn't stop the room from storing messages. But this removal may have been reported as
		// complete despite the failure, so the room must stay blocked.
		if r.mayBeConfirmed {
			retry.stopStoringAt = r.stopStoringAt
			retry.mayBeConfirmed = true
		}
	}

	q.pending[room] = q.pending[room][len(requests):] // requests are the oldest entries of the queue
	if err != nil {
		q.addLocked(room, retry)
	}

	if len(q.pending[room]) > 0 {
		return false
	}
	delete(q.pending, room)
	delete(q.running, room)
	return true
}
