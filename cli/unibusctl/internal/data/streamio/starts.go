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
// nats-server doesn't say which messages are unacknowledged, so a consumer is rewound to its ack floor. But the ack
// floor is 0 until the first message is acknowledged, wherever the consumer started. In that case, the start is worked
// out from the consumer's settings and the stream's messages. If in doubt, the consumer gets too many messages rather
// than too few.

// maxPendingRestored limits how many pending messages a restored consumer's state may list. The servers send that state
// to each other in a single message.
const maxPendingRestored = 20_000

// searchStarts works out at which message each of the stream's consumers started, so that a restored consumer doesn't
// get older ones. It returns one finished search per consumer. It calls read for the stream's messages only if a search
// needs them.
func searchStarts(original *Stream, read ReadFunc) ([]*startSearch, error) {
	var searches, needMessages []*startSearch
	for _, c := range original.Consumers {
		s := newStartSearch(c, original)
		searches = append(searches, s)
		if s.needsMessages() {
			needMessages = append(needMessages, s)
		}
	}
	if len(needMessages) == 0 {
		return searches, nil
	}

	return searches, read(func(m Message) error {
		for _, s := range needMessages {
			s.add(m)
		}
		return nil
	})
}

// startSearch works out where one consumer started, by looking at its stream's messages in order.
type startSearch struct {
	Consumer
	settings jsapi.ConsumerConfig
	stream   *Stream

	previousSeq         uint64      // the last message seen so far
	delivered           SequenceSet // messages that match the consumer's filter, up to its last delivery
	lastBeforeStartTime uint64
	lastBeforeCreation  Message           // without its contents
	preexisting         SequenceSet       // messages that match the filter and are older than the consumer
	lastBySubject       map[string]uint64 // the last preexisting message of each subject; nil if not needed, or if there are too many
}

func newStartSearch(c Consumer, original *Stream) *startSearch {
	s := &startSearch{Consumer: c, settings: jsapi.ConsumerConfigOf(c.Config), stream: original}
	if s.skipsReplacedValues() {
		s.lastBySubject = map[string]uint64{}
	}
	return s
}

// skipsReplacedValues reports whether the consumer started with the last message of each subject, and so skipped older
// ones. It also requires the consumer's creation time, from which the skipped messages are worked out.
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

// hasFixedStart reports whether the consumer's start follows from its settings alone.
func (s *startSearch) hasFixedStart() bool {
	return s.settings.DeliverPolicy == "all" || s.settings.DeliverPolicy == "by_start_sequence"
}

// markStarted returns state with one delivery counted, if the servers might otherwise choose the consumer's start
// again. A new replica treats an all-zero state as no state. If it becomes the leader, it applies the deliver policy to
// the whole stream, and skips messages (see setLeader in nats-server's consumer.go).
func (s *startSearch) markStarted(state jsapi.ConsumerState) jsapi.ConsumerState {
	if state.Delivered == (jsapi.SequencePair{}) && !s.hasFixedStart() && s.stream.Messages > 0 {
		state.Delivered.Consumer = 1
		state.AckFloor.Consumer = 1
	}
	return state
}

// matchesFilter reports whether a consumer's filters match subject.
func matchesFilter(c jsapi.ConsumerConfig, subject string) bool {
	if len(c.Filters) == 0 {
		return wildcard.Matches(cmp.Or(c.Filter, ">"), subject)
	}
	return slices.ContainsFunc(c.Filters, func(filter string) bool { return wildcard.Matches(filter, subject) })
}

// add updates the search with the stream's next message.
func (s *startSearch) add(m Message) {
	storedAt := time.Unix(0, m.Nanos)
	// Timestamps may go backwards after a leader change. So lastBeforeStartTime and lastBeforeCreation advance only
	// while they still point at the previous message, that is, while every message so far was before the time in
	// question.
	if storedAt.Before(s.settings.StartTime) && s.lastBeforeStartTime == s.previousSeq {
		s.lastBeforeStartTime = m.Seq
	}

	isPreexisting := storedAt.Before(s.Created) && s.lastBeforeCreation.Seq == s.previousSeq
	s.previousSeq = m.Seq
	if isPreexisting {
		s.lastBeforeCreation = Message{Seq: m.Seq, Nanos: m.Nanos}
	}

	// Of the messages that match the consumer's filter, record those that it has been delivered, and those that predate
	// it.
	isDelivered := m.Seq <= s.Reached.Stream
	isRelevant := isPreexisting || isDelivered
	if !isRelevant || !matchesFilter(s.settings, m.Subject) {
		return
	}
	if isDelivered {
		s.delivered.Add(m.Seq)
	}

	if !isPreexisting {
		return
	}
	s.preexisting.Add(m.Seq)
	if s.lastBySubject != nil {
		s.lastBySubject[m.Subject] = m.Seq
	}
	if len(s.lastBySubject) > maxPendingRestored { // too many to restore as pending messages
		s.lastBySubject = nil
	}
}

