package queues

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/services/membership/internal/rooms/recorder"
)

// This file lists, retries and discards dead letters. A dead letter is open until the nodes have stored a retry or a discard with
// the same number. That message is newer, so retention removes it only after the dead letter. Only a job room can delete the dead
// letter itself at once.

// maxRequestTime limits the work of one request. The client then continues with another request.
const maxRequestTime = 3 * time.Second

// openLetters returns the sequence numbers of a queue's failed jobs whose dead letters are open, that is, neither
// retried nor discarded. It reads them from the topics of the system messages.
func openLetters(ctx context.Context, api serverAPI, id queueID) (map[uint64]bool, error) {
	subjects, err := api.subjects(ctx, id.room, systemSubject(id.room, systemTopic("*", id.name, "*")))
	open := map[uint64]bool{}
	var closed []uint64
	for _, subject := range subjects {
		switch kind, _, seq := parseSystemSubject(id.room, subject); kind {
		case kindDead:
			open[seq] = true
		case kindRetry, kindDiscarded:
			closed = append(closed, seq)
		}
	}

	for _, seq := range closed {
		delete(open, seq)
	}
	return open, err
}

// countOpenLetters returns the number of a queue's dead letters that have been neither retried nor discarded.
func countOpenLetters(ctx context.Context, api serverAPI, id queueID) (int, error) {
	deadCount, err := api.countSubjects(ctx, id.room, systemSubject(id.room, systemTopic(kindDead, id.name, "*")))
	if err != nil || deadCount == 0 {
		return 0, err
	}

	// Any other message about the queue is a retry or a discard. If there is none, all dead letters are open. Otherwise
	// they have to be listed.
	totalCount, err := api.countSubjects(ctx, id.room, systemSubject(id.room, systemTopic("*", id.name, "*")))
	if err != nil || totalCount == deadCount {
		return deadCount, err
	}
	open, err := openLetters(ctx, api, id)
	return len(open), err
}

// deadLetter is a dead letter that the nodes have stored.
type deadLetter struct {
	stream.Message
	origin
	failedSeq uint64 // of the job, or of its retry; it ends the topic
}

// eachOpenLetter calls do for each of a queue's open (neither retried nor discarded) dead letters, until do returns
// false. The parameter after is a sequence number, and only later dead letters are passed. total counts all open dead
// letters.
func (s *Service) eachOpenLetter(
	ctx context.Context, api serverAPI, id queueID, after uint64, do func(deadLetter) (more bool, err error),
) (total int, err error) {
	open, err := openLetters(ctx, api, id)
	if err != nil || len(open) == 0 {
		return 0, err
	}

	filter := systemSubject(id.room, bus.DeadLetterTopics(id.name))
	return len(open), api.scan(ctx, id.room, filter, after+1, func(m stream.Message) (more bool, err error) {
		_, _, seq := parseSystemSubject(id.room, m.Subject)                                            // the sequence number of the failed job
		if room, _, _ := s.cfg.View.State().Room(id.room); !open[seq] || room.Hidden.Has(m.Sequence) { // Hidden: deleted by a user
			return true, nil
		}
		return do(deadLetter{m, originInHeaders(m, seq), seq})
	})
}

// DeadLetters returns up to limit of a queue's open (neither retried nor discarded) dead letters that were stored after
// the sequence number after.
func (s *Service) DeadLetters(ctx context.Context, room bus.RoomID, name string, after uint64, limit int) (bus.DeadLetterList, error) {
	return withQueue(ctx, s, queueID{room, name}, func(api serverAPI, id queueID, _ *jetstream.ConsumerInfo) (bus.DeadLetterList, error) {
		list := bus.DeadLetterList{Room: room, Queue: name, DeadLetters: []bus.DeadLetter{}}
		total, err := s.eachOpenLetter(ctx, api, id, after, func(letter deadLetter) (more bool, err error) {
			if len(list.DeadLetters) == limit { // there are more, so tell the client where to continue
				list.Next = list.DeadLetters[limit-1].Seq
				return false, nil
			}

			deliveries, _ := strconv.Atoi(letter.Header.Get(protocol.DeadLetterDeliveriesHeader)) // the nodes have written it
			list.DeadLetters = append(list.DeadLetters, bus.DeadLetter{
				JobInfo: s.describe(letter.origin, letter.Message), Deliveries: deliveries,
				Reason: letter.Header.Get(protocol.DeadLetterReasonHeader), Omitted: letter.Header.Get(protocol.DeadLetterOmittedHeader),
			})
			return true, nil
		})
		list.Total = total
		return list, err
	})
}

