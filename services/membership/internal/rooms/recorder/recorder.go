package recorder

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/room/history"
	"unibus.internal/internal/tick"
)

const (
	// storeTimeout is how long a recorder waits for JetStream to acknowledge a message before giving up on it. Clients
	// wait longer than this for their response.
	storeTimeout  = 2 * time.Second
	streamTimeout = 5 * time.Second
	// drainTimeout limits the time in which a stopping recorder handles the messages
	// that it has already received.
	drainTimeout = 5 * time.Second
	// syncInterval is how often the recorder updates its subscriptions to match the set of durable rooms, unless a
	// change triggers the update earlier.
	syncInterval = 10 * time.Second
	// cleanupTimeout limits each attempt to finish interrupted room purges and message deletions. It bounds how long
	// that cleanup can delay the recording of a new room.
	cleanupTimeout = 2 * time.Second
	// maxParallelRooms is how many rooms' streams are checked or created at once.
	maxParallelRooms = 8

	// Limits on the messages that have been sent to JetStream but not yet acknowledged, per room and in total.
	maxPendingMsgsPerRoom, maxPendingBytesPerRoom = 2048, 8 << 20
	maxPendingMsgs, maxPendingBytes               = 8192, 64 << 20
	// Limits on one room's queue of received messages that have not yet been sent to JetStream. maxQueueWait is the
	// longest a message may wait in the queue. The sum of maxQueueWait and storeTimeout is less than the time a sender
	// waits for its response.
	maxQueuedMsgs, maxQueuedBytes = 4096, 8 << 20
	maxQueueWait                  = 700 * time.Millisecond
)

// Config configures a Recorder.
type Config struct {
	Conn    *nats.Conn // account BUS
	View    *lease.View
	Log     *slog.Logger
	Now     func() time.Time
	Metrics prometheus.Registerer
	Rate    rate.Limit // messages per second of one room that this node records
	Burst   int
	// SenderRate limits the bytes per second that this node records of one sender, in
	// all rooms together. SenderBurst limits the bytes at once.
	SenderRate  rate.Limit
	SenderBurst int
	Changed     <-chan struct{} // gets a value when durable rooms or the lease may have changed
	// IsFenced reports whether it is certain that no consumer of a room can still deliver to a user who was removed
	// from it. The recorder stores nothing in the room while this is false.
	IsFenced func(bus.RoomID) bool
	// RequestCleanup asks for the removal of a job room's finished jobs, and reports whether it may have some. It must
	// not block.
	RequestCleanup func(bus.RoomID) bool
}

// Recorder stores the messages published to durable rooms in their JetStream streams, and reads them back. It stores
// messages only while Run is running, so Publish requires Run; its other methods do not. It is safe for concurrent use.
type Recorder struct {
	PublishStreams *PublishStreams // the open publish streams

	cfg     Config
	js      jetstream.JetStream
	metrics *metrics
	inbox   string // JetStream acks arrive on <inbox>.<number>
	senders bus.Senders

	mu             sync.Mutex
	rooms          map[bus.RoomID]*room
	draining       map[*room]bool                 // rooms whose subscription drains; their last messages are still handled
	pending        map[string]*pendingMessage     // messages that await their JetStream ack, by reply token
	purged         map[bus.RoomID]bool            // rooms whose stream this recorder has deleted
	erased         map[bus.RoomID]map[uint64]bool // deleted messages that this recorder has removed from the streams
	formerValues   formerValues
	wakeTimers     chan struct{} // wakes runTimers
	lastToken      uint64
	senderLimiters map[bus.UserKey]senderLimiter // rate limiter of each sender
	pendingMsgs    int                           // number of messages in pending
	pendingBytes   int
	otherStreams   int // number of streams of the account that belong to no room

	unrecorded    atomic.Int64      // rooms that the last sync could not record, including lost ones
	unrecordedFor condition.Lasting // how long some rooms have been unrecorded
	outcomes      storeOutcomes
	contention    contentionTracker
	fileBytes     int64         // bytes that the files reserve on a node
	storageLimit  int64         // bytes that all streams of the account may reserve on a node; 0: unknown
	slotFreed     chan struct{} // closed when a message leaves pending; nil if nobody waits for that
}

