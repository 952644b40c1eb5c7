package streamio

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"unibus.internal/internal/jsapi"
	"unibus.internal/internal/wildcard"
)

// This file decides where the consumers of a restored stream resume.
//
// nats-server does not say which messages are unacknowledged, so a consumer goes back to its ack floor. But the ack floor is 0 until the
// first message is acknowledged, wherever the consumer has started. In that case the start is worked out from the consumer's settings
// and the stream's messages. In doubt the consumer gets too many messages, never too few.

// maxPendingRestored bounds the messages that a consumer's state lists one by one. The servers send that state to
// each other in one message.
const maxPendingRestored = 20_000

// searchStarts returns a finished search for each consumer. It calls read for the stream's messages only if a search needs them.
func searchStarts(of *Stream, read ReadFunc) ([]*startSearch, error) {
	var all, searching []*startSearch
	for _, c := range of.Consumers {
		s := newStartSearch(c, of)
		all = append(all, s)
		if s.needsMessages() {
			searching = append(searching, s)
		}
	}
	if len(searching) == 0 {
		return all, nil
	}
	return all, read(func(e Message) error {
		for _, s := range searching {
			s.add(e)
		}
		return nil
	})
}

// startSearch finds the start of one consumer while its stream's messages go by.
type startSearch struct {
	Consumer
	settings jsapi.ConsumerConfig
	stream   *Stream

	previous      uint64            // the last message so far
	delivered     SequenceSet       // messages that match the consumer's filter, up to its last delivery
	beforeStart   uint64            // the last message before the consumer's start time
	before        Message           // the last message before the consumer was created, without its contents
	earlier       SequenceSet       // messages that match the filter, from before the consumer was created
	lastBySubject map[string]uint64 // the last of earlier for each subject; nil if not needed, or if there are too many subjects
}

func newStartSearch(c Consumer, of *Stream) *startSearch {
	s := &startSearch{Consumer: c, settings: jsapi.ConsumerConfigOf(c.Config), stream: of}
	if s.skipsReplacedValues() {
		s.lastBySubject = map[string]uint64{}
	}
	return s
}

// skipsReplacedValues reports whether the consumer starts with the last message of each subject and so skips older ones, and whether the
// backup has the creation time from which these can be worked out.
func (s *startSearch) skipsReplacedValues() bool {
	return s.settings.DeliverPolicy == "last_per_subject" && s.stream.Config.MaxPerSubject != 1 && !s.Created.IsZero()
}

// hasLostStart reports whether the consumer's start is unknown: its saved position is 0, possibly only because its
// first message is unacknowledged.
func (s *startSearch) hasLostStart() bool {
	isKnownToBeUnread := !s.Created.IsZero() && s.Unacknowledged == 0
	return s.State.Delivered.Stream == 0 && !isKnownToBeUnread
}

func (s *startSearch) needsMessages() bool {
	return s.lastBySubject != nil || (s.hasLostStart() && !s.hasFixedStart())
}

func (s *startSearch) hasFixedStart() bool {
	return s.settings.DeliverPolicy == "all" || s.settings.DeliverPolicy == "by_start_sequence"
}

// markStarted keeps the servers from choosing the consumer's start again. A new replica takes a state of only zeros for no state.
// If it becomes the leader, it applies the deliver policy to the whole stream, and skips messages (nats-server consumer.go,
// setLeader). So such a consumer counts one delivery.
func (s *startSearch) markStarted(state jsapi.ConsumerState) jsapi.ConsumerState {
	if state.Delivered == (jsapi.SequencePair{}) && !s.hasFixedStart() && s.stream.Messages > 0 {
		state.Delivered.Consumer = 1
		state.AckFloor.Consumer = 1
	}
	return state
}

func selects(c jsapi.ConsumerConfig, subject string) bool {
	if len(c.Filters) == 0 {
		return wildcard.Matches(cmp.Or(c.Filter, ">"), subject)
	}
	return slices.ContainsFunc(c.Filters, func(filter string) bool { return wildcard.Matches(filter, subject) })
}

func (s *startSearch) add(e Message) {
	stored := time.Unix(0, e.Nanos)
	// After a change of the leader, the times of messages need not ascend. So the search stops at the first message
	// that is not before the start time.
	if stored.Before(s.settings.StartTime) && s.beforeStart == s.previous {
		s.beforeStart = e.Seq
	}
	isEarlier := stored.Before(s.Created) && s.before.Seq == s.previous
	s.previous = e.Seq
	if isEarlier {
		s.before = Message{Seq: e.Seq, Nanos: e.Nanos}
	}
	isDelivered := e.Seq <= s.Reached.Stream
	isOfInterest := isEarlier || isDelivered
	if !isOfInterest || !selects(s.settings, e.Subject) {
		return
	}
	if isDelivered {
		s.delivered.Add(e.Seq)
	}
	if !isEarlier {
		return
	}
	s.earlier.Add(e.Seq)
	if s.lastBySubject != nil {
		s.lastBySubject[e.Subject] = e.Seq
	}
	if len(s.lastBySubject) > maxPendingRestored {
		s.lastBySubject = nil
	}
}

// isCreationPlaced reports whether the times of the messages show which of them the stream had when the consumer was created. They do
// not in a mirror, whose messages have the times of its origin. Nor do they if an earlier restore has recreated the consumer, which
// shows in messages that are older than their stream.
func (s *startSearch) isCreationPlaced() bool {
	followsRestore := s.before.Seq > 0 && time.Unix(0, s.before.Nanos).Before(s.stream.Created)
	return !s.Created.IsZero() && s.stream.Config.Mirror == nil && !followsRestore
}

// state returns the state to restore, and a remark if the consumer may get messages from before its start.
func (s *startSearch) state() (state jsapi.ConsumerState, doubt string) {
	state.Position = s.State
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
		position = s.before.Seq
	}
	if position > latest { // the clocks of two servers differ
		return earliest, ""
	}
	return position, ""
}

// skipReplacedValues adjusts the state of a consumer that starts with the last message of each subject. nats-server keeps the list of
// these messages only in memory, and cannot restore it. So the messages that the consumer has yet to get are restored as delivered and
// overdue, which makes the server redeliver exactly them.
func (s *startSearch) skipReplacedValues(state jsapi.ConsumerState) (jsapi.ConsumerState, string) {
	left := slices.DeleteFunc(slices.Sorted(maps.Values(s.lastBySubject)), func(seq uint64) bool { return seq <= state.Delivered.Stream })
	state.Delivered.Stream = left[0] - 1
	state.AckFloor.Stream = left[0] - 1
	if s.earlier.CountIn(left[0], s.earlier.last) == uint64(len(left)) {
		return state, ""
	}
	if s.settings.AckPolicy == "none" || s.settings.MaxDeliver == 1 {
		return state, doubtOfReplacedValues
	}
	state.Pending = map[uint64]jsapi.PendingMessage{}
	for _, seq := range left {
		state.Delivered = jsapi.SequencePair{Consumer: state.Delivered.Consumer + 1, Stream: seq}
		state.Pending[seq] = jsapi.PendingMessage{Sequence: state.Delivered.Consumer, Timestamp: int64(time.Second)}
	}
	return state, ""
}
