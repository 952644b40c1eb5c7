package doctor

import (
	"context"
	"time"

	"unibus.internal/bus/admin"
	"unibus.internal/bus/rescue"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/term"
)

// maxStateBackupLag is the recovery point objective of state backups.
const maxStateBackupLag = 5 * time.Minute

// checkStateBackups checks that changes reach the off-site backup. A cluster without state backups
// is not broken, so it only gets a recommendation, which does not affect the exit code.
func (c *checker) checkStateBackups(ctx context.Context, live *admin.Live) {
	if live.View.Level() < stream.Level8 { // below level 8, each node keeps its backup cursor locally
		return
	}
	const next = "journalctl -u unibus-backup-state.service, on each node"
	cursor, err := rescue.LoadStateCursor(ctx, live.Conn)
	var writes rescue.Writes
	if err == nil && cursor.Enabled() {
		writes, err = cursor.WritesAfter(ctx, live.Conn)
	}
	switch oldest := cursor.OldestChange(writes, live.View.State()); {
	case err != nil:
		c.addError(term.Unknown, "cluster", "backup.state", "unibusctl cluster status", err)
	case !cursor.Enabled():
		c.addRecommendation("set up state backups, or a lost site undoes every access change since the last backup that was copied away: unibusctl help backups")
	case oldest.IsZero():
		c.addCheck(term.OK, "cluster", "backup.state", "", "every change is in %s", cursor.Name)
	default:
		severity := term.OK
		age := max(0, c.Now().Sub(oldest))
		if age > maxStateBackupLag {
			severity = term.Warning
		}
		c.addCheck(severity, "cluster", "backup.state", next, "the oldest change that is not copied is %s old", age.Round(time.Second))
	}
}

func (c *checker) addRecommendation(what string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.recommendations = append(c.recommendations, what)
}
