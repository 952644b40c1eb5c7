package audit

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
)

const (
	maxQueued       = 4096                   // maximum number of queued entries, for each of Record and RecordAsync
	asyncBatchDelay = 100 * time.Millisecond // how long an asynchronous entry waits, so that several share a block
	attemptTimeout  = time.Second            // timeout of one lookup or one attempt to store a block
	minRetryPause   = 50 * time.Millisecond  // first pause before another attempt to store a block
	maxRetryPause   = time.Second            // the pause doubles up to this
	stopTimeout     = 2 * time.Second        // time for writing the last blocks after ctx is canceled
	msgIDDigits     = 32                     // hex digits of a block's hash in its message ID
)

// Config configures a Writer.
type Config struct {
	Conn     *nats.Conn
	Instance string // name of the chain: View.Instance(), or "unibusctl-direct"
	Log      *slog.Logger
	Now      func() time.Time
	Signer   Signer        // nil: the Writer makes no checkpoints
	Every    time.Duration // interval between checkpoints; 0: a minute
	// Admin reports whether an actor is an admin, whose entries have no quota. It must not block, and may be nil.
	Admin func(nkey string) bool
	// QuotaFactor returns how many times the usual number of access changes an actor may make. It must not block. If it is
	// nil or returns 0, the factor is 1.
	QuotaFactor func(nkey string) int
	// Home returns the account of an actor who is a home user, and otherwise "". It must not block, and may be nil.
	Home func(nkey string) bus.AppAccount
}

// Writer appends one service instance's entries to the audit stream, as a hash-linked chain of blocks: see
// docs/design/audit.md. It stores one block at a time, and entries that arrive meanwhile go into the next block. Each
// block is stored with a compare-and-set on the chain's subject, so the chain never forks, even if two processes use the
// same instance name.
//
// A Writer is safe for concurrent use. It writes only while Run is running.
type Writer struct {
	cfg          Config
	log          *slog.Logger
	stream       auditStream
	accessWriter *Writer // writes the copy of access changes to the access stream; nil in that Writer itself
	subject      string
	js           jetstream.JetStream
	signerKey    string // public key for checkpoints, or ""
	configErr    error  // set if the configuration is invalid; the Writer then accepts no entries
	wake         chan struct{}
	totalDropped atomic.Uint64

	mu                sync.Mutex
	queue             []queuedEntry
	queuedAsync       int       // entries in queue that no caller waits for
	queuedSync        int       // entries in queue that a call to Record waits for
	asyncPendingSince time.Time // since when an asynchronous entry, or the count of lost entries, has been waiting
	dropped           uint64    // lost entries that no block has counted yet
	repeatCounters    map[repeatKey]*repeatCounter
	quotas            map[string]*tokenBucket // by quotaHolder
	lastSweep         time.Time
	failing           bool                // the latest write has failed, so Record doesn't suppress repeats
	pendingHeads      map[string]blockRef // heads for the next checkpoint; nil: none is due
	covered           map[string]uint64   // newest block of each chain that a checkpoint with signerKey covers

	// Only Run uses the following fields.
	head          blockRef // the newest known block of the chain
	lastSeq       uint64   // sequence of the newest message on the Writer's subject
	headLoaded    bool     // head and lastSeq have been read from the stream
	inflight      *inflightBlock
	previousHeads map[string]blockRef // newest head ever read of each chain; runCheckpoints uses it until it ends
	// idleExtent and idleLastTime describe the stream when checkpoints last covered all of it. Only runCheckpoints uses
	// them.
	idleExtent   stream.Extent
	idleLastTime time.Time
}

// queuedEntry is an audit entry that is waiting to be written in a block.
type queuedEntry struct {
	entry  bus.AuditEntry
	waiter *waiter // nil for an asynchronous entry
}

// waiter lets Record wait until its entry is stored.
type waiter struct {
	dequeued bool // the entry has moved from the queue into a block; guarded by Writer.mu
	stored   chan struct{}
}

// inflightBlock is the block that is being published. Its bytes are rebuilt only when it is certain that the stream does not
// have them and never will.
type inflightBlock struct {
	entries  []json.RawMessage
	waiters  []*waiter
	dropped  uint64
	heads    map[string]blockRef // set in a checkpoint only
	restored *restoredBlocks     // set by Restore only
	n        uint64
	data     []byte // nil: build the block on the current head
	hash     string
}

