package streamio

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"unibus.internal/cli/unibusctl/internal/wording"
	"unibus.internal/internal/jsapi"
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

// SelectConsumers picks the consumers to restore along with the stream's messages up to lastSeq. It leaves out
// transient consumers, which client libraries recreate themselves. unknown has the names of the consumers whose
// position couldn't be read.
func SelectConsumers(list Listing, lastSeq uint64) (kept []Consumer, unknown []string) {
	// list.Missing names the consumers whose state is unknown. Remove the transient ones from that list, or count them
	// if they have no name to look for.
	unknown = slices.Clone(list.Missing)
	unnamedTransients := 0
	for _, c := range list.Consumers {
		settings := jsapi.ConsumerConfigOf(c.Config)
		isDown := c.Name == "" // a consumer whose nodes are down is listed with only its configuration
		switch {
		case settings.IsTransient() && isDown && settings.Name == "":
			// This consumer is in unknown too, but under a server-chosen name that can't be matched.
			unnamedTransients++
		case settings.IsTransient():
			unknown = slices.DeleteFunc(unknown, func(name string) bool { return name == settings.Name })
		case isDown: // already in unknown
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

	// If only the unnamed transient consumers are left in unknown, no position is missing.
	if len(unknown) == unnamedTransients {
		return kept, nil
	}
	slices.Sort(unknown)
	return kept, unknown
}

func (c Consumer) settings() jsapi.ConsumerConfig { return jsapi.ConsumerConfigOf(c.Config) }

// PlanConsumerStates decides where each consumer resumes, and adds a note if it may get messages again. Call it before
// Upload. exactStates has the full states, by consumer name, that the original stream's server has reported, if any.
// read is called only if the stream's messages are needed.
func (w *Writer) PlanConsumerStates(exactStates map[string]jsapi.ConsumerState, read ReadFunc) error {
	// Each search describes one consumer, and has worked out from the messages where that consumer originally started.
	searches, err := searchStarts(&w.Stream, read)
	if err != nil {
		return err
	}

	w.plannedStates = map[string]jsapi.ConsumerState{}
	for _, search := range searches {
		state, warning := search.state()

		// Prefer the exact state. The exception is a derived state with pending messages: it uses them to skip replaced
		// values, which the server's state can't express.
		exact, hasExact := exactStates[search.Name]
		skipsReplacedValues := len(state.Pending) > 0
		if hasExact && search.canUseExactState(exact) && !skipsReplacedValues {
			maps.DeleteFunc(exact.Redelivered, func(seq, _ uint64) bool { return seq > search.Reached.Stream }) // drop redeliveries beyond the last reported delivery
			w.plannedStates[search.Name] = exact
			continue
		}

		// Use the derived state. markStarted keeps it from being all zero, which the servers would treat as no state.
		w.plannedStates[search.Name] = search.markStarted(state)
		if warning != "" {
			w.addNote("consumer %s %s", search.Name, warning)
		}

		// A mirror or source discards messages that it already has, so a rewind is harmless there.
		if search.Unacknowledged > 0 && !search.feedsMirrorOrSource() {
			w.addNote("consumer %s %s", search.Name, search.describeRewind(w.Config))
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

func (w *Writer) hasPendingMessages() bool {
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
			// Reworded takes the message's wording for terminals, and then the older wording that scripts rely on.
			return wording.Reworded("consumer %s is missing from the new copy of the stream",
				"the copy lacks its consumer %s", want.Name).Err()
		}

		// The delivery count must match too, unless a mirror or source reads from the consumer: the server restarts
		// that count.
		got, planned := existing[i], w.plannedStates[want.Name].Delivered
		hasSameDeliveries := got.Delivered.Consumer == planned.Consumer || want.feedsMirrorOrSource()
		if !hasSameDeliveries || !w.isAtPlannedPosition(got.Name, got.Position) {
			return wording.Reworded("consumer %s is at message %d in the new copy of the stream, but should be at message %d",
				"its consumer %s is at message %d in the copy, and should be at %d",
				got.Name, got.Delivered.Stream, planned.Stream).Err()
		}
	}
	return nil
}
