package doctor

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/rescue"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/cli/unibusctl/internal/wording"
	"unibus.internal/internal/backups"
)

// checkBackups checks the full backups and the state backups (continuous backups of access changes). It uses the nodes'
// report of the scheduled backups if there is one, which only an admin or auditor can get.
func (c *checker) checkBackups(ctx context.Context, live *admin.Live) {
	var status *bus.BackupStatus
	if c.Backups != nil {
		status = c.Backups(ctx)
	}
	if status != nil {
		c.checkFullBackups(*status)
	}

	switch {
	case status == nil || !status.HasCommand: // no scheduled off-site copy is known, so check the state backup directly
		c.checkStateBackups(ctx, live)
	case backups.HasProblem(*status, backups.StateLate): // the state backups are behind
		c.addCheck(term.Warning, "cluster", "backup.state", "unibusctl backup now", "a change is not copied after five minutes")
	default:
		c.addCheck(term.OK, "cluster", "backup.state", "", "every change that is five minutes old is copied")
	}
}

// checkFullBackups records the first problem with the full backups, or else the age of the newest one if they are
// scheduled.
func (c *checker) checkFullBackups(status bus.BackupStatus) {
	// Late state backups are the subject of another check.
	i := slices.IndexFunc(status.Problems, func(p bus.BackupProblem) bool { return p.Kind != backups.StateLate })
	switch {
	case i >= 0:
		c.addCheck(term.Warning, "cluster", "backup.full", status.Problems[i].Next, "%s", status.Problems[i].What)
	case status.MaxAgeSeconds > 0 && status.Newest != nil: // full backups are scheduled
		c.addCheck(term.OK, "cluster", "backup.full", "", "the newest is %s old", wording.FormatDuration(c.Now().Sub(status.Newest.CreatedAt)))
	}
}

// checkStateBackups checks that access changes reach the off-site state backup in time. A cluster without state backups
// is not broken, so it only gets a recommendation, which does not affect the exit code.
func (c *checker) checkStateBackups(ctx context.Context, live *admin.Live) {
	if live.View.Level() < stream.Level8 { // below storage format level 8, each node keeps its backup cursor locally
		return
	}

	const hint = "journalctl -u unibus-backup-state.service, on each node"

	// The cursor records how far the newest state backup reaches. Find the writes after it, and the oldest real change
	// among them.
	cursor, err := rescue.LoadStateCursor(ctx, live.Conn)
	var writes rescue.Writes
	if err == nil && cursor.Enabled() {
		writes, err = cursor.WritesAfter(ctx, live.Conn)
	}

	switch oldest := cursor.OldestChange(writes, live.View.State()); {
	case err != nil:
		c.addError(term.Unknown, "cluster", "backup.state", "unibusctl cluster status", err)
	case !cursor.Enabled() && c.Inventory != nil && c.Inventory.Backup.LeavesSite(): // the nodes check their scheduled off-site backups themselves
	case !cursor.Enabled():
		c.addRecommendation("set up state backups, or a lost site undoes every access change since the last backup that was copied away: unibusctl help backups")
	case oldest.IsZero():
		c.addCheck(term.OK, "cluster", "backup.state", "", "every change is in %s", cursor.Name)
	default:
		severity := term.OK
		age := max(0, c.Now().Sub(oldest))
		if age > backups.MaxStateLag {
			severity = term.Warning
		}
		c.addText(severity, "cluster", "backup.state", hint, wording.Reworded(
			"the oldest change that is not backed up is %s old",
			"the oldest change that is not copied is %s old", age.Round(time.Second)))
	}
}

func (c *checker) addRecommendation(what string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.recommendations = append(c.recommendations, what)
}
