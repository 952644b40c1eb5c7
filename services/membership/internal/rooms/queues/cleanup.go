package queues

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
	"unibus.internal/services/membership/internal/rooms/recorder"
)

// This file removes the finished jobs of job rooms, oldest first. Only the primary node does it.

const (
	// cleanupInterval is the shortest pause after a complete pass over a room, before the next pass begins.
	cleanupInterval = 200 * time.Millisecond
	// cleanReportTTL is how long the nodes trust a report that a room has no finished jobs left.
	cleanReportTTL = time.Second
	// maxPassTime limits a pass, so that the next one sees a change of the room, of its queues or of the primary.
	maxPassTime = 2 * time.Second
	// reexamineInterval is how often the jobs that could not be removed are read again, even if no report concerns them.
	reexamineInterval = 10 * time.Minute
)

// queueCoverage says which messages a queue takes, and which of them it has finished.
type queueCoverage struct {
	name     string
	filters  []string
	finished seqSet
}

// isRemovable reports whether a message may be removed from a job room (a room that keeps only unfinished jobs). That
// is the case if every queue that selects the message has finished it, or if it is a system notice that no queue
// selects. It is a pure function.
func isRemovable(room bus.RoomID, subject string, seq uint64, queues []queueCoverage) bool {
	if wildcard.Overlaps(systemSubject(room, bus.DeadLetterTopics("*")), subject) { // a dead letter stays until an owner deals with it
		return false
	}

	isSelected := false
	for _, q := range queues {
		if !matchesAny(q.filters, subject) {
			continue
		}
		if !q.finished.has(seq) {
			return false
		}
		isSelected = true
	}

	// A system message is a notice, unless it is a retried job. A job that no queue selects counts as unfinished,
	// because its queue may be created later.
	isNotice := wildcard.Overlaps(systemSubject(room, ">"), subject) && !wildcard.Overlaps(retryFilter(room, "*"), subject)
	return isSelected || isNotice
}

// cleanups holds the state of the removal of finished jobs in all rooms. It is safe for concurrent use.
type cleanups struct {
	mu      sync.Mutex
	cleanAt map[bus.RoomID]time.Time        // when each room was last reported to have no finished jobs
	wakers  map[bus.RoomID]chan struct{}    // wakes the cleanup goroutine of each room that has one
	start   func(bus.RoomID, chan struct{}) // starts a room's goroutine; nil unless runCleanups is running
}

func (c *cleanups) markClean(room bus.RoomID, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.cleanAt == nil {
		c.cleanAt = map[bus.RoomID]time.Time{}
	}
	c.cleanAt[room] = now
}

// RequestCleanup asks the primary node to remove the finished jobs of a job room, and reports whether the room may have some. It
// does not block.
func (s *Service) RequestCleanup(room bus.RoomID) (mayShrink bool) {
	// An entry without a queue name is broadcast as a request for cleanup.
	s.outbox.add(queueID{room: room})
	s.cleanups.mu.Lock()
	defer s.cleanups.mu.Unlock()
	return s.cfg.Now().Sub(s.cleanups.cleanAt[room]) > cleanReportTTL
}

// mayClean returns a room's record, and reports whether this node should remove its finished jobs now. Only the primary
// node does so, only for active job rooms, and only while it holds its lease.
func (s *Service) mayClean(id bus.RoomID) (room bus.Room, ok bool) {
	room, _, _ = s.cfg.View.State().Room(id)
	if !room.Retention.Jobs || room.Status != bus.RoomActive {
		return room, false
	}
	_, held := s.cfg.View.Lease()
	return room, held && s.cfg.IsPrimary()
}

// scheduleCleanup wakes the goroutine that removes a room's finished jobs, and starts it if necessary. It does nothing
// if this node isn't responsible for that cleanup.
func (s *Service) scheduleCleanup(id bus.RoomID) {
	if _, ok := s.mayClean(id); !ok {
		return
	}

	c := &s.cleanups
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.start == nil { // runCleanups isn't running
		return
	}
	if c.wakers[id] == nil {
		c.wakers[id] = make(chan struct{}, 1)
		c.start(id, c.wakers[id])
	}
	signal(c.wakers[id])
}

