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
func (a *Writer) Dropped() uint64 {
	if a.accessWriter != nil {
		return a.totalDropped.Load() + a.accessWriter.totalDropped.Load()
	}
	return a.totalDropped.Load()
}

// Signers returns the public key with which this Writer signs checkpoints, or nil.
func (a *Writer) Signers() []string {
	if a.signer == "" {
		return nil
	}
	return []string{a.signer}
}

// Record writes an audit entry and waits until a quorum has stored it. If the entry is a repetition that is only counted,
// Record returns nil immediately.
//
// Record returns a bus.Unavailable error if ctx ends first, or after 2 s if ctx has no deadline. The entry may still be
// stored later, unless the error says that nothing was recorded. While writes are failing, repetitions return the error
// too.
func (a *Writer) Record(ctx context.Context, e bus.AuditEntry) error {
	if a.configErr != nil {
		return a.configErr
	}
	if _, hasDeadline := ctx.Deadline(); !hasDeadline {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, stream.WriteTimeout)
		defer cancel()
	}
	w, now := &waiter{stored: make(chan struct{})}, a.cfg.Now()
	e = sanitizeEntry(e, now)
	a.mu.Lock()
	if !a.failing && a.suppressLocked(e, now) {
		a.mu.Unlock()
		return nil
	}
	if a.queuedRecords == maxQueued {
		a.mu.Unlock()
		return bus.E(bus.Unavailable, "too many entries wait for the audit; nothing was recorded")
	}
	a.queuedRecords++
	a.queue = append(a.queue, queuedEntry{e, w})
	a.mu.Unlock()
	a.wakeWriter()
	select {
	case <-w.stored:
		return nil
	case <-ctx.Done():
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	select {
	case <-w.stored:
		return nil
	default:
	}
	a.failing = true
	if !w.dequeued {
		a.queuedRecords--
		a.queue = slices.DeleteFunc(a.queue, func(i queuedEntry) bool { return i.waiter == w })
		return bus.E(bus.Unavailable, "the audit accepts no entries now; nothing was recorded: %w", ctx.Err())
	}
	return bus.E(bus.Unavailable, "the audit did not confirm the entry; it may or may not have been recorded: %w", ctx.Err())
}

// RecordAsync queues an audit entry without blocking. The entry is lost if the queue is full or the process dies. The next
// block records how many entries were lost to a full queue. Repeated logins, denials and changes without effect are
// summarized in one entry per minute.
func (a *Writer) RecordAsync(e bus.AuditEntry) {
	if a.accessWriter != nil && changesAccess(e) {
		a.accessWriter.RecordAsync(e)
	}
	now := a.cfg.Now()
	e = sanitizeEntry(e, now)
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.suppressLocked(e, now) {
		a.noteLocked(e, now)
	}
}

// noteLocked queues an entry that no caller waits for. If the queue is full or the Writer is misconfigured, it counts the
// entry as dropped. The caller must hold a.mu.
func (a *Writer) noteLocked(e bus.AuditEntry, now time.Time) {
	if a.configErr != nil || a.queuedNotes == maxQueued {
		a.dropLocked(1, now)
		return
	}
	a.queuedNotes++
	a.queue = append(a.queue, queuedEntry{entry: e})
	a.scheduleFlushLocked(now, a.queuedNotes == maxBlockEntries)
}

// dropLocked adds n to the count of dropped entries, which the next block reports. The caller must hold a.mu.
func (a *Writer) dropLocked(n uint64, now time.Time) {
	a.totalDropped.Add(n)
	a.dropped += n
	a.scheduleFlushLocked(now, false)
}

// scheduleFlushLocked starts the delay after which queued asynchronous entries are written. If full is true, a whole block
// is queued, and the writer is woken at once. The caller must hold a.mu.
func (a *Writer) scheduleFlushLocked(now time.Time, full bool) {
	if a.oldestNoteAt.IsZero() {
		a.oldestNoteAt = now
		full = true
	}
	if full {
		a.wakeWriter()
	}
}

func (a *Writer) wakeWriter() {
	select {
	case a.wake <- struct{}{}:
	default:
	}
}

