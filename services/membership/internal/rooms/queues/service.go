package queues

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/tick"
	"unibus.internal/services/membership/internal/rooms/recorder"
)

const (
	// sweepInterval is how often every queue is sampled.
	sweepInterval = 10 * time.Second
	// discoveryInterval is how often the rooms are searched for queues whose creation this node has not noticed.
	discoveryInterval = time.Minute
	// backlogWarningAge is how long a job may wait before a warning about its queue is logged. The monitoring alert
	// uses the same threshold.
	backlogWarningAge = 15 * time.Minute
	// maxBacklog is the capacity of the buffers for unprocessed JetStream advisories and for terminated jobs that await
	// their dead letter.
	maxBacklog = 16384
	// terminationWorkers is the number of goroutines that store dead letters for jobs terminated by workers.
	terminationWorkers = 16
)

// Config configures a Service.
type Config struct {
	View    *lease.View
	Log     *slog.Logger
	Now     func() time.Time
	Metrics prometheus.Registerer
	// IsPrimary reports whether this node is the one that runs the tasks that only one node in the cluster should run.
	IsPrimary func() bool
	// Publish stores a message in a room under the system's identity; see recorder.PublishSystem.
	Publish func(context.Context, bus.RoomID, recorder.Message) protocol.Recorded
	// Remove deletes messages of a job room; see recorder.RemoveMessages.
	Remove func(context.Context, bus.RoomID, []uint64) error
}

// Service stores dead letters, detects lost jobs and exports metrics for the work queues of all rooms. It works while
// Run is running. The primary node acts on advisories at once. Every node runs a Service, so that it can store the dead
// letters that the primary has missed, and already has earlier samples if it becomes the primary.
type Service struct {
	cfg          Config
	metrics      metrics
	terminations chan termination
	api          atomic.Pointer[serverAPI] // nil before Run
	instance     string                    // tells this process's bulletins from those of others
	progress     progress
	outbox       outbox
	cleanups     cleanups

	roomsWithQueues atomic.Pointer[[]bus.RoomID] // sorted, as of the last sweep; nil before the first

	mu          sync.Mutex
	terminating map[bus.RoomID]int // terminations that are not finished

	// Only the goroutine of Run uses the following fields.
	queues       map[queueID]*queue
	discoveredAt time.Time
}

// queueID identifies a queue.
type queueID struct {
	room bus.RoomID
	name string
}

func (id queueID) stream() string { return protocol.RoomStream(id.room) }

// consumer returns the name that the queue has on the servers.
func (id queueID) consumer() string {
	return string(id.room) + "~" + protocol.SharedConsumerPrefix + id.name
}

// parseQueueID returns the ID of the work queue with the given server-side stream and consumer names. It returns false
// if the consumer is not a work queue.
func parseQueueID(stream, consumer string) (queueID, bool) {
	room, name, ok := strings.Cut(consumer, "~"+protocol.SharedConsumerPrefix)
	id := queueID{bus.RoomID(room), name}
	return id, ok && id.stream() == stream
}

// queue is what this node remembers about a queue.
type queue struct {
	queueID
	sample           queueSample          // the newest one; zero before the first
	outOfAttempts    map[uint64]time.Time // jobs at the delivery limit that may lack a dead letter, with the time of the advisory
	awaitingFallback map[uint64]bool      // those exhausted jobs that storeOverdue has not dealt with yet
	maybeRemoved     map[uint64]bool      // jobs that the server has removed while a worker had them
	lost             uint64               // lost jobs that are not recorded in the consumer yet
	countedAsLost    seqSet               // delivered jobs that are counted as lost already
	search           missedJobSearch
	isStalled        bool // the log has reported the backlog

	wasUnserved, hadDeadLetters bool // when logChanges last looked
}

