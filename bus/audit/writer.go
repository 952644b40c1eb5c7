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
// docs/reference/audit.md. It stores one block at a time, and entries that arrive meanwhile go into the next block. Each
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
	folds         map[foldKey]*foldedEntries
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
	a := newWriter(cfg, mainStream)
	a.accessWriter = newWriter(cfg, accessStream)
	return a
}

func newWriter(cfg Config, b auditStream) *Writer {
	a := &Writer{
		cfg: cfg, log: cfg.Log, stream: b, subject: b.prefix + cfg.Instance, wake: make(chan struct{}, 1),
		folds: map[foldKey]*foldedEntries{}, quotas: map[string]*tokenBucket{}, covered: map[string]uint64{},
		knownHeads: map[string]blockRef{},
	}
	if a.cfg.Now == nil {
		a.cfg.Now = time.Now
	}
	if a.cfg.Every == 0 {
		a.cfg.Every = defaultCheckpointInterval
	}
	if a.log == nil {
		a.log = slog.New(slog.DiscardHandler)
	}
	if cfg.Conn == nil {
		a.configErr = bus.E(bus.Internal, "the audit has no connection")
	} else {
		a.js = stream.JetStream(cfg.Conn)
	}
	if a.configErr == nil && !instancePattern.MatchString(cfg.Instance) {
		a.configErr = bus.E(bus.Internal, "%.40q is not a valid name for a chain of the audit", cfg.Instance)
	}
	if a.configErr == nil && cfg.Signer != nil {
		a.signer, a.configErr = cfg.Signer.PublicKey()
	}
	return a
}

// Dropped returns the total number of audit entries that the Writer has dropped instead of storing them.
func (writer *Writer) Dropped() uint64 {
	if writer.accessWriter != nil {
		return writer.totalDropped.Load() + writer.accessWriter.totalDropped.Load()
	}
	return writer.totalDropped.Load()
}

// Signers returns the public key with which this Writer signs checkpoints, or nil.
func (writer *Writer) Signers() []string {
	if writer.signer == "" {
		return nil
	}
	return []string{writer.signer}
}

// Record writes an audit entry and waits until a quorum has stored it. If the entry is a repetition that is only counted,
// Record returns nil immediately.
//
// Record returns a bus.Unavailable error if ctx ends first, or after 2 s if ctx has no deadline. The entry may still be
// stored later, unless the error says that nothing was recorded. While writes are failing, repetitions return the error
// too.
func (writer *Writer) Record(ctx context.Context, e bus.AuditEntry) error {
	if writer.configErr != nil {
		return writer.configErr
	}
	if _, hasDeadline := ctx.Deadline(); !hasDeadline {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, stream.WriteTimeout)
		defer cancel()
	}
	w := &waiter{stored: make(chan struct{})}
	now := writer.cfg.Now()
	e = sanitizeEntry(e, now)
	writer.mu.Lock()
	if !writer.failing && writer.suppressLocked(e, now) {
		writer.mu.Unlock()
		return nil
	}
	if writer.queuedRecords == maxQueued {
		writer.mu.Unlock()
		return bus.E(bus.Unavailable, "too many entries wait for the audit; nothing was recorded")
	}
	writer.queuedRecords++
	writer.queue = append(writer.queue, queuedEntry{e, w})
	writer.mu.Unlock()
	writer.wakeWriter()
	select {
	case <-w.stored:
		return nil
	case <-ctx.Done():
	}
	writer.mu.Lock()
	defer writer.mu.Unlock()
	select {
	case <-w.stored:
		return nil
	default:
	}
	writer.failing = true
	if !w.dequeued {
		writer.queuedRecords--
		writer.queue = slices.DeleteFunc(writer.queue, func(i queuedEntry) bool { return i.waiter == w })
		return bus.E(bus.Unavailable, "the audit accepts no entries now; nothing was recorded: %w", ctx.Err())
	}
	return bus.E(bus.Unavailable, "the audit did not confirm the entry; it may or may not have been recorded: %w", ctx.Err())
}

