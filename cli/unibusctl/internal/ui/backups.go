package ui

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

// backupInfo describes the newest complete backup. At is zero if none is recorded.
type backupInfo struct {
	At        time.Time `json:"at"`
	NeedsCare bool      `json:"old"` // there is a problem, or no recent backup
	Detail    string    `json:"say"` // its size, and the machine that has it

	OffsiteAt   time.Time `json:"offsite_at,omitzero"`
	IsReadBack  bool      `json:"read_back,omitempty"`
	IsScheduled bool      `json:"scheduled"`
	Problems    []string  `json:"problems"`
	Next        string    `json:"next,omitempty"`
}

// maxUnscheduledBackupAge is the age at which a backup counts as old if no schedule says so.
const maxUnscheduledBackupAge = 26 * time.Hour

func showBackups(s *bus.BackupStatus, now time.Time) *backupInfo {
	if s == nil {
		return nil
	}
	info := &backupInfo{IsScheduled: s.MaxAgeSeconds > 0, Problems: []string{}}
	if s.Newest != nil {
		info.At = s.Newest.CreatedAt
		info.Detail = term.FormatSize(s.Newest.Bytes) + " on " + term.Printable(s.Newest.Host)
	}
	if s.Offsite != nil {
		info.OffsiteAt = s.Offsite.CreatedAt
		info.IsReadBack = s.Offsite.ReadBack
	}
	if !info.IsScheduled {
		info.NeedsCare = now.Sub(info.At) > maxUnscheduledBackupAge
		info.Next = "unibusctl help backups"
	}
	for _, p := range s.Problems {
		info.NeedsCare = true
		info.Problems = append(info.Problems, term.Printable(p.What))
		info.Next = term.Printable(p.Next)
	}
	return info
}