// canLocateCreation reports whether the messages' timestamps show which of them existed when the consumer was created.
// They don't in a mirror, whose messages keep their origin's timestamps. Nor do they if an earlier restore recreated
// the consumer, which shows in messages that are older than their stream.
func (s *startSearch) canLocateCreation() bool {
	wasRestored := s.lastBeforeCreation.Seq > 0 && time.Unix(0, s.lastBeforeCreation.Nanos).Before(s.stream.Created)
	return !s.Created.IsZero() && s.stream.Config.Mirror == nil && !wasRestored
}

// state returns the delivery state with which to restore the consumer. warning is set if the consumer may get messages
// from before its original start.
func (s *startSearch) state() (restoredState jsapi.ConsumerState, warning string) {
	restoredState.Position = s.State
	position := s.State.Delivered.Stream
	if s.hasLostStart() { // the saved position is 0, which may only mean that its first message is unacknowledged
		position, warning = s.findStart()
	}

	// Honor opt_start_seq, even if the stream hasn't reached that sequence.
	position = max(position, subOrZero(s.settings.StartSeq, 1))
	if s.State.Delivered.Consumer == 0 && s.settings.DeliverPolicy != "all" {
		restoredState.AckFloor.Stream = position // nothing was delivered yet; let the next backup know the start
	}
	restoredState.Delivered.Stream = position

	// A last_per_subject consumer may not have received all of its initial values (the last message of each subject at
	// its creation) yet.
	switch {
	case !s.skipsReplacedValues() || position >= s.preexisting.last: // another policy, or it has received them all
		return restoredState, warning
	case s.lastBySubject != nil && s.canLocateCreation(): // the initial values are known
		return s.skipReplacedValues(restoredState)
	}
	return restoredState, replacedValuesWarning
}

const replacedValuesWarning = "may also get values that had been replaced when it was made"

// findStart works out where a consumer started when its saved state doesn't say. It returns the last sequence before
// that start, which is 0 for the beginning of the stream. warning is set if the start can't be determined.
func (s *startSearch) findStart() (position uint64, warning string) {
	policy := s.settings.DeliverPolicy
	// If the start time was still in the future at creation, nats-server began with the next message instead.
	startsInPast := policy == "by_start_time" && (s.Created.IsZero() || s.settings.StartTime.Before(s.Created))

	// Counting back from the last delivery gives bounds for the start. The consumer's first message is at most its
	// number of first deliveries (Reached.Consumer minus redeliveries) back, and at least its number of unacknowledged
	// messages. Both bounds are the sequence just before that message.
	earliest := subOrZero(s.delivered.nthLast(subOrZero(s.Reached.Consumer, uint64(s.Redelivered))), 1)
	latest := subOrZero(s.delivered.nthLast(uint64(s.Unacknowledged)), 1)

	switch {
	case policy == "all", policy == "by_start_sequence", s.stream.Messages == 0:
		return 0, "" // the settings are enough, or there is nothing to skip
	case startsInPast:
		return s.lastBeforeStartTime, ""
	case s.Created.IsZero():
		return 0, "begins with the first message of the stream, because this backup does not say where it had begun"
	case policy == "last_per_subject":
		return 0, "" // skipReplacedValues adjusts this
	case !s.canLocateCreation(): // the timestamps don't show which messages predate the consumer
		return earliest, ""
	case policy == "last" && earliest < s.preexisting.last:
		position = s.preexisting.last - 1 // it started with the last message that existed at its creation
	default:
		position = s.lastBeforeCreation.Seq // it started with the first message after its creation
	}

	// If the timestamps contradict the counts, the servers' clocks differ. Prefer duplicates to skipped messages.
	if position > latest {
		return earliest, ""
	}
	return position, ""
}

// skipReplacedValues adjusts the state with which a last_per_subject consumer is restored. Such a consumer starts with
// initial values: the last message of each subject when it was created. It should get only those that it hasn't
// received yet, and not the older messages that they replaced. The result includes a warning if it may get replaced
// values too.
func (s *startSearch) skipReplacedValues(state jsapi.ConsumerState) (jsapi.ConsumerState, string) {
	undelivered := slices.DeleteFunc(slices.Sorted(maps.Values(s.lastBySubject)),
		func(seq uint64) bool { return seq <= state.Delivered.Stream })

	// Move the consumer to just before the first undelivered value. That is enough if no replaced value lies among the
	// rest.
	state.Delivered.Stream = undelivered[0] - 1
	state.AckFloor.Stream = undelivered[0] - 1
	if s.preexisting.CountIn(undelivered[0], s.preexisting.last) == uint64(len(undelivered)) {
		return state, ""
	}

	// nats-server keeps the list of initial values only in memory, and can't restore it. So restore them as delivered
	// and long overdue, which makes the server redeliver exactly those messages. That only works if the consumer allows
	// redelivery.
	if s.settings.AckPolicy == "none" || s.settings.MaxDeliver == 1 {
		return state, replacedValuesWarning
	}
	state.Pending = map[uint64]jsapi.PendingMessage{}
	for _, seq := range undelivered {
		state.Delivered = jsapi.SequencePair{Consumer: state.Delivered.Consumer + 1, Stream: seq}
		state.Pending[seq] = jsapi.PendingMessage{Sequence: state.Delivered.Consumer, Timestamp: int64(time.Second)} // one second after the Unix epoch
	}
	return state, ""
}