// RecordAsync queues an audit entry without blocking. The entry is lost if the queue is full or the process dies. The next
// block records how many entries were lost to a full queue. Repeated logins, denials and changes without effect are
// summarized in one entry per minute.
func (writer *Writer) RecordAsync(e bus.AuditEntry) {
	if writer.accessWriter != nil && changesAccess(e) {
		writer.accessWriter.RecordAsync(e)
	}
	now := writer.cfg.Now()
	e = sanitizeEntry(e, now)
	writer.mu.Lock()
	defer writer.mu.Unlock()
	if !writer.suppressLocked(e, now) {
		writer.noteLocked(e, now)
	}
}

// noteLocked queues an entry that no caller waits for. If the queue is full or the Writer is misconfigured, it counts the
// entry as dropped. The caller must hold a.mu.
func (writer *Writer) noteLocked(e bus.AuditEntry, now time.Time) {
	if writer.configErr != nil || writer.queuedNotes == maxQueued {
		writer.dropLocked(1, now)
		return
	}
	writer.queuedNotes++
	writer.queue = append(writer.queue, queuedEntry{entry: e})
	writer.scheduleFlushLocked(now, writer.queuedNotes == maxBlockEntries)
}

// dropLocked adds n to the count of dropped entries, which the next block reports. The caller must hold a.mu.
func (writer *Writer) dropLocked(n uint64, now time.Time) {
	writer.totalDropped.Add(n)
	writer.dropped += n
	writer.scheduleFlushLocked(now, false)
}

// scheduleFlushLocked starts the delay after which queued asynchronous entries are written. If full is true, a whole block
// is queued, and the writer is woken at once. The caller must hold a.mu.
func (writer *Writer) scheduleFlushLocked(now time.Time, full bool) {
	if writer.oldestNoteAt.IsZero() {
		writer.oldestNoteAt = now
		full = true
	}
	if full {
		writer.wakeWriter()
	}
}

func (writer *Writer) wakeWriter() {
	select {
	case writer.wake <- struct{}{}:
	default:
	}
}

// Run writes queued entries until ctx is done. It then spends at most 4 s flushing both audit streams and, if the Writer
// has a signer, writing a final checkpoint.
func (writer *Writer) Run(ctx context.Context) {
	if writer.configErr != nil {
		writer.log.Error("this process has no audit writer", "err", writer.configErr)
		<-ctx.Done()
		return
	}
	var checkpoints sync.WaitGroup
	if writer.accessWriter != nil {
		checkpoints.Go(func() { writer.accessWriter.Run(ctx) })
	}
	checkpoints.Go(func() { writer.runCheckpoints(ctx) })
	for ctx.Err() == nil {
		idleTime := writer.idleTime()
		if idleTime <= 0 {
			writer.writeBlock(ctx)
			continue
		}
		t := time.NewTimer(idleTime)
		select {
		case <-ctx.Done():
		case <-writer.wake:
		case <-t.C:
		}
		t.Stop()
	}
	checkpoints.Wait()
	last, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
	defer cancel()
	writer.mu.Lock()
	writer.sweepLocked(writer.cfg.Now(), true)
	writer.mu.Unlock()
	for last.Err() == nil && writer.writeBlock(last) {
	}
	if writer.cfg.Signer != nil {
		writer.prepareCheckpoint(last)
		writer.writeBlock(last)
	}
	writer.mu.Lock()
	defer writer.mu.Unlock()
	unwritten := len(writer.queue)
	if writer.inflight != nil {
		unwritten += len(writer.inflight.entries)
	}
	if unwritten > 0 {
		writer.totalDropped.Add(uint64(unwritten))
		writer.log.Error("stopping, although no quorum has confirmed some audit entries", "entries", unwritten)
	}
}

// idleTime returns how long the write loop may sleep before it has work to do.
func (writer *Writer) idleTime() time.Duration {
	writer.mu.Lock()
	defer writer.mu.Unlock()
	now := writer.cfg.Now()
	if writer.inflight != nil || writer.queuedRecords > 0 || writer.queuedNotes >= maxBlockEntries || writer.pendingHeads != nil {
		return 0
	}
	if now.Sub(writer.lastSweep) >= sweepInterval {
		writer.sweepLocked(now, false)
	}
	if writer.oldestNoteAt.IsZero() {
		return sweepInterval
	}
	return min(noteDelay, noteDelay-now.Sub(writer.oldestNoteAt))
}

