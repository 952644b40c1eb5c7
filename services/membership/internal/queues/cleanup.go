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
	"unibus.internal/bus/stream"
	"unibus.internal/internal/wildcard"
	"unibus.internal/services/membership/recorder"
)

// This file removes the finished jobs of job rooms, oldest first. Only the primary node does it.

const (
	// cleanupInterval is the shortest pause after a complete pass over a room, before the next pass begins.
	cleanupInterval = 200 * time.Millisecond
	// cleanFor is how long the nodes believe that a room has no finished job left.
	cleanFor = time.Second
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

// isRemovable decides whether a job room may remove a message. It is a pure function.
//
// A job that no queue takes is unfinished: its queue may be created later. A dead letter waits for an owner.
func isRemovable(room bus.RoomID, subject string, seq uint64, queues []queueCoverage) bool {
	if wildcard.Overlaps(systemSubject(room, bus.DeadLetterTopics("*")), subject) {
		return false
	}
	isTaken := false
	for _, q := range queues {
		if !matchesAny(q.filters, subject) {
			continue
		}
		if !q.finished.has(seq) {
			return false
		}
		isTaken = true
	}
	isNotice := wildcard.Overlaps(systemSubject(room, ">"), subject) && !wildcard.Overlaps(retryFilter(room, "*"), subject)
	return isTaken || isNotice
}

// cleanups has the state of the cleanup of all rooms. It is safe for concurrent use.
type cleanups struct {
	mu      sync.Mutex
	cleanAt map[bus.RoomID]time.Time
	wakers  map[bus.RoomID]chan struct{} // of the rooms that have a goroutine
	start   func(bus.RoomID, chan struct{})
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
	s.outbox.add(queueID{room: room})
	s.cleanups.mu.Lock()
	defer s.cleanups.mu.Unlock()
	return s.cfg.Now().Sub(s.cleanups.cleanAt[room]) > cleanFor
}

// mayClean returns a room if this node is to remove its finished jobs now.
func (s *Service) mayClean(id bus.RoomID) (room bus.Room, may bool) {
	room, _, _ = s.cfg.View.State().Room(id)
	if !room.Retention.Jobs || room.Status != bus.RoomActive {
		return room, false
	}
	_, held := s.cfg.View.Lease()
	return room, held && s.cfg.IsPrimary()
}

func (s *Service) scheduleCleanup(id bus.RoomID) {
	if _, may := s.mayClean(id); !may {
		return
	}
	c := &s.cleanups
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.start == nil {
		return
	}
	if c.wakers[id] == nil {
		c.wakers[id] = make(chan struct{}, 1)
		c.start(id, c.wakers[id])
	}
	signal(c.wakers[id])
}

// runCleanups serves scheduleCleanup until ctx ends. Each room has a goroutine, so that a room without a leader delays no other.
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
	queues     string // the names and filters of the queues at examinedAt

	isFailing bool
}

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
		room, may := c.mayClean(c.id)
		if !may {
			return
		}
		isDone, err := c.pass(ctx, room)
		if err != nil && !c.isFailing && ctx.Err() == nil {
			c.cfg.Log.Warn("finished jobs are not removed yet", "room", c.id, "err", err)
		}
		c.isFailing = err != nil
		if !isDone && !isGone(err) {
			signal(wake)
		}
		if isDone || err != nil {
			_ = stream.Pause(ctx, cleanupInterval) // the loop notices the end
		}
	}
}