// runCleanups lets scheduleCleanup start goroutines that remove finished jobs, until ctx is canceled. It then waits for
// them. Each room has its own goroutine, so that a room without a leader delays no other.
func (s *Service) runCleanups(ctx context.Context, api serverAPI) {
	var running sync.WaitGroup
	c := &s.cleanups
	c.mu.Lock()
	c.wakers = map[bus.RoomID]chan struct{}{}
	c.start = func(id bus.RoomID, wake chan struct{}) {
		running.Go(func() { (&roomCleaner{Service: s, api: api, id: id}).run(ctx, wake) })
	}
	c.mu.Unlock()

	<-ctx.Done()
	c.mu.Lock()
	c.start = nil
	c.mu.Unlock()
	running.Wait()
}

// roomCleaner removes the finished jobs of one room.
type roomCleaner struct {
	*Service
	api serverAPI
	id  bus.RoomID

	// A job that could not be removed is read again only when another queue has finished it, or the queues have changed.
	examined   map[string]seqSet // by queue: its finished jobs that a pass has read
	examinedAt time.Time
	queues     string // a fingerprint of the queues' names and filters at examinedAt

	isFailing bool
}

// run removes the room's finished jobs each time wake is signaled. It returns when ctx is canceled, after being idle
// for reexamineInterval, or when this node is no longer responsible for the room.
func (c *roomCleaner) run(ctx context.Context, wake chan struct{}) {
	defer func() {
		c.cleanups.mu.Lock()
		defer c.cleanups.mu.Unlock()
		delete(c.cleanups.wakers, c.id)
	}()

	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(reexamineInterval):
			return
		case <-wake:
		}

		room, ok := c.mayClean(c.id)
		if !ok {
			return
		}

		isDone, err := c.runPass(ctx, room)
		if err != nil && !c.isFailing && ctx.Err() == nil { // log only the first failure
			c.cfg.Log.Warn("finished jobs are not removed yet", "room", c.id, "err", err)
		}
		c.isFailing = err != nil

		if !isDone && !isGone(err) {
			signal(wake) // work remains, so run another pass
		}

		// Pause between passes, unless the last one merely ran out of time.
		if isDone || err != nil {
			_ = tick.Pause(ctx, cleanupInterval) // the select above handles cancellation
		}
	}
}

// runPass frees space in a room that serves as a job queue, by removing finished jobs, oldest first. A room can have
// several queues, and a job is removed only when all that receive it have finished it.
//
// isDone is true if the room is then small enough or has no finished jobs left, and false if maxPassTime ran out first.
// If no finished jobs are left, it tells the other nodes, so that they stop asking for a cleanup.
func (c *roomCleaner) runPass(ctx context.Context, room bus.Room) (isDone bool, err error) {
	state, err := c.api.streamState(ctx, c.id)
	if err != nil {
		return false, err
	}

	bytesToFree := int64(state.Bytes) - recorder.FinishedJobsLimit(room.Retention.WithDefaults().MaxBytes)
	if bytesToFree <= 0 {
		return true, nil
	}

	queues, err := c.reloadQueues(ctx)
	if err != nil {
		return false, err
	}
	// The candidates are the jobs that some queue has finished and no earlier pass has examined, as sorted ranges of
	// sequence numbers. The room's newest message always stays, because a subscriber that knows its sequence number
	// would otherwise wait for it.
	candidates := c.unexamined(queues).within(state.FirstSeq, subtract(state.LastSeq, 1))

	// resumeAt is the first sequence number that this pass hasn't dealt with. However the pass ends, save that
	// progress, so that the next one needn't read those jobs again.
	resumeAt := state.FirstSeq
	defer func() { c.markExamined(queues, resumeAt) }()

	// Each round reads one batch, removes its finished jobs, and drops what it has read from the candidates.
	deadline := c.cfg.Now().Add(maxPassTime)
	for len(candidates) > 0 {
		if bytesToFree <= 0 {
			return true, nil
		}
		if c.cfg.Now().After(deadline) {
			return false, nil
		}

		// Read from the first candidate, asking for enough messages to reach the last. For the ranges 5-7 and 20-24,
		// that is 20 messages from 5 on. The response may be shorter.
		first, last := candidates[0].first, candidates[len(candidates)-1].last
		messages, err := c.api.readBatch(ctx, c.id, protocol.StoreSubscribe(c.id), first, last-first+1)
		if err != nil {
			return false, err
		}
		if len(messages) == 0 {
			break
		}

		var finished []stream.Message
		var lastRead uint64
		for _, m := range messages {
			lastRead = m.Sequence
			if candidates.has(m.Sequence) && isRemovable(c.id, m.Subject, m.Sequence, queues) {
				finished = append(finished, m)
				bytesToFree -= storedSize(m)
			}
			if bytesToFree <= 0 {
				break
			}
		}

		if err := c.remove(ctx, finished); err != nil {
			return false, err
		}
		resumeAt = min(lastRead+1, state.LastSeq) // never past the newest message, which wasn't examined and can be removed later
		candidates = candidates.within(resumeAt, state.LastSeq)
	}

	c.broadcast(c.api, bulletin{Room: c.id, IsClean: true})
	return true, nil
}

