package bus

import "time"

// BackupStatus is what a cluster knows about its full backups.
type BackupStatus struct {
	Newest  *BackupInfo `json:"newest,omitempty"`  // the newest complete backup
	Offsite *BackupInfo `json:"offsite,omitempty"` // the newest complete one that the inventory's command has copied

	Declared   bool `json:"declared"`    // the inventory declares backups
	HasCommand bool `json:"has_command"` // it also has a command that copies them off the site
	// MaxAgeSeconds is the age from which Newest is late. It is 0 if backups are neither declared nor scheduled.
	MaxAgeSeconds int64 `json:"max_age_seconds"`

	Problems []BackupProblem `json:"problems"`
}

// BackupInfo describes a full backup.
type BackupInfo struct {
	CreatedAt time.Time `json:"created_at"`
	Host      string    `json:"host"` // the node or other host that created it
	Bytes     int64     `json:"bytes"`
	// ReadBack is set if the off-site copy was found at its destination after the upload. Otherwise, only the upload
	// command has reported success.
	ReadBack bool `json:"read_back,omitempty"`
}

// BackupProblem is one thing that is wrong with the backups. It does not affect the health of any node.
type BackupProblem struct {
	Kind string `json:"kind"` // late, failed, not_copied or state_late
	What string `json:"what"`
	Next string `json:"next"`
}
