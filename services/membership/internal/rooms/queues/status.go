package queues

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/stream"
)

// This file says where the unfinished jobs of a queue are.

// deliveredJobs classifies the jobs that a queue has delivered but that are not finished.
type deliveredJobs struct {
	reported map[uint64]bus.JobState // the jobs about which a worker has reported
	counts   map[bus.JobState]int    // the number of all delivered jobs in each state
}

// classifyJobs works out, for a status display, which of a queue's delivered but unfinished jobs are:
//   - running: a worker has the job
//   - delayed: a worker has sent a nak with a delay, which hasn't run out
//   - waiting: the job is due for redelivery, but no worker has taken it
//
// The server gives only their total. So this relies on lastReports, the workers' last report on each job, and makes one
// guess for all the jobs without a usable report.
func classifyJobs(info *jetstream.ConsumerInfo, lastReports map[uint64]attempt, now time.Time) deliveredJobs {
	ackWait := slices.Max(append(slices.Clip(info.Config.BackOff), info.Config.AckWait)) // the longest that the server waits for an ack

	// A new leader doesn't know the time of the last delivery. Use the time at which it took over instead.
	lastDelivery := *cmp.Or(info.Delivered.Last, new(leaderSince(info)))
	hasIdleWorker := info.NumWaiting > 0 && !info.Paused // an idle worker would have got any job that is due

	// Guess the state of jobs without a report. They may be running if there was a delivery within the ack wait.
	// Otherwise, if a worker is idle, they can't be due, so they are delayed. If none is idle, they are waiting.
	guessedState := bus.JobWaiting
	switch {
	case now.Sub(lastDelivery) <= ackWait:
		guessedState = bus.JobRunning
	case hasIdleWorker:
		guessedState = bus.JobDelayed
	}

	// lastDelivery helps to spot outdated reports. But the server also sets that time when it gets a nak with a
	// delay. So it is unreliable if such a nak came within a second of it.
	isLastDeliveryReliable := !slices.ContainsFunc(slices.Collect(maps.Values(lastReports)), func(a attempt) bool {
		return a.delay > 0 && lastDelivery.Sub(a.at).Abs() < time.Second
	})

	jobs := deliveredJobs{reported: map[uint64]bus.JobState{}, counts: map[bus.JobState]int{}}

	// Classify the jobs that have a report. If a job's final ack was missed, there are more reports than
	// unfinished jobs. Go newest first, because the oldest are the likeliest to be over.
	newestFirst := slices.SortedFunc(maps.Keys(lastReports), func(a, b uint64) int { return lastReports[b].at.Compare(lastReports[a].at) })
	for _, seq := range newestFirst {
		if seq <= finishedThrough(info) || seq > info.Delivered.Stream || len(jobs.reported) == info.NumAckPending {
			continue // the job is over, was never delivered, or all unfinished jobs are accounted for
		}

		state, dueAt := lastReports[seq].reportedState(ackWait)
		switch {
		case now.Before(dueAt): // still running or delayed, as reported
		// The job has become due, and must have been delivered again: a worker is idle, or there was a later delivery,
		// and due jobs go out first. So the report is outdated, and only the guess is left.
		case hasIdleWorker, isLastDeliveryReliable && lastDelivery.After(dueAt):
			state = guessedState
		default: // due, and not delivered again yet
			state = bus.JobWaiting
		}
		jobs.reported[seq] = state
		jobs.counts[state]++
	}

	// The remaining jobs have no report.
	jobs.counts[guessedState] += info.NumAckPending - len(jobs.reported)
	return jobs
}

// reportedState returns the job's state according to the worker's report, and when the job becomes due for redelivery.
func (a attempt) reportedState(ackWait time.Duration) (state bus.JobState, dueAt time.Time) {
	if a.isHandedBack { // the worker sent a nak, possibly with a delay
		return bus.JobDelayed, a.at.Add(a.delay)
	}
	return bus.JobRunning, a.at.Add(ackWait)
}