// room is a durable room that this node records.
type room struct {
	id               bus.RoomID
	retention        bus.Retention
	level            stream.Level   // storage format level whose settings the stream has
	convertingUntil  time.Time      // until then the room's record may still become durable; see Ensure
	wasOncePlain     bool           // once a plain room: old subscribers use subjects that publish streams bypass
	needsStreamCheck bool           // the stream may be missing, so syncRooms checks it again
	excess           excessSighting // the stream has higher limits than the record, so syncRooms checks it again
	// encrypted is set for an end-to-end encrypted room. The recorder then rejects messages that are not in the
	// encrypted format.
	encrypted   bool
	isStateRoom bool        // see bus.Retention.State
	isJobRoom   atomic.Bool // retention.Jobs, for readers without mu
	loss        messageLoss
	sub         *nats.Subscription
	limiter     *rate.Limiter
	usage       roomUsage
	// measurementDone is closed when the running measurement of usage ends. It is nil if none is running.
	measurementDone chan struct{}
	batch           batch
	senderUsage     map[bus.UserKey]*senderUsage
	pendingMsgs     int // this room's messages in pending
	pendingBytes    int
	blockedSince    time.Time // see waitForCapacity; only handleMsg uses it
	lastSeq         uint64    // highest stored sequence that this node knows
	headsSent       int       // number of stream heads published for lastSeq
	nextHeadAt      time.Time
}

// pendingMessage is a message that JetStream has not acked yet.
type pendingMessage struct {
	room          *room
	release       func() // releases the hold that delays changes to the sender's access
	onResult      func(protocol.Recorded)
	size          int   // see Message.size
	storedSize    int64 // bytes in the stream; see storedSizeOf
	senderShare   *senderUsage
	sentAt        time.Time
	lastSeqAtSend uint64 // the highest sequence that was known to be stored at that time
}

// New returns a Recorder, which stores the messages of durable rooms in their streams once Run is called.
func New(cfg Config) *Recorder {
	r := &Recorder{
		cfg: cfg, js: stream.JetStream(cfg.Conn), metrics: newMetrics(cfg.Metrics),
		inbox: cfg.Conn.NewInbox(), rooms: map[bus.RoomID]*room{}, draining: map[*room]bool{},
		pending: map[string]*pendingMessage{}, purged: map[bus.RoomID]bool{},
		erased: map[bus.RoomID]map[uint64]bool{}, senderLimiters: map[bus.UserKey]senderLimiter{},
		wakeTimers:   make(chan struct{}, 1),
		formerValues: formerValues{queue: make(chan stateValue, maxQueuedValues), seen: map[stateValue]bool{}},
	}
	r.PublishStreams = newPublishStreams(r)
	return r
}

// Run stores the messages of durable rooms until ctx is canceled. Before returning, it stores and acknowledges the
// messages that this node has already received, because no other node will get them. The View must keep its lease until
// Run returns.
func (r *Recorder) Run(ctx context.Context) {
	acks, err := r.cfg.Conn.Subscribe(r.inbox+".*", r.handlePubAck)
	if err != nil {
		r.cfg.Log.Error("the recorder cannot subscribe, and stores nothing", "err", err)
		return
	}
	defer func() { _ = acks.Unsubscribe() }()

	if unsubscribe, err := r.PublishStreams.subscribeQueries(); err != nil {
		r.cfg.Log.Error("cannot serve requests to list this node's publish streams", "err", err)
	} else {
		defer unsubscribe()
	}

	var wg sync.WaitGroup
	defer wg.Wait()

	// The timers must keep running during shutdown, to expire the last pending messages.
	timerCtx, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	wg.Go(func() { r.runTimers(timerCtx) })
	wg.Go(func() { r.watchLostRooms(ctx) })
	wg.Go(func() { r.replaceFormerValues(ctx) })

	for {
		began := time.Now()
		r.syncRooms(ctx)
		select {
		case <-ctx.Done():
			r.drainAll()
			r.waitForPending()
			r.PublishStreams.shutdown()
			return
		case <-r.cfg.Changed:
		case <-tick.NextTick(began, syncInterval):
		}
	}
}

