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
	"unibus.internal/bus/stream"
)

// This file says where the unfinished jobs of a queue are.

// deliveredJobs tells apart the jobs that a queue has delivered, and that are unfinished.
type deliveredJobs struct {
	known  map[uint64]bus.JobState // the jobs about which a worker has reported
	counts map[bus.JobState]int    // the number of all delivered jobs in each state
}

// classifyJobs derives the state of delivered jobs from the workers' reports. hearsAll is false while some nodes may not pass
// reports on. It is a pure function.
func classifyJobs(info *jetstream.ConsumerInfo, attempts map[uint64]attempt, hearsAll bool, now time.Time) deliveredJobs {
	ackWait := slices.Max(append(slices.Clip(info.Config.BackOff), info.Config.AckWait))
	lastDelivery := *cmp.Or(info.Delivered.Last, new(leaderSince(info)))
	hasIdleWorker := info.NumWaiting > 0 && !info.Paused // an idle worker would have got any job that is due
	unreported := bus.JobWaiting
	switch {
	case !hearsAll, now.Sub(lastDelivery) <= ackWait:
		unreported = bus.JobRunning
	case hasIdleWorker:
		unreported = bus.JobDelayed
	}
	// The server also updates the time of the last delivery when it gets a nak with a delay.
	wasDelivery := !slices.ContainsFunc(slices.Collect(maps.Values(attempts)), func(a attempt) bool {
		return a.delay > 0 && lastDelivery.Sub(a.at).Abs() < time.Second
	})
	out := deliveredJobs{known: map[uint64]bus.JobState{}, counts: map[bus.JobState]int{}}
	// If the report of an end was missed, there are too many attempts. The oldest are the likeliest to be over.
	newestFirst := slices.SortedFunc(maps.Keys(attempts), func(a, b uint64) int { return attempts[b].at.Compare(attempts[a].at) })
	for _, seq := range newestFirst {
		if seq <= finishedThrough(info) || seq > info.Delivered.Stream || len(out.known) == info.NumAckPending {
			continue
		}
		a := attempts[seq]
		state := bus.JobRunning
		dueAt := a.at.Add(ackWait)
		if a.isHandedBack {
			state = bus.JobDelayed
			dueAt = a.at.Add(a.delay)
		}
		switch {
		case now.Before(dueAt):
		case hasIdleWorker, wasDelivery && lastDelivery.After(dueAt): // the server delivers what is due before anything else
			state = unreported
		default:
			state = bus.JobWaiting
		}
		out.known[seq] = state
		out.counts[state]++
	}
	out.counts[unreported] += info.NumAckPending - len(out.known)
	return out
}

// firstReturned returns the sequence number from which to look for the oldest waiting job that was delivered before, or 0.
func (d deliveredJobs) firstReturned(info *jetstream.ConsumerInfo) uint64 {
	var known []uint64
	for seq, state := range d.known {
		if state == bus.JobWaiting {
			known = append(known, seq)
		}
	}
	switch {
	case d.counts[bus.JobWaiting] > len(known):
		return finishedThrough(info) + 1
	case len(known) > 0:
		return slices.Min(known)
	}
	return 0
}

func (s *Service) classify(id queueID, info *jetstream.ConsumerInfo) deliveredJobs {
	return classifyJobs(info, s.progress.attemptsOf(id, info), s.cfg.View.Level() >= stream.Level9, s.cfg.Now())
}

// isPausedByOwner reports whether a queue is paused for longer than the short pauses of search.go last.
func isPausedByOwner(info *jetstream.ConsumerInfo) bool {
	return info.Paused && info.PauseRemaining > 2*searchPause
}

func (s *Service) statusOf(ctx context.Context, api serverAPI, id queueID, info *jetstream.ConsumerInfo) (bus.QueueStatus, error) {
	delivered := s.classify(id, info)
	returned := delivered.counts[bus.JobWaiting]
	status := bus.QueueStatus{
		Room: id.room, Name: id.name, Paused: isPausedByOwner(info), IdleWorkers: info.NumWaiting,
		Waiting: info.NumPending + uint64(returned), Returned: returned,
		Running: delivered.counts[bus.JobRunning], Delayed: delivered.counts[bus.JobDelayed],
		Deliveries:   info.Delivered.Consumer,
		AtMaxPending: info.NumPending > 0 && info.Config.MaxAckPending > 0 && info.NumAckPending >= info.Config.MaxAckPending,
	}
	status.LostJobs, _ = strconv.ParseUint(info.Config.Metadata[bus.QueueLostJobsKey], 10, 64) // absent if there are none
	if at, err := time.Parse(time.RFC3339, info.Config.Metadata[bus.QueueLostAtKey]); err == nil {
		status.LostAt = &at
	}
	if status.Waiting > 0 {
		oldest, err := api.nextJob(ctx, id.room, filtersOf(info.Config), cmp.Or(delivered.firstReturned(info), info.Delivered.Stream+1))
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

func (s *Service) listUnfinished(
	ctx context.Context, api serverAPI, id queueID, info *jetstream.ConsumerInfo, limit int,
) ([]bus.UnfinishedJob, error) {
	room, _, _ := s.cfg.View.State().Room(id.room)
	filters := filtersOf(info.Config)
	found := map[uint64]bus.UnfinishedJob{}
	add := func(m stream.Message, state bus.JobState) {
		if !room.Hidden.Has(m.Sequence) && matchesAny(filters, m.Subject) {
			found[m.Sequence] = bus.UnfinishedJob{JobInfo: s.describeJob(id.room, m), State: state}
		}
	}
	delivered := s.classify(id, info)
	known := slices.Sorted(maps.Keys(delivered.known))
	for _, seq := range known[:min(limit, len(known))] {
		m, err := api.getMessage(ctx, id.room, messageQuery{Seq: seq})
		if err != nil {
			return nil, err
		}
		if m != nil {
			add(m.decode(), delivered.known[seq])
		}
	}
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
	jobs := slices.AppendSeq([]bus.UnfinishedJob{}, maps.Values(found))
	slices.SortFunc(jobs, func(a, b bus.UnfinishedJob) int { return cmp.Compare(a.Seq, b.Seq) })
	return jobs[:min(limit, len(jobs))], nil
}

// describeJob describes a job, or the job that a retry stands for.
func (s *Service) describeJob(room bus.RoomID, m stream.Message) bus.JobInfo {
	return s.describe(originOf(room, m), m)
}

func (s *Service) describe(o origin, m stream.Message) bus.JobInfo {
	info := bus.JobInfo{Job: o.seq, Topic: o.topic, NKey: o.sender.NKey(), Size: len(m.Data), Time: m.At.UTC(), Seq: m.Sequence}
	info.Handle = s.cfg.View.State().Person(o.sender).Handle
	return info
}

// origin is a job as its sender has published it.
type origin struct {
	seq    uint64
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

// originInHeaders returns the origin of a dead letter or a retry, which must be from the nodes. seq ends its topic.
func originInHeaders(m stream.Message, seq uint64) origin {
	first, _ := strconv.ParseUint(m.Header.Get(bus.DeadLetterSeqHeader), 10, 64) // absent if the job was never retried
	sender, _ := bus.ParseUserKey(m.Header.Get(bus.DeadLetterSenderHeader))      // the nodes have written it
	return origin{cmp.Or(first, seq), m.Header.Get(bus.DeadLetterTopicHeader), sender}
}
