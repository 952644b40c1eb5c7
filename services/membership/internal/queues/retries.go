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
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
	"unibus.internal/internal/wildcard"
	"unibus.internal/services/membership/recorder"
)

// This file lists, retries and discards dead letters. A dead letter is open until the nodes have stored a retry or a discard with
// the same number. That message is newer, so retention removes it only after the dead letter. Only a job room can delete the dead
// letter itself at once.

// maxRepairTime limits the work of one request. The client then continues with another request.
const maxRepairTime = 3 * time.Second

// openLetters returns the numbers that end the topics of a queue's open dead letters.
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

// countOpenLetters returns the number of a queue's open dead letters. It lists them only if some may have been
// retried or discarded.
func countOpenLetters(ctx context.Context, api serverAPI, id queueID) (int, error) {
	dead, err := api.countSubjects(ctx, id.room, systemSubject(id.room, systemTopic(kindDead, id.name, "*")))
	if err != nil || dead == 0 {
		return 0, err
	}
	all, err := api.countSubjects(ctx, id.room, systemSubject(id.room, systemTopic("*", id.name, "*")))
	if err != nil || all == dead {
		return dead, err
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

// eachOpenLetter calls do with a queue's open dead letters that were stored after a sequence number, until do wants no more. It
// returns the number of all open ones.
func (s *Service) eachOpenLetter(
	ctx context.Context, api serverAPI, id queueID, after uint64, do func(deadLetter) (more bool, err error),
) (total int, err error) {
	open, err := openLetters(ctx, api, id)
	if err != nil || len(open) == 0 {
		return 0, err
	}
	filter := systemSubject(id.room, bus.DeadLetterTopics(id.name))
	return len(open), api.scan(ctx, id.room, filter, after+1, func(m stream.Message) (more bool, err error) {
		_, _, seq := parseSystemSubject(id.room, m.Subject)
		if room, _, _ := s.cfg.View.State().Room(id.room); !open[seq] || room.Hidden.Has(m.Sequence) {
			return true, nil
		}
		return do(deadLetter{m, originInHeaders(m, seq), seq})
	})
}

// DeadLetters returns up to limit open dead letters of a queue that were stored after a sequence number.
func (s *Service) DeadLetters(ctx context.Context, room bus.RoomID, name string, after uint64, limit int) (bus.DeadLetterList, error) {
	return withQueue(ctx, s, queueID{room, name}, func(api serverAPI, id queueID, _ *jetstream.ConsumerInfo) (bus.DeadLetterList, error) {
		out := bus.DeadLetterList{Room: room, Queue: name, DeadLetters: []bus.DeadLetter{}}
		total, err := s.eachOpenLetter(ctx, api, id, after, func(l deadLetter) (more bool, err error) {
			if len(out.DeadLetters) == limit {
				out.Next = out.DeadLetters[limit-1].Seq
				return false, nil
			}
			deliveries, _ := strconv.Atoi(l.Header.Get(bus.DeadLetterDeliveriesHeader)) // the nodes have written it
			out.DeadLetters = append(out.DeadLetters, bus.DeadLetter{
				JobInfo: s.describe(l.origin, l.Message), Deliveries: deliveries,
				Reason: l.Header.Get(bus.DeadLetterReasonHeader), Omitted: l.Header.Get(bus.DeadLetterOmittedHeader),
			})
			return true, nil
		})
		out.Total = total
		return out, err
	})
}

// judgeRetry decides whether a dead letter may run again. refusal says why it may not, and doubt why that needs a
// confirmation. sender is the result of access.SuccessorOf for the key that has sent the job, or zero if that is no user's.
// It is a pure function.
func judgeRetry(room bus.Room, l deadLetter, sender bus.User) (refusal, doubt string) {
	omitted := l.Header.Get(bus.DeadLetterOmittedHeader)
	switch {
	case omitted == "payload":
		return "its payload was too large for a dead letter", ""
	case room.Hidden.Has(l.seq), room.Hidden.Has(l.failedSeq):
		return "somebody has deleted it", ""
	case l.sender == bus.SystemKey():
	case sender.Status == "":
		return "", "its sender is unknown"
	case sender.RotatedTo != nil:
		return "", fmt.Sprintf("it comes from a key of %s that was revoked, and may have been stolen", sender.Handle)
	case sender.Status == bus.Revoked:
		return "", fmt.Sprintf("its sender %s is revoked", sender.Handle)
	}
	if omitted != "" {
		return "", "its headers were too many for a dead letter"
	}
	return "", ""
}

// repair is one request to retry or to discard dead letters.
type repair struct {
	*Service
	id        queueID
	kind      string // kindRetry or kindDiscarded
	selection bus.DeadLetterSelection
	guard     Guard
	result    bus.DeadLetterResult
}

// Retry gives dead letters to their queue again.
func (s *Service) Retry(ctx context.Context, room bus.RoomID, name string, which bus.DeadLetterSelection, guard Guard) (bus.DeadLetterResult, error) {
	return (&repair{Service: s, id: queueID{room, name}, kind: kindRetry, selection: which, guard: guard}).run(ctx)
}

// Discard closes dead letters without running them.
func (s *Service) Discard(ctx context.Context, room bus.RoomID, name string, which bus.DeadLetterSelection, guard Guard) (bus.DeadLetterResult, error) {
	return (&repair{Service: s, id: queueID{room, name}, kind: kindDiscarded, selection: which, guard: guard}).run(ctx)
}

func (r *repair) run(ctx context.Context) (bus.DeadLetterResult, error) {
	if err := requireLevel(r.cfg.View.Level(), stream.Level9, "retries and discards"); err != nil {
		return r.result, err
	}
	r.result = bus.DeadLetterResult{
		Done: []uint64{}, Unconfirmed: []bus.SkippedJob{}, Refused: []bus.SkippedJob{}, After: r.selection.After, Through: r.selection.Through,
	}
	if !r.selection.All { // a dead letter is newer than its job
		r.result.After = max(r.result.After, slices.Min(r.selection.Jobs))
	}
	deadline := r.cfg.Now().Add(maxRepairTime)
	return withQueue(ctx, r.Service, r.id, func(api serverAPI, _ queueID, info *jetstream.ConsumerInfo) (bus.DeadLetterResult, error) {
		if err := r.prepare(ctx, api, info); err != nil {
			return r.result, err
		}
		isCut := false
		_, err := r.eachOpenLetter(ctx, api, r.id, r.result.After, func(l deadLetter) (more bool, err error) {
			if l.Sequence > r.result.Through { // a job that fails again must not keep the request going
				return false, nil
			}
			if r.selection.All || slices.Contains(r.selection.Jobs, l.seq) {
				if err := r.handle(ctx, l); err != nil {
					return false, err
				}
			}
			r.result.After = l.Sequence
			isCut = r.cfg.Now().After(deadline)
			return !isCut, nil
		})
		if err != nil || isCut {
			return r.result, err
		}
		if r.kind == kindRetry {
			if err := r.cancelDelays(ctx, api, info); err != nil {
				return r.result, err
			}
		}
		r.result.After = 0
		return r.result, nil
	})
}

func (r *repair) prepare(ctx context.Context, api serverAPI, info *jetstream.ConsumerInfo) error {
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
func (r *repair) checkOtherQueues(ctx context.Context, api serverAPI) error {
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
				other.name, r.id.name, bus.RetryTopics(r.id.name)).WithHint("unibusctl queue set %s %s --topic TOPIC", r.id.room, other.name)
		}
	}
	return nil
}

