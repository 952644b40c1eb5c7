package streamio

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/jsapi"
)

// This file decides in which state the consumers of a stream are written.

// Consumer is a consumer of an original. Backups store it in this form.
type Consumer struct {
	Name   string          `json:"name"`
	Config json.RawMessage `json:"config"`
	State  jsapi.Position  `json:"state"`

	// The remaining fields tell where the consumer has started: see starts.go. Backups of level 9 may lack them.
	Created        time.Time          `json:"created,omitzero"`
	Reached        jsapi.SequencePair `json:"reached,omitzero"` // the last delivery; State is rewound to the ack floor
	Unacknowledged int                `json:"unacknowledged,omitempty"`
	Redelivered    int                `json:"redelivered,omitempty"`
}

// SelectConsumers returns the consumers to restore with messages up to lastSeq, and the names of those whose position is unknown.
func SelectConsumers(list Listing, lastSeq uint64) (kept []Consumer, unknown []string) {
	unknown = slices.Clone(list.Missing)
	namelessTransient := 0
	for _, c := range list.Consumers {
		settings := jsapi.ConsumerConfigOf(c.Config)
		isDown := c.Name == ""
		switch {
		case settings.IsTransient() && isDown && settings.Name == "":
			namelessTransient++
		case settings.IsTransient():
			unknown = slices.DeleteFunc(unknown, func(name string) bool { return name == settings.Name })
		case isDown:
		case slices.ContainsFunc(kept, func(other Consumer) bool { return other.Name == c.Name }):
		default:
			state := c.Position
			if c.Unacknowledged > 0 { // the server does not say which ones
				state.Delivered = state.AckFloor
			}
			state.Delivered.Stream = min(state.Delivered.Stream, lastSeq)
			state.AckFloor.Stream = min(state.AckFloor.Stream, lastSeq)
			kept = append(kept, Consumer{
				Name: c.Name, Config: c.Config, State: state,
				Created: c.Created, Reached: c.Delivered, Unacknowledged: c.Unacknowledged, Redelivered: c.Redelivered,
			})
		}
	}
	if len(unknown) == namelessTransient {
		return kept, nil
	}
	slices.Sort(unknown)
	return kept, unknown
}

func (c Consumer) settings() jsapi.ConsumerConfig { return jsapi.ConsumerConfigOf(c.Config) }

// PlaceConsumers decides where the consumers go on, and must precede the upload. exact has the states that the original's server has told,
// by name. It calls read only if it needs the messages.
func (w *Writer) PlaceConsumers(exact map[string]jsapi.ConsumerState, read ReadFunc) error {
	searches, err := searchStarts(&w.Stream, read)
	if err != nil {
		return err
	}
	w.states = map[string]jsapi.ConsumerState{}
	for _, s := range searches {
		state, doubt := s.state()
		told, isTold := exact[s.Name]
		skipsValues := len(state.Pending) > 0 // which no told state describes
		if isTold && s.agreesWith(told) && !skipsValues {
			maps.DeleteFunc(told.Redelivered, func(seq, _ uint64) bool { return seq > s.Reached.Stream })
			w.states[s.Name] = told
			continue
		}
		w.states[s.Name] = s.markStarted(state)
		if doubt != "" {
			w.note("consumer %s %s", s.Name, doubt)
		}
		if s.Unacknowledged > 0 && !s.feedsStream() { // a mirror or source drops what it has had
			w.note("consumer %s %s", s.Name, s.describeRewind(w.Config))
		}
	}
	if slices.ContainsFunc(w.Consumers, func(c Consumer) bool { return c.Created.IsZero() }) {
		w.note("this backup does not say which consumers had unacknowledged messages: those come again at once, even if they were delayed")
	}
	return nil
}

// agreesWith reports whether a state is the one that the consumer's leader has reported.
func (c Consumer) agreesWith(s jsapi.ConsumerState) bool {
	for seq := range s.Pending {
		if seq <= s.AckFloor.Stream || seq > s.Delivered.Stream {
			return false
		}
	}
	hasSameDeliveries := s.Delivered.Consumer == c.Reached.Consumer && s.Delivered.Stream <= c.Reached.Stream
	return c.Unacknowledged > 0 && c.Unacknowledged <= maxPendingRestored && len(s.Pending) == c.Unacknowledged && hasSameDeliveries
}

func (c Consumer) describeRewind(of jsapi.StreamConfig) string {
	text := "goes back to its first unacknowledged message"
	hasAcknowledgedLater := c.Reached.Consumer-c.State.AckFloor.Consumer != uint64(c.Unacknowledged)
	if hasAcknowledgedLater && of.Retention != "workqueue" { // a work queue has removed those
		text += fmt.Sprintf(", and may get later ones again, up to %d", c.Reached.Stream)
	}
	return text + "; delayed messages come at once, and deliveries count from 1"
}

func (w *Writer) hasPendingMessages() bool {
	return slices.ContainsFunc(w.Consumers, func(c Consumer) bool { return len(w.states[c.Name].Pending) > 0 })
}

// isPlaced reports whether a consumer of the stream has come as far as it was placed. A server may move it on, past messages that it
// does not select or that are gone.
func (w *Writer) isPlaced(name string, now jsapi.Position) bool {
	placed := w.states[name].Delivered
	if slices.ContainsFunc(w.Consumers, func(c Consumer) bool { return c.Name == name && c.feedsStream() }) {
		placed = w.states[name].AckFloor
	}
	return now.Delivered.Stream >= min(placed.Stream, w.LastSeq)
}

// feedsStream reports whether a mirror or source reads the consumer. nats-server resets such a consumer to its ack floor, and
// restarts its count of deliveries, so only the floor says where it is.
func (c Consumer) feedsStream() bool {
	settings := c.settings()
	return settings.Sourcing || settings.AckPolicy == "flow_control"
}

// CheckPositions returns an error unless each consumer is among those of the paused stream, and where it was placed.
func (w *Writer) CheckPositions(present []jsapi.ConsumerInfo) error {
	for _, want := range w.Consumers {
		i := slices.IndexFunc(present, func(c jsapi.ConsumerInfo) bool { return c.Name == want.Name })
		if i < 0 {
			return term.Reworded("consumer %s is missing from the new copy of the stream",
				"the copy lacks its consumer %s", want.Name).Err()
		}
		c, placed := present[i], w.states[want.Name].Delivered
		hasSameDeliveries := c.Delivered.Consumer == placed.Consumer || want.feedsStream()
		if !hasSameDeliveries || !w.isPlaced(c.Name, c.Position) {
			return term.Reworded("consumer %s is at message %d in the new copy of the stream, but should be at message %d",
				"its consumer %s is at message %d in the copy, and should be at %d", c.Name, c.Delivered.Stream, placed.Stream).Err()
		}
	}
	return nil
}