// NewWriter returns a Writer for cfg. If cfg is invalid, Record always returns the configuration error, and RecordAsync
// drops every entry.
func NewWriter(cfg Config) *Writer {
	w := newWriter(cfg, mainStream)
	w.accessWriter = newWriter(cfg, accessStream)
	return w
}

// newWriter returns a Writer for one of the two audit streams, with defaults applied to cfg. If cfg is invalid, the
// error is kept in the Writer's configErr.
func newWriter(cfg Config, target auditStream) *Writer {
	w := &Writer{
		cfg: cfg, log: cfg.Log, stream: target, subject: target.prefix + cfg.Instance, wake: make(chan struct{}, 1),
		repeatCounters: map[repeatKey]*repeatCounter{}, quotas: map[string]*tokenBucket{}, covered: map[string]uint64{},
		previousHeads: map[string]blockRef{},
	}

	if w.cfg.Now == nil {
		w.cfg.Now = time.Now
	}
	if w.cfg.Every == 0 {
		w.cfg.Every = defaultCheckpointInterval
	}
	if w.log == nil {
		w.log = slog.New(slog.DiscardHandler)
	}

	if cfg.Conn == nil {
		w.configErr = bus.E(bus.Internal, "the audit has no connection")
	} else {
		w.js = stream.JetStream(cfg.Conn)
	}
	if w.configErr == nil && !instancePattern.MatchString(cfg.Instance) {
		w.configErr = bus.E(bus.Internal, "%.40q is not a valid name for a chain of the audit", cfg.Instance)
	}
	if w.configErr == nil && cfg.Signer != nil {
		w.signerKey, w.configErr = cfg.Signer.PublicKey()
	}
	return w
}

// Dropped returns the total number of audit entries that the Writer has dropped instead of storing them.
func (w *Writer) Dropped() uint64 {
	if w.accessWriter != nil {
		return w.totalDropped.Load() + w.accessWriter.totalDropped.Load()
	}
	return w.totalDropped.Load()
}

// Signers returns the public key with which this Writer signs checkpoints, or nil.
func (w *Writer) Signers() []string {
	if w.signerKey == "" {
		return nil
	}
	return []string{w.signerKey}
}

// Record writes an audit entry and waits until a quorum has stored it. If the entry is only counted, because it is a
// repeat or its actor is over quota, Record returns nil immediately. But if the actor of a change that may give
// access is over quota, Record returns an error that wraps an *OverQuotaError.
//
// Record returns a bus.Unavailable error if ctx is canceled first, or after 2 s if ctx has no deadline. The entry may
// still be stored later, unless the error says that nothing was recorded. While writes are failing, repeats return the
// error too.
func (w *Writer) Record(ctx context.Context, e bus.AuditEntry) error {
	if w.configErr != nil {
		return w.configErr
	}
	if _, hasDeadline := ctx.Deadline(); !hasDeadline {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, stream.WriteTimeout)
		defer cancel()
	}

	pending := &waiter{stored: make(chan struct{})}
	now := w.cfg.Now()
	e = sanitizeEntry(e, now)

	if isGrantAttempt(e) {
		if err := w.checkRoomForOutcome(e, now); err != nil {
			return err
		}
	}

	w.mu.Lock()
	mustWrite, err := w.admitLocked(e, now)
	if !mustWrite {
		w.mu.Unlock()
		return err
	}
	if w.queuedSync == maxQueued {
		w.mu.Unlock()
		return bus.E(bus.Unavailable, "too many entries wait for the audit; nothing was recorded")
	}
	w.queuedSync++
	w.queue = append(w.queue, queuedEntry{e, pending})
	w.mu.Unlock()
	w.wakeWriter()

	select {
	case <-pending.stored:
		if isGrantAttempt(e) {
			w.countStoredAttempt(e)
		}
		return nil
	case <-ctx.Done():
		return w.stopWaiting(pending, ctx.Err())
	}
}

