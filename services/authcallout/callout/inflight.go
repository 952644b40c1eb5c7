package callout

import (
	"sync"
	"time"
)

// inflightResponses tracks the authorization responses that a server may still act on. Each response keeps a hold on
// its user, which delays the acknowledgement of changes to that user. The hold is released when the server reports the
// connection or the response expires.
type inflightResponses struct {
	mu    sync.Mutex
	byKey map[responseKey]*inflightResponse
	idle  *sync.Cond // signalled when no response is in flight
}

type responseKey struct {
	server string
	client uint64
}

type inflightResponse struct {
	releaseHold func()
	timer       *time.Timer
}

func newInflightResponses() *inflightResponses {
	e := &inflightResponses{byKey: map[responseKey]*inflightResponse{}}
	e.idle = sync.NewCond(&e.mu)
	return e
}

// add registers an authorization response for the duration life; hold is called when the response is removed, and
// expired if that is because of its age. Call add
// before sending, because the connect event may arrive immediately. The returned function removes this response, but
// not a later one with the same key.
func (r *inflightResponses) add(k responseKey, hold func(), life time.Duration, expired func()) (end func()) {
	x := &inflightResponse{releaseHold: hold}
	end = func() { r.release(k, x) }
	r.mu.Lock()
	old := r.byKey[k]
	x.timer = time.AfterFunc(life, func() {
		if r.remove(k, x) != nil {
			hold()
			expired()
		}
	})
	r.byKey[k] = x
	r.mu.Unlock()
	if old != nil { // a second CONNECT on one connection
		old.timer.Stop()
		old.releaseHold()
	}
	return end
}

// remove removes the response registered under k and returns its release function, which the caller must call. It
// returns nil if this instance did not send the response or the response has expired. If only is not nil, the entry is
// removed only if it is that response.
func (r *inflightResponses) remove(k responseKey, only *inflightResponse) (hold func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	x := r.byKey[k]
	if x == nil || (only != nil && x != only) {
		return nil
	}
	x.timer.Stop()
	if delete(r.byKey, k); len(r.byKey) == 0 {
		r.idle.Broadcast()
	}
	return x.releaseHold
}

// release removes a response that no server can act on any more, and stops it from delaying changes to its user.
func (r *inflightResponses) release(k responseKey, only *inflightResponse) {
	if hold := r.remove(k, only); hold != nil {
		hold()
	}
}

// waitIdle blocks until no response is in flight, or until the timeout.
func (r *inflightResponses) waitIdle(timeout time.Duration) {
	timedOut := false
	t := time.AfterFunc(timeout, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		timedOut = true
		r.idle.Broadcast()
	})
	defer t.Stop()
	r.mu.Lock()
	defer r.mu.Unlock()
	for len(r.byKey) > 0 && !timedOut {
		r.idle.Wait()
	}
}
