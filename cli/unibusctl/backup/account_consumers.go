package backup

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"unibus.internal/internal/jsapi"
)

// This file decides where the consumers of a restored stream resume.
//
// nats-server does not say which messages are unacknowledged, so a consumer goes back to its ack floor. But the ack floor is 0 until the
// first message is acknowledged, wherever the consumer has started. In that case the start is worked out from the consumer's settings
// and the backup's messages. In doubt the consumer gets too many messages, never too few.

const (
	// maxPendingRestored bounds the messages that a consumer's state lists one by one. The servers send that state to
	// each other in one message.
	maxPendingRestored = 20_000
	// redeliveryDelay is longer than a consumer's new leader waits before it looks for messages that are overdue.
	redeliveryDelay = 3 * time.Second
)

// restoredConsumer is a consumer as nats-server takes it.
type restoredConsumer struct {
	Config json.RawMessage `json:"config"`
	State  restoredState   `json:"state"`

	name string
}

type restoredState struct {
	consumerState
	Pending     map[uint64]pendingMessage `json:"pending,omitempty"`     // by the stream's sequence
	Redelivered map[uint64]uint64         `json:"redelivered,omitempty"` // how often, by the stream's sequence
}

type pendingMessage struct {
	Sequence  uint64 // the consumer's own sequence
	Timestamp int64  // of its delivery
}

// placeConsumers returns the consumers to restore, and records which of them must stay paused until the stream is finished.
func (w *streamWriter) placeConsumers(now time.Time) ([]restoredConsumer, error) {
	all, err := searchStarts(w.consumers(), w.saved, func(each func(entry) error) error { return w.restorer.backup.readMessages(w.saved, each) })
	if err != nil {
		return nil, err
	}
	var placed []restoredConsumer
	for _, s := range all {
		state, doubt := s.state()
		if doubt != "" {
			w.note("consumer %s %s", s.Name, doubt)
		}
		changes := fields{"name": s.Name} // the configuration lacks a name that the server has chosen
		if !s.settings.fitsReplicas(w.saved) {
			changes["num_replicas"] = 0 // as many as the stream
		}
		// Pending messages are delivered with a delay, in which newer values would overtake them.
		if until := now.Add(2 * transferTimeout(w.contents())); len(state.Pending) > 0 && s.settings.PauseUntil.Before(until) {
			changes["pause_until"] = until.UTC()
			w.paused = append(w.paused, s.Name)
		}
		config, err := withFields(s.Config, changes)
		if err != nil {
			return nil, err
		}
		placed = append(placed, restoredConsumer{config, state, s.Name})
	}
	return placed, nil
}

// searchStarts returns a finished search for each consumer. It calls read for the stream's messages only if a search needs them.
func searchStarts(consumers []streamConsumer, of *savedStream, read func(each func(entry) error) error) ([]*startSearch, error) {
	var all, searching []*startSearch
	for _, c := range consumers {
		s := newStartSearch(c, of)
		all = append(all, s)
		if s.needsMessages() {
			searching = append(searching, s)
		}
	}
	if len(searching) == 0 {
		return all, nil
	}
	return all, read(func(e entry) error {
		for _, s := range searching {
			s.add(e)
		}
		return nil
	})
}

func (w *streamWriter) unpauseConsumers(ctx context.Context) error {
	for _, c := range w.consumers() {
		if !slices.Contains(w.paused, c.Name) {
			continue
		}
		until := slices.MaxFunc([]time.Time{time.Now().Add(redeliveryDelay), settingsOf(c.Config).PauseUntil}, time.Time.Compare)
		err := w.client.query(ctx, "CONSUMER.PAUSE."+w.name()+"."+c.Name, fields{"pause_until": until.UTC()}, nil)
		if err != nil && !jsapi.HasErrCode(err, jsapi.CodeConsumerNotFound) {
			return err
		}
	}
	return nil
}

// fitsReplicas reports whether the servers would create the consumer. Its stream may have been scaled, or got another retention.
func (s consumerSettings) fitsReplicas(of *savedStream) bool {
	if s.Replicas == 0 || s.Replicas == of.Replicas {
		return true
	}
	return s.Replicas < of.Replicas && !of.settings.removesConsumed()
}

// startSearch finds the start of one consumer while its stream's messages go by.
type startSearch struct {
	streamConsumer
	settings consumerSettings
	stream   *savedStream

	previous      uint64            // the last message so far
	delivered     sequenceSet       // messages that match the consumer's filter, up to its last delivery
	beforeStart   uint64            // the last message before the consumer's start time
	before        entry             // the last message before the consumer was created, without its contents
	earlier       sequenceSet       // messages that match the filter, from before the consumer was created
	lastBySubject map[string]uint64 // the last of earlier for each subject; nil if not needed, or if there are too many subjects
}

func newStartSearch(c streamConsumer, of *savedStream) *startSearch {
	s := &startSearch{streamConsumer: c, settings: settingsOf(c.Config), stream: of}
	if s.skipsReplacedValues() {
		s.lastBySubject = map[string]uint64{}
	}
	return s
}

// skipsReplacedValues reports whether the consumer starts with the last message of each subject and so skips older ones, and whether the
// backup has the creation time from which these can be worked out.
func (s *startSearch) skipsReplacedValues() bool {
	return s.settings.DeliverPolicy == "last_per_subject" && s.stream.settings.MaxPerSubject != 1 && !s.Created.IsZero()
}