// stopWaiting gives up on the entry of pending because of cause, and withdraws it if that is still possible. The error
// says whether the entry may yet be stored, and is nil if it was stored at the same moment.
func (w *Writer) stopWaiting(pending *waiter, cause error) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	select {
	case <-pending.stored:
		return nil
	default:
	}

	w.failing = true
	if !pending.dequeued {
		// The entry isn't in a block yet, so it can still be withdrawn.
		w.queuedSync--
		w.queue = slices.DeleteFunc(w.queue, func(queued queuedEntry) bool { return queued.waiter == pending })
		return bus.E(bus.Unavailable, "the audit accepts no entries now; nothing was recorded: %w", cause)
	}
	return bus.E(bus.Unavailable, "the audit did not confirm the entry; it may or may not have been recorded: %w", cause)
}

// RecordAsync queues an audit entry without blocking. The entry is lost if the queue is full or the process dies. The next
// block records how many entries were lost to a full queue. Repeated logins, denials and changes without effect are
// summarized in one entry per minute. The outcome of a change that gives or removes access is always queued.
func (w *Writer) RecordAsync(e bus.AuditEntry) {
	// Access changes are also copied to a second stream with longer retention.
	if w.accessWriter != nil && changesAccess(e) {
		w.accessWriter.RecordAsync(e)
	}

	now := w.cfg.Now()
	e = sanitizeEntry(e, now)
	w.mu.Lock()
	defer w.mu.Unlock()
	if isEssential(e) {
		w.chargeLocked(e, now)
	} else if w.suppressLocked(e, now) {
		return
	}
	w.queueAsyncLocked(e, now)
}

// queueAsyncLocked queues an entry that no caller waits for. If the queue is full or the Writer is misconfigured, it counts
// the entry as dropped. The caller must hold w.mu.
func (w *Writer) queueAsyncLocked(e bus.AuditEntry, now time.Time) {
	if w.configErr != nil || (w.queuedAsync >= maxQueued && !isEssential(e)) {
		w.dropLocked(1, now)
		return
	}
	w.queuedAsync++
	w.queue = append(w.queue, queuedEntry{entry: e})
	w.scheduleFlushLocked(now)
	if w.queuedAsync == maxBlockEntries { // a full block is queued, so the write loop must not wait
		w.wakeWriter()
	}
}

// dropLocked adds n to the count of dropped entries, which the next block reports. The caller must hold w.mu.
func (w *Writer) dropLocked(n uint64, now time.Time) {
	w.totalDropped.Add(n)
	w.dropped += n
	w.scheduleFlushLocked(now)
}

// scheduleFlushLocked starts the delay after which queued asynchronous entries are written, unless it is already
// running. The caller must hold w.mu.
func (w *Writer) scheduleFlushLocked(now time.Time) {
	if w.asyncPendingSince.IsZero() {
		w.asyncPendingSince = now
		w.wakeWriter() // the write loop must shorten its sleep
	}
}

