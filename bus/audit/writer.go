package audit

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

const (
	maxQueued      = 4096                   // largest number of waiting notes, and of waiting records
	noteDelay      = 100 * time.Millisecond // time for which a note waits, so that several share a block
	attemptTimeout = time.Second            // timeout of one lookup or one attempt to store a block
	stopTimeout    = 2 * time.Second        // time for the last blocks after ctx has ended
	msgIDDigits    = 32
)

// Config configures a Writer.
type Config struct {
	Conn     *nats.Conn
	Instance string // name of the chain: View.Instance(), or "unibusctl-direct"
	Log      *slog.Logger
	Now      func() time.Time
	Signer   Signer        // nil: the Writer makes no checkpoints
	Every    time.Duration // interval between checkpoints; 0: a minute
	// Admin reports whether an actor is an admin. Their entries are not limited. Admin
	// must not block, and may be nil.
	Admin func(nkey string) bool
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
	accessWriter *Writer // writes the second copy of access changes; nil in that Writer itself
	subject      string
	js           jetstream.JetStream
	signer       string // public key for checkpoints, or ""
	configErr    error  // error of the configuration; the Writer accepts no entry then
	wake         chan struct{}
	totalDropped atomic.Uint64

	mu            sync.Mutex
	queue         []queuedEntry
	queuedNotes   int
	queuedRecords int
	oldestNoteAt  time.Time // since when a note, or the count of lost entries, waits
	dropped       uint64    // lost entries that no block has counted yet
	folds         map[repeatKey]*repeatCounter
	quotas        map[string]*tokenBucket // rate limit of each actor
	lastSweep     time.Time
	failing       bool                // the newest block or attempt was not stored, so attempts are not folded
	pendingHeads  map[string]blockRef // heads for the next checkpoint; nil: none is due
	covered       map[string]uint64   // newest block of each chain that a checkpoint of our key covers

	// Only Run uses the following fields.
	head       blockRef // the newest known block of the chain
	lastSeq    uint64   // sequence of the newest message on our subject
	headLoaded bool     // head and last are read from the stream
	inflight   *inflightBlock
	knownHeads map[string]blockRef // newest head ever read of each chain; runCheckpoints uses it until it ends
	// coveredExtent and coveredAt describe the stream when checkpoints last covered all of it. Only runCheckpoints uses
	// them.
	coveredExtent stream.Extent
	coveredAt     time.Time
}

// queuedEntry is an audit entry that is waiting to be written in a block.
type queuedEntry struct {
	entry  bus.AuditEntry
	waiter *waiter // nil: the entry is a note
}

type waiter struct {
	dequeued bool // guarded by Writer.mu
	stored   chan struct{}
}

// inflightBlock is the block that is being published. Its bytes are rebuilt only when it is certain that the stream does not
// have them and never will.
type inflightBlock struct {
	entries []json.RawMessage
	waiters []*waiter
	dropped uint64
	heads   map[string]blockRef // set in a checkpoint only
	n       uint64
	data    []byte // nil: build the block on the current head
	hash    string
}

// NewWriter returns a Writer for cfg. If cfg is invalid, Record always returns the configuration error, and RecordAsync
// drops every entry.
func NewWriter(cfg Config) *Writer {
	w := newWriter(cfg, mainStream)
	w.accessWriter = newWriter(cfg, accessStream)
	return w
}