// checkRetry decides whether a job that has failed permanently may run again. letter is its dead letter, the stored
// record of the failure. rejection says why the job may not run, and warning says why it needs the caller's
// confirmation. Both are empty if the retry is fine.
//
// sender is the user who sent the job, or zero if there is no such user. If the user has a new key, the caller passes
// the new key's record, unless the old key was revoked before it was replaced.
func checkRetry(room bus.Room, letter deadLetter, sender record.User) (rejection, warning string) {
	omitted := letter.Header.Get(protocol.DeadLetterOmittedHeader) // the part of the job that didn't fit into the dead letter
	switch {
	case omitted == "payload":
		return "its payload was too large for a dead letter", ""
	// The job's original message was deleted, or the message that failed, which is a different one after a retry.
	case room.Hidden.Has(letter.jobSeq), room.Hidden.Has(letter.failedSeq):
		return "somebody has deleted it", ""
	case letter.sender == bus.SystemKey(): // the cluster sent it, so there is no user to check
	case sender.Status == "":
		return "", "its sender is unknown"
	case sender.RotatedTo != nil: // an old key, so it was revoked and then replaced, as after a theft
		return "", fmt.Sprintf("it comes from a key of %s that was revoked, and may have been stolen", sender.Handle)
	case sender.Status == bus.Revoked:
		return "", fmt.Sprintf("its sender %s is revoked", sender.Handle)
	}

	if omitted != "" {
		return "", "its headers were too many for a dead letter"
	}
	return "", ""
}

// deadLetterRequest is one request to retry or to discard dead letters.
type deadLetterRequest struct {
	*Service
	id        queueID
	kind      string // kindRetry or kindDiscarded
	selection bus.DeadLetterSelection
	guard     Guard
	result    bus.DeadLetterResult
}

// Retry sends the jobs of the selected dead letters to their queue again.
func (s *Service) Retry(ctx context.Context, room bus.RoomID, name string, which bus.DeadLetterSelection, guard Guard) (bus.DeadLetterResult, error) {
	return (&deadLetterRequest{Service: s, id: queueID{room, name}, kind: kindRetry, selection: which, guard: guard}).run(ctx)
}

// Discard closes dead letters without running them.
func (s *Service) Discard(ctx context.Context, room bus.RoomID, name string, which bus.DeadLetterSelection, guard Guard) (bus.DeadLetterResult, error) {
	return (&deadLetterRequest{Service: s, id: queueID{room, name}, kind: kindDiscarded, selection: which, guard: guard}).run(ctx)
}

// run carries out a request to retry or discard a queue's dead letters, the records of permanently failed jobs. It
// scans them oldest first, and handles those that r.selection names.
//
// A long scan takes several requests. If time runs out, the result's After field is the last dead letter scanned, and
// the client passes it back in selection.After. When everything is done, After is 0.
func (r *deadLetterRequest) run(ctx context.Context) (bus.DeadLetterResult, error) {
	r.result = bus.DeadLetterResult{
		Done: []uint64{}, Unconfirmed: []bus.SkippedJob{}, Refused: []bus.SkippedJob{}, After: r.selection.After, Through: r.selection.Through,
	}

	// Skip ahead if only some jobs are selected. A job's number is the sequence of its message, and its dead letter is
	// stored later in the same stream. So the dead letter of job 500 can only come after sequence 500.
	if !r.selection.All {
		r.result.After = max(r.result.After, slices.Min(r.selection.Jobs))
	}

	deadline := r.cfg.Now().Add(maxRequestTime)
	return withQueue(ctx, r.Service, r.id, func(api serverAPI, _ queueID, info *jetstream.ConsumerInfo) (bus.DeadLetterResult, error) {
		if err := r.prepare(ctx, api, info); err != nil {
			return r.result, err
		}

		isOutOfTime, err := r.closeSelectedLetters(ctx, api, deadline)
		if err != nil || isOutOfTime {
			return r.result, err
		}

		// A selected job may not be a dead letter at all, but just be waiting after a nak with a delay. To retry such a
		// job means to run it now.
		if r.kind == kindRetry {
			if err := r.cancelDelays(ctx, api, info); err != nil {
				return r.result, err
			}
		}
		r.result.After = 0 // done
		return r.result, nil
	})
}