// addRetryFilter lets a queue from before level 9 take its retries.
func (r *repair) addRetryFilter(ctx context.Context, api serverAPI, info *jetstream.ConsumerInfo) error {
	filter := retryFilter(r.id.room, r.id.name)
	takesAll := func(info *jetstream.ConsumerInfo) bool {
		return slices.ContainsFunc(filtersOf(info.Config), func(f string) bool { return wildcard.Covers(f, filter) })
	}
	if takesAll(info) {
		return nil
	}
	config := info.Config
	own := Filters{config.FilterSubject, config.FilterSubjects, config.Metadata}.WithRetries(r.id.room, r.id.name)
	config.FilterSubject = own.Subject
	config.FilterSubjects = own.Subjects
	config.Metadata = own.Metadata
	if !slices.Contains(config.FilterSubjects, filter) {
		return bus.E(bus.Conflict, "cannot retry jobs in queue %s, because its topics "+
			"partly overlap the retry topics %s", r.id.name, bus.RetryTopics(r.id.name)).
			WithHint("unibusctl queue set %s %s --topic TOPIC", r.id.room, r.id.name)
	}
	if err := r.guard.run(func() error { return api.update(ctx, r.id, config) }); err != nil {
		return err
	}
	_, err := awaitInfo(ctx, api, r.id, takesAll)
	return err
}

