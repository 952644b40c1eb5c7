package backup

import (
	"context"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/internal/backup/nodestate"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/control/rescue"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/wording"
)

// This file keeps old records from bringing back access that was removed later. It uses what the cluster still knows,
// and otherwise needs the operator's word.

// Statement is what the operator says about the time after a backup or a saved copy.
type Statement struct {
	IsGiven bool
	Revoked []string // usernames or keys of the users who have lost access since
	Ignored []string // names of the nodes' state backups that must not be used
}

// StatementHint tells the operator how to give a Statement.
const StatementHint = "add --revoked USER for each user who has lost access or got a new key since then, or --revoked none if nobody has"

func missingStatementError(at time.Time) error {
	return bus.E(bus.Conflict, "nothing was restored, because access that was removed after %s would work again: the nodes' state "+
		"backups don't show what has changed since then", at.UTC().Format(time.RFC3339)).
		WithHint("if the old nodes still have their disks, start them and repeat the command. Otherwise, " + StatementHint)
}

// UseEvidence brings the users, rooms and members to be restored up to date, from the state backups and the audit log
// of the cluster that live is connected to. Call it before restoring into a real cluster. It writes nothing.
//
// It returns a bus.Conflict error if the restore would add records that aren't known to be current, unless o has the
// operator's statement or is a dry run.
func (r *Restorable) UseEvidence(ctx context.Context, con dialog.Session, live *admin.Live, o Options) error {
	current, err := live.View.Snapshot(ctx)
	if err != nil {
		return err
	}

	// What happened in the present users stream is in its records, which a restore keeps, unless it was rolled back.
	present := current.Created
	if loss, _ := live.View.DetectedRollback(); loss != "" {
		present = time.Time{}
	}
	if present.IsZero() || !present.Equal(r.snap.Part(rescue.PartUsers).Created) {
		evidence, err := gatherEvidence(ctx, con, live.Conn, r.snap.At, present, o.Ignored)
		if err != nil {
			return err
		}
		r.applyEvidence(evidence)
		reportUpdate(con, r.update, r.snap.At)
	}

	if r.update.Current || o.IsGiven || !r.snap.AddsAccessTo(current.State) {
		return nil
	}

	// Don't ask for a statement if the restore would fail anyway.
	if _, err := rescue.Restore(ctx, live.View, live.Store, r.snap, rescue.RestoreOptions{Merge: o.Merge, DryRun: true}); err != nil {
		return err
	}
	if o.DryRun {
		con.WarnAlways("nothing shows who has lost access after %s. To restore, %s.", r.StateAt().UTC().Format(time.RFC3339), StatementHint)
		return nil
	}
	return missingStatementError(r.StateAt())
}

// RememberIgnored makes the nodes remember which of their state backups the operator has chosen to ignore. Otherwise the next
// restore would bring back their records, such as the users that an intruder has added. A dry run changes nothing.
func RememberIgnored(ctx context.Context, nc *nats.Conn, o Options) error {
	if o.DryRun {
		return nil
	}
	if err := nodestate.Ignore(ctx, nc, o.Ignored); err != nil {
		return bus.E(bus.Unavailable, "nothing was restored, because %w", err).WithHint("unibusctl status, and then repeat the command")
	}
	return nil
}

func (r *Restorable) applyEvidence(evidence rescue.Evidence) {
	r.snap, r.update = r.snap.UpdatedBy(evidence)
	if r.update.NodeState != "" {
		r.useNewerRecords(StateFile{File: r.update.NodeState, CreatedAt: r.snap.At}, r.snap)
	}
}

// IsCurrent reports whether UseEvidence has shown that the records to be restored include every access change.
func (r *Restorable) IsCurrent() bool { return r.update.Current }

