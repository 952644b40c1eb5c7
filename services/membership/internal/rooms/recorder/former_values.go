package recorder

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/room/history"
)

// This file cleans up state rooms after key changes. The server keeps one value for each sender key and topic. Here, a
// new value also replaces the values that its sender published with earlier keys, as after a key rotation or the
// rebuild of a host. Nothing is deleted before the new value is stored. After a failure, the next value on that topic
// causes another attempt.

const (
	// maxFormerKeys bounds the requests that one value causes.
	maxFormerKeys = 8
	// maxQueuedValues is how many values may wait for replaceFormerValues.
	maxQueuedValues = 1 << 14
	// maxSettledValues bounds the memory for the values that are known to have no predecessor.
	maxSettledValues = 1 << 16
)

// stateValue identifies one value in a state room, which keeps the newest message for each sender key and topic.
type stateValue struct {
	room   bus.RoomID
	sender bus.UserKey
	topic  string
}

// formerValues tracks the values whose predecessors, published with the sender's earlier keys, must be removed.
// Recorder.mu guards seen.
type formerValues struct {
	queue chan stateValue
	seen  map[stateValue]bool // queued or already cleaned up
}

// withFormerValueCleanup wraps onResult so that, once v is stored, the values of the sender's earlier keys are queued
// for removal. A duplicate stores nothing, so it replaces nothing.
func (r *Recorder) withFormerValueCleanup(v stateValue, onResult func(protocol.Recorded)) func(protocol.Recorded) {
	return func(result protocol.Recorded) {
		onResult(result)
		if result.Seq != 0 && !result.Duplicate {
			r.queueFormerValueCleanup(v)
		}
	}
}

// queueFormerValueCleanup is called after v was stored in a state room. If the sender has had earlier keys, it queues v
// so that their values on the same topic are removed. It does not block.
func (r *Recorder) queueFormerValueCleanup(v stateValue) {
	if u, _, _ := r.cfg.View.State().User(v.sender); u.Rotates == nil { // the key didn't replace an earlier one
		return
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	if r.formerValues.seen[v] {
		return
	}
	if len(r.formerValues.seen) >= maxSettledValues {
		clear(r.formerValues.seen)
	}

	select {
	case r.formerValues.queue <- v:
		r.formerValues.seen[v] = true
	default: // the queue is full; the next value on this topic tries again
	}
}

// replaceFormerValues removes outdated values from state rooms, until ctx is canceled. A state room keeps the latest
// value per topic and sender key, so a new value doesn't replace those that the sender published before a key rotation.
// For each queued new value, this removes them.
func (r *Recorder) replaceFormerValues(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case v := <-r.formerValues.queue:
			if err := r.removePredecessors(ctx, v); err != nil {
				r.cfg.Log.Warn("cannot remove the value of a former key yet", "room", v.room, "err", err)
				r.mu.Lock()
				delete(r.formerValues.seen, v) // so that the next value on this topic is queued again
				r.mu.Unlock()
			}
		}
	}
}

// removePredecessors deletes the values that v replaces: those on the same topic from the sender's earlier keys.
func (r *Recorder) removePredecessors(ctx context.Context, v stateValue) error {
	ctx, cancel := context.WithTimeout(ctx, streamTimeout)
	defer cancel()

	for _, key := range formerKeys(r.cfg.View.State(), v.sender) {
		old, err := r.lastBySubject(ctx, v.room, protocol.StoreSubject(v.room, key, v.topic))
		if err != nil {
			return err
		}
		if old == nil {
			continue
		}
		if err := history.Remove(ctx, r.cfg.Conn, v.room, old.Sequence); err != nil {
			return err
		}
	}
	return nil
}

// formerKeys returns the keys that k has replaced through key rotation, newest first, up to maxFormerKeys.
func formerKeys(state access.State, k bus.UserKey) (keys []bus.UserKey) {
	for user, _, _ := state.User(k); user.Rotates != nil && len(keys) < maxFormerKeys; {
		previous, _, _ := state.User(*user.Rotates)
		if previous.RotatedTo == nil || *previous.RotatedTo != user.Key {
			break // the rotation was never finished, so it replaced nothing
		}
		keys = append(keys, previous.Key)
		user = previous
	}
	return keys
}
