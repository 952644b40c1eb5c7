package admin

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// auditWriteTimeout is the default timeout for writing the audit entry that precedes a change.
const auditWriteTimeout = 1500 * time.Millisecond

// auditRetryTimeout is how long the entry that precedes a change is retried in the background: see Config.Delayed. It
// covers several leader elections.
const auditRetryTimeout = 30 * time.Second

// Live implements Admin directly on the cluster's KV records, which it reads from an in-memory lease.View. It writes one audit
// entry before each change (the attempt) and one after it (the outcome). A Live is safe for concurrent use.
type Live struct {
	Config // the Store acts on behalf of the caller
	caller Caller
	close  func()

	declared *declaredAccountCache // shared by all copies
}

// Config holds the dependencies of a Live. They must already be running.
type Config struct {
	Conn  *nats.Conn    // connection to account CTRL
	View  *lease.View   // must contain encryption keys
	Store *change.Store // must use that View
	Audit *audit.Writer
	Now   func() time.Time

	Patience time.Duration // timeout for writing an attempt to the audit log; 0 means 1.5 s

	// Contents creates and deletes the messages and files of rooms as part of a change. If it is nil, the membership services
	// do that when they see the new record.
	Contents RoomStorage

	// Unrecorded, if not nil, is called when the audit entry that precedes a change cannot be written. proceeds reports
	// whether the change is made anyway.
	Unrecorded func(attempt bus.AuditEntry, proceeds bool, err error)
	// If Delayed is set, Live keeps trying to write that entry for up to auditRetryTimeout, and calls Delayed after
	// Unrecorded. result receives nil once the entry is stored, or else the final error. Delayed must not block.
	Delayed func(attempt bus.AuditEntry, proceeds bool, result <-chan error)
	// Changed is called with each committed change, and the time from its write to its confirmation. It may be nil.
	Changed func(c bus.Change, took time.Duration)
}

// Caller is the user for whom changes are made. The service has authenticated and authorized them. If Check is not nil,
// it authorizes them again right before every write.
type Caller struct {
	change.Caller
	From    string // remote address
	Request string // id in all audit entries of one request; empty means a new id for each change
}

// New returns a Live, which runs admin operations on the cluster and audits them. They are made on behalf of
// cfg.Store's caller.
func New(cfg Config) *Live {
	// Replace the optional callbacks with no-ops.
	if cfg.Unrecorded == nil {
		cfg.Unrecorded = func(bus.AuditEntry, bool, error) {}
	}
	if cfg.Changed == nil {
		cfg.Changed = func(bus.Change, time.Duration) {}
	}
	l := &Live{Config: cfg, close: func() {}, declared: &declaredAccountCache{}}
	return l.As(Caller{Caller: cfg.Store.Caller()})
}

// As returns a copy of l that acts on behalf of c.
func (l *Live) As(c Caller) *Live {
	out := *l
	out.caller = c
	out.Store = l.Store.As(c.Caller)
	return &out
}

// OpenOptions configures Open.
type OpenOptions struct {
	Conn *nats.Conn // in account CTRL; Close closes it, and so does a failed Open
	Now  func() time.Time
	By   time.Time // deadline for the first barrier
	// Loading, if not nil, lets Open keep waiting after the deadline By as long as records are arriving. It is called at each
	// extension, with the number of records loaded so far and the total.
	Loading func(loaded, total uint64)
	// Patience is the timeout for writing the audit entry that precedes a change; 0 means 1.5 s.
	Patience time.Duration
	Raw      bool // the View also keeps records as they are stored

	Contents   RoomStorage                              // see Config.Contents
	Waiting    func(h lease.Holder, left time.Duration) // called when a change waits for the lease of h; left is the longest possible wait
	Unrecorded func(attempt bus.AuditEntry, proceeds bool, err error)
	// Raised, if not nil, lets Open raise the size limit of full streams, which would block every change and its confirmation.
	// It is called for each such stream, with the old and new limits in bytes.
	Raised func(stream string, from, to int64)
}