func (r *repair) handle(ctx context.Context, l deadLetter) error {
	state := r.cfg.View.State()
	room, _, _ := state.Room(r.id.room)
	if r.kind == kindRetry {
		switch refusal, doubt := judgeRetry(room, l, access.SuccessorOf(state, l.sender)); {
		case refusal != "":
			r.result.Refused = append(r.result.Refused, bus.SkippedJob{Job: l.seq, Why: refusal})
			return nil
		case doubt != "" && !r.selection.Confirm:
			r.result.Unconfirmed = append(r.result.Unconfirmed, bus.SkippedJob{Job: l.seq, Why: doubt})
			return nil
		}
	}
	return r.guard.run(func() error {
		// A full job room may have no space for a discard, so the dead letter is deleted instead, unless it may be
		// the room's newest message, which must stay: see roomCleaner.pass.
		if r.kind == kindDiscarded && room.Retention.Jobs && l.Sequence < r.result.Through {
			return r.markDone(l, r.cfg.Remove(ctx, r.id.room, []uint64{l.Sequence}))
		}
		if err := r.markDone(l, r.publish(ctx, l)); err != nil || !room.Retention.Jobs {
			return err
		}
		return r.cfg.Remove(ctx, r.id.room, []uint64{l.Sequence})
	})
}

func (r *repair) markDone(l deadLetter, err error) error {
	if err == nil {
		r.result.Done = append(r.result.Done, l.seq)
	}
	return err
}

func (r *repair) publish(ctx context.Context, l deadLetter) error {
	switch stored := r.cfg.Publish(ctx, r.id.room, r.closingMessage(l)); {
	case stored.Code == bus.Unavailable: // withRetries tries again
		return fmt.Errorf("job %d: %s", l.seq, stored.Detail)
	case stored.Seq == 0:
		return bus.E(stored.Code, "could not retry job %d, so its dead letter was kept: %s", l.seq, stored.Detail)
	}
	return nil
}

// closingMessage returns the retry or the discard of a dead letter. Both have the same ID, so of two requests at once only one
// stores its message.
func (r *repair) closingMessage(l deadLetter) recorder.Message {
	m := recorder.Message{
		RateKey: bus.UserKey{'r', 'e', 't', 'r', 'y'}, Priority: recorder.PriorityRetry,
		Topic: systemTopic(r.kind, r.id.name, strconv.FormatUint(l.failedSeq, 10)), Header: nats.Header{},
	}
	if r.kind == kindRetry {
		m.Data = l.Data
		m.Header = jobHeaders(l.Header)
		m.Header.Set(bus.DeadLetterTopicHeader, l.topic)
		m.Header.Set(bus.DeadLetterSenderHeader, l.sender.NKey())
		m.Header.Set(bus.DeadLetterSeqHeader, strconv.FormatUint(l.seq, 10))
	}
	m.Header.Set(bus.MessageIDHeader, fmt.Sprint("closed:", l.Sequence, ":", l.At.UnixNano()))
	return m
}