func (w *Writer) wakeWriter() {
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

// Run writes queued entries until ctx is canceled. It then spends at most 4 s flushing both audit streams and, if the
// Writer has a signer, writing a final checkpoint.
func (w *Writer) Run(ctx context.Context) {
	if w.configErr != nil {
		w.log.Error("this process has no audit writer", "err", w.configErr)
		<-ctx.Done()
		return
	}

	var background sync.WaitGroup
	if w.accessWriter != nil {
		background.Go(func() { w.accessWriter.Run(ctx) })
	}
	background.Go(func() { w.runCheckpoints(ctx) })

	for ctx.Err() == nil {
		idleTime := w.sweepAndChooseDelay()
		if idleTime <= 0 {
			w.writeBlock(ctx)
			continue
		}
		timer := time.NewTimer(idleTime)
		select {
		case <-ctx.Done():
		case <-w.wake:
		case <-timer.C:
		}
		timer.Stop()
	}
	background.Wait()

	w.finish(ctx)
}

// finish writes the remaining entries, including the summaries of repeats, and signs them with a final checkpoint. It
// takes at most stopTimeout, although ctx is canceled, and counts what is left as dropped.
func (w *Writer) finish(ctx context.Context) {
	stopCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
	defer cancel()
	w.flushAllCounters()

	// Write blocks until none is left.
	for stopCtx.Err() == nil && w.writeBlock(stopCtx) {
	}
	if w.cfg.Signer != nil {
		w.prepareCheckpoint(stopCtx)
		w.writeBlock(stopCtx)
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	unwritten := len(w.queue)
	if w.inflight != nil {
		unwritten += len(w.inflight.entries)
	}
	if unwritten > 0 {
		w.totalDropped.Add(uint64(unwritten))
		w.log.Error("stopping, although no quorum has confirmed some audit entries", "entries", unwritten)
	}
}

// sweepAndChooseDelay is called by the write loop before it sleeps. It returns how long the loop may sleep, which is
// zero or less if a block must be written now.
//
// If nothing is urgent, it also does the periodic sweep, which turns the counts of suppressed, repeated entries into
// summary entries.
func (w *Writer) sweepAndChooseDelay() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := w.cfg.Now()

	// These can't wait.
	if w.inflight != nil || // a block must be retried
		w.queuedSync > 0 || // a caller is waiting for its entry
		w.queuedAsync >= maxBlockEntries || // there is enough for a full block
		w.pendingHeads != nil { // a checkpoint is due
		return 0
	}

	if now.Sub(w.lastSweep) >= sweepInterval {
		w.sweepCountersLocked(now)
	}

	// With nothing to write, sleep until the next sweep.
	if w.asyncPendingSince.IsZero() {
		return sweepInterval
	}

	// Entries that no caller waits for are held for asyncBatchDelay, so that several share a block. Return what is left
	// of that time. The min matters only if the clock has gone back.
	return min(asyncBatchDelay, asyncBatchDelay-now.Sub(w.asyncPendingSince))
}

// writeBlock stores one block of the audit log, retrying with backoff on failure. It continues with the block in
// flight, or builds a new one from the queue. It returns false if there is nothing to write, or if ctx is canceled
// first.
func (w *Writer) writeBlock(ctx context.Context) bool {
	if w.inflight == nil {
		w.inflight = w.dequeueBlock()
	}
	block := w.inflight
	if block == nil {
		return false
	}

	hasFailed := false
	pause := minRetryPause
	for {
		stored, err := w.tryPublish(ctx, block)
		switch {
		case errors.Is(err, errCannotSign):
			// Skip this checkpoint instead of retrying it.
			w.log.Error("the audit gets no checkpoint", "err", err)
			w.inflight = nil
			return true
		case stored:
			w.inflight = nil
			if hasFailed {
				w.log.Info("the audit stores blocks again", "n", block.n)
			}
			return true
		case ctx.Err() != nil:
			return false
		case err == nil && block.data == nil:
			// Another process has extended the same chain, as parallel "unibusctl --direct" commands do. Try again
			// immediately, because the head that was just read would be outdated after a pause.
			pause = minRetryPause
			continue
		case err != nil && !hasFailed:
			hasFailed = true // log only the first failure
			w.mu.Lock()
			w.failing = true
			w.mu.Unlock()
			w.log.Warn("the audit does not store a block; trying again", "n", block.n, "entries", len(block.entries), "err", err)
		}

		// Vary the pause, so that competing processes don't all retry at once.
		_ = tick.Pause(ctx, pause/2+rand.N(pause/2)) // the next attempt notices if ctx is canceled
		pause = min(2*pause, maxRetryPause)
	}
}

// dequeueBlock returns the next block to write: a pending checkpoint, or else as many of the oldest queued entries as
// fit, which it removes from the queue. It returns nil if there is nothing to write, not even a count of dropped
// entries.
func (w *Writer) dequeueBlock() *inflightBlock {
	w.mu.Lock()
	defer w.mu.Unlock()

	block := &inflightBlock{}
	if w.pendingHeads != nil {
		block.heads = w.pendingHeads
		w.pendingHeads = nil
		return block
	}

	size := 1 << 10 // reserve space for the block's other fields
	taken := 0
	for ; taken < len(w.queue) && len(block.entries) < maxBlockEntries; taken++ {
		item := &w.queue[taken]
		raw, _ := json.Marshal(item.entry) // never fails: sanitizeEntry has made texts and time representable
		size += len(raw) + 1
		if size > maxBlockSize && len(block.entries) > 0 {
			break
		}

		block.entries = append(block.entries, raw)
		if item.waiter == nil {
			w.queuedAsync--
			continue
		}
		w.queuedSync--
		item.waiter.dequeued = true
		block.waiters = append(block.waiters, item.waiter)
	}

	// Remove the taken entries from the queue.
	remaining := copy(w.queue, w.queue[taken:])
	clear(w.queue[remaining:])
	w.queue = w.queue[:remaining]
	if w.queuedAsync == 0 {
		w.asyncPendingSince = time.Time{}
	}

	block.dropped = w.dropped
	w.dropped = 0
	if len(block.entries) == 0 && block.dropped == 0 {
		return nil
	}
	return block
}

// tryPublish makes one attempt to append a block to the Writer's hash chain, which is one subject of the audit stream.
// Each block links to the previous one, the chain's head. The results are:
//
//   - true, nil: the block is stored, by this attempt or an earlier one.
//   - false, nil: the subject had changed. The Writer has caught up with it, and the caller should try again.
//   - false and an error: the attempt failed.
func (w *Writer) tryPublish(ctx context.Context, block *inflightBlock) (bool, error) {
	if !w.headLoaded {
		m, err := w.lastMessage(ctx, w.subject)
		if err != nil {
			return false, err
		}
		w.updateHead(m)
		w.headLoaded = true
	}

	if block.data == nil {
		if err := w.buildBlock(block); err != nil {
			return false, err
		}
	}

	// The expected sequence makes this a compare-and-set, so the chain can't fork. The message ID prevents duplicates.
	m := &nats.Msg{Subject: w.subject, Data: block.data, Header: nats.Header{}}
	publishCtx, cancel := context.WithTimeout(ctx, attemptTimeout)
	ack, publishErr := w.js.PublishMsg(publishCtx, m, jetstream.WithExpectStream(w.stream.stream), jetstream.WithRetryAttempts(0),
		jetstream.WithExpectLastSequencePerSubject(w.lastSeq),
		jetstream.WithMsgID(fmt.Sprintf("%s:%d:%s", w.cfg.Instance, block.n, block.hash[:msgIDDigits])))
	cancel()
	if publishErr == nil {
		w.markStored(block, ack.Sequence)
		return true, nil
	}
	// The publish failed, but the block may be stored anyway, if only an acknowledgement was lost. To find out, read
	// the message that follows the expected sequence on the subject.
	inOurSlot, readErr := w.getMessage(ctx, messageRequest{Seq: w.lastSeq + 1, NextFor: w.subject})
	switch {
	case readErr != nil:
		return false, errors.Join(publishErr, readErr)
	case inOurSlot != nil && hashOf(inOurSlot.Data) == block.hash: // it is this block
		w.markStored(block, inOurSlot.Sequence)
		return true, nil
	}

	// No other message is there, and the error wasn't a failed compare-and-set. So this is an ordinary failure, such as
	// a timeout.
	if inOurSlot == nil && !stream.IsConflict(publishErr) {
		return false, publishErr // the next attempt sends the same bytes
	}

	// Somebody else has changed the subject. Reload the head and the sequence to expect.
	lastOnSubject, readErr := w.lastMessage(ctx, w.subject)
	if readErr != nil {
		return false, errors.Join(publishErr, readErr)
	}
	previousHead := w.head
	w.updateHead(lastOnSubject)

	// If the head has advanced, this block's number is taken, and it must be rebuilt on the new head. Otherwise its
	// bytes are still right, and only the expected sequence was out of date.
	if w.head.N != previousHead.N {
		block.data = nil
	}
	return false, nil
}

// updateHead sets the chain's head, the block that the next one links to, from m, the newest message on the Writer's
// subject. m is nil if there is none. It also sets w.lastSeq, the sequence that the next publish expects.
//
// The head never moves back to an older block than the Writer has written or read. If the stream has gone back,
// somebody has rewritten it. Verify detects that, because the Writer continues from the true head.
func (w *Writer) updateHead(m *stream.Message) {
	if m == nil {
		if w.head.N > 0 {
			w.log.Error("the audit stream has lost the blocks of this instance", "n", w.head.N, "seq", w.head.Seq)
		}
		w.lastSeq = 0
		return
	}

	hash := hashOf(m.Data)
	b, _, err := decodeBlock(m.Data)
	switch {
	case err == nil && b.N > w.head.N:
		w.head = blockRef{b.N, m.Sequence, hash}
	case hash != w.head.Hash:
		w.log.Error("somebody rewrote the audit of this instance, or writes into it", "n", w.head.N, "seq", m.Sequence, "err", err)
	}
	w.lastSeq = m.Sequence
}

// errCannotSign indicates that signing a checkpoint failed. The Writer then skips that checkpoint.
var errCannotSign = errors.New("cannot be signed")

// buildBlock encodes inflight as the next block of the Writer's hash chain, and stores the block's number, bytes and
// hash in inflight. If inflight.heads is set, the block is a checkpoint: it lists the newest block (head) of every
// chain, and is signed.
func (w *Writer) buildBlock(inflight *inflightBlock) (err error) {
	b := block[json.RawMessage]{
		V: formatVersion, Instance: w.cfg.Instance, N: w.head.N + 1, Prev: w.head.Hash, PrevSeq: w.head.Seq,
		At:      w.cfg.Now().UTC().Truncate(time.Millisecond),
		Dropped: inflight.dropped, Entries: inflight.entries, Restored: inflight.restored,
	}

	var signer Signer
	if inflight.heads != nil {
		signer = w.cfg.Signer
		b.Signer = w.signerKey
		b.Heads = inflight.heads

		// The Writer may have added blocks since the heads were collected, so update the entry for its own chain.
		// b.Heads is the same map, and gets the update too.
		if w.head.N > 0 {
			inflight.heads[w.cfg.Instance] = w.head
		}
	}

	// The entries are already valid JSON, so the step that can fail here is signing. errCannotSign makes the caller
	// skip the checkpoint instead of retrying it.
	data, err := encodeBlock(b, signer)
	if err != nil {
		return fmt.Errorf("%w: %w", errCannotSign, err)
	}

	// A key rotation replaces the signer's key file before this process restarts. A checkpoint that names the old key,
	// but is signed with the new one, would look forged.
	if signer != nil && !isSignedBy(data, w.signerKey) {
		return fmt.Errorf("%w: the key has been replaced, and this process uses the new one after a restart", errCannotSign)
	}

	inflight.n = b.N
	inflight.data = data
	inflight.hash = hashOf(data)
	return nil
}

// markStored records that the stream has stored block at sequence seq. It advances the chain's head and releases the
// callers that wait for the block's entries. For a checkpoint, it also records in w.covered the newest block of each
// chain that the checkpoint signs.
func (w *Writer) markStored(block *inflightBlock, seq uint64) {
	w.head = blockRef{N: block.n, Seq: seq, Hash: block.hash}
	w.lastSeq = seq

	w.mu.Lock()
	defer w.mu.Unlock()
	w.failing = false
	for _, pending := range block.waiters {
		close(pending.stored)
	}

	if block.heads == nil { // not a checkpoint
		return
	}
	w.covered[w.cfg.Instance] = block.n
	for name, ref := range block.heads {
		w.covered[name] = max(w.covered[name], ref.N)
	}
}

// messageRequest asks the leader of a stream for one message.
type messageRequest struct {
	Seq     uint64 `json:"seq,omitempty"`
	NextFor string `json:"next_by_subj,omitempty"` // the first message of this subject from Seq on
	LastFor string `json:"last_by_subj,omitempty"`
}

// lastMessage returns the newest message on subject, or nil if there is none.
func (w *Writer) lastMessage(ctx context.Context, subject string) (*stream.Message, error) {
	return w.getMessage(ctx, messageRequest{LastFor: subject})
}

// getMessage reads one message from the leader of the Writer's audit stream. It returns nil if no message matches the
// request.
func (w *Writer) getMessage(ctx context.Context, request messageRequest) (*stream.Message, error) {
	payload, _ := json.Marshal(request) // never fails
	requestCtx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	reply, err := w.cfg.Conn.RequestWithContext(requestCtx, "$JS.API.STREAM.MSG.GET."+w.stream.stream, payload)
	if err != nil {
		return nil, fmt.Errorf("read the audit: %w", err)
	}

	var response struct {
		Error   *jetstream.APIError `json:"error"`
		Message struct {
			Subject string `json:"subject"`
			Seq     uint64 `json:"seq"`
			Data    []byte `json:"data"`
		} `json:"message"`
	}
	if err := json.Unmarshal(reply.Data, &response); err != nil {
		return nil, fmt.Errorf("read the audit: %w", err)
	}

	switch {
	case response.Error != nil && response.Error.ErrorCode == jetstream.JSErrCodeMessageNotFound:
		return nil, nil
	case response.Error != nil:
		return nil, fmt.Errorf("read the audit: %w", response.Error)
	case response.Message.Seq == 0:
		return nil, errors.New("read the audit: the answer contains no message")
	}
	return &stream.Message{Sequence: response.Message.Seq, Subject: response.Message.Subject, Data: response.Message.Data}, nil
}