// closeSelectedLetters retries or discards the selected dead letters after r.result.After, and advances that position.
// It stops early once the deadline has passed.
func (r *deadLetterRequest) closeSelectedLetters(ctx context.Context, api serverAPI, deadline time.Time) (isOutOfTime bool, err error) {
	_, err = r.eachOpenLetter(ctx, api, r.id, r.result.After, func(letter deadLetter) (more bool, err error) {
		// Through is where the room ended when the scan began. Stop there, or a retried job that fails again would
		// keep the request going.
		if letter.Sequence > r.result.Through {
			return false, nil
		}
		if r.selection.All || slices.Contains(r.selection.Jobs, letter.jobSeq) {
			if err := r.closeLetter(ctx, letter); err != nil {
				return false, err
			}
		}
		r.result.After = letter.Sequence // this dead letter has been scanned
		isOutOfTime = r.cfg.Now().After(deadline)
		return !isOutOfTime, nil
	})
	return isOutOfTime, err
}

// prepare sets Through, the last sequence number that the request covers, unless an earlier request has done so. For a
// retry, it also makes sure that this queue, and no other, will receive the retried jobs.
func (r *deadLetterRequest) prepare(ctx context.Context, api serverAPI, info *jetstream.ConsumerInfo) error {
	if r.result.Through == 0 {
		state, err := api.streamState(ctx, r.id.room)
		if err != nil {
			return err
		}
		r.result.Through = state.LastSeq
	}

	if r.kind != kindRetry {
		return nil
	}
	if err := r.checkOtherQueues(ctx, api); err != nil {
		return err
	}
	return r.addRetryFilter(ctx, api, info)
}

// checkOtherQueues returns an error if the filters of another queue would also select the retries of this queue.
func (r *deadLetterRequest) checkOtherQueues(ctx context.Context, api serverAPI) error {
	ids, err := api.queueIDs(ctx, r.id.room)
	if err != nil {
		return err
	}

	for _, other := range ids {
		info, err := api.consumerInfo(ctx, other)
		if err != nil {
			return err
		}
		if other != r.id && matchesAny(filtersOf(info.Config), retryFilter(r.id.room, r.id.name)) {
			return bus.E(bus.Conflict, "queue %s would run the retries of queue %s too, because its topics match %s",
				other.name, r.id.name, protocol.RetryTopics(r.id.name)).WithHint("unibusctl queue set %s %s --topic TOPIC", r.id.room, other.name)
		}
	}
	return nil
}

// addRetryFilter makes sure that the queue's filters select its retried jobs, and waits until the change is applied.
// Queues created before storage format level 9 lack that filter.
func (r *deadLetterRequest) addRetryFilter(ctx context.Context, api serverAPI, info *jetstream.ConsumerInfo) error {
	filter := retryFilter(r.id.room, r.id.name)
	selectsRetries := func(info *jetstream.ConsumerInfo) bool {
		return slices.ContainsFunc(filtersOf(info.Config), func(f string) bool { return wildcard.Covers(f, filter) })
	}
	if selectsRetries(info) {
		return nil
	}

	config := info.Config
	updated := Filters{config.FilterSubject, config.FilterSubjects, config.Metadata}.WithRetries(r.id.room, r.id.name)
	config.FilterSubject = updated.Subject
	config.FilterSubjects = updated.Subjects
	config.Metadata = updated.Metadata
	if !slices.Contains(config.FilterSubjects, filter) {
		return bus.E(bus.Conflict, "cannot retry jobs in queue %s, because its topics "+
			"partly overlap the retry topics %s", r.id.name, protocol.RetryTopics(r.id.name)).
			WithHint("unibusctl queue set %s %s --topic TOPIC", r.id.room, r.id.name)
	}

	if err := r.guard.run(func() error { return api.update(ctx, r.id, config) }); err != nil {
		return err
	}
	_, err := awaitInfo(ctx, api, r.id, selectsRetries)
	return err
}

