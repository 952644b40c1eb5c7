package bus

import "time"

// BackupStatus is what a cluster knows about its full backups.
type BackupStatus struct {
	Newest  *BackupInfo `json:"newest,omitempty" doc:"The newest complete backup."`
	Offsite *BackupInfo `json:"offsite,omitempty" doc:"The newest complete backup that was uploaded off-site."`

	Declared   bool `json:"declared" doc:"True if scheduled backups are configured."`
	HasCommand bool `json:"has_command" doc:"True if a command for uploading backups off-site is configured."`
	// MaxAgeSeconds is the age from which Newest is late. It is 0 if backups are neither declared nor scheduled.
	MaxAgeSeconds int64 `json:"max_age_seconds" doc:"How old the newest backup can be before it is reported as late, or 0 if backups aren't scheduled."`

	Problems []BackupProblem `json:"problems"`
}

// BackupInfo describes a full backup.
type BackupInfo struct {
	CreatedAt time.Time `json:"created_at"`
	Host      string    `json:"host" doc:"The node or other host that created the backup."`
	Bytes     int64     `json:"bytes"`
	// ReadBack is set if the off-site copy was found at its destination after the upload. Otherwise, only the upload
	// command has reported success.
	ReadBack bool `json:"read_back,omitempty" doc:"True if the off-site copy was found at its destination after the upload. If false, only the upload command's success was checked."`
}

// BackupProblem is one thing that is wrong with the backups. It does not affect the health of any node.
type BackupProblem struct {
	Kind string `json:"kind" doc:"The type of problem: late, failed, not_copied (no off-site copy) or state_late (the backup of users and permissions is overdue)."`
	What string `json:"what"`
	Next string `json:"next"`
}
