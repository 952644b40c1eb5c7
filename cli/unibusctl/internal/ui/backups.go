package ui

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/wording"
)

// backupInfo describes the newest complete backup. At is zero if none is recorded.
type backupInfo struct {
	At             time.Time `json:"at"`
	NeedsAttention bool      `json:"old"` // there is a problem, or no recent backup
	Detail         string    `json:"say"` // its size, and the host that has it

	OffsiteAt   time.Time `json:"offsite_at,omitzero"`
	IsReadBack  bool      `json:"read_back,omitempty"`
	IsScheduled bool      `json:"scheduled"`
	Problems    []string  `json:"problems"`
	Next        string    `json:"next,omitempty"`
}

// maxUnscheduledBackupAge is the age at which a backup counts as old if backups aren't scheduled.
const maxUnscheduledBackupAge = 26 * time.Hour

// newBackupInfo converts the cluster's backup status for display. It returns nil if the status is unknown.
func newBackupInfo(status *bus.BackupStatus, now time.Time) *backupInfo {
	if status == nil {
		return nil
	}

	info := &backupInfo{IsScheduled: status.MaxAgeSeconds > 0, Problems: []string{}}
	if status.Newest != nil {
		info.At = status.Newest.CreatedAt
		info.Detail = wording.FormatSize(status.Newest.Bytes) + " on " + wording.Printable(status.Newest.Host)
	}
	if status.Offsite != nil {
		info.OffsiteAt = status.Offsite.CreatedAt
		info.IsReadBack = status.Offsite.ReadBack
	}

	if !info.IsScheduled {
		info.NeedsAttention = now.Sub(info.At) > maxUnscheduledBackupAge
		info.Next = "unibusctl help backups"
	}
	for _, p := range status.Problems {
		info.NeedsAttention = true
		info.Problems = append(info.Problems, wording.Printable(p.What))
		info.Next = wording.Printable(p.Next)
	}
	return info
}
