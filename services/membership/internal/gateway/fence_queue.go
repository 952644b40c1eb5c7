package gateway

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

// This file runs the fences that are due, and knows in which rooms the recorder has to wait for one.

const (
	maxParallelFences = 16
	minFenceBackoff   = 50 * time.Millisecond
	maxFenceBackoff   = 2 * time.Second
)

// fenceRequest asks for a fence that begins after it.
type fenceRequest struct {
	endPulls bool
	blockAt  time.Time // from then on the recorder stores nothing in the room until the fence is done; zero: never
	// isLate says that the removal may be confirmed already. The room then stays blocked even if a leader is silent.
	isLate bool
	done   chan error // gets one result
}

// fenceQueue has the requests that no fence has fulfilled yet.
type fenceQueue struct {
	wake chan struct{}

	mu      sync.Mutex
	pending map[bus.RoomID][]fenceRequest
	running map[bus.RoomID]bool
	// isCurrent says that a fence of every room was requested after the present lease began.
	isCurrent bool
	previous  *access.State // the state at the last change; only HandleChange uses it
}

func newFenceQueue() fenceQueue {
	return fenceQueue{wake: make(chan struct{}, 1), pending: map[bus.RoomID][]fenceRequest{}, running: map[bus.RoomID]bool{}}
}

// add requests a fence, and returns the channel of its result.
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

func isBlocked(requests []fenceRequest, now time.Time) bool {
	return slices.ContainsFunc(requests, func(r fenceRequest) bool { return !r.blockAt.IsZero() && !now.Before(r.blockAt) })
}

func (q *fenceQueue) countBlocked(now time.Time) (rooms int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, requests := range q.pending {
		if isBlocked(requests, now) {
			rooms++
		}
	}
	return rooms
}

// IsFenced reports whether the recorder may store a message in a room: no consumer of the room can deliver it to a user
// whose removal may have been confirmed. Call it under the lease.
func (g *Gateway) IsFenced(room bus.RoomID) bool {
	q := &g.fences
	q.mu.Lock()
	defer q.mu.Unlock()
	g.requestAllFencesLocked()
	requests := q.pending[room]
	return q.isCurrent && (len(requests) == 0 || !isBlocked(requests, g.cfg.Now()))
}

// requestAllFencesLocked requests a fence of every room if a lease has begun. While this node had none, changes were
// confirmed without it, and perhaps without any gateway.
func (g *Gateway) requestAllFencesLocked() {
	if g.fences.isCurrent {
		return
	}
	if _, held := g.cfg.View.Lease(); !held {
		return
	}
	g.fences.isCurrent = true
	state := g.cfg.View.State()
	if state.Level < stream.Level8 { // there are no consumers yet
		return
	}
	for _, room := range state.DurableRooms() {
		if room.Status == bus.RoomActive && !room.Encrypted {
			g.fences.addLocked(room.ID, fenceRequest{endPulls: true, blockAt: state.Now, isLate: true})
		}
	}
}

// runFences starts a worker for each room with requests, until ctx ends.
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

// fenceUntilDone fences a room until it has no requests left.
func (g *Gateway) fenceUntilDone(ctx context.Context, room bus.RoomID, slots chan struct{}) {
	q := &g.fences
	for backoff := minFenceBackoff; ; {
		select {
		case slots <- struct{}{}:
		case <-ctx.Done():
			return
		}
		q.mu.Lock()
		requests := slices.Clone(q.pending[room])
		q.mu.Unlock()
		endPulls := slices.ContainsFunc(requests, func(r fenceRequest) bool { return r.endPulls })
		err := g.fenceRoom(ctx, room, endPulls)
		<-slots
		if ctx.Err() != nil {
			return
		}
		isIdle := q.finish(room, requests, err)
		if err == nil && isBlocked(requests, g.cfg.Now()) {
			g.cfg.OnFenced()
		}
		if isIdle {
			return
		}
		if err == nil {
			backoff = minFenceBackoff
			continue
		}
		g.metrics.fenceFailures.Inc()
		if backoff == minFenceBackoff {
			g.cfg.Log.Warn("a room is not fenced yet", "room", room, "err", err)
		}
		if stream.Pause(ctx, backoff) != nil {
			return
		}
		backoff = min(2*backoff, maxFenceBackoff)
	}
}

// finish ends the requests that a fence has decided, and reports whether the room has none left.
func (q *fenceQueue) finish(room bus.RoomID, requests []fenceRequest, err error) (isIdle bool) {
	if err != nil && !errors.Is(err, errLeaderSilent) {
		return false
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	var retry fenceRequest // for the moment at which the silent server responds again
	for _, r := range requests {
		r.done <- err
		if retry.endPulls = retry.endPulls || r.endPulls; r.isLate {
			retry.blockAt, retry.isLate = r.blockAt, true
		}
	}
	if q.pending[room] = q.pending[room][len(requests):]; err != nil {
		q.addLocked(room, retry)
	}
	if len(q.pending[room]) > 0 {
		return false
	}
	delete(q.pending, room)
	delete(q.running, room)
	return true
}
