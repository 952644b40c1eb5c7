package backup

import (
	"context"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/rescue"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/wording"
)

// Repair describes the repair of one stream. It is also the JSON output of `cluster repair`.
type Repair struct {
	Stream    string             `json:"stream"`
	State     rescue.StreamState `json:"state" doc:"The stream's condition before the repair: writes (working), frozen (readable but not writable) or missing."`
	Restart   string             `json:"restart,omitempty" doc:"In a dry run, a node to restart first, because that may fix the stream."`
	Copy      string             `json:"copy,omitempty" doc:"The path of the file with the saved messages. Omitted in a dry run, or with --empty."`
	Saved     *stream.Extent     `json:"saved,omitempty" doc:"What was written to that file. Omitted in a dry run, or with --from."`
	Restored  *stream.Extent     `json:"restored,omitempty" doc:"What the recreated stream contains. For a key-value bucket, only the latest value of each key is restored."`
	ElapsedMS int64              `json:"elapsed_ms"`

	Tokens []rescue.RestoredToken `json:"tokens,omitempty" doc:"With --from, the login tokens in the file."`
	Owners []rescue.SavedOwner    `json:"owners,omitempty" doc:"With --from, the account owners in the file. Users get full access instead, and groups stay owners."`
}

// InspectStream returns the current state of a stream. It changes nothing.
func InspectStream(ctx context.Context, nc *nats.Conn, name string) (*Repair, error) {
	state, err := rescue.StateOf(ctx, nc, name)
	return &Repair{Stream: name, State: state}, err
}

// CheckRestart checks whether restarting a server may fix a frozen stream (one that accepts no writes), and sets
// r.Restart. system is a connection to the system account.
func (r *Repair) CheckRestart(ctx context.Context, nc, system *nats.Conn) (err error) {
	if r.State == rescue.StreamFrozen {
		r.Restart, err = rescue.NodeToRestart(ctx, nc, system, r.Stream)
	}
	return err
}

// SaveAndRecreate repairs a stream that accepts no writes: it copies the stream to a file at path, deletes it, and
// recreates it from the copy. It deletes the stream only after the copy is on disk and the operator has confirmed. It
// fails if restarting a server may fix the stream instead. dialSys connects to the system account.
func (r *Repair) SaveAndRecreate(
	ctx context.Context, con dialog.Session, nc *nats.Conn, dialSys func(context.Context) (*nats.Conn, error), path string,
) error {
	if err := r.State.Repairable(r.Stream); err != nil {
		return err
	}

	started := con.Now()
	sys, err := dialSys(ctx)
	if err != nil {
		return err
	}
	defer sys.Close()

	if err := r.CheckRestart(ctx, nc, sys); err != nil {
		return err
	}
	if r.Restart != "" { // CheckRestart has found a node to restart
		return bus.E(bus.Conflict, "stream %s isn't accepting writes. Restarting nats-server on node %s may cure that without deleting "+
			"anything, so try a restart first", r.Stream, r.Restart).
			WithHint("on %s: systemctl restart unibus-nats; then: unibusctl --direct cluster repair %s --dry-run", r.Restart, r.Stream)
	}

	extent, err := SaveCopy(path, r.Stream, con.Now().UTC(), func(emit func(stream.Record) error) (stream.Extent, error) {
		return rescue.SaveStream(ctx, nc, sys, r.Stream, emit)
	})
	if err != nil {
		return err
	}
	con.Infof("copied %s, up to sequence %d, to %s", wording.Pluralize(extent.Messages, "message"), extent.LastSeq, path)

	if err := con.Confirm(fmt.Sprintf("delete stream %s and recreate it from the saved copy? New connections will fail until this finishes",
		r.Stream)); err != nil {
		return err
	}
	r.Saved = &extent
	if err := rescue.DeleteStream(ctx, nc, r.Stream); err != nil {
		return err
	}
	r.Copy = path
	return r.recreateFrom(ctx, con, nc, OpenCopy(path, r.Stream), started)
}