// New returns a Service.
func New(cfg Config) *Service {
	return &Service{
		cfg: cfg, metrics: newMetrics(cfg.Metrics), terminations: make(chan termination, maxBacklog), queues: map[queueID]*queue{},
		terminating: map[bus.RoomID]int{}, instance: rand.Text(), outbox: outbox{filled: make(chan struct{}, 1)},
	}
}

const (
	advisoryCreated       = "$JS.EVENT.ADVISORY.CONSUMER.CREATED."
	advisoryMaxDeliveries = "$JS.EVENT.ADVISORY.CONSUMER.MAX_DELIVERIES."
	advisoryTerminated    = "$JS.EVENT.ADVISORY.CONSUMER.MSG_TERMINATED."
	// With these reasons the server terminates a job that is no longer in the stream.
	reasonRemoved = "Unacknowledged message was deleted"
	reasonExpired = "Message deleted by stream limits"
)

// Run monitors the work queues until ctx is canceled, and stores a dead letter for each job that reaches its delivery
// limit. nc must be the connection of the JetStream gateway.
func (s *Service) Run(ctx context.Context, nc *nats.Conn) {
	api := newServerAPI(nc)
	s.api.Store(&api)

	// Subscribe to JetStream's advisories. Those about terminated jobs get their own buffer, because any reader can
	// cause them in bulk. They must not push out the advisories that lead to dead letters.
	advisories := make(chan *nats.Msg, maxBacklog)
	terminations := make(chan *nats.Msg, maxBacklog)
	for prefix, ch := range map[string]chan *nats.Msg{
		advisoryCreated: advisories, advisoryMaxDeliveries: advisories, advisoryTerminated: terminations,
	} {
		sub, err := nc.ChanSubscribe(prefix+"*.*", ch)
		if err != nil {
			s.cfg.Log.Error("cannot subscribe, so this node stores no dead letters", "err", err)
			return
		}
		defer sub.Unsubscribe() //nolint:errcheck // fails only if the connection is closed
	}

	// Bulletins are the nodes' broadcasts about the progress of jobs.
	bulletins, err := nc.Subscribe(bulletinSubject, s.handleBulletin)
	if err != nil {
		s.cfg.Log.Error("cannot subscribe, so this node stores no dead letters", "err", err)
		return
	}
	defer bulletins.Unsubscribe() //nolint:errcheck // fails only if the connection is closed

	var workers sync.WaitGroup
	defer workers.Wait()
	workers.Go(func() { s.sendBulletins(ctx, api) })
	workers.Go(func() { s.runCleanups(ctx, api) })
	for range terminationWorkers {
		workers.Go(func() { s.runTerminations(ctx, api) })
	}

	s.handleAdvisoriesAndSweep(ctx, api, advisories, terminations)
}

// handleAdvisoriesAndSweep handles JetStream's advisories as they arrive, and sweeps all queues every sweepInterval,
// until ctx is canceled.
func (s *Service) handleAdvisoriesAndSweep(ctx context.Context, api serverAPI, advisories, terminations <-chan *nats.Msg) {
	// One node, the primary, should store each dead letter immediately. Shortly after an advisory, every node checks
	// that it did, and otherwise stores the letter itself (storeOverdue). The timer is nil while there is nothing to
	// check.
	var overdue <-chan time.Time
	nextSweep := time.After(0)
	for {
		select {
		case <-ctx.Done():
			return
		case m := <-advisories:
			s.handleAdvisory(ctx, api, m)
			if overdue == nil {
				overdue = time.After(overdueAfter)
			}
		case <-overdue:
			overdue = nil
			if s.storeOverdue(ctx, api) { // true if there is more to check
				overdue = time.After(overdueAfter)
			}
		case m := <-terminations:
			s.handleAdvisory(ctx, api, m)
		case <-nextSweep:
			began := time.Now()
			s.sweep(ctx, api)
			nextSweep = tick.NextTick(began, sweepInterval)
		}
	}
}