// writeBlock stores one block, retrying on failure. It continues with the block in flight, or builds a new one from the
// queue. It returns false if there is nothing to write, or if ctx ends first.
func (writer *Writer) writeBlock(ctx context.Context) bool {
	if writer.inflight == nil {
		writer.inflight = writer.dequeueBlock()
	}
	f := writer.inflight
	if f == nil {
		return false
	}
	failed := false
	for pause := 50 * time.Millisecond; ; pause = min(2*pause, time.Second) {
		stored, err := writer.tryPublish(ctx, f)
		switch {
		case errors.Is(err, errCannotSign):
			writer.log.Error("the audit gets no checkpoint", "err", err)
			writer.inflight = nil
			return true
		case stored:
			writer.inflight = nil
			if failed {
				writer.log.Info("the audit stores blocks again", "n", f.n)
			}
			return true
		case ctx.Err() != nil:
			return false
		case err != nil && !failed:
			failed = true
			writer.mu.Lock()
			writer.failing = true
			writer.mu.Unlock()
			writer.log.Warn("the audit does not store a block; trying again", "n", f.n, "entries", len(f.entries), "err", err)
		}
		_ = stream.Pause(ctx, pause)
	}
}

// dequeueBlock makes a block of the oldest waiting entries, or returns nil if none waits.
func (writer *Writer) dequeueBlock() *inflightBlock {
	writer.mu.Lock()
	defer writer.mu.Unlock()
	f := &inflightBlock{}
	if writer.pendingHeads != nil {
		f.heads = writer.pendingHeads
		writer.pendingHeads = nil
		return f
	}
	size := 1 << 10
	used := 0
	for ; used < len(writer.queue) && len(f.entries) < maxBlockEntries; used++ {
		item := &writer.queue[used]
		raw, _ := json.Marshal(item.entry) // never fails: sanitizeEntry has made texts and time representable
		size += len(raw) + 1
		if size > maxBlockSize && len(f.entries) > 0 {
			break
		}
		f.entries = append(f.entries, raw)
		if item.waiter == nil {
			writer.queuedNotes--
			continue
		}
		writer.queuedRecords--
		item.waiter.dequeued = true
		f.waiters = append(f.waiters, item.waiter)
	}
	rest := copy(writer.queue, writer.queue[used:])
	clear(writer.queue[rest:])
	writer.queue = writer.queue[:rest]
	if writer.queuedNotes == 0 {
		writer.oldestNoteAt = time.Time{}
	}
	f.dropped = writer.dropped
	writer.dropped = 0
	if len(f.entries) == 0 && f.dropped == 0 {
		return nil
	}
	return f
}

// tryPublish makes one attempt to publish a block, and reports whether the stream has stored it.
func (writer *Writer) tryPublish(ctx context.Context, f *inflightBlock) (bool, error) {
	if !writer.headLoaded {
		m, err := writer.lastBlock(ctx, writer.subject)
		if err != nil {
			return false, err
		}
		writer.updateHead(m)
		writer.headLoaded = true
	}
	if f.data == nil {
		if err := writer.buildBlock(f); err != nil {
			return false, err
		}
	}
	m := &nats.Msg{Subject: writer.subject, Data: f.data, Header: nats.Header{}}
	pctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	ack, err := writer.js.PublishMsg(pctx, m, jetstream.WithExpectStream(writer.stream.stream), jetstream.WithRetryAttempts(0),
		jetstream.WithExpectLastSequencePerSubject(writer.lastSeq),
		jetstream.WithMsgID(fmt.Sprintf("%s:%d:%s", writer.cfg.Instance, f.n, f.hash[:msgIDDigits])))
	cancel()
	if err == nil {
		writer.markStored(f, ack.Sequence)
		return true, nil
	}
	// An earlier attempt may have succeeded in spite of its error. So read the first
	// message after the one on which this block was built.
	stored, gerr := writer.getMessage(ctx, messageRequest{Seq: writer.lastSeq + 1, NextFor: writer.subject})
	switch {
	case gerr != nil:
		return false, errors.Join(err, gerr)
	case stored != nil && hashOf(stored.Data) == f.hash:
		writer.markStored(f, stored.Sequence)
		return true, nil
	}
	if stored == nil && !stream.IsConflict(err) {
		return false, err // not stored so far; the next attempt sends the same bytes
	}
	newest, gerr := writer.lastBlock(ctx, writer.subject)
	if gerr != nil {
		return false, errors.Join(err, gerr)
	}
	before := writer.head
	writer.updateHead(newest)
	if writer.head.N != before.N {
		f.data = nil // another process has written this block number, so ours can never be stored
	}
	return false, nil
}

