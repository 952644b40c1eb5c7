package bus

import "time"

// QueueStatus is the backlog of a work queue. nats-server has one count for all jobs that are delivered and unfinished. The
// nodes divide that count by what the workers report, so Returned, Running and Delayed can be wrong for a moment.
type QueueStatus struct {
	Room   RoomID `json:"room"`
	Name   string `json:"name"`
	Paused bool   `json:"paused"`

	Waiting  uint64     `json:"waiting"`   // jobs that a worker could take now
	Returned int        `json:"returned"`  // waiting jobs that a worker has handed back or abandoned
	OldestAt *time.Time `json:"oldest_at"` // when the oldest waiting job was stored; null if there is none
	Running  int        `json:"running"`   // jobs that a worker has
	Delayed  int        `json:"delayed"`   // jobs that have failed, and whose retry is not due yet

	IdleWorkers int `json:"idle_workers"` // open requests for jobs
	DeadLetters int `json:"dead_letters"` // dead letters that nobody has retried or discarded

	// AtMaxPending is true if new jobs wait because as many are running or delayed as the queue allows.
	AtMaxPending bool `json:"at_max_pending,omitempty"`

	Deliveries uint64     `json:"deliveries"` // of all its jobs so far, with every attempt; 0 from a node of an earlier release
	LostJobs   uint64     `json:"lost_jobs"`  // unfinished jobs that the room's retention has removed
	LostAt     *time.Time `json:"lost_at"`    // when that last happened; null if it never has
}

// JobState says where an unfinished job is.
type JobState string

// The states of an unfinished job: see QueueStatus.
const (
	JobWaiting JobState = "waiting"
	JobRunning JobState = "running"
	JobDelayed JobState = "delayed"
)

// JobInfo describes a job without its payload.
type JobInfo struct {
	Job    uint64    `json:"job"` // its sequence number, which a retry keeps
	Topic  string    `json:"topic"`
	NKey   string    `json:"nkey"`             // of its sender
	Handle Handle    `json:"handle,omitempty"` // of its sender; absent if that is no user
	Size   int       `json:"size"`             // of the payload, in bytes
	Time   time.Time `json:"time"`             // when the job, its retry or its dead letter was stored
	Seq    uint64    `json:"seq"`              // of that message
}

// UnfinishedJob is a job that a queue has not finished.
type UnfinishedJob struct {
	JobInfo
	State JobState `json:"state"`
}

// JobList is the beginning of a queue, oldest job first.
type JobList struct {
	QueueStatus
	// Jobs omits delivered jobs whose worker hasn't reported on them yet.
	Jobs []UnfinishedJob `json:"jobs"`
}

// DeadLetter describes a job that has failed permanently.
type DeadLetter struct {
	JobInfo
	Deliveries int    `json:"deliveries"`
	Reason     string `json:"reason"`            // see DeadLetterReasonHeader
	Omitted    string `json:"omitted,omitempty"` // see DeadLetterOmittedHeader
}

// DeadLetterList is a page of the dead letters that nobody has retried or discarded, oldest first.
type DeadLetterList struct {
	Room        RoomID       `json:"room"`
	Queue       string       `json:"queue"`
	Total       int          `json:"total"`
	DeadLetters []DeadLetter `json:"dead_letters"`
	Next        uint64       `json:"next"` // the cursor of the next page; 0 on the last one
}

// DeadLetterSelection names the dead letters to retry or to discard.
type DeadLetterSelection struct {
	Jobs []uint64 `json:"jobs,omitempty" maxItems:"100"`
	All  bool     `json:"all,omitempty"`
	// Confirm also retries the jobs that DeadLetterResult.Unconfirmed would list.
	Confirm bool `json:"confirm,omitempty"`

	// After and Through limit the call to the dead letters that were stored between these sequence numbers. Leave them 0
	// in the first call.
	After   uint64 `json:"after,omitempty"`
	Through uint64 `json:"through,omitempty"`
}

// MaxSelectedJobs limits DeadLetterSelection.Jobs in one request.
const MaxSelectedJobs = 100

// Validate returns an Invalid error unless the selection names either some jobs or all.
func (s DeadLetterSelection) Validate() error {
	if s.All == (len(s.Jobs) > 0) || len(s.Jobs) > MaxSelectedJobs {
		return E(Invalid, "specify between 1 and %d jobs, or select all jobs", MaxSelectedJobs)
	}
	return nil
}

// DeadLetterResult says what a retry or a discard has done. A job that is in none of the lists has no dead letter, or its
// dead letter was retried or discarded before.
type DeadLetterResult struct {
	Done []uint64 `json:"done"` // the jobs that this call has retried or discarded
	// Undelayed jobs were named in a retry while they waited for their next attempt, which is now due.
	Undelayed []uint64 `json:"undelayed,omitempty"`
	// Unconfirmed jobs are retried only with DeadLetterSelection.Confirm: their sender is revoked, or their headers are lost.
	Unconfirmed []SkippedJob `json:"unconfirmed"`
	// Refused jobs cannot be retried: their payload is lost, or somebody has deleted them.
	Refused []SkippedJob `json:"refused"`

	// If After is not 0, the request ran out of time. Repeat it with these two values in DeadLetterSelection.
	After   uint64 `json:"after"`
	Through uint64 `json:"through"`
}

// SkippedJob is a job whose dead letter stays.
type SkippedJob struct {
	Job uint64 `json:"job"`
	Why string `json:"why"`
}

// ConsumerKind says who reads with a consumer, and for how long it lasts.
type ConsumerKind string

// The kinds of consumers.
const (
	ConsumerQueue     ConsumerKind = "queue"
	ConsumerDurable   ConsumerKind = "durable"
	ConsumerEphemeral ConsumerKind = "ephemeral"
)

// ConsumerInfo describes a JetStream consumer of a durable room.
type ConsumerInfo struct {
	Name   string       `json:"name"` // as its clients know it
	Kind   ConsumerKind `json:"kind"`
	NKey   string       `json:"nkey"` // of its user; empty for a queue
	Handle Handle       `json:"handle,omitempty"`

	Lag     uint64     `json:"lag"`     // messages that it has not delivered yet
	Unacked int        `json:"unacked"` // messages that it has delivered, and that are not acknowledged
	LastAt  *time.Time `json:"last_at"` // of the last delivery; null if its present leader has made none
	// Silent is true if the consumer has not responded, for example during an election. Its kind and statistics are
	// then unknown.
	Silent bool `json:"silent,omitempty"`
}