// Run writes queued entries until ctx is done. It then spends at most 4 s flushing both audit streams and, if the Writer
// has a signer, writing a final checkpoint.
func (a *Writer) Run(ctx context.Context) {
	if a.configErr != nil {
		a.log.Error("this process writes no audit", "err", a.configErr)
		<-ctx.Done()
		return
	}
	var checkpoints sync.WaitGroup
	if a.accessWriter != nil {
		checkpoints.Go(func() { a.accessWriter.Run(ctx) })
	}
	checkpoints.Go(func() { a.runCheckpoints(ctx) })
	for ctx.Err() == nil {
		idleTime := a.idleTime()
		if idleTime <= 0 {
			a.writeBlock(ctx)
			continue
		}
		t := time.NewTimer(idleTime)
		select {
		case <-ctx.Done():
		case <-a.wake:
		case <-t.C:
		}
		t.Stop()
	}
	checkpoints.Wait()
	last, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
	defer cancel()
	a.mu.Lock()
	a.sweepLocked(a.cfg.Now(), true)
	a.mu.Unlock()
	for last.Err() == nil && a.writeBlock(last) {
	}
	if a.cfg.Signer != nil {
		a.prepareCheckpoint(last)
		a.writeBlock(last)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	unwritten := len(a.queue)
	if a.inflight != nil {
		unwritten += len(a.inflight.entries)
	}
	if unwritten > 0 {
		a.totalDropped.Add(uint64(unwritten))
		a.log.Error("stopping, although no quorum has confirmed some audit entries", "entries", unwritten)
	}
}

// idleTime returns how long the write loop may sleep before it has work to do.
func (a *Writer) idleTime() time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	now := a.cfg.Now()
	if a.inflight != nil || a.queuedRecords > 0 || a.queuedNotes >= maxBlockEntries || a.pendingHeads != nil {
		return 0
	}
	if now.Sub(a.lastSweep) >= sweepInterval {
		a.sweepLocked(now, false)
	}
	if a.oldestNoteAt.IsZero() {
		return sweepInterval
	}
	return min(noteDelay, noteDelay-now.Sub(a.oldestNoteAt))
}

// writeBlock stores one block, retrying on failure. It continues with the block in flight, or builds a new one from the
// queue. It returns false if there is nothing to write, or if ctx ends first.
func (a *Writer) writeBlock(ctx context.Context) bool {
	if a.inflight == nil {
		a.inflight = a.dequeueBlock()
	}
	f := a.inflight
	if f == nil {
		return false
	}
	failed := false
	for pause := 50 * time.Millisecond; ; pause = min(2*pause, time.Second) {
		stored, err := a.tryPublish(ctx, f)
		switch {
		case errors.Is(err, errCannotSign):
			a.log.Error("the audit gets no checkpoint", "err", err)
			a.inflight = nil
			return true
		case stored:
			a.inflight = nil
			if failed {
				a.log.Info("the audit stores blocks again", "n", f.n)
			}
			return true
		case ctx.Err() != nil:
			return false
		case err != nil && !failed:
			failed = true
			a.mu.Lock()
			a.failing = true
			a.mu.Unlock()
			a.log.Warn("the audit does not store a block; trying again", "n", f.n, "entries", len(f.entries), "err", err)
		}
		_ = stream.Pause(ctx, pause)
	}
}

// dequeueBlock makes a block of the oldest waiting entries, or returns nil if none waits.
func (a *Writer) dequeueBlock() *inflightBlock {
	a.mu.Lock()
	defer a.mu.Unlock()
	f := &inflightBlock{}
	if a.pendingHeads != nil {
		f.heads, a.pendingHeads = a.pendingHeads, nil
		return f
	}
	size, used := 1<<10, 0
	for ; used < len(a.queue) && len(f.entries) < maxBlockEntries; used++ {
		item := &a.queue[used]
		raw, _ := json.Marshal(item.entry) // never fails: sanitizeEntry has made texts and time representable
		if size += len(raw) + 1; size > maxBlockSize && len(f.entries) > 0 {
			break
		}
		f.entries = append(f.entries, raw)
		if item.waiter == nil {
			a.queuedNotes--
			continue
		}
		a.queuedRecords--
		item.waiter.dequeued = true
		f.waiters = append(f.waiters, item.waiter)
	}
	rest := copy(a.queue, a.queue[used:])
	clear(a.queue[rest:])
	a.queue = a.queue[:rest]
	if a.queuedNotes == 0 {
		a.oldestNoteAt = time.Time{}
	}
	f.dropped, a.dropped = a.dropped, 0
	if len(f.entries) == 0 && f.dropped == 0 {
		return nil
	}
	return f
}