// updateHead sets the chain's head, the block that the next one links to, from m, the newest message on the Writer's
// subject. The head never moves back to an older block than the Writer has written or read. If the stream has gone back,
// somebody has rewritten it. Verify detects that, because the Writer continues from the true head.
func (writer *Writer) updateHead(m *stream.Message) {
	if m == nil {
		if writer.head.N > 0 {
			writer.log.Error("the audit stream has lost the blocks of this instance", "n", writer.head.N, "seq", writer.head.Seq)
		}
		writer.lastSeq = 0
		return
	}
	hash := hashOf(m.Data)
	b, _, err := decodeBlock(m.Data)
	switch {
	case err == nil && b.N > writer.head.N:
		writer.head = blockRef{b.N, m.Sequence, hash}
	case hash != writer.head.Hash:
		writer.log.Error("somebody rewrote the audit of this instance, or writes into it", "n", writer.head.N, "seq", m.Sequence, "err", err)
	}
	writer.lastSeq = m.Sequence
}

// errCannotSign indicates that signing a checkpoint failed. The Writer then skips that checkpoint.
var errCannotSign = errors.New("cannot be signed")

func (writer *Writer) buildBlock(f *inflightBlock) (err error) {
	b := block[json.RawMessage]{
		V: formatVersion, Instance: writer.cfg.Instance, N: writer.head.N + 1, Prev: writer.head.Hash, PrevSeq: writer.head.Seq,
		At:      writer.cfg.Now().UTC().Truncate(time.Millisecond),
		Dropped: f.dropped, Entries: f.entries,
	}
	var signer Signer
	if f.heads != nil {
		signer = writer.cfg.Signer
		b.Signer = writer.signer
		b.Heads = f.heads
		if writer.head.N > 0 {
			f.heads[writer.cfg.Instance] = writer.head
		}
	}
	data, err := encodeBlock(b, signer)
	if err != nil {
		return fmt.Errorf("%w: %w", errCannotSign, err)
	}
	f.n = b.N
	f.data = data
	f.hash = hashOf(data)
	return nil
}

func (writer *Writer) markStored(f *inflightBlock, seq uint64) {
	writer.head = blockRef{N: f.n, Seq: seq, Hash: f.hash}
	writer.lastSeq = seq
	writer.mu.Lock()
	defer writer.mu.Unlock()
	writer.failing = false
	for _, w := range f.waiters {
		close(w.stored)
	}
	if f.heads == nil {
		return
	}
	writer.covered[writer.cfg.Instance] = f.n
	for name, h := range f.heads {
		writer.covered[name] = max(writer.covered[name], h.N)
	}
}

// messageRequest asks the leader of a stream for one message.
type messageRequest struct {
	Seq     uint64 `json:"seq,omitempty"`
	NextFor string `json:"next_by_subj,omitempty"` // the first message of this subject from Seq on
	LastFor string `json:"last_by_subj,omitempty"`
}

func (writer *Writer) lastBlock(ctx context.Context, subject string) (*stream.Message, error) {
	return writer.getMessage(ctx, messageRequest{LastFor: subject})
}

// getMessage returns the requested message, or nil if the stream has none.
func (writer *Writer) getMessage(ctx context.Context, r messageRequest) (*stream.Message, error) {
	req, _ := json.Marshal(r) // never fails
	rctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	reply, err := writer.cfg.Conn.RequestWithContext(rctx, "$JS.API.STREAM.MSG.GET."+writer.stream.stream, req)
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