// hasLostStart reports whether the consumer's start is unknown: its saved position is 0, possibly only because its
// first message is unacknowledged.
func (s *startSearch) hasLostStart() bool {
	isKnownToBeUnread := !s.Created.IsZero() && s.Unacknowledged == 0
	return s.State.Delivered.Stream == 0 && !isKnownToBeUnread
}

func (s *startSearch) needsMessages() bool {
	hasFixedStart := s.settings.DeliverPolicy == "all" || s.settings.DeliverPolicy == "by_start_sequence"
	return s.lastBySubject != nil || (s.hasLostStart() && !hasFixedStart)
}

func (s *startSearch) add(e entry) {
	stored := time.Unix(0, e.nanos)
	// After a change of the leader, the times of messages need not ascend. So the search stops at the first message
	// that is not before the start time.
	if stored.Before(s.settings.StartTime) && s.beforeStart == s.previous {
		s.beforeStart = e.seq
	}
	isEarlier := stored.Before(s.Created) && s.before.seq == s.previous
	s.previous = e.seq
	if isEarlier {
		s.before = entry{seq: e.seq, nanos: e.nanos}
	}
	isDelivered := e.seq <= s.Reached.Stream
	isOfInterest := isEarlier || isDelivered
	if !isOfInterest || !s.settings.selects(e.name) {
		return
	}
	if isDelivered {
		s.delivered.add(e.seq)
	}
	if !isEarlier {
		return
	}
	s.earlier.add(e.seq)
	if s.lastBySubject != nil {
		s.lastBySubject[e.name] = e.seq
	}
	if len(s.lastBySubject) > maxPendingRestored {
		s.lastBySubject = nil
	}
}

// isCreationPlaced reports whether the times of the messages show which of them the stream had when the consumer was created. They do
// not in a mirror, whose messages have the times of its origin. Nor do they if an earlier restore has recreated the consumer, which
// shows in messages that are older than their stream.
func (s *startSearch) isCreationPlaced() bool {
	followsRestore := s.before.seq > 0 && time.Unix(0, s.before.nanos).Before(s.stream.Created)
	return !s.Created.IsZero() && s.stream.settings.Mirror == nil && !followsRestore
}

// state returns the state to restore, and a remark if the consumer may get messages from before its start.
func (s *startSearch) state() (state restoredState, doubt string) {
	state.consumerState = s.State
	position := s.State.Delivered.Stream
	if s.hasLostStart() {
		position, doubt = s.findStart()
	}
	position = max(position, excess(s.settings.StartSeq, 1)) // even if the stream has not reached that sequence
	if s.State.Delivered.Consumer == 0 && s.settings.DeliverPolicy != "all" {
		state.AckFloor.Stream = position // so that the next backup knows the start
	}
	state.Delivered.Stream = position
	switch {
	case !s.skipsReplacedValues() || position >= s.earlier.last:
		return state, doubt
	case s.lastBySubject != nil && s.isCreationPlaced():
		return s.skipReplacedValues(state)
	}
	return state, doubtOfReplacedValues
}

const doubtOfReplacedValues = "may also get values that had been replaced when it was made"

// findStart returns the last sequence before the consumer's start.
func (s *startSearch) findStart() (position uint64, doubt string) {
	policy := s.settings.DeliverPolicy
	// nats-server begins with the next message if the start time is yet to come.
	startsInPast := policy == "by_start_time" && (s.Created.IsZero() || s.settings.StartTime.Before(s.Created))
	// The numbers of deliveries and of unacknowledged messages bound the start. Counted back from the last delivery, the consumer's
	// first message is at most all its deliveries away, and at least all its unacknowledged messages.
	earliest := excess(s.delivered.nthLast(excess(s.Reached.Consumer, uint64(s.Redelivered))), 1)
	latest := excess(s.delivered.nthLast(uint64(s.Unacknowledged)), 1)
	switch {
	case policy == "all", policy == "by_start_sequence", s.stream.Messages == 0:
		return 0, ""
	case startsInPast:
		return s.beforeStart, ""
	case s.Created.IsZero():
		return 0, "begins with the first message of the stream, because this backup does not say where it had begun"
	case policy == "last_per_subject":
		return 0, ""
	case !s.isCreationPlaced():
		return earliest, ""
	case policy == "last" && earliest < s.earlier.last:
		position = s.earlier.last - 1
	default:
		position = s.before.seq
	}
	if position > latest { // the clocks of two servers differ
		return earliest, ""
	}
	return position, ""
}

// skipReplacedValues adjusts the state of a consumer that starts with the last message of each subject. nats-server keeps the list of
// these messages only in memory, and cannot restore it. So the messages that the consumer has yet to get are restored as delivered and
// overdue, which makes the server redeliver exactly them.
func (s *startSearch) skipReplacedValues(state restoredState) (restoredState, string) {
	left := slices.DeleteFunc(slices.Sorted(maps.Values(s.lastBySubject)), func(seq uint64) bool { return seq <= state.Delivered.Stream })
	state.Delivered.Stream = left[0] - 1
	state.AckFloor.Stream = left[0] - 1
	if s.earlier.countIn(left[0], s.earlier.last) == uint64(len(left)) {
		return state, ""
	}
	if s.settings.AckPolicy == "none" || s.settings.MaxDeliver == 1 {
		return state, doubtOfReplacedValues
	}
	state.Pending = map[uint64]pendingMessage{}
	for _, seq := range left {
		state.Delivered = sequencePair{Consumer: state.Delivered.Consumer + 1, Stream: seq}
		state.Pending[seq] = pendingMessage{Sequence: state.Delivered.Consumer, Timestamp: int64(time.Second)}
	}
	return state, ""
}