// waitForPending waits until all received messages have been handled and none is awaiting a JetStream ack. It stops
// waiting for unhandled messages after drainTimeout, or if the NATS connection is down, because their senders could not
// be answered.
func (r *Recorder) waitForPending() {
	start := r.cfg.Now()
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()

	for range tick.C {
		waitForDrain := r.cfg.Conn.IsConnected() && r.cfg.Now().Sub(start) < drainTimeout
		r.mu.Lock()
		remaining := len(r.pending) // messages that await a JetStream ack
		if waitForDrain {
			remaining += len(r.draining) // rooms whose subscriptions still have unhandled messages
		}
		r.mu.Unlock()
		if remaining == 0 {
			return
		}
	}
}

// syncRooms brings this node's subscriptions in line with the list of rooms, so that it stores the messages of exactly
// the active durable rooms. It then finishes interrupted purges and deletions. If the View has no lease, and so may be
// stale, it unsubscribes from every room.
func (r *Recorder) syncRooms(parent context.Context) {
	if _, held := r.cfg.View.Lease(); !held {
		r.unsubscribeAll()
		return
	}

	ctx, cancel := context.WithTimeout(parent, syncInterval) // rooms without a leader must not delay the others for longer
	defer cancel()
	activeRooms := map[bus.RoomID]bus.Room{}
	for _, record := range r.cfg.View.State().DurableRooms() {
		if record.Status == bus.RoomActive {
			activeRooms[record.ID] = record
		}
	}

	// Go through the rooms that we are subscribed to.
	r.mu.Lock()
	for id, room := range r.rooms {
		switch record, isActive := activeRooms[id]; {
		// The subscription is right. If the room was being converted from plain to durable, that is now complete.
		case isActive && room.sub.Queue == protocol.RecorderQueue(record):
			room.convertingUntil = time.Time{}
		// The subscription is in the wrong queue group, so drop it. recordAll subscribes again below. The group is a
		// setting in the room's record. It can change through a restore.
		case isActive:
			r.drainRoom(room)
		// The room isn't an active durable one, so drop it. The exception is a conversion in progress: we subscribe
		// before the record says "durable", and wait for that until convertingUntil.
		case !r.cfg.Now().Before(room.convertingUntil):
			r.drainRoom(room)
		}
	}
	r.mu.Unlock()

	unrecorded := r.recordAll(ctx, activeRooms) // the number of rooms that we failed to record

	// Reading the account's storage limit also yields its number of streams. If one has disappeared, all rooms are
	// marked to be checked again, so do that now.
	if r.refreshLimitAndDetectLoss(ctx) {
		unrecorded = r.recordAll(ctx, activeRooms)
	}

	r.metrics.rooms.Set(float64(len(activeRooms)))
	r.unrecorded.Store(unrecorded)
	r.metrics.unrecorded.Set(float64(unrecorded))
	r.cleanUpRooms(parent)
}

