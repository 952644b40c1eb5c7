package streamio

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"unibus.internal/internal/natsd/jsapi"
)

// This file decides the delivery state with which each consumer of a stream is restored.

// Consumer is a consumer of the stream that is being copied. Backups store it in this form.
type Consumer struct {
	Name   string          `json:"name"`
	Config json.RawMessage `json:"config"`
	State  jsapi.Position  `json:"state"`

	// The remaining fields are used to work out where the consumer started (see starts.go). Backups from storage format
	// level 9 may lack them.
	Created        time.Time          `json:"created,omitzero"`
	Reached        jsapi.SequencePair `json:"reached,omitzero"` // the last delivery; State is rewound to the ack floor
	Unacknowledged int                `json:"unacknowledged,omitempty"`
	Redelivered    int                `json:"redelivered,omitempty"`
}

// SelectConsumers picks the consumers to restore with a stream whose last restored message is lastSeq, and works out
// their positions. It leaves out transient consumers, which client libraries recreate themselves.
//
// A consumer whose nodes are down has no known position. unknown lists the names of such consumers, unless all of them
// are transient.
func SelectConsumers(list Listing, lastSeq uint64) (kept []Consumer, unknown []string) {
	// Such a consumer can appear twice in list: by name in list.Missing, and in list.Consumers with an empty c.Name and
	// only its configuration. Start with all missing names, and discount those that the configuration shows to be
	// transient.
	unknown = slices.Clone(list.Missing)
	unmatchedTransients := 0
	for _, c := range list.Consumers {
		settings := jsapi.ConsumerConfigOf(c.Config)
		isDown := c.Name == ""
		switch {
		case settings.IsTransient() && isDown && settings.Name == "":
			// The server chose this consumer's name, so the configuration doesn't say which entry of unknown to remove.
			// Count it instead.
			unmatchedTransients++
		case settings.IsTransient(): // the configuration has its name, so remove that
			unknown = slices.DeleteFunc(unknown, func(name string) bool { return name == settings.Name })
		case isDown: // its name stays in unknown
		case slices.ContainsFunc(kept, func(other Consumer) bool { return other.Name == c.Name }): // listed twice
		default:
			state := c.Position

			// The server doesn't say which messages are unacknowledged, so rewind to the ack floor.
			if c.Unacknowledged > 0 {
				state.Delivered = state.AckFloor
			}

			// The consumer may be ahead of the last message that is restored.
			state.Delivered.Stream = min(state.Delivered.Stream, lastSeq)
			state.AckFloor.Stream = min(state.AckFloor.Stream, lastSeq)
			kept = append(kept, Consumer{
				Name: c.Name, Config: c.Config, State: state,
				Created: c.Created, Reached: c.Delivered, Unacknowledged: c.Unacknowledged, Redelivered: c.Redelivered,
			})
		}
	}

	// Each unmatched transient consumer accounts for one name. If they account for all, then no position that matters
	// is missing.
	if len(unknown) == unmatchedTransients {
		return kept, nil
	}
	slices.Sort(unknown)
	return kept, unknown
}

func (c Consumer) settings() jsapi.ConsumerConfig { return jsapi.ConsumerConfigOf(c.Config) }

// PlanConsumerStates decides where each consumer resumes after the restore, and adds a note if it may get messages
// twice. Call it before Upload.
//
// A consumer gets one of two states. The exact state, from exactStates, is what the original server reported, including
// each unacknowledged message. Otherwise a state is derived from the saved position, which is rewound to just before
// the first unacknowledged message. read is called only if deriving a state needs the stream's messages.
func (w *Writer) PlanConsumerStates(exactStates map[string]jsapi.ConsumerState, read ReadFunc) error {
	// Find the message at which each consumer originally started.
	consumers, err := searchStarts(&w.Stream, read)
	if err != nil {
		return err
	}

	w.plannedStates = map[string]jsapi.ConsumerState{}
	for _, consumer := range consumers {
		derived, warning := consumer.deriveState()

		// Prefer the exact state, with one exception. A last_per_subject consumer may still be owed some of its initial
		// messages, and the exact state doesn't say which. The derived state does, by listing them as pending, so that
		// the server redelivers just those.
		exact, hasExact := exactStates[consumer.Name]
		derivedIsBetter := len(derived.Pending) > 0
		if hasExact && consumer.canUseExactState(exact) && !derivedIsBetter {
			maps.DeleteFunc(exact.Redelivered, func(seq, _ uint64) bool { return seq > consumer.Reached.Stream }) // drop redeliveries beyond the last reported delivery
			w.plannedStates[consumer.Name] = exact
			continue
		}

		// Use the derived state. markStarted keeps it from being all zero, which the servers would treat as no state.
		w.plannedStates[consumer.Name] = consumer.markStarted(derived)
		if warning != "" {
			w.addNote("consumer %s %s", consumer.Name, warning)
		}

		// Warn that the rewind repeats messages. A mirror or source discards repeats, so it needs no warning.
		if consumer.Unacknowledged > 0 && !consumer.feedsMirrorOrSource() {
			w.addNote("consumer %s %s", consumer.Name, consumer.describeRewind(w.Config))
		}
	}

	// Older backups don't record when consumers were created, or their unacknowledged messages.
	if slices.ContainsFunc(w.Consumers, func(c Consumer) bool { return c.Created.IsZero() }) {
		w.addNote("this backup does not say which consumers had unacknowledged messages: those come again at once, even if they were delayed")
	}
	return nil
}