// gatherEvidence collects what the cluster knows about the time between since and the creation of its present users
// stream. If present is zero, that time has no end.
func gatherEvidence(
	ctx context.Context, con dialog.Session, nc *nats.Conn, since, present time.Time, ignored []string,
) (rescue.Evidence, error) {
	states, marked, err := nodestate.Fetch(ctx, nc, con.WarnAlways)
	if err != nil {
		return rescue.Evidence{}, err
	}

	for _, name := range ignored {
		if !slices.ContainsFunc(states, func(s rescue.NodeState) bool { return s.Name() == name }) {
			return rescue.Evidence{}, bus.E(bus.NotFound, "nothing was restored, because no node has a state backup called %s", wording.Quote(name)).
				WithHint("to see the name, run the command with --dry-run and without --ignore-backup")
		}
	}

	// An earlier restore was told to ignore the marked files. That leaves a gap only if they are newer than the backup.
	isPartial := len(ignored) > 0
	for _, name := range marked {
		if slices.ContainsFunc(states, func(s rescue.NodeState) bool { return s.Name() == name && s.At.After(since) }) {
			con.Infof("Skipping the nodes' state backup %s, which an earlier restore was told to ignore.", name)
			isPartial = true
		}
	}

	evidence := rescue.Evidence{IsPartial: isPartial, States: slices.DeleteFunc(states, func(s rescue.NodeState) bool {
		return s.Created.Equal(present) || slices.Contains(ignored, s.Name()) || slices.Contains(marked, s.Name())
	})}
	err = evidence.ReadLog(ctx, nc, since, present)
	return evidence, err
}

// reportUpdate says how the evidence has changed the records, which are now those of the time at.
func reportUpdate(con dialog.Session, update rescue.Update, at time.Time) {
	if update.NodeState != "" {
		con.Infof("Users and permissions come from the nodes' state backup %s, taken at %s.", update.NodeState, at.UTC().Format(time.RFC3339))
	}
	for _, ended := range update.Ended {
		con.WarnAlways("in this restore, %s, because %s", ended.What, ended.Why)
	}
}

// updatedCopy returns the records of the copy at path from which to recreate the named stream. For the streams that
// give access, it follows the same rules as [Restorable.UseEvidence].
func updatedCopy(ctx context.Context, con dialog.Session, nc *nats.Conn, path, name string, statement Statement) (rescue.Copy, error) {
	if name != stream.Name(stream.Users) && name != stream.Name(stream.Invites) {
		return OpenCopy(path, name), nil
	}
	savedAt, err := scanCopy(path, name, func(stream.Record) error { return nil })
	if err != nil {
		return nil, err
	}
	if name == stream.Name(stream.Invites) {
		return OpenCopy(path, name), checkInvitesStatement(statement, savedAt)
	}

	saved, err := rescue.ReadUsersCopy(OpenCopy(path, name), savedAt)
	if err != nil {
		return nil, err
	}
	evidence, err := gatherEvidence(ctx, con, nc, savedAt, time.Time{} /* the stream is missing */, statement.Ignored)
	if err != nil {
		return nil, err
	}

	var update rescue.Update
	saved.Snapshot, update = saved.UpdatedBy(evidence)
	reportUpdate(con, update, saved.At)
	if !update.Current && !statement.IsGiven {
		return nil, missingStatementError(saved.At)
	}
	revoked, err := resolveRevokedKeys(saved.Snapshot, statement.Revoked)
	return saved.Copy(revoked, con.Now()), err
}

// checkInvitesStatement returns an error unless the operator has said that no invite in a copy has ended since. State
// backups contain no invites.
func checkInvitesStatement(statement Statement, savedAt time.Time) error {
	if statement.IsGiven && len(statement.Revoked) == 0 {
		return nil
	}
	return bus.E(bus.Conflict, "nothing was restored, because invites that were used or withdrawn after %s would work again",
		savedAt.UTC().Format(time.RFC3339)).
		WithHint("use --empty instead of --from, and create the invites again. If none was used or withdrawn since then, add --revoked none")
}