// Open returns a Live, the API for reading and changing access, for a CLI command that runs with the operator's
// credentials. It needs a JetStream quorum, but no unibus service.
//
// Open starts a View (an in-memory copy of the access records), and returns once the View has everything that was
// committed before the call. The Live works until Close, even after ctx is done, because an interrupted command still
// has to confirm its change and record the outcome.
func Open(ctx context.Context, opts OpenOptions) (live *Live, err error) {
	defer func() {
		if err != nil {
			opts.Conn.Close()
		}
	}()

	// Build the parts: the View, the store that writes changes, and the audit writer.
	view, err := lease.New(lease.Config{
		Conn: opts.Conn, Service: "unibusctl", Node: record.DirectActor,
		Keep: access.Keep{EncryptionKeys: true, Raw: opts.Raw}, Brief: true, // Brief marks a short-lived process
	})
	if err != nil {
		return nil, err
	}
	store, err := change.New(change.Config{View: view, Actor: record.DirectActor, OnWait: opts.Waiting})
	if err != nil {
		return nil, err
	}
	auditWriter := audit.NewWriter(audit.Config{Conn: opts.Conn, Instance: view.Instance(), Now: opts.Now})
	live = New(Config{
		Conn: opts.Conn, View: view, Store: store, Audit: auditWriter, Now: opts.Now, Patience: opts.Patience, // Patience: the timeout for an audit entry
		Contents: opts.Contents, Unrecorded: opts.Unrecorded, // Unrecorded: called if an audit entry can't be written
	})

	// Run the View and the audit writer until Close.
	runCtx, stop := context.WithCancel(context.WithoutCancel(ctx))
	var running sync.WaitGroup
	running.Go(func() { view.Run(runCtx) })
	running.Go(func() { auditWriter.Run(runCtx) })
	live.close = func() { stop(); running.Wait(); opts.Conn.Close() }

	if err := waitForLoad(ctx, view, opts); err != nil {
		live.Close()
		return nil, err
	}
	return live, nil
}

// waitForLoad waits until view has everything that was committed before the call, normally no longer than opts.By.
// view.Barrier does that, by writing a marker to the stream and waiting to read it back.
func waitForLoad(ctx context.Context, view *lease.View, opts OpenOptions) error {
	deadlineCtx, cancel := context.WithDeadline(ctx, opts.By)
	defer cancel()

	// A full stream rejects the marker, and Barrier keeps retrying. To unblock it, raise the size limits of full
	// streams in the background. The caller opts in by setting opts.Raised, a callback that is told about each raise.
	var raiseDone sync.WaitGroup
	var raiseErr error
	if opts.Raised != nil {
		raiseDone.Go(func() { raiseErr = stream.RaiseLimits(deadlineCtx, opts.Conn, opts.Raised) })
	}

	// A large View may need longer to load. If the caller has set the progress callback opts.Loading, extend the
	// deadline for as long as records keep arriving.
	loadCtx := deadlineCtx
	if opts.Loading != nil {
		var cancel context.CancelFunc
		loadCtx, cancel = view.WithLoadDeadline(ctx, opts.By, func() { opts.Loading(view.LoadProgress()) })
		defer cancel()
	}

	err := view.Barrier(loadCtx)
	raiseDone.Wait()

	// A rejected attempt to raise the limits explains the failure better than the barrier's error does.
	if err != nil && bus.CodeOf(raiseErr) == bus.Conflict {
		return raiseErr
	}
	return err
}

// Close flushes pending entries to the audit log, and disconnects. It does nothing if the Live comes from New.
func (l *Live) Close() { l.close() }

// ErrUnrecorded is wrapped by the bus.Unavailable error that is returned when a change was not made because the audit log
// could not be written.
var ErrUnrecorded = errors.New("nothing was changed, because the audit log couldn't be written")

// Record calls do to make a change, and writes an audit entry before and after the call. If the first entry cannot be stored
// by a quorum, Record returns an error without calling do, unless action only removes access. entry supplies the entries'
// User, Room, Account and Detail, and must not contain a secret.
func (l *Live) Record(
	ctx context.Context, action string, entry bus.AuditEntry, do func() (bus.Change, error),
) (bus.Change, error) {
	return l.record(ctx, action, &entry, do)
}

