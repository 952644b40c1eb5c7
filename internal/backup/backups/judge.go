package backups

import (
	"slices"
	"time"

	"unibus.internal/bus"
)

// The kinds of a bus.BackupProblem.
const (
	Late      = "late"
	Failed    = "failed"
	NotCopied = "not_copied"
	StateLate = "state_late"
)

const (
	// MaxStateLag is the recovery point objective for state backups, which copy changes to users, rooms and
	// permissions.
	MaxStateLag = 5 * time.Minute
	// maxGrace is how long a backup may be overdue. unibus-backup.timer waits for up to two hours, and a backup may take two more.
	maxGrace = 4 * time.Hour
	// maxClockSkew is how far in the future a backup's time may be. A backup dated by a wrong clock would otherwise
	// hide that later backups are missing.
	maxClockSkew = 5 * time.Minute

	backupNowHint   = "unibusctl backup now"
	backupGuideHint = "unibusctl help backups"
)

// Newer returns the more recent of two backups, either of which may be nil. It ignores a backup that is dated in the
// future, and returns nil if neither is usable.
func Newer(a, b *bus.BackupInfo, now time.Time) (newer *bus.BackupInfo) {
	for _, info := range []*bus.BackupInfo{a, b} {
		isUsable := info != nil && info.CreatedAt.Sub(now) <= maxClockSkew
		if isUsable && (newer == nil || info.CreatedAt.After(newer.CreatedAt)) {
			newer = info
		}
	}
	return newer
}

// Judge reports failed and overdue backups, by comparing the schedule with the record of the backups that were made.
// schedule is nil if the inventory schedules none. stateLag is how long the oldest change to users, rooms or members
// has been waiting to be backed up off-site.
func Judge(schedule *Declaration, record Record, stateLag time.Duration, now time.Time) bus.BackupStatus {
	status := bus.BackupStatus{
		Newest:   newestBackup(schedule, record, now),
		Offsite:  Newer(record.Offsite, nil, now), // drops a backup that is dated in the future
		Problems: []bus.BackupProblem{},
	}

	hint := backupGuideHint
	addProblem := func(kind, what string) {
		status.Problems = append(status.Problems, bus.BackupProblem{Kind: kind, What: what, Next: hint})
	}

	// Find out how often backups are expected, and report the last attempts that failed.
	var interval time.Duration
	var expectedSince time.Time
	switch {
	case schedule != nil:
		status.Declared = true
		status.HasCommand = schedule.Command != "" // there is a command that copies backups off-site
		interval, expectedSince = schedule.Interval(), schedule.WrittenAt
		hint = backupNowHint
		for _, node := range schedule.Nodes {
			if failure := record.Nodes[node].BackupError; failure != "" {
				addProblem(Failed, "the last backup on "+node+" has failed: "+failure)
			}
			if failure := record.Nodes[node].CopyError; failure != "" && status.HasCommand {
				addProblem(NotCopied, "the last backup on "+node+" has not left the site: "+failure)
			}
		}
	case record.Timer != nil: // the operator runs `backup create` regularly
		interval, expectedSince = time.Duration(record.Timer.EverySeconds)*time.Second, record.Timer.Since
	}

	// A backup is overdue after one interval plus a grace period.
	maxAge := interval + min(interval, maxGrace)
	status.MaxAgeSeconds = int64(maxAge.Seconds())
	isOverdue := func(b *bus.BackupInfo) bool {
		if b == nil {
			return now.Sub(expectedSince) > maxAge
		}
		return now.Sub(b.CreatedAt) > maxAge
	}

	switch {
	case interval == 0: // no backups are expected
	case isOverdue(status.Newest):
		addProblem(Late, "a complete backup is overdue")
	case status.HasCommand && isOverdue(status.Offsite) && !HasProblem(status, NotCopied):
		addProblem(NotCopied, "a complete backup off the site is overdue")
	}

	if stateLag > MaxStateLag {
		addProblem(StateLate, "a change of access has not left the site for over five minutes")
	}
	return status
}

// newestBackup returns the newest backup that was made by hand, copied off-site or made by a node, or nil if there is
// none. schedule may be nil.
func newestBackup(schedule *Declaration, record Record, now time.Time) *bus.BackupInfo {
	newest := Newer(record.Created, record.Offsite, now)
	for node, report := range record.Nodes {
		// A node that isn't in the schedule may be gone, along with its backup files.
		if schedule == nil || slices.Contains(schedule.Nodes, node) {
			newest = Newer(newest, report.Newest, now)
		}
	}
	return newest
}

// HasProblem reports whether s has a problem of this kind.
func HasProblem(s bus.BackupStatus, kind string) bool {
	return slices.ContainsFunc(s.Problems, func(p bus.BackupProblem) bool { return p.Kind == kind })
}
