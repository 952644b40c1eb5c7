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

// responseKey identifies a client connection by its server's ID and its client ID.
type responseKey struct {
	server string
	client uint64
}

type inflightResponse struct {
	releaseHold func()
	timer       *time.Timer
}

func newInflightResponses() *inflightResponses {
	r := &inflightResponses{byKey: map[responseKey]*inflightResponse{}}
	r.idle = sync.NewCond(&r.mu)
	return r
}

// add tracks a login approval that is about to be sent, until its server can no longer use it. Meanwhile, a change to
// the user, such as a revocation, must not be confirmed. releaseHold lifts that block, and is called exactly once: if
// ttl passes, if cancel is called, if a newer approval replaces this one, or by whoever removes the entry when the
// server reports the connection. onExpire is called too if ttl passes first.
//
// Call add before sending the approval, because the connect event may arrive immediately. cancel doesn't affect a later
// approval with the same key.
func (r *inflightResponses) add(key responseKey, releaseHold func(), ttl time.Duration, onExpire func()) (cancel func()) {
	response := &inflightResponse{releaseHold: releaseHold}
	cancel = func() { r.release(key, response) }

	r.mu.Lock()
	replaced := r.byKey[key]
	response.timer = time.AfterFunc(ttl, func() {
		// remove returns this same releaseHold, or nil if somebody else has removed the entry and so must call it.
		if r.remove(key, response) != nil {
			releaseHold()
			onExpire()
		}
	})
	r.byKey[key] = response
	r.mu.Unlock()

	if replaced != nil { // the client has sent a second CONNECT on the same connection
		replaced.timer.Stop()
		replaced.releaseHold()
	}
	return cancel
}

// remove stops tracking the login approval for the connection key. If expected is not nil, it does so only if the
// tracked approval is that one.
//
// A tracked approval keeps changes to its user from being confirmed. The caller must call releaseHold to lift that
// block. releaseHold is nil if nothing was removed, for example because the approval has expired or another auth
// service sent it.
func (r *inflightResponses) remove(key responseKey, expected *inflightResponse) (releaseHold func()) {
	r.mu.Lock()
	defer r.mu.Unlock()

	response := r.byKey[key]
	if response == nil || (expected != nil && response != expected) {
		return nil
	}

	response.timer.Stop()
	delete(r.byKey, key)
	if len(r.byKey) == 0 {
		r.idle.Broadcast() // wakes up waitIdle
	}
	return response.releaseHold
}

// release removes a response that no server can act on any more, and stops it from delaying changes to its user.
func (r *inflightResponses) release(key responseKey, expected *inflightResponse) {
	if releaseHold := r.remove(key, expected); releaseHold != nil {
		releaseHold()
	}
}

// waitIdle blocks until no response is in flight, or until the timeout.
func (r *inflightResponses) waitIdle(timeout time.Duration) {
	timedOut := false
	timer := time.AfterFunc(timeout, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		timedOut = true
		r.idle.Broadcast()
	})
	defer timer.Stop()

	r.mu.Lock()
	defer r.mu.Unlock()
	for len(r.byKey) > 0 && !timedOut {
		r.idle.Wait()
	}
}