// record calls do to make a change, and writes an audit entry before and after the call: see Record. do may replace
// entry.User and entry.Detail, so that the outcome entry can describe the result instead of the request.
func (l *Live) record(ctx context.Context, action string, entry *bus.AuditEntry, do func() (bus.Change, error)) (bus.Change, error) {
	// Log the attempt. The request ID links it to the outcome.
	logged := *entry
	logged.At = l.timestamp()
	logged.Kind = bus.AuditAttempt
	logged.Action = action
	logged.Actor = l.caller.Name
	logged.From = l.caller.From
	logged.Account = l.auditedAccount(*entry)
	logged.Request = l.caller.Request
	if logged.Request == "" {
		var id [8]byte
		_, _ = rand.Read(id[:]) // never fails
		logged.Request = hex.EncodeToString(id[:])
	}
	if err := l.recordAttempt(ctx, logged); err != nil {
		return bus.Change{}, err
	}

	result, err := do()
	if err != nil {
		// A caller who is no longer a user learns only that, and not why the change failed.
		if callerErr := l.caller.Allowed(l.View); bus.CodeOf(callerErr) == bus.Unauthenticated {
			err = callerErr
		}
	}

	// Log the outcome. A revocation that names an old key may revoke the key that has replaced it (result.Ended), so
	// log that key.
	logged.User = entry.User
	if result.Ended != nil {
		logged.User = result.Ended.NKey()
	}
	logged.At = l.timestamp()
	logged.Kind = bus.AuditOutcome
	logged.Account = cmp.Or(logged.Account, l.auditedAccount(*entry)) // the change may have created a home user
	logged.Detail = entry.Detail
	logged.Code = bus.CodeOf(err)
	logged.Revision = result.Revision
	logged.Result = auditResult(result, err)
	l.Config.Audit.RecordAsync(logged)
	return result, err
}

// recordAttempt writes the audit entry that precedes a change, and waits until it is stored. If that fails, it calls
// l.Unrecorded, and returns an error that stops the change, unless the change only removes access.
func (l *Live) recordAttempt(ctx context.Context, entry bus.AuditEntry) error {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(l.Patience, auditWriteTimeout))
	defer cancel()
	if l.Delayed != nil {
		return l.recordAttemptWithRetry(ctx, entry)
	}

	err := l.Config.Audit.Record(ctx, entry)
	if !isLogFailure(err) {
		return err
	}

	proceeds := audit.RemovesAccess(entry.Action)
	l.Unrecorded(entry, proceeds, err)
	if proceeds {
		return nil
	}
	return unrecordedError(err)
}

// recordAttemptWithRetry writes the audit entry that precedes a change, and waits for it until ctx is done. If it isn't
// stored by then, the write goes on in the background, l.Unrecorded and l.Delayed are told, and the returned error stops
// the change unless it only removes access.
func (l *Live) recordAttemptWithRetry(ctx context.Context, entry bus.AuditEntry) error {
	write := l.startAuditWrite(ctx, entry)
	err := write.wait(ctx)
	if !isLogFailure(err) {
		return err
	}

	proceeds := audit.RemovesAccess(entry.Action)
	l.Unrecorded(entry, proceeds, err)
	l.Delayed(entry, proceeds, write.outcome)
	if proceeds {
		return nil
	}

	// Without an outcome, an attempt that is stored later would look as if the service had crashed during the change.
	entry.At = l.timestamp()
	entry.Kind = bus.AuditOutcome
	entry.Code = bus.Unavailable
	entry.Result = "refused"
	l.Config.Audit.RecordAsync(entry)
	return unrecordedError(err)
}

// auditWrite is the write of an audit entry in the background. Each channel receives its final result once.
type auditWrite struct {
	ended   chan error // for wait
	outcome chan error // for Config.Delayed
}

// startAuditWrite starts to write entry, and keeps trying for auditRetryTimeout even if ctx is canceled.
func (l *Live) startAuditWrite(ctx context.Context, entry bus.AuditEntry) auditWrite {
	write := auditWrite{ended: make(chan error, 1), outcome: make(chan error, 1)}
	go func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), auditRetryTimeout)
		defer cancel()

		err := l.Config.Audit.Record(ctx, entry)
		write.outcome <- err
		write.ended <- err
	}()
	return write
}

// wait returns the result of the write, or a bus.Unavailable error if ctx is done first.
func (w auditWrite) wait(ctx context.Context) error {
	select {
	case err := <-w.ended:
		return err
	case <-ctx.Done():
		return bus.E(bus.Unavailable, "the audit log has not confirmed the entry yet: %w", ctx.Err())
	}
}