// firstAwaitingRedelivery returns the sequence number from which to look for the oldest job that is waiting to be
// delivered again. It returns 0 if there is no such job.
func (d deliveredJobs) firstAwaitingRedelivery(info *jetstream.ConsumerInfo) uint64 {
	var reportedWaiting []uint64
	for seq, state := range d.reported {
		if state == bus.JobWaiting {
			reportedWaiting = append(reportedWaiting, seq)
		}
	}
	switch {
	case d.counts[bus.JobWaiting] > len(reportedWaiting): // more jobs are waiting than reports identify, so start at the oldest unfinished one
		return finishedThrough(info) + 1
	case len(reportedWaiting) > 0:
		return slices.Min(reportedWaiting)
	}
	return 0
}

func (s *Service) classify(id queueID, info *jetstream.ConsumerInfo) deliveredJobs {
	return classifyJobs(info, s.progress.attemptsOf(id, info), s.cfg.Now())
}

// isPausedByOwner reports whether a queue was paused by a user, as opposed to briefly by the search for missed jobs.
func isPausedByOwner(info *jetstream.ConsumerInfo) bool {
	return info.Paused && info.PauseRemaining > 2*searchPause
}

// statusOf builds a queue's status from its consumer info and the workers' reports. It also asks the server for the age
// of the oldest waiting job and the number of open dead letters.
func (s *Service) statusOf(ctx context.Context, api serverAPI, id queueID, info *jetstream.ConsumerInfo) (bus.QueueStatus, error) {
	delivered := s.classify(id, info)
	returned := delivered.counts[bus.JobWaiting] // delivered before, and waiting again
	status := bus.QueueStatus{
		Room: id.room, Name: id.name, Paused: isPausedByOwner(info), IdleWorkers: info.NumWaiting,
		Waiting: info.NumPending + uint64(returned), Returned: returned,
		Running: delivered.counts[bus.JobRunning], Delayed: delivered.counts[bus.JobDelayed],
		Deliveries:   info.Delivered.Consumer,
		AtMaxPending: info.NumPending > 0 && info.Config.MaxAckPending > 0 && info.NumAckPending >= info.Config.MaxAckPending,
	}

	status.LostJobs, _ = strconv.ParseUint(info.Config.Metadata[protocol.QueueLostJobsKey], 10, 64) // absent if there are none
	if at, err := time.Parse(time.RFC3339, info.Config.Metadata[protocol.QueueLostAtKey]); err == nil {
		status.LostAt = &at
	}

	if status.Waiting > 0 {
		oldest, err := api.nextJob(ctx, id.room, filtersOf(info.Config), cmp.Or(delivered.firstAwaitingRedelivery(info), info.Delivered.Stream+1))
		if err != nil {
			return status, err
		}
		if oldest != nil {
			status.OldestAt = new(oldest.Time.UTC())
		}
	}

	var err error
	status.DeadLetters, err = countOpenLetters(ctx, api, id)
	return status, err
}

// Status returns the backlog of a queue. Like all exported methods that take a context, it returns a *bus.Error.
func (s *Service) Status(ctx context.Context, room bus.RoomID, name string) (bus.QueueStatus, error) {
	return withQueue(ctx, s, queueID{room, name}, func(api serverAPI, id queueID, info *jetstream.ConsumerInfo) (bus.QueueStatus, error) {
		return s.statusOf(ctx, api, id, info)
	})
}

// Statuses returns the backlog of each queue of a room, sorted by name.
func (s *Service) Statuses(ctx context.Context, room bus.RoomID) ([]bus.QueueStatus, error) {
	ids, err := withRetries(ctx, s, room, func(api serverAPI) ([]queueID, error) { return api.queueIDs(ctx, room) })
	if err != nil {
		return nil, err
	}
	all := []bus.QueueStatus{}
	for _, id := range ids {
		switch status, err := s.Status(ctx, room, id.name); {
		case err == nil:
			all = append(all, status)
		case bus.CodeOf(err) != bus.NotFound: // otherwise it was deleted meanwhile
			return nil, err
		}
	}
	return all, nil
}