// handleAdvisory processes a JetStream advisory about a queue. This service subscribes to three kinds: a consumer was
// created, a job was terminated, or a job ran out of delivery attempts. In the last case, the primary node stores the
// job's dead letter, the record of its failure.
func (s *Service) handleAdvisory(ctx context.Context, api serverAPI, m *nats.Msg) {
	var advisory struct {
		Stream   string `json:"stream"`
		Consumer string `json:"consumer"`
		Seq      uint64 `json:"stream_seq"`
		Reason   string `json:"reason"`
	}
	if json.Unmarshal(m.Data, &advisory) != nil {
		return
	}
	id, ok := parseQueueID(advisory.Stream, advisory.Consumer)
	if !ok {
		return
	}

	q := s.track(id)
	switch {
	case strings.HasPrefix(m.Subject, advisoryCreated): // a queue was created
		_ = s.refresh(ctx, api, q) // take a first sample for measuring losses; on error, the next sweep does
	case strings.HasPrefix(m.Subject, advisoryTerminated): // a job was terminated
		// Only terminations by the server matter: the message was deleted or expired while a worker had it, so the job
		// may be lost.
		isRemoved := advisory.Reason == reasonRemoved || advisory.Reason == reasonExpired
		if isRemoved && len(q.maybeRemoved) < maxBacklog {
			q.maybeRemoved[advisory.Seq] = true
		}
	// What remains is a job that ran out of attempts. If too many of those are waiting already, ignore it. searchMissed
	// finds it later.
	case len(q.outOfAttempts) < maxBacklog:
		q.outOfAttempts[advisory.Seq] = s.cfg.Now() // stays listed until its dead letter is stored
		q.awaitingFallback[advisory.Seq] = true     // in case the primary fails to store it, every node checks later

		// Store it at once, unless earlier jobs are still listed. Then storing is failing, and the periodic sweep keeps
		// trying.
		if len(q.outOfAttempts) == 1 && s.cfg.IsPrimary() {
			s.finishExhausted(ctx, api, q)
		}
	}
}

// track returns the queue with this id, and adds it if it is new.
func (s *Service) track(id queueID) *queue {
	if s.queues[id] == nil {
		s.queues[id] = &queue{queueID: id, outOfAttempts: map[uint64]time.Time{}, awaitingFallback: map[uint64]bool{}, maybeRemoved: map[uint64]bool{}}
	}
	return s.queues[id]
}

// sweep is the periodic check of all queues. It samples their state and updates the metrics. One node, the primary,
// also does the work that must happen only once: it stores outstanding dead letters, records lost jobs and schedules
// cleanups. sweep does nothing without a lease, because this node's copy of the room records may then be stale.
func (s *Service) sweep(ctx context.Context, api serverAPI) {
	if _, held := s.cfg.View.Lease(); !held {
		return
	}

	if s.cfg.Now().Sub(s.discoveredAt) >= discoveryInterval && s.discover(ctx, api) == nil {
		s.discoveredAt = s.cfg.Now()
	}
	s.progress.forgetUntracked(s.queues, s.cfg.Now())

	var waiting, delayed uint64
	var deadLetters, unserved int
	var oldest time.Duration
	for id, q := range s.queues {
		// Sample the queue. If its room is no longer active, skip that, and leave err as if the stream had been
		// deleted.
		var err error = jetstream.ErrStreamNotFound
		if room, _, _ := s.cfg.View.State().Room(id.room); room.Status == bus.RoomActive {
			err = s.refresh(ctx, api, q)
		}

		// Forget a queue that is gone. But a server that is just starting can wrongly say so. To be safe, keep the
		// queue while it has failed jobs whose dead letters we have yet to verify.
		if isGone(err) {
			if len(q.awaitingFallback) == 0 {
				delete(s.queues, id)
			}
			continue
		}

		if !s.cfg.IsPrimary() {
			q.leaveToPrimary(s.cfg.Now())
		} else if err == nil {
			// Store dead letters for the jobs that are known to have run out of delivery attempts, and search for
			// others.
			s.finishExhausted(ctx, api, q)
			s.searchMissed(ctx, api, q)
			s.recordLoss(ctx, api, q)
			s.scheduleCleanup(id.room)
			delayed += uint64(len(q.outOfAttempts)) // dead letters that couldn't be stored yet
		}

		waiting += q.sample.status.Waiting
		oldest = max(oldest, s.checkBacklog(q))
		deadLetters += q.sample.status.DeadLetters
		s.logChanges(q)
		if q.sample.isUnserved {
			unserved++
		}
	}

	s.noteRoomsWithQueues()
	s.metrics.open.Set(float64(deadLetters))
	s.metrics.unserved.Set(float64(unserved))
	s.metrics.queues.Set(float64(len(s.queues)))
	s.metrics.waiting.Set(float64(waiting))
	s.metrics.oldest.Set(oldest.Seconds())
	s.metrics.delayed.Set(float64(delayed))
}

