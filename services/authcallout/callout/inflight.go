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

// add registers a response that approves a login, and that a server may act on within ttl. While the response is in
// flight, a hold keeps changes to the user's access from being confirmed. add calls releaseHold when the response
// expires or is canceled, and then onExpire if it expired.
//
// Call add before sending the response, because the connect event may arrive immediately. The returned function cancels
// this response, but not a later one with the same key.
func (r *inflightResponses) add(key responseKey, releaseHold func(), ttl time.Duration, onExpire func()) (cancel func()) {
	response := &inflightResponse{releaseHold: releaseHold}
	cancel = func() { r.release(key, response) }

	r.mu.Lock()
	replaced := r.byKey[key]
	response.timer = time.AfterFunc(ttl, func() {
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

// remove removes the response registered under key, and returns the function that releases its hold (which delays
// changes to the user's access), which the caller must call. It returns nil if this instance did not send the response
// or the response has expired. If expected is not nil, the entry is removed only if it is that response.
func (r *inflightResponses) remove(key responseKey, expected *inflightResponse) (releaseHold func()) {
	r.mu.Lock()
	defer r.mu.Unlock()

	response := r.byKey[key]
	if response == nil || (expected != nil && response != expected) {
		return nil
	}

	response.timer.Stop()
	if delete(r.byKey, key); len(r.byKey) == 0 {
		r.idle.Broadcast()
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