// Jobs returns the oldest unfinished jobs of a queue, up to limit.
func (s *Service) Jobs(ctx context.Context, room bus.RoomID, name string, limit int) (bus.JobList, error) {
	return withQueue(ctx, s, queueID{room, name}, func(api serverAPI, id queueID, info *jetstream.ConsumerInfo) (bus.JobList, error) {
		status, err := s.statusOf(ctx, api, id, info)
		if err != nil {
			return bus.JobList{}, err
		}
		jobs, err := s.listUnfinished(ctx, api, id, info, limit)
		return bus.JobList{QueueStatus: status, Jobs: jobs}, err
	})
}

// listUnfinished returns up to limit of a queue's oldest unfinished jobs, in order. Jobs that were already delivered
// are included only if a worker has reported on them.
func (s *Service) listUnfinished(
	ctx context.Context, api serverAPI, id queueID, info *jetstream.ConsumerInfo, limit int,
) ([]bus.UnfinishedJob, error) {
	room, _, _ := s.cfg.View.State().Room(id.room)
	filters := filtersOf(info.Config)
	jobsBySeq := map[uint64]bus.UnfinishedJob{}
	add := func(m stream.Message, state bus.JobState) {
		if !room.Hidden.Has(m.Sequence) && matchesAny(filters, m.Subject) {
			jobsBySeq[m.Sequence] = bus.UnfinishedJob{JobInfo: s.describeJob(id.room, m), State: state}
		}
	}

	// Add the delivered jobs.
	delivered := s.classify(id, info)
	reportedSeqs := slices.Sorted(maps.Keys(delivered.reported))
	for _, seq := range reportedSeqs[:min(limit, len(reportedSeqs))] {
		m, err := api.getMessage(ctx, id.room, messageQuery{Seq: seq})
		if err != nil {
			return nil, err
		}
		if m != nil {
			add(m.decode(), delivered.reported[seq])
		}
	}

	// Add the jobs that haven't been delivered yet.
	for _, filter := range filters {
		count := 0
		err := api.scan(ctx, id.room, filter, info.Delivered.Stream+1, func(m stream.Message) (more bool, err error) {
			add(m, bus.JobWaiting)
			count++
			return count < limit, nil
		})
		if err != nil {
			return nil, err
		}
	}

	jobs := slices.AppendSeq([]bus.UnfinishedJob{}, maps.Values(jobsBySeq))
	slices.SortFunc(jobs, func(a, b bus.UnfinishedJob) int { return cmp.Compare(a.Seq, b.Seq) })
	return jobs[:min(limit, len(jobs))], nil
}

// describeJob describes a job, or the job that a retry stands for.
func (s *Service) describeJob(room bus.RoomID, m stream.Message) bus.JobInfo {
	return s.describe(originOf(room, m), m)
}

func (s *Service) describe(o origin, m stream.Message) bus.JobInfo {
	info := bus.JobInfo{Job: o.jobSeq, Topic: o.topic, NKey: o.sender.NKey(), Size: len(m.Data), Time: m.At.UTC(), Seq: m.Sequence}
	info.Handle = s.cfg.View.State().Person(o.sender).Handle
	return info
}

// origin identifies a job as its sender published it, before any retries.
type origin struct {
	jobSeq uint64
	topic  string
	sender bus.UserKey
}

// originOf returns the origin of a job or a retry.
func originOf(room bus.RoomID, m stream.Message) origin {
	if kind, _, seq := parseSystemSubject(room, m.Subject); kind == kindRetry {
		return originInHeaders(m, seq)
	}
	_, sender, topic, _ := bus.ParseRoomSubject(m.Subject) // the recorder has stored it
	return origin{m.Sequence, topic, sender}
}

// originInHeaders returns the original job of a dead letter or a retry, from its headers. The caller must have checked
// that m is a system message. seq is the number at the end of m's topic.
func originInHeaders(m stream.Message, seq uint64) origin {
	first, _ := strconv.ParseUint(m.Header.Get(protocol.DeadLetterSeqHeader), 10, 64) // absent if the job was never retried
	sender, _ := bus.ParseUserKey(m.Header.Get(protocol.DeadLetterSenderHeader))      // the nodes have written it
	return origin{cmp.Or(first, seq), m.Header.Get(protocol.DeadLetterTopicHeader), sender}
}