// pass removes finished jobs until the room is small enough, has none left, or maxPassTime is over.
func (c *roomCleaner) pass(ctx context.Context, room bus.Room) (isDone bool, err error) {
	state, err := c.api.streamState(ctx, c.id)
	if err != nil {
		return false, err
	}
	excess := int64(state.Bytes) - recorder.FinishedJobsLimit(room.Retention.WithDefaults().MaxBytes)
	if excess <= 0 {
		return true, nil
	}
	queues, err := c.readQueues(ctx)
	if err != nil {
		return false, err
	}
	// The newest message stays, because a subscriber that knows its sequence number would otherwise wait for it.
	todo := c.unexamined(queues).within(state.FirstSeq, subtract(state.LastSeq, 1))
	next := state.FirstSeq
	defer func() { c.markExamined(queues, next) }()
	for deadline := c.cfg.Now().Add(maxPassTime); len(todo) > 0; todo = todo.within(next, state.LastSeq) {
		if excess <= 0 || c.cfg.Now().After(deadline) {
			return excess <= 0, nil
		}
		messages, err := c.api.read(ctx, c.id, bus.StoreSubscribe(c.id), todo[0].first, todo[len(todo)-1].last-todo[0].first+1)
		if err != nil {
			return false, err
		}
		if len(messages) == 0 {
			break
		}
		var finished []stream.Message
		var last uint64
		for _, m := range messages {
			last = m.Sequence
			if todo.has(m.Sequence) && isRemovable(c.id, m.Subject, m.Sequence, queues) {
				finished = append(finished, m)
				excess -= storedSize(m)
			}
			if excess <= 0 {
				break
			}
		}
		if err := c.remove(ctx, finished); err != nil {
			return false, err
		}
		next = min(last+1, state.LastSeq)
	}
	c.broadcast(c.api, bulletin{Room: c.id, IsClean: true})
	return true, nil
}

// readQueues returns all queues of the room, or an error. If a queue were missing from the list, a job could seem finished.
func (c *roomCleaner) readQueues(ctx context.Context) (queues []queueCoverage, err error) {
	ids, err := c.api.queueIDs(ctx, c.id)
	if err != nil {
		return nil, err
	}
	var identity strings.Builder
	for _, id := range ids {
		info, err := c.observe(ctx, c.api, id)
		if err != nil {
			return nil, fmt.Errorf("queue %s: %s", id.name, err.Error()) // not wrapped, because isGone would take it to mean that the room is gone
		}
		queues = append(queues, queueCoverage{id.name, filtersOf(info.Config), c.progress.finishedJobs(id, info)})
		fmt.Fprintln(&identity, id.name, info.Created.UnixNano(), filtersOf(info.Config))
	}
	if now := c.cfg.Now(); identity.String() != c.queues || now.Sub(c.examinedAt) >= reexamineInterval {
		c.examined = map[string]seqSet{}
		c.examinedAt = now
		c.queues = identity.String()
	}
	return queues, nil
}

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

// remove removes messages from the room. A retry or a discard is the proof that its dead letter was dealt with, so if an
// interrupted request has left that dead letter behind, the dead letter is removed first.
func (c *roomCleaner) remove(ctx context.Context, messages []stream.Message) error {
	var letters, seqs []uint64
	for _, m := range messages {
		seqs = append(seqs, m.Sequence)
		kind, queue, job := parseSystemSubject(c.id, m.Subject)
		if !slices.Contains([]string{kindRetry, kindDiscarded}, kind) {
			continue
		}
		letter, err := c.api.message(ctx, c.id, messageQuery{Last: systemSubject(c.id, deadLetterTopic(queue, job))})
		if err != nil {
			return err
		}
		if letter != nil && letter.Seq < m.Sequence {
			letters = append(letters, letter.Seq)
		}
	}
	if err := c.cfg.Remove(ctx, c.id, letters); err != nil {
		return err
	}
	if err := c.cfg.Remove(ctx, c.id, seqs); err != nil {
		return err
	}
	c.metrics.removed.Add(float64(len(seqs)))
	return nil
}

// storedSize returns a little less than the bytes that a message takes in its stream.
func storedSize(m stream.Message) int64 {
	size := len(m.Subject) + len(m.Data)
	for name, values := range m.Header {
		if bus.IsKeptHeader(name) || name == nats.MsgIdHdr { // a direct get adds others
			size += len(name) + len(strings.Join(values, ""))
		}
	}
	return int64(size)
}
