package watchcmd

import (
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/term"
)

// noteBackups adds the backups to `status`. They are on stderr and change no exit code, which says whether the cluster serves.
func noteBackups(a *cmdutil.App, clusterReport *bus.Cluster) {
	if clusterReport == nil || clusterReport.Backups == nil {
		return
	}
	for _, line := range describeBackups(*clusterReport.Backups, a.Now()) {
		a.Infof("%s", line)
	}
}

func describeBackups(s bus.BackupStatus, now time.Time) (lines []string) {
	age := func(b *bus.BackupInfo) string { return term.FormatDuration(now.Sub(b.CreatedAt)) }
	isExpected := s.MaxAgeSeconds > 0
	switch {
	case s.Newest != nil:
		line := fmt.Sprintf("Newest backup: %s old, %s, on %s.", age(s.Newest), term.FormatSize(s.Newest.Bytes), s.Newest.Host)
		switch {
		case s.Offsite != nil && !s.Offsite.CreatedAt.Before(s.Newest.CreatedAt):
			line += " It has left the site."
		case s.Offsite != nil:
			line += " Off the site: " + age(s.Offsite) + " old."
		case s.Declared:
			line += " None has left the site."
		}
		lines = append(lines, line)
	case isExpected:
		lines = append(lines, "There is no complete backup yet.")
	}
	var steps []string
	for _, p := range s.Problems {
		lines = append(lines, "WARNING: "+p.What)
		if step := "Next: " + p.Next; !slices.Contains(steps, step) {
			steps = append(steps, step)
		}
	}
	if !isExpected {
		steps = append(steps, "No backups are scheduled. To set them up: unibusctl help backups")
	}
	return append(lines, steps...)
}

func hasBackupProblem(clusterReport *bus.Cluster) bool {
	return clusterReport != nil && clusterReport.Backups != nil && len(clusterReport.Backups.Problems) > 0
}
