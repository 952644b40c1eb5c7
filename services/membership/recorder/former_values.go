package recorder

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/history"
)

// The server keeps one value of a state room for each key and topic. This file makes a new value also replace the values that
// its sender has published with earlier keys, as after a rotation or the rebuild of a host. It deletes nothing before the new
// value is stored. If it fails, the next value of that topic causes another try.

const (
	// maxFormerKeys bounds the requests that one value causes.
	maxFormerKeys = 8
	// maxQueuedValues is how many values may wait for replaceFormerValues.
	maxQueuedValues = 1 << 14
	// maxSettledValues bounds the memory for the values that are known to have no predecessor.
	maxSettledValues = 1 << 16
)

// stateValue names the value of one key and topic.
type stateValue struct {
	room   bus.RoomID
	sender bus.UserKey
	topic  string
}

// formerValues is the work of replaceFormerValues. Recorder.mu guards known.
type formerValues struct {
	queue chan stateValue
	known map[stateValue]bool // queued or settled
}

// notingStoredValue returns onResult, extended by noteStoredValue. A duplicate stores nothing, so it replaces nothing.
func (r *Recorder) notingStoredValue(v stateValue, onResult func(bus.Recorded)) func(bus.Recorded) {
	return func(result bus.Recorded) {
		onResult(result)
		if result.Seq != 0 && !result.Duplicate {
			r.noteStoredValue(v)
		}
	}
}

// noteStoredValue queues a stored value if its sender has had other keys. It does not block.
func (r *Recorder) noteStoredValue(v stateValue) {
	if u, _, _ := r.cfg.View.State().User(v.sender); u.Rotates == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.former.known[v] {
		return
	}
	if len(r.former.known) >= maxSettledValues {
		clear(r.former.known)
	}
	select {
	case r.former.queue <- v:
		r.former.known[v] = true
	default:
	}
}

// replaceFormerValues works on the queue until ctx ends.
func (r *Recorder) replaceFormerValues(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case v := <-r.former.queue:
			if err := r.removePredecessors(ctx, v); err != nil {
				r.cfg.Log.Warn("cannot remove the value of a former key yet", "room", v.room, "err", err)
				r.mu.Lock()
				delete(r.former.known, v)
				r.mu.Unlock()
			}
		}
	}
}

func (r *Recorder) removePredecessors(ctx context.Context, v stateValue) error {
	ctx, cancel := context.WithTimeout(ctx, streamTimeout)
	defer cancel()
	for _, key := range formerKeys(r.cfg.View.State(), v.sender) {
		old, err := r.lastBySubject(ctx, v.room, bus.StoreSubject(v.room, key, v.topic))
		if err == nil && old != nil {
			err = history.Remove(ctx, r.cfg.Conn, v.room, old.Sequence)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// formerKeys returns the newest keys that k has replaced. A rotation that was begun and never finished replaces nothing.
func formerKeys(state access.State, k bus.UserKey) (keys []bus.UserKey) {
	for u, _, _ := state.User(k); u.Rotates != nil && len(keys) < maxFormerKeys; {
		before, _, _ := state.User(*u.Rotates)
		if before.RotatedTo == nil || *before.RotatedTo != u.Key {
			break
		}
		keys = append(keys, before.Key)
		u = before
	}
	return keys
}