// Recreate recreates a missing stream from the earlier copy at path, after the operator confirms. A copy of the users
// stream may contain login tokens that were revoked later, so revive selects the tokens that may work again. It may be
// nil if the copy has no login tokens. Like a restore, Recreate uses newer records if the cluster has any, and otherwise
// needs the operator's statement.
func (r *Repair) Recreate(
	ctx context.Context, con dialog.Session, nc *nats.Conn, path string, revive *rescue.TokenChoice, statement Statement,
) error {
	started := con.Now()
	records, err := updatedCopy(ctx, con, nc, path, r.Stream, statement)
	if err != nil {
		return err
	}

	if r.Stream == stream.Name(stream.Users) {
		if records, r.Tokens, err = withChosenTokens(records, revive, started); err != nil {
			return err
		}
		if records, r.Owners, err = withDemotedOwners(records, started); err != nil {
			return err
		}
		for _, t := range r.Tokens {
			if t.KnownTo != "" {
				con.WarnAlways("%s", DescribeKnownToken(t))
			}
		}
		if statement.IsGiven {
			con.WarnAlways("if you disabled the key of a machine user after this copy was made, that key may work again. Disable it again " +
				"afterwards with `unibusctl user set USER --no-key`.")
		}
	}

	if err := con.Confirm(fmt.Sprintf("recreate stream %s from file %s? Anything written since that copy was made may be lost",
		r.Stream, path)); err != nil {
		return err
	}
	if err := r.auditAttempt(ctx, con, nc); err != nil {
		return err
	}
	r.Copy = path
	return r.recreateFrom(ctx, con, nc, records, started)
}

// RecreateEmpty recreates a missing stream as an empty one. It is the last resort when no copy of the stream exists.
func (r *Repair) RecreateEmpty(ctx context.Context, con dialog.Session, nc *nats.Conn) error {
	if r.State != rescue.StreamMissing {
		return bus.E(bus.Conflict, "--empty only recreates a missing stream. Stream %s exists, so it stays as it is",
			r.Stream).WithHint("unibusctl --direct cluster repair %s --dry-run", r.Stream)
	}

	started := con.Now()
	if err := con.Confirm(fmt.Sprintf("recreate %s as an empty stream? Its data will be lost until you restore a backup",
		r.Stream)); err != nil {
		return err
	}
	return r.recreateFrom(ctx, con, nc, rescue.EmptyCopy(r.Stream, started), started)
}

// recreateFrom creates the stream from records, stores the result in r, and audits the repair. started is when the
// repair began.
func (r *Repair) recreateFrom(ctx context.Context, con dialog.Session, nc *nats.Conn, records rescue.Copy, started time.Time) error {
	restored, err := rescue.RecreateStream(ctx, nc, r.Stream, records)
	if err != nil {
		return err
	}
	r.Restored = &restored
	r.ElapsedMS = con.Now().Sub(started).Milliseconds()
	r.writeAuditEntry(ctx, con, nc)
	return nil
}

// auditAttempt writes an audit entry before a file replaces a stream that gives access, because the file can give any.
func (r *Repair) auditAttempt(ctx context.Context, con dialog.Session, nc *nats.Conn) error {
	const timeout = 15 * time.Second // covers a leader election
	if r.Stream != stream.Name(stream.Users) && r.Stream != stream.Name(stream.Invites) {
		return nil
	}

	err := RecordInChain(ctx, nc, "unibusctl-direct", bus.AuditEntry{
		At: con.Now().UTC(), Kind: bus.AuditAttempt, Action: "cluster.repair", Actor: record.DirectActor, Detail: r.Stream + " from a saved copy",
	}, timeout)
	if err != nil {
		return bus.E(bus.Unavailable, "the audit log cannot be written, so stream %s was not recreated: %w", r.Stream, err).
			WithHint("repair the audit log first: unibusctl --direct cluster repair audit --dry-run")
	}
	return nil
}

// writeAuditEntry records the repair in the audit log, because an operator could use a repair to replace a stream's
// contents.
func (r *Repair) writeAuditEntry(ctx context.Context, con dialog.Session, nc *nats.Conn) {
	err := RecordInChain(ctx, nc, "unibusctl-direct", bus.AuditEntry{
		At: con.Now().UTC().Truncate(time.Millisecond), Kind: bus.AuditOutcome, Action: "cluster.repair", Actor: record.DirectActor, Result: "ok",
		Detail: fmt.Sprintf("%s was %s; made again up to sequence %d", r.Stream, r.State, r.Restored.LastSeq),
	}, time.Second)
	if err != nil {
		con.Infof("WARNING: the repair could not be written to the audit log: %v", err)
	}
}

// RecordInChain appends entry to the named hash chain of the audit log, and waits until it is stored.
func RecordInChain(ctx context.Context, nc *nats.Conn, chain string, entry bus.AuditEntry, timeout time.Duration) error {
	// The writer runs in the background until this function returns.
	w := audit.NewWriter(audit.Config{Conn: nc, Instance: chain})
	runCtx, stop := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() { w.Run(runCtx); close(done) }()
	defer func() { stop(); <-done }()

	recordCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return w.Record(recordCtx, entry)
}