// tryPublish makes one attempt to publish a block, and reports whether the stream has stored it.
func (a *Writer) tryPublish(ctx context.Context, f *inflightBlock) (bool, error) {
	if !a.headLoaded {
		m, err := a.lastBlock(ctx, a.subject)
		if err != nil {
			return false, err
		}
		a.updateHead(m)
		a.headLoaded = true
	}
	if f.data == nil {
		if err := a.buildBlock(f); err != nil {
			return false, err
		}
	}
	m := &nats.Msg{Subject: a.subject, Data: f.data, Header: nats.Header{}}
	pctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	ack, err := a.js.PublishMsg(pctx, m, jetstream.WithExpectStream(a.stream.stream), jetstream.WithRetryAttempts(0),
		jetstream.WithExpectLastSequencePerSubject(a.lastSeq),
		jetstream.WithMsgID(fmt.Sprintf("%s:%d:%s", a.cfg.Instance, f.n, f.hash[:msgIDDigits])))
	cancel()
	if err == nil {
		a.markStored(f, ack.Sequence)
		return true, nil
	}
	// An earlier attempt may have succeeded in spite of its error. So read the first
	// message after the one on which this block was built.
	stored, gerr := a.getMessage(ctx, messageRequest{Seq: a.lastSeq + 1, NextFor: a.subject})
	switch {
	case gerr != nil:
		return false, errors.Join(err, gerr)
	case stored != nil && hashOf(stored.Data) == f.hash:
		a.markStored(f, stored.Sequence)
		return true, nil
	}
	if stored == nil && !stream.IsConflict(err) {
		return false, err // not stored so far; the next attempt sends the same bytes
	}
	newest, gerr := a.lastBlock(ctx, a.subject)
	if gerr != nil {
		return false, errors.Join(err, gerr)
	}
	before := a.head
	a.updateHead(newest)
	if a.head.N != before.N {
		f.data = nil // another process has written this block number, so ours can never be stored
	}
	return false, nil
}

// updateHead sets the chain's head, the block that the next one links to, from m, the newest message on the Writer's
// subject. The head never moves back to an older block than the Writer has written or read. If the stream has gone back,
// somebody has rewritten it. Verify detects that, because the Writer continues from the true head.
func (a *Writer) updateHead(m *stream.Message) {
	if m == nil {
		if a.head.N > 0 {
			a.log.Error("the audit stream has lost the blocks of this instance", "n", a.head.N, "seq", a.head.Seq)
		}
		a.lastSeq = 0
		return
	}
	hash := hashOf(m.Data)
	b, _, err := decodeBlock(m.Data)
	switch {
	case err == nil && b.N > a.head.N:
		a.head = blockRef{b.N, m.Sequence, hash}
	case hash != a.head.Hash:
		a.log.Error("somebody rewrote the audit of this instance, or writes into it", "n", a.head.N, "seq", m.Sequence, "err", err)
	}
	a.lastSeq = m.Sequence
}

// errCannotSign indicates that signing a checkpoint failed. The Writer then skips that checkpoint.
var errCannotSign = errors.New("cannot be signed")

func (a *Writer) buildBlock(f *inflightBlock) (err error) {
	b := block[json.RawMessage]{
		V: formatVersion, Instance: a.cfg.Instance, N: a.head.N + 1, Prev: a.head.Hash, PrevSeq: a.head.Seq,
		At:      a.cfg.Now().UTC().Truncate(time.Millisecond),
		Dropped: f.dropped, Entries: f.entries,
	}
	var signer Signer
	if f.heads != nil {
		signer, b.Signer, b.Heads = a.cfg.Signer, a.signer, f.heads
		if a.head.N > 0 {
			f.heads[a.cfg.Instance] = a.head
		}
	}
	data, err := encodeBlock(b, signer)
	if err != nil {
		return fmt.Errorf("%w: %w", errCannotSign, err)
	}
	f.n, f.data, f.hash = b.N, data, hashOf(data)
	return nil
}

func (a *Writer) markStored(f *inflightBlock, seq uint64) {
	a.head, a.lastSeq = blockRef{N: f.n, Seq: seq, Hash: f.hash}, seq
	a.mu.Lock()
	defer a.mu.Unlock()
	a.failing = false
	for _, w := range f.waiters {
		close(w.stored)
	}
	if f.heads == nil {
		return
	}
	a.covered[a.cfg.Instance] = f.n
	for name, h := range f.heads {
		a.covered[name] = max(a.covered[name], h.N)
	}
}

// messageRequest asks the leader of a stream for one message.
type messageRequest struct {
	Seq     uint64 `json:"seq,omitempty"`
	NextFor string `json:"next_by_subj,omitempty"` // the first message of this subject from Seq on
	LastFor string `json:"last_by_subj,omitempty"`
}

func (a *Writer) lastBlock(ctx context.Context, subject string) (*stream.Message, error) {
	return a.getMessage(ctx, messageRequest{LastFor: subject})
}

// getMessage returns the requested message, or nil if the stream has none.
func (a *Writer) getMessage(ctx context.Context, r messageRequest) (*stream.Message, error) {
	req, _ := json.Marshal(r) // never fails
	rctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	reply, err := a.cfg.Conn.RequestWithContext(rctx, "$JS.API.STREAM.MSG.GET."+a.stream.stream, req)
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