// recordAll starts recording (storing the messages of) each of the rooms, several at a time. It returns the number of
// rooms that could not be recorded.
func (r *Recorder) recordAll(ctx context.Context, rooms map[bus.RoomID]bus.Room) int64 {
	var unrecorded atomic.Int64
	var wg errgroup.Group
	wg.SetLimit(maxParallelRooms)

	for _, record := range rooms {
		wg.Go(func() error {
			// The room may have waited seconds for its turn, so use its current retention limits.
			if current, _, _ := r.cfg.View.State().Room(record.ID); current.Durable {
				record.Retention = current.Retention
			}
			if !r.recordRoom(ctx, record) {
				unrecorded.Add(1)
			}
			return nil
		})
	}
	_ = wg.Wait() // the failures are counted
	return unrecorded.Load()
}

// cleanUpRooms finishes room purges and message deletions that were interrupted. It stops after cleanupTimeout, and the
// next call continues the work.
func (r *Recorder) cleanUpRooms(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, cleanupTimeout)
	defer cancel()

	for _, record := range r.cfg.View.State().DurableRooms() {
		// A restore can undo a purge. Forget that the room was purged, so that a later purge isn't skipped.
		if !record.MustPurge() {
			r.mu.Lock()
			delete(r.purged, record.ID)
			r.mu.Unlock()
		}

		switch {
		case ctx.Err() != nil:
			return
		case record.MustPurge():
			r.purgeOnce(ctx, record.ID)
		case record.Hidden != "": // Hidden lists the messages that are marked as deleted
			r.eraseOnce(ctx, record.ID, record.Hidden)
		}
	}
}

// purgeOnce deletes the stream of an archived room that is marked for purging, in case the original purge was
// interrupted. It does nothing if this recorder has already purged the room.
func (r *Recorder) purgeOnce(ctx context.Context, id bus.RoomID) {
	r.mu.Lock()
	alreadyPurged := r.purged[id]
	r.mu.Unlock()

	// Check the mark again, because a restore of the room may have begun since the caller checked.
	if record, _, _ := r.cfg.View.State().Room(id); alreadyPurged || !record.MustPurge() {
		return
	}
	if err := r.Purge(ctx, id); err != nil {
		r.cfg.Log.Warn("cannot purge the messages of an archived room yet", "room", id, "err", err)
	}
}

