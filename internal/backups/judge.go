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
	// MaxStateLag is the recovery point objective of state backups.
	MaxStateLag = 5 * time.Minute
	// maxGrace is how long a backup may be overdue. unibus-backup.timer waits for up to two hours, and a backup may take two more.
	maxGrace = 4 * time.Hour
	// maxClockSkew is how far in the future a backup may be. One from a wrong clock would hide that later ones are missing.
	maxClockSkew = 5 * time.Minute

	backUpNow = "unibusctl backup now"
	readGuide = "unibusctl help backups"
)

// Newer returns the later of two backups, each of which may be nil. It passes over one from the future.
func Newer(a, b *bus.BackupInfo, now time.Time) (newer *bus.BackupInfo) {
	for _, info := range []*bus.BackupInfo{a, b} {
		isUsable := info != nil && info.CreatedAt.Sub(now) <= maxClockSkew
		if isUsable && (newer == nil || info.CreatedAt.After(newer.CreatedAt)) {
			newer = info
		}
	}
	return newer
}

// Judge compares the backups that were made with those that are expected. d is nil if none are declared. stateLag is the age of
// the oldest change that waits for a state backup.
func Judge(d *Declaration, r Record, stateLag time.Duration, now time.Time) bus.BackupStatus {
	s := bus.BackupStatus{
		Newest:   Newer(r.Created, r.Offsite, now),
		Offsite:  Newer(r.Offsite, nil, now),
		Problems: []bus.BackupProblem{},
	}
	for node, report := range r.Nodes {
		if d == nil || slices.Contains(d.Nodes, node) { // any other node may be gone, with its files
			s.Newest = Newer(s.Newest, report.Newest, now)
		}
	}
	next := readGuide
	add := func(kind, what string) {
		s.Problems = append(s.Problems, bus.BackupProblem{Kind: kind, What: what, Next: next})
	}
	var interval time.Duration
	var expectedSince time.Time
	switch {
	case d != nil:
		s.Declared = true
		s.HasCommand = d.Command != ""
		interval, expectedSince = d.Interval(), d.WrittenAt
		next = backUpNow
		for _, node := range d.Nodes {
			if why := r.Nodes[node].BackupError; why != "" {
				add(Failed, "the last backup on "+node+" has failed: "+why)
			}
			if why := r.Nodes[node].CopyError; why != "" && s.HasCommand {
				add(NotCopied, "the last backup on "+node+" has not left the site: "+why)
			}
		}
	case r.Timer != nil:
		interval, expectedSince = time.Duration(r.Timer.EverySeconds)*time.Second, r.Timer.Since
	}
	maxAge := interval + min(interval, maxGrace)
	s.MaxAgeSeconds = int64(maxAge.Seconds())
	isOverdue := func(b *bus.BackupInfo) bool {
		if b == nil {
			return now.Sub(expectedSince) > maxAge
		}
		return now.Sub(b.CreatedAt) > maxAge
	}
	switch {
	case interval == 0:
	case isOverdue(s.Newest):
		add(Late, "a complete backup is overdue")
	case s.HasCommand && isOverdue(s.Offsite) && !HasProblem(s, NotCopied):
		add(NotCopied, "a complete backup off the site is overdue")
	}
	if stateLag > MaxStateLag {
		add(StateLate, "a change of access has not left the site for over five minutes")
	}
	return s
}

// HasProblem reports whether s has a problem of this kind.
func HasProblem(s bus.BackupStatus, kind string) bool {
	return slices.ContainsFunc(s.Problems, func(p bus.BackupProblem) bool { return p.Kind == kind })
}
