package streamio

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/snapshot"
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

	return searches, read(func(m snapshot.Message) error {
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

	previousSeq            uint64      // the last message seen so far
	delivered              SequenceSet // messages that match the consumer's filter, up to its last delivery
	lastSeqBeforeStartTime uint64
	lastBeforeCreation     snapshot.Message  // without its contents
	preexisting            SequenceSet       // messages that match the filter and are older than the consumer
	lastBySubject          map[string]uint64 // the last preexisting message of each subject; nil if not needed, or if there are too many
}

func newStartSearch(c Consumer, original *Stream) *startSearch {
	s := &startSearch{Consumer: c, settings: jsapi.ConsumerConfigOf(c.Config), stream: original}
	if s.isLastPerSubject() {
		s.lastBySubject = map[string]uint64{}
	}
	return s
}

// isLastPerSubject reports whether the consumer started with the last message of each subject, and so skipped older
// ones. It also requires the consumer's creation time, from which the skipped messages are worked out.
func (s *startSearch) isLastPerSubject() bool {
	return s.settings.DeliverPolicy == "last_per_subject" && s.stream.Config.MaxPerSubject != 1 && !s.Created.IsZero()
}

// isStartUnknown reports whether the consumer's start is unknown: its saved position is 0, possibly only because its
// first message is unacknowledged.
func (s *startSearch) isStartUnknown() bool {
	isKnownToBeUnread := !s.Created.IsZero() && s.Unacknowledged == 0
	return s.State.Delivered.Stream == 0 && !isKnownToBeUnread
}

func (s *startSearch) needsMessages() bool {
	return s.lastBySubject != nil || (s.isStartUnknown() && !s.hasFixedStart())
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

// add feeds the stream's next message to the search for where a consumer started. The search collects the messages that
// are older than the consumer, and those that were delivered to it.
func (s *startSearch) add(m snapshot.Message) {
	storedAt := time.Unix(0, m.Nanos)
	// Track the last message before the consumer's start time, and the last before its creation. Timestamps may go
	// backwards after a leader change, so each marker must stop for good at the first message that is too new. With the
	// times 1, 2, 6, 4 and a limit of 5, it stops at the time 2. A marker has stopped once it differs from previousSeq.
	if storedAt.Before(s.settings.StartTime) && s.lastSeqBeforeStartTime == s.previousSeq {
		s.lastSeqBeforeStartTime = m.Seq
	}

	isPreexisting := storedAt.Before(s.Created) && s.lastBeforeCreation.Seq == s.previousSeq
	s.previousSeq = m.Seq
	if isPreexisting {
		s.lastBeforeCreation = snapshot.Message{Seq: m.Seq, Nanos: m.Nanos}
	}

	// Of the messages that match the consumer's filter, record those that were delivered to it, and those that are
	// older than it. Reached is the consumer's last delivery.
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

	// For a last_per_subject consumer, also track each subject's last message. The map is nil for other consumers.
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

// deriveState returns the delivery state with which to restore the consumer, based on its saved position (s.State).
// warning is set if the consumer may get messages from before its original start.
func (s *startSearch) deriveState() (restored jsapi.ConsumerState, warning string) {
	// Start from the saved position, and work out the stream sequence after which the consumer resumes.
	restored.Position = s.State
	resumeAfter := s.State.Delivered.Stream

	// A saved position is rewound to the ack floor. So a consumer that started at message 500, and has acknowledged
	// nothing, is saved as 0. Find its real start, or it would get messages 1 to 499.
	if s.isStartUnknown() {
		resumeAfter, warning = s.findStart()
	}

	// Honor opt_start_seq, even if the stream hasn't reached that sequence.
	resumeAfter = max(resumeAfter, subOrZero(s.settings.StartSeq, 1))

	// If nothing was delivered yet, also put the start into the ack floor, so that the next backup saves it.
	if s.State.Delivered.Consumer == 0 && s.settings.DeliverPolicy != "all" {
		restored.AckFloor.Stream = resumeAfter
	}
	restored.Delivered.Stream = resumeAfter

	// A last_per_subject consumer begins with its initial values: the last message of each subject at the time of its
	// creation. If it hasn't received them all, it should get the rest, but not the older messages that they replaced.
	switch {
	case !s.isLastPerSubject() || resumeAfter >= s.preexisting.last: // another policy, or it has received them all
		return restored, warning
	case s.lastBySubject != nil && s.canLocateCreation(): // we know which messages they are
		return s.withRemainingInitialValues(restored)
	}
	return restored, replacedValuesWarning
}

const replacedValuesWarning = "may also get values that had been replaced when it was made"

// findStart works out where a consumer started, when its saved position doesn't say. It returns the sequence just
// before the consumer's first message, or 0 for the beginning of the stream. warning is set if the start can't be
// determined.
//
// It relies mainly on the deliver policy and the messages' timestamps, and checks the result against the delivery
// counts.
func (s *startSearch) findStart() (position uint64, warning string) {
	policy := s.settings.DeliverPolicy
	// A start time counts only if it was in the past at the consumer's creation. Otherwise nats-server began with the
	// next message.
	startsInPast := policy == "by_start_time" && (s.Created.IsZero() || s.settings.StartTime.Before(s.Created))

	// Count back from the last delivered message to find bounds for the start. Say that this was message 100, after 12
	// deliveries (Reached.Consumer), of which 2 were repeats, and that 4 messages are unacknowledged. The consumer has
	// then received at most 10 messages and at least 4, so it began between 91 and 97. nthLast(n) finds those, and
	// subtracting 1 gives the positions 90 and 96.
	earliestPossible := subOrZero(s.delivered.nthLast(subOrZero(s.Reached.Consumer, uint64(s.Redelivered))), 1)
	latestPossible := subOrZero(s.delivered.nthLast(uint64(s.Unacknowledged)), 1)

	switch {
	case policy == "all", policy == "by_start_sequence", s.stream.Messages == 0:
		return 0, "" // the settings are enough, or there is nothing to skip
	case startsInPast:
		return s.lastSeqBeforeStartTime, ""
	case s.Created.IsZero():
		return 0, "begins with the first message of the stream, because this backup does not say where it had begun"
	case policy == "last_per_subject":
		return 0, "" // the caller works out the initial messages for this policy
	case !s.canLocateCreation(): // the timestamps don't show which messages predate the consumer
		return earliestPossible, ""
	case policy == "last" && earliestPossible < s.preexisting.last:
		// It started with the last matching message that existed at its creation. The counts must allow for that
		// message having been delivered.
		position = s.preexisting.last - 1
	default:
		position = s.lastBeforeCreation.Seq // it started with the first message after its creation
	}

	// If the timestamps contradict the counts, the servers' clocks differ. Prefer duplicates to skipped messages.
	if position > latestPossible {
		return earliestPossible, ""
	}
	return position, ""
}

// withRemainingInitialValues adjusts the state for restoring a last_per_subject consumer. Such a consumer begins with
// its initial values: the last message of each subject at its creation. It should get those that it hasn't received
// yet, but not older messages of the same subjects. The string is a warning if that can't be arranged.
//
// The caller ensures that at least one initial value remains.
func (s *startSearch) withRemainingInitialValues(state jsapi.ConsumerState) (jsapi.ConsumerState, string) {
	// Find the sequences of the remaining initial values, in order.
	remaining := slices.DeleteFunc(slices.Sorted(maps.Values(s.lastBySubject)),
		func(seq uint64) bool { return seq <= state.Delivered.Stream })

	// Move the consumer to just before the first of them.
	state.Delivered.Stream = remaining[0] - 1
	state.AckFloor.Stream = remaining[0] - 1

	// That is enough if no other matching messages lie between them. For example, if 5, 6 and 8 remain, count the
	// messages from 5 to 8. If there are four, then 7 is an outdated value, which must be skipped.
	if s.preexisting.CountIn(remaining[0], s.preexisting.last) == uint64(len(remaining)) {
		return state, ""
	}

	// nats-server keeps the list of initial values only in memory, so it can't be restored. Instead, mark the remaining
	// values as delivered long ago and never acknowledged. The server then redelivers exactly those. This needs a
	// consumer that allows redelivery.
	if s.settings.AckPolicy == "none" || s.settings.MaxDeliver == 1 {
		return state, replacedValuesWarning
	}
	state.Pending = map[uint64]jsapi.PendingMessage{}
	for _, seq := range remaining {
		state.Delivered = jsapi.SequencePair{Consumer: state.Delivered.Consumer + 1, Stream: seq}
		state.Pending[seq] = jsapi.PendingMessage{Sequence: state.Delivered.Consumer, Timestamp: int64(time.Second)} // one second after the Unix epoch
	}
	return state, ""
}
