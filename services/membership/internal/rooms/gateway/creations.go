package gateway

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/jsapi"
)

const (
	// listingDelay is how long the server's list may still lack a new consumer, and how long a creation without a
	// response may still take effect.
	listingDelay = 10 * time.Second
	// lingerTimeout is how long the gateway keeps checking on a deleted consumer whose leader has not been seen to
	// stop. By then the other servers have dropped a server that is paused.
	lingerTimeout = 2 * time.Minute
)

// creationTracker tracks the consumers that may be delivering even though the server's consumer list omits them. These
// are consumers that this node is creating or has just created, and deleted ones that it has not seen stop. The zero
// value is ready to use.
type creationTracker struct {
	mu       sync.Mutex
	owners   map[roomOwner]chan struct{} // closed when the owner's lock is released
	inFlight map[*pendingCreation]struct{}
	unlisted map[bus.RoomID]map[consumerName]unlistedConsumer
}

type roomOwner struct {
	room  bus.RoomID
	owner string
}

type pendingCreation struct {
	room bus.RoomID
	name consumerName
	done chan struct{}
}

type unlistedConsumer struct {
	until      time.Time
	unanswered []sentCreation // requests without a response, each of which may still create the consumer
}

// sentCreation is a request to create a consumer.
type sentCreation struct {
	outcome creationOutcome
	config  *consumerConfig // nil unless it was sent
	until   time.Time       // until when the request can take effect; the tracker sets this
}

// mayAppear reports whether the consumer may still be created.
func (c unlistedConsumer) mayAppear() bool { return len(c.unanswered) > 0 }

// withoutExpiredRequests returns c without the creations that can no longer take effect. Each creation has its own deadline, so that a
// later request does not prolong an earlier one.
func (c unlistedConsumer) withoutExpiredRequests(now time.Time) unlistedConsumer {
	c.unanswered = slices.DeleteFunc(slices.Clone(c.unanswered), func(s sentCreation) bool { return now.After(s.until) })
	return c
}

// lockOwner takes a lock that serializes the consumer creations of one owner in a room. Otherwise parallel requests
// would all pass the quota check. It returns errRateLimit if ctx is canceled while it waits.
func (t *creationTracker) lockOwner(ctx context.Context, room bus.RoomID, owner string) (unlock func(), err error) {
	key := roomOwner{room, owner}
	for {
		t.mu.Lock()
		released, isLocked := t.owners[key]
		if !isLocked {
			released = make(chan struct{})
			setInLazyMap(&t.owners, key, released)
			t.mu.Unlock()
			return func() {
				t.mu.Lock()
				defer t.mu.Unlock()
				delete(t.owners, key)
				close(released)
			}, nil
		}
		t.mu.Unlock()

		select {
		case <-released:
		case <-ctx.Done():
			return nil, errRateLimit
		}
	}
}

// creationOutcome is what is known about a consumer after an attempt to create it.
type creationOutcome int

const (
	notSent     creationOutcome = iota // the gateway itself rejected the request
	gotResponse                        // the consumer may exist, although the server does not list it yet
	noResponse                         // the consumer may still appear later
)

// outcomeOf classifies a consumer CREATE request that ended with err: it was never sent, it got no response and so may
// still take effect, or the server answered it with success or an error.
func outcomeOf(err error) creationOutcome {
	switch _, isRejected := errors.AsType[*jsapi.Error](err); {
	case errors.Is(err, errUnencodable):
		return notSent
	case err != nil && !isRejected:
		return noResponse
	}
	return gotResponse
}

// begin registers that this node is about to ask the server to create a consumer. That matters when a user is removed
// from the room: all of their consumers must be stopped, but the server's list can lack a new one for up to
// listingDelay.
//
// It returns the other consumers that this node is creating in the room. The caller must call finish with the time and
// the outcome of its request.
func (t *creationTracker) begin(room bus.RoomID, name consumerName) (others []consumerName, finish func(time.Time, sentCreation)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for other := range t.inFlight {
		if other.room == room {
			others = append(others, other.name)
		}
	}

	creation := &pendingCreation{room, name, make(chan struct{})}
	setInLazyMap(&t.inFlight, creation, struct{}{})

	return others, func(now time.Time, sent sentCreation) {
		sent.until = now.Add(listingDelay)
		switch sent.outcome {
		case gotResponse: // the consumer may exist, although the server doesn't list it yet
			t.rememberUnlisted(room, name, now, unlistedConsumer{until: sent.until})
		case noResponse:
			// The request may still create the consumer later, so keep the request too.
			t.rememberUnlisted(room, name, now, unlistedConsumer{sent.until, []sentCreation{sent} /* requests without a response */})
		case notSent:
			// The gateway rejected the request itself, so no consumer can exist. Every remembered name has to be
			// checked during a removal, so remembering these would let a member delay theirs with thousands of bad
			// requests.
		}

		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.inFlight, creation)
		close(creation.done)
	}
}

// rememberUnlisted records that a consumer may exist until entry.until, even if the server does not list it. It is then
// still checked when a user is removed from the room.
func (t *creationTracker) rememberUnlisted(room bus.RoomID, name consumerName, now time.Time, entry unlistedConsumer) {
	t.mu.Lock()
	defer t.mu.Unlock()
	roomEntries := t.unlisted[room] // by consumer name; nil if the room has none yet

	// entry replaces any earlier one for this consumer. Carry over the earlier creation requests that got no response
	// and can still take effect.
	entry.unanswered = append(roomEntries[name].withoutExpiredRequests(now).unanswered, entry.unanswered...)

	// Both maps are created on first use, so store the inner one again in case it is new.
	setInLazyMap(&roomEntries, name, entry)
	setInLazyMap(&t.unlisted, room, roomEntries)
}

// forget records that a consumer is gone.
func (t *creationTracker) forget(room bus.RoomID, name consumerName) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.unlisted[room], name)
}

// prune removes the unlisted consumers whose tracking period has ended.
func (t *creationTracker) prune(now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.unlisted, func(_ bus.RoomID, names map[consumerName]unlistedConsumer) bool {
		maps.DeleteFunc(names, func(_ consumerName, c unlistedConsumer) bool { return now.After(c.until) })
		return len(names) == 0
	})
}

// await waits for the consumer creations currently in flight in a room to finish. It then returns the room's consumers
// that may exist without appearing in the server's list.
func (t *creationTracker) await(ctx context.Context, room bus.RoomID, now time.Time) (map[consumerName]unlistedConsumer, error) {
	t.mu.Lock()
	var pending []chan struct{}
	for c := range t.inFlight {
		if c.room == room {
			pending = append(pending, c.done)
		}
	}
	t.mu.Unlock()

	for _, done := range pending {
		select {
		case <-done:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	unlisted := map[consumerName]unlistedConsumer{}
	for name, c := range t.unlisted[room] {
		if !now.After(c.until) {
			unlisted[name] = c.withoutExpiredRequests(now)
		}
	}
	return unlisted, nil
}

// setInLazyMap sets an entry of a map, and makes the map if it is nil.
func setInLazyMap[K comparable, V any](m *map[K]V, key K, value V) {
	if *m == nil {
		*m = map[K]V{}
	}
	(*m)[key] = value
}