// standbyRetention is how long a node that is not the primary remembers an advisory. A failover takes less.
const standbyRetention = 2 * time.Minute

// leaveToPrimary is called on the nodes that aren't the primary, which is the one that records lost jobs and stores
// dead letters. It forgets the work that the primary is assumed to have done: the count of lost jobs, and jobs that
// reached their delivery limit (exhausted) more than standbyRetention ago.
func (q *queue) leaveToPrimary(now time.Time) {
	q.lost = 0
	for seq, at := range q.outOfAttempts {
		if now.Sub(at) > standbyRetention {
			delete(q.outOfAttempts, seq)
		}
	}
}

// checkBacklog returns the age of q's oldest waiting job. It logs a warning when that age first exceeds
// backlogWarningAge.
func (s *Service) checkBacklog(q *queue) (age time.Duration) {
	if at := q.sample.status.OldestAt; at != nil {
		age = s.cfg.Now().Sub(*at)
	}

	wasStalled := q.isStalled
	q.isStalled = age > backlogWarningAge
	if q.isStalled && !wasStalled {
		s.cfg.Log.Warn("a queue has a backlog", "room", q.room, "queue", q.name, "waiting", q.sample.status.Waiting, "oldest", age.Round(time.Second))
	}
	return age
}

// logChanges logs the changes of a queue that raise an alert, so that admins who are not in its room
// can find out which queue it is.
func (s *Service) logChanges(q *queue) {
	if q.sample.isUnserved && !q.wasUnserved {
		s.cfg.Log.Info("a queue has no workers", "room", q.room, "queue", q.name, "waiting", q.sample.status.Waiting)
	}
	hasDeadLetters := q.sample.status.DeadLetters > 0
	if hasDeadLetters && !q.hadDeadLetters {
		s.cfg.Log.Info("a queue has dead letters", "room", q.room, "queue", q.name)
	}
	q.wasUnserved = q.sample.isUnserved
	q.hadDeadLetters = hasDeadLetters
}

// discover finds the work queues of all active rooms, and starts tracking them. If the cluster has no consumers, and so
// no queues, it makes only one request.
func (s *Service) discover(ctx context.Context, api serverAPI) error {
	if count, err := api.countConsumers(ctx); err != nil || count == 0 {
		return err
	}

	for _, room := range s.cfg.View.State().DurableRooms() {
		if room.Status != bus.RoomActive || room.Encrypted { // an encrypted room has no queues
			continue
		}
		ids, err := api.queueIDs(ctx, room.ID)
		if err != nil && !isGone(err) {
			return err
		}
		for _, id := range ids {
			s.track(id)
		}
	}
	return nil
}

// isGone reports whether a queue or its stream certainly does not exist.
func isGone(err error) bool {
	return errors.Is(err, jetstream.ErrConsumerNotFound) || errors.Is(err, jetstream.ErrStreamNotFound)
}