// recordRoom makes this node store a room's messages. It creates or updates the room's stream, and subscribes to the
// room unless it already has. It reports whether this node can now store the messages.
//
// record is normally a durable room. If it isn't, the room is in the middle of being converted from plain to durable.
func (r *Recorder) recordRoom(ctx context.Context, record bus.Room) bool {
	id := record.ID
	retention := record.Retention
	level := r.cfg.View.Level()
	r.mu.Lock()
	existing := r.rooms[id]
	upToDate := existing != nil && existing.retention == retention && existing.level >= level &&
		!existing.needsStreamCheck && !existing.excess.isPending()
	r.mu.Unlock()
	if upToDate {
		return true
	}

	// Create or update the stream. We carry on after two kinds of error:
	//   - The stream has been lost. Subscribe anyway, so that senders get an error instead of no response.
	//   - Higher limits aren't confirmed on all nodes yet. The next sync tries again.
	excess, err := r.reconcileStream(ctx, record, existing)
	isLost := errors.Is(err, history.ErrLost)
	mustRetryLimits := errors.Is(err, history.ErrLimitsWait)
	if mustRetryLimits {
		r.cfg.Log.Warn("a durable room's higher limits are not confirmed on all nodes yet", "room", id, "err", err)
	} else if err != nil {
		r.metrics.streamErrors.Inc()
		if !isLost {
			r.cfg.Log.Warn("a durable room cannot be recorded", "room", id, "err", err)
			return false
		}
	}

	// If the room is already being recorded, only update its settings.
	if existing != nil {
		recreatedEmpty := !isLost && r.wasRecreatedEmpty(ctx, existing)
		r.mu.Lock()
		existing.retention = retention
		existing.level = level
		existing.excess = excess
		existing.isJobRoom.Store(retention.Jobs)
		r.setStreamLostLocked(existing, isLost)                                  // also sets needsStreamCheck to isLost
		existing.needsStreamCheck = existing.needsStreamCheck || mustRetryLimits // so that the next sync tries again
		if recreatedEmpty {
			r.recordSequenceReset(existing, 0)
		}
		r.mu.Unlock()
		return !isLost
	}

	// Don't start storing until it is certain that no consumer can deliver to a former member. The other nodes store
	// the room's messages meanwhile.
	if !r.cfg.IsFenced(id) {
		return false
	}

	newRoom := &room{
		id: id, retention: retention, level: level, excess: excess, encrypted: record.Encrypted, isStateRoom: retention.State,
		// The room began as a plain one if it is being converted now, or has a time of conversion. It then can't use
		// publish streams, which bypass the subjects that its old subscribers use.
		wasOncePlain: !record.Durable || record.DurableSince != nil,
		limiter:      rate.NewLimiter(clusterSize*r.cfg.Rate, clusterSize*r.cfg.Burst),
	}
	newRoom.isJobRoom.Store(retention.Jobs)

	if err := r.subscribeToRoom(newRoom, record); err != nil {
		r.cfg.Log.Warn("cannot subscribe to a durable room", "room", id, "err", err)
		return false
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	if r.rooms[id] != nil { // a concurrent call has subscribed first
		_ = newRoom.sub.Drain()
		return true
	}
	r.rooms[id] = newRoom
	r.setStreamLostLocked(newRoom, isLost) // also sets needsStreamCheck to isLost
	newRoom.needsStreamCheck = newRoom.needsStreamCheck || mustRetryLimits
	return !isLost
}

// subscribeToRoom subscribes to the messages that are sent to a room, and sets target.sub.
func (r *Recorder) subscribeToRoom(target *room, record bus.Room) error {
	// During a conversion, keep the subscription for a while although the record isn't durable yet. Join the queue
	// group that the record will specify afterwards (ReservedQueue), because all nodes must use the same one.
	if !record.Durable {
		target.convertingUntil = r.cfg.Now().Add(durableRecordTimeout)
		record.ReservedQueue = true
	}

	handle := func(m *nats.Msg) { r.handleMsg(target, m) }
	sub, err := r.cfg.Conn.QueueSubscribe(protocol.RoomSubscribe(record.ID), protocol.RecorderQueue(record), handle)
	if err != nil {
		return err
	}
	if err := sub.SetPendingLimits(maxQueuedMsgs, maxQueuedBytes); err != nil {
		return err
	}

	target.sub = sub
	sub.SetClosedHandler(func(string) { // called after the last message was handled
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.draining, target)
	})
	return nil
}

// durableRecordTimeout is how long a recorder waits for a room that is being converted to be marked durable in its
// record. If that does not happen in time, the recorder stops recording the room.
const durableRecordTimeout = 30 * time.Second

// drainAll stops recording, after the received messages are handled. The other nodes
// continue.
func (r *Recorder) drainAll() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, room := range r.rooms {
		r.drainRoom(room)
	}
}

// unsubscribeAll stops recording all rooms immediately. It is called when the lease is lost, because messages can then
// no longer be authorized.
//
// It deliberately does not drain the subscriptions. If the connection breaks during a drain, nats.go resubscribes after
// reconnecting and then forgets the subscription without telling the server. The server would then send a share of the
// messages to a subscription that nobody reads.
func (r *Recorder) unsubscribeAll() {
	r.PublishStreams.closeMatching(func(*streamConn) bool { return true })
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, room := range r.rooms {
		delete(r.rooms, room.id)
		_ = room.sub.Unsubscribe() // fails only if the connection is closed
	}
}

// drainRoom stops the recording of a room, after the received messages are handled. The caller must hold mu.
func (r *Recorder) drainRoom(room *room) {
	delete(r.rooms, room.id)
	if err := room.sub.Drain(); err != nil {
		_ = room.sub.Unsubscribe() // without a connection no more messages can arrive
		return
	}
	r.draining[room] = true
}