// reloadQueues prepares a cleanup pass. It returns the filters and finished jobs of every queue in the room. It fails
// if any queue can't be read, because a job could then wrongly seem finished.
//
// It may also reset c.examined, the list of jobs that earlier passes have looked at and that later ones skip.
func (c *roomCleaner) reloadQueues(ctx context.Context) (queues []queueCoverage, err error) {
	ids, err := c.api.queueIDs(ctx, c.id)
	if err != nil {
		return nil, err
	}

	var fingerprint strings.Builder // changes if a queue is added, removed, recreated or given other filters
	for _, id := range ids {
		info, err := c.fetchInfoAndConfirmReports(ctx, c.api, id)
		if err != nil {
			// Don't wrap err, because isGone would take it to mean that the room is gone.
			return nil, fmt.Errorf("queue %s: %s", id.name, err.Error())
		}
		queues = append(queues, queueCoverage{id.name, filtersOf(info.Config), c.progress.finishedJobs(id, info)})
		fmt.Fprintln(&fingerprint, id.name, info.Created.UnixNano(), filtersOf(info.Config))
	}

	// A job that had to stay may be removable once the queues have changed. So examine all jobs again then, and also
	// from time to time.
	if now := c.cfg.Now(); fingerprint.String() != c.queues || now.Sub(c.examinedAt) >= reexamineInterval { // c.queues is the previous fingerprint
		c.examined = map[string]seqSet{}
		c.examinedAt = now
		c.queues = fingerprint.String()
	}
	return queues, nil
}

// unexamined returns the jobs that some queue has finished, and that no pass has examined since.
func (c *roomCleaner) unexamined(queues []queueCoverage) (all seqSet) {
	for _, q := range queues {
		all = all.union(q.finished.without(c.examined[q.name]))
	}
	return all
}

// markExamined records that a pass has dealt with all finished jobs before next.
func (c *roomCleaner) markExamined(queues []queueCoverage, next uint64) {
	for _, q := range queues {
		c.examined[q.name] = c.examined[q.name].union(q.finished.within(1, subtract(next, 1))).newest(maxRanges)
	}
}

// remove deletes finished messages from the room. If one of them is the retry or discard of a dead letter (the record
// of a failed job) that is still stored, it deletes that dead letter first.
func (c *roomCleaner) remove(ctx context.Context, messages []stream.Message) error {
	var deadLetterSeqs, seqs []uint64
	for _, m := range messages {
		seqs = append(seqs, m.Sequence)

		// A retry or a discard is the only proof that its dead letter was dealt with. An interrupted request may have
		// left that dead letter behind, and it would look open again once the proof is gone.
		kind, queue, job := parseSystemSubject(c.id, m.Subject)
		if !slices.Contains([]string{kindRetry, kindDiscarded}, kind) {
			continue
		}
		letter, err := c.api.getMessage(ctx, c.id, messageQuery{Last: systemSubject(c.id, deadLetterTopic(queue, job))})
		if err != nil {
			return err
		}
		if letter != nil && letter.Seq < m.Sequence {
			deadLetterSeqs = append(deadLetterSeqs, letter.Seq)
		}
	}

	if err := c.cfg.Remove(ctx, c.id, deadLetterSeqs); err != nil {
		return err
	}
	if err := c.cfg.Remove(ctx, c.id, seqs); err != nil {
		return err
	}
	c.metrics.removed.Add(float64(len(seqs)))
	return nil
}

// storedSize estimates the bytes that a message takes in its stream. The estimate is slightly low.
func storedSize(m stream.Message) int64 {
	size := len(m.Subject) + len(m.Data)
	for name, values := range m.Header {
		if protocol.IsKeptHeader(name) || name == nats.MsgIdHdr { // count only stored headers, not those that a direct get adds
			size += len(name) + len(strings.Join(values, ""))
		}
	}
	return int64(size)
}