// canUseExactState reports whether consumer c can be restored with state, the server's full delivery state, which lists
// each pending message. The state must be self-consistent, and match the counts that c's leader reported. c must have
// unacknowledged messages, but no more than maxPendingRestored.
func (c Consumer) canUseExactState(state jsapi.ConsumerState) bool {
	// Each pending message must lie between the ack floor and the last delivery.
	for seq := range state.Pending {
		if seq <= state.AckFloor.Stream || seq > state.Delivered.Stream {
			return false
		}
	}

	hasSameDeliveries := state.Delivered.Consumer == c.Reached.Consumer && state.Delivered.Stream <= c.Reached.Stream // Reached is the last delivery that the leader reported
	return c.Unacknowledged > 0 && c.Unacknowledged <= maxPendingRestored &&
		len(state.Pending) == c.Unacknowledged && hasSameDeliveries
}

// describeRewind explains to the user which messages c will get again after it is rewound to its ack floor.
func (c Consumer) describeRewind(streamConfig jsapi.StreamConfig) string {
	text := "goes back to its first unacknowledged message"
	hasAcknowledgedLater := c.Reached.Consumer-c.State.AckFloor.Consumer != uint64(c.Unacknowledged)
	if hasAcknowledgedLater && streamConfig.Retention != "workqueue" { // a work queue has removed the acknowledged ones
		text += fmt.Sprintf(", and may get later ones again, up to %d", c.Reached.Stream)
	}
	return text + "; delayed messages come at once, and deliveries count from 1"
}

func (w *Writer) hasUnackedMessages() bool {
	return slices.ContainsFunc(w.Consumers, func(c Consumer) bool { return len(w.plannedStates[c.Name].Pending) > 0 })
}

// isAtPlannedPosition reports whether the named consumer has reached the position that was planned for it. It may be
// further ahead, because a server can skip messages that don't match its filter or that were removed.
func (w *Writer) isAtPlannedPosition(name string, current jsapi.Position) bool {
	planned := w.plannedStates[name].Delivered
	if slices.ContainsFunc(w.Consumers, func(c Consumer) bool { return c.Name == name && c.feedsMirrorOrSource() }) {
		planned = w.plannedStates[name].AckFloor
	}
	return current.Delivered.Stream >= min(planned.Stream, w.LastSeq)
}

// feedsMirrorOrSource reports whether a mirror or source reads from the consumer. nats-server resets such a consumer to
// its ack floor and restarts its delivery count, so only the ack floor shows its position.
func (c Consumer) feedsMirrorOrSource() bool {
	settings := c.settings()
	return settings.Sourcing || settings.AckPolicy == "flow_control"
}

// CheckPositions returns an error unless each of w's consumers is in existing, and is at its planned position. existing
// lists the consumers of the new stream, which must still be paused.
func (w *Writer) CheckPositions(existing []jsapi.ConsumerInfo) error {
	for _, want := range w.Consumers {
		i := slices.IndexFunc(existing, func(c jsapi.ConsumerInfo) bool { return c.Name == want.Name })
		if i < 0 {
			return fmt.Errorf("consumer %s is missing from the new copy of the stream", want.Name)
		}

		// The delivery count must match too, unless a mirror or source reads from the consumer: the server restarts
		// that count.
		got, planned := existing[i], w.plannedStates[want.Name].Delivered
		hasSameDeliveries := got.Delivered.Consumer == planned.Consumer || want.feedsMirrorOrSource()
		if !hasSameDeliveries || !w.isAtPlannedPosition(got.Name, got.Position) {
			return fmt.Errorf("consumer %s is at message %d in the new copy of the stream, but should be at message %d",
				got.Name, got.Delivered.Stream, planned.Stream)
		}
	}
	return nil
}