func newWriter(cfg Config, s auditStream) *Writer {
	w := &Writer{
		cfg: cfg, log: cfg.Log, stream: s, subject: s.prefix + cfg.Instance, wake: make(chan struct{}, 1),
		folds: map[repeatKey]*repeatCounter{}, quotas: map[string]*tokenBucket{}, covered: map[string]uint64{},
		knownHeads: map[string]blockRef{},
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
		w.signer, w.configErr = cfg.Signer.PublicKey()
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
	if w.signer == "" {
		return nil
	}
	return []string{w.signer}
}

// Record writes an audit entry and waits until a quorum has stored it. If the entry is a repetition that is only counted,
// Record returns nil immediately.
//
// Record returns a bus.Unavailable error if ctx ends first, or after 2 s if ctx has no deadline. The entry may still be
// stored later, unless the error says that nothing was recorded. While writes are failing, repetitions return the error
// too.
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
	w.mu.Lock()
	if !w.failing && w.suppressLocked(e, now) {
		w.mu.Unlock()
		return nil
	}
	if w.queuedRecords == maxQueued {
		w.mu.Unlock()
		return bus.E(bus.Unavailable, "too many entries wait for the audit; nothing was recorded")
	}
	w.queuedRecords++
	w.queue = append(w.queue, queuedEntry{e, pending})
	w.mu.Unlock()
	w.wakeWriter()
	select {
	case <-pending.stored:
		return nil
	case <-ctx.Done():
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	select {
	case <-pending.stored:
		return nil
	default:
	}
	w.failing = true
	if !pending.dequeued {
		w.queuedRecords--
		w.queue = slices.DeleteFunc(w.queue, func(i queuedEntry) bool { return i.waiter == pending })
		return bus.E(bus.Unavailable, "the audit accepts no entries now; nothing was recorded: %w", ctx.Err())
	}
	return bus.E(bus.Unavailable, "the audit did not confirm the entry; it may or may not have been recorded: %w", ctx.Err())
}

// RecordAsync queues an audit entry without blocking. The entry is lost if the queue is full or the process dies. The next
// block records how many entries were lost to a full queue. Repeated logins, denials and changes without effect are
// summarized in one entry per minute.
func (w *Writer) RecordAsync(e bus.AuditEntry) {
	if w.accessWriter != nil && changesAccess(e) {
		w.accessWriter.RecordAsync(e)
	}
	now := w.cfg.Now()
	e = sanitizeEntry(e, now)
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.suppressLocked(e, now) {
		w.noteLocked(e, now)
	}
}

// noteLocked queues an entry that no caller waits for. If the queue is full or the Writer is misconfigured, it counts the
// entry as dropped. The caller must hold a.mu.
func (w *Writer) noteLocked(e bus.AuditEntry, now time.Time) {
	if w.configErr != nil || w.queuedNotes == maxQueued {
		w.dropLocked(1, now)
		return
	}
	w.queuedNotes++
	w.queue = append(w.queue, queuedEntry{entry: e})
	w.scheduleFlushLocked(now, w.queuedNotes == maxBlockEntries)
}

// dropLocked adds n to the count of dropped entries, which the next block reports. The caller must hold a.mu.
func (w *Writer) dropLocked(n uint64, now time.Time) {
	w.totalDropped.Add(n)
	w.dropped += n
	w.scheduleFlushLocked(now, false)
}

// scheduleFlushLocked starts the delay after which queued asynchronous entries are written. If full is true, a whole block
// is queued, and the writer is woken at once. The caller must hold a.mu.
func (w *Writer) scheduleFlushLocked(now time.Time, full bool) {
	if w.oldestNoteAt.IsZero() {
		w.oldestNoteAt = now
		full = true
	}
	if full {
		w.wakeWriter()
	}
}

func (w *Writer) wakeWriter() {
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

// Run writes queued entries until ctx is done. It then spends at most 4 s flushing both audit streams and, if the Writer
// has a signer, writing a final checkpoint.
func (w *Writer) Run(ctx context.Context) {
	if w.configErr != nil {
		w.log.Error("this process has no audit writer", "err", w.configErr)
		<-ctx.Done()
		return
	}
	var checkpoints sync.WaitGroup
	if w.accessWriter != nil {
		checkpoints.Go(func() { w.accessWriter.Run(ctx) })
	}
	checkpoints.Go(func() { w.runCheckpoints(ctx) })
	for ctx.Err() == nil {
		idleTime := w.idleTime()
		if idleTime <= 0 {
			w.writeBlock(ctx)
			continue
		}
		t := time.NewTimer(idleTime)
		select {
		case <-ctx.Done():
		case <-w.wake:
		case <-t.C:
		}
		t.Stop()
	}
	checkpoints.Wait()
	last, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
	defer cancel()
	w.mu.Lock()
	w.sweepCountersLocked(w.cfg.Now(), true)
	w.mu.Unlock()
	for last.Err() == nil && w.writeBlock(last) {
	}
	if w.cfg.Signer != nil {
		w.prepareCheckpoint(last)
		w.writeBlock(last)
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

// idleTime returns how long the write loop may sleep before it has work to do.
func (w *Writer) idleTime() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := w.cfg.Now()
	if w.inflight != nil || w.queuedRecords > 0 || w.queuedNotes >= maxBlockEntries || w.pendingHeads != nil {
		return 0
	}
	if now.Sub(w.lastSweep) >= sweepInterval {
		w.sweepCountersLocked(now, false)
	}
	if w.oldestNoteAt.IsZero() {
		return sweepInterval
	}
	return min(noteDelay, noteDelay-now.Sub(w.oldestNoteAt))
}

// writeBlock stores one block, retrying on failure. It continues with the block in flight, or builds a new one from the
// queue. It returns false if there is nothing to write, or if ctx ends first.
func (w *Writer) writeBlock(ctx context.Context) bool {
	if w.inflight == nil {
		w.inflight = w.dequeueBlock()
	}
	block := w.inflight
	if block == nil {
		return false
	}
	failed := false
	for pause := 50 * time.Millisecond; ; pause = min(2*pause, time.Second) {
		stored, err := w.tryPublish(ctx, block)
		switch {
		case errors.Is(err, errCannotSign):
			w.log.Error("the audit gets no checkpoint", "err", err)
			w.inflight = nil
			return true
		case stored:
			w.inflight = nil
			if failed {
				w.log.Info("the audit stores blocks again", "n", block.n)
			}
			return true
		case ctx.Err() != nil:
			return false
		case err != nil && !failed:
			failed = true
			w.mu.Lock()
			w.failing = true
			w.mu.Unlock()
			w.log.Warn("the audit does not store a block; trying again", "n", block.n, "entries", len(block.entries), "err", err)
		}
		_ = stream.Pause(ctx, pause)
	}
}

// dequeueBlock makes a block of the oldest waiting entries, or returns nil if none waits.
func (w *Writer) dequeueBlock() *inflightBlock {
	w.mu.Lock()
	defer w.mu.Unlock()
	block := &inflightBlock{}
	if w.pendingHeads != nil {
		block.heads = w.pendingHeads
		w.pendingHeads = nil
		return block
	}
	size := 1 << 10
	used := 0
	for ; used < len(w.queue) && len(block.entries) < maxBlockEntries; used++ {
		item := &w.queue[used]
		raw, _ := json.Marshal(item.entry) // never fails: sanitizeEntry has made texts and time representable
		size += len(raw) + 1
		if size > maxBlockSize && len(block.entries) > 0 {
			break
		}
		block.entries = append(block.entries, raw)
		if item.waiter == nil {
			w.queuedNotes--
			continue
		}
		w.queuedRecords--
		item.waiter.dequeued = true
		block.waiters = append(block.waiters, item.waiter)
	}
	rest := copy(w.queue, w.queue[used:])
	clear(w.queue[rest:])
	w.queue = w.queue[:rest]
	if w.queuedNotes == 0 {
		w.oldestNoteAt = time.Time{}
	}
	block.dropped = w.dropped
	w.dropped = 0
	if len(block.entries) == 0 && block.dropped == 0 {
		return nil
	}
	return block
}

// tryPublish makes one attempt to publish a block, and reports whether the stream has stored it.
func (w *Writer) tryPublish(ctx context.Context, block *inflightBlock) (bool, error) {
	if !w.headLoaded {
		m, err := w.lastBlock(ctx, w.subject)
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
	m := &nats.Msg{Subject: w.subject, Data: block.data, Header: nats.Header{}}
	pctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	ack, err := w.js.PublishMsg(pctx, m, jetstream.WithExpectStream(w.stream.stream), jetstream.WithRetryAttempts(0),
		jetstream.WithExpectLastSequencePerSubject(w.lastSeq),
		jetstream.WithMsgID(fmt.Sprintf("%s:%d:%s", w.cfg.Instance, block.n, block.hash[:msgIDDigits])))
	cancel()
	if err == nil {
		w.markStored(block, ack.Sequence)
		return true, nil
	}
	// An earlier attempt may have succeeded in spite of its error. So read the first
	// message after the one on which this block was built.
	stored, gerr := w.getMessage(ctx, messageRequest{Seq: w.lastSeq + 1, NextFor: w.subject})
	switch {
	case gerr != nil:
		return false, errors.Join(err, gerr)
	case stored != nil && hashOf(stored.Data) == block.hash:
		w.markStored(block, stored.Sequence)
		return true, nil
	}
	if stored == nil && !stream.IsConflict(err) {
		return false, err // not stored so far; the next attempt sends the same bytes
	}
	newest, gerr := w.lastBlock(ctx, w.subject)
	if gerr != nil {
		return false, errors.Join(err, gerr)
	}
	before := w.head
	w.updateHead(newest)
	if w.head.N != before.N {
		block.data = nil // another process has written this block number, so ours can never be stored
	}
	return false, nil
}

// updateHead sets the chain's head, the block that the next one links to, from m, the newest message on the Writer's
// subject. The head never moves back to an older block than the Writer has written or read. If the stream has gone back,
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

func (w *Writer) buildBlock(inflight *inflightBlock) (err error) {
	b := block[json.RawMessage]{
		V: formatVersion, Instance: w.cfg.Instance, N: w.head.N + 1, Prev: w.head.Hash, PrevSeq: w.head.Seq,
		At:      w.cfg.Now().UTC().Truncate(time.Millisecond),
		Dropped: inflight.dropped, Entries: inflight.entries,
	}
	var signer Signer
	if inflight.heads != nil {
		signer = w.cfg.Signer
		b.Signer = w.signer
		b.Heads = inflight.heads
		if w.head.N > 0 {
			inflight.heads[w.cfg.Instance] = w.head
		}
	}
	data, err := encodeBlock(b, signer)
	if err != nil {
		return fmt.Errorf("%w: %w", errCannotSign, err)
	}
	inflight.n = b.N
	inflight.data = data
	inflight.hash = hashOf(data)
	return nil
}

func (w *Writer) markStored(block *inflightBlock, seq uint64) {
	w.head = blockRef{N: block.n, Seq: seq, Hash: block.hash}
	w.lastSeq = seq
	w.mu.Lock()
	defer w.mu.Unlock()
	w.failing = false
	for _, pending := range block.waiters {
		close(pending.stored)
	}
	if block.heads == nil {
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

func (w *Writer) lastBlock(ctx context.Context, subject string) (*stream.Message, error) {
	return w.getMessage(ctx, messageRequest{LastFor: subject})
}

// getMessage returns the requested message, or nil if the stream has none.
func (w *Writer) getMessage(ctx context.Context, r messageRequest) (*stream.Message, error) {
	req, _ := json.Marshal(r) // never fails
	rctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	reply, err := w.cfg.Conn.RequestWithContext(rctx, "$JS.API.STREAM.MSG.GET."+w.stream.stream, req)
	if err != nil {
		return nil, fmt.Errorf("read the audit: %w", err)
	}
	var answer struct {
		Error   *jetstream.APIError `json:"error"`
		Message struct {
			Subject string `json:"subject"`
			Seq     uint64 `json:"seq"`
			Data    []byte `json:"data"`
		} `json:"message"`
	}
	if err := json.Unmarshal(reply.Data, &answer); err != nil {
		return nil, fmt.Errorf("read the audit: %w", err)
	}
	switch {
	case answer.Error != nil && answer.Error.ErrorCode == jetstream.JSErrCodeMessageNotFound:
		return nil, nil
	case answer.Error != nil:
		return nil, fmt.Errorf("read the audit: %w", answer.Error)
	case answer.Message.Seq == 0:
		return nil, errors.New("read the audit: the answer contains no message")
	}
	return &stream.Message{Sequence: answer.Message.Seq, Subject: answer.Message.Subject, Data: answer.Message.Data}, nil
}