// closeLetter retries or discards one dead letter, the record of a permanently failed job. It lists the job in r.result
// as done, refused, or in need of a confirmation that the caller didn't give.
//
// A dead letter is closed by storing a retry or discard message in the room. In a job room (Retention.Jobs), which
// keeps only what is still needed, the dead letter is then deleted too.
func (r *deadLetterRequest) closeLetter(ctx context.Context, letter deadLetter) error {
	state := r.cfg.View.State()
	room, _, _ := state.Room(r.id.room)
	if r.kind == kindRetry {
		switch rejection, warning := checkRetry(room, letter, access.SuccessorOf(state, letter.sender)); {
		case rejection != "":
			r.result.Refused = append(r.result.Refused, bus.SkippedJob{Job: letter.jobSeq, Why: rejection})
			return nil
		case warning != "" && !r.selection.Confirm:
			r.result.Unconfirmed = append(r.result.Unconfirmed, bus.SkippedJob{Job: letter.jobSeq, Why: warning})
			return nil
		}
	}

	// r.guard.run checks the caller's permission again just before the writes.
	return r.guard.run(func() error {
		// A full job room may have no space for a discard message, so skip that and just delete the dead letter. This
		// works only if a newer message follows it (Through is where the room ended when the request began). A room's
		// newest message must stay, because a subscriber that knows its sequence number would wait for it forever.
		if r.kind == kindDiscarded && room.Retention.Jobs && letter.Sequence < r.result.Through {
			return r.recordDoneUnlessErr(letter, r.cfg.Remove(ctx, r.id.room, []uint64{letter.Sequence}))
		}

		// The normal way: store the message, and in a job room delete the dead letter afterwards.
		if err := r.recordDoneUnlessErr(letter, r.publish(ctx, letter)); err != nil || !room.Retention.Jobs {
			return err
		}
		return r.cfg.Remove(ctx, r.id.room, []uint64{letter.Sequence})
	})
}

// recordDoneUnlessErr adds the dead letter's job to the result if err is nil. It returns err.
func (r *deadLetterRequest) recordDoneUnlessErr(l deadLetter, err error) error {
	if err == nil {
		r.result.Done = append(r.result.Done, l.jobSeq)
	}
	return err
}

// publish stores the retry or the discard of a dead letter in the room.
func (r *deadLetterRequest) publish(ctx context.Context, l deadLetter) error {
	switch stored := r.cfg.Publish(ctx, r.id.room, r.closingMessage(l)); {
	case stored.Code == bus.Unavailable: // a plain error, so that the caller tries again
		return fmt.Errorf("job %d: %s", l.jobSeq, stored.Detail)
	case stored.Seq == 0:
		return bus.E(stored.Code, "could not retry job %d, so its dead letter was kept: %s", l.jobSeq, stored.Detail)
	}
	return nil
}

// closingMessage builds the message that closes a dead letter, the record of a failed job. That is either a retry,
// which carries the job again, or a discard, which is just a marker.
//
// Three sequence numbers are involved. Suppose job 7 was retried as message 52, which failed too and got the dead
// letter 60. Then letter.jobSeq is 7, letter.failedSeq is 52, and letter.Sequence is 60.
func (r *deadLetterRequest) closingMessage(letter deadLetter) recorder.Message {
	m := recorder.Message{
		// Both kinds are charged to a made-up sender key, so that they have a rate limit of their own. Both may use the
		// space that a job room reserves for retries.
		RateKey: bus.UserKey{'r', 'e', 't', 'r', 'y'}, Priority: recorder.PriorityRetry,
		Topic: systemTopic(r.kind, r.id.name, strconv.FormatUint(letter.failedSeq, 10)), Header: nats.Header{},
	}
	if r.kind == kindRetry {
		m.Data = letter.Data
		m.Header = jobHeaders(letter.Header)
		m.Header.Set(protocol.DeadLetterTopicHeader, letter.topic)
		m.Header.Set(protocol.DeadLetterSenderHeader, letter.sender.NKey())
		m.Header.Set(protocol.DeadLetterSeqHeader, strconv.FormatUint(letter.jobSeq, 10))
	}

	// A retry and a discard get the same ID, so that only one of two concurrent requests stores its message.
	m.Header.Set(protocol.MessageIDHeader, fmt.Sprint("closed:", letter.Sequence, ":", letter.At.UnixNano()))
	return m
}