// isLogFailure reports whether err says that the audit log accepts no entries. If an actor is merely over quota, the
// log works, so there is nothing to report or to retry.
func isLogFailure(err error) bool {
	_, isOverQuota := errors.AsType[*audit.OverQuotaError](err)
	return err != nil && !isOverQuota
}

// unrecordedError returns the error for a change that isn't made, because writing its audit entry failed with cause.
func unrecordedError(cause error) error {
	rejection := bus.E(bus.Unavailable, "the audit cannot be written, so nothing was changed: %w", cause).
		WithHint("unibusctl cluster status; if all nodes are healthy, an admin runs: unibusctl doctor")
	rejection.Err = errors.Join(ErrUnrecorded, cause)
	return rejection
}

// auditResult returns the result of a change for its audit entry.
func auditResult(c bus.Change, err error) string {
	switch code := bus.CodeOf(err); {
	case code == bus.Unavailable || code == bus.Internal:
		return "failed"
	case code != "":
		return "refused"
	// This comes before "unproven", which is never folded into a count. While a node is down, repeating a removal would
	// otherwise flood the log.
	case c.Already: // there was nothing to change
		return "already"
	case !c.Verified: // committed, but not confirmed
		return "unproven"
	}
	return "ok"
}

// Change calls do, which makes one change through the Store, and writes an audit entry before and after it. If the
// change is committed but not confirmed by all nodes, the error is nil and the result's Verified is false.
//
// If entry names a user, the result also lists the loose ends that an admin may need to deal with after that user has
// lost access.
func (l *Live) Change(
	ctx context.Context, action string, entry bus.AuditEntry, do func() (change.Result, error),
) (bus.Change, error) {
	userKey, parseErr := bus.ParseUserKey(entry.User)
	oldUser, _, userExisted := l.View.State().User(userKey)
	result, err := l.recordChange(ctx, action, entry, do)
	if err != nil || parseErr != nil { // without a user in the entry, there is nothing to add
		return result, err
	}

	// List the webhooks whose secret the user knows, and through which they could still post. Callers who change their
	// own record get this list only if the change takes access away.
	if userKey != l.caller.Key || audit.RemovesAccess(action) {
		result.Hooks = l.View.State().HooksWithKnownSecret(userKey, entry.Room)
	}

	// List the invites, invitations and rooms that are affected by the user's loss of access or ownership.
	if userExisted {
		result.Remains = l.Store.AccessLossImpact(ctx, oldUser, entry.Room)
	}

	// List the login tokens that the user created for others, and that still work. recordChange has already found them
	// (Left means left behind).
	if result.Consequences != nil {
		result.Tokens = result.Consequences.Left.Tokens
	}

	if action == audit.UserRevoke || action == audit.UserSuspend {
		departed, _ := change.Departed(l.View.State(), userKey) // empty if the person has access with a newer key
		result.KnownSecrets = &departed.Undecided
	}
	return result, nil
}

// toChange converts the result of a Store method to its API form, and reports a committed change to l.Changed.
func (l *Live) toChange(res change.Result, err error) (bus.Change, error) {
	c, err := change.ToChange(res, err)
	if err == nil {
		l.Changed(c, res.Elapsed)
	}
	return c, err
}

func (l *Live) timestamp() time.Time { return l.Now().UTC().Truncate(time.Millisecond) }

// Audit returns one page of the audit log.
func (l *Live) Audit(ctx context.Context, q bus.AuditQuery) (records []bus.AuditRecord, next string, err error) {
	// The callback resolves a user in the query to keys. A username stands for all the keys that the user has had.
	return audit.Read(ctx, l.Conn, q, func(user string) (nkeys []string, err error) {
		if user == record.DirectActor { // not a user, but the actor name for changes that bypass the API
			return []string{record.DirectActor}, nil
		}
		keys, err := l.View.State().KeysOf(user)
		for _, k := range keys {
			nkeys = append(nkeys, k.NKey())
		}
		return nkeys, err
	})
}

// VerifyAudit reads the whole audit log from all replicas, and verifies it in this process.
func (l *Live) VerifyAudit(ctx context.Context, signers ...string) (bus.AuditReport, error) {
	return audit.Verify(ctx, l.Conn, signers)
}
