package bus

import "time"

// QueueStatus is the backlog of a work queue. nats-server has one count for all jobs that are delivered and unfinished. The
// nodes divide that count by what the workers report, so Returned, Running and Delayed can be wrong for a moment.
type QueueStatus struct {
	Room   RoomID `json:"room" doc:"The ID of the room that the work queue belongs to."`
	Name   string `json:"name"`
	Paused bool   `json:"paused"`

	Waiting  uint64     `json:"waiting" doc:"The number of jobs that a worker could take now."`
	Returned int        `json:"returned" doc:"How many of the waiting jobs were given to a worker before, but came back to the queue unfinished."`
	OldestAt *time.Time `json:"oldest_at" doc:"When the oldest waiting job was stored, or null if none is waiting."`
	Running  int        `json:"running" doc:"The number of jobs that workers are processing."`
	Delayed  int        `json:"delayed" doc:"The number of failed jobs that are waiting for a retry delay to pass."`

	IdleWorkers int `json:"idle_workers" doc:"The number of open pull requests from workers waiting for a job."`
	DeadLetters int `json:"dead_letters" doc:"The number of permanently failed jobs that nobody has retried or discarded."`

	// AtMaxPending is true if new jobs wait because as many are running or delayed as the queue allows.
	AtMaxPending bool `json:"at_max_pending,omitempty" doc:"True if new jobs must wait because the queue's limit on jobs in progress has been reached."`

	Deliveries uint64     `json:"deliveries" doc:"The total number of job deliveries, including retries. Older releases report 0."`
	LostJobs   uint64     `json:"lost_jobs" doc:"The number of unfinished jobs that the room's retention limits deleted."`
	LostAt     *time.Time `json:"lost_at" doc:"When the retention limits last deleted an unfinished job, or null if they never have."`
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
	Job    uint64    `json:"job" doc:"The job's original sequence number, which stays the same when it is retried."`
	Topic  string    `json:"topic"`
	NKey   string    `json:"nkey" doc:"The public nkey of the user who published the job."`
	Handle Handle    `json:"handle,omitempty" doc:"The username of the user who published the job."` // of its sender; absent if that is no user
	Size   int       `json:"size" doc:"The size of the payload, in bytes."`
	Time   time.Time `json:"time" doc:"When this copy of the job (the original, a retry or the record of its failure) was stored in the room."`
	Seq    uint64    `json:"seq" doc:"The sequence number of the room message that holds this copy of the job. A job is stored again as a new message when it fails permanently or is manually retried."`
}

// UnfinishedJob is a job that a queue has not finished.
type UnfinishedJob struct {
	JobInfo
	State JobState `json:"state" doc:"The job's state: waiting, running or delayed (waiting to be retried)."`
}

// JobList is the beginning of a queue, oldest job first.
type JobList struct {
	QueueStatus
	// Jobs omits delivered jobs whose worker hasn't reported on them yet.
	Jobs []UnfinishedJob `json:"jobs" doc:"The queue's unfinished jobs, oldest first. A job that was just delivered is missing until its worker reports its status."`
}

// DeadLetter describes a job that has failed permanently.
type DeadLetter struct {
	JobInfo
	Deliveries int    `json:"deliveries" doc:"How many times the job was delivered."`
	Reason     string `json:"reason" doc:"Why the job failed: 'max deliveries' or 'terminated', followed by the worker's own reason if it gave one."`                       // see DeadLetterReasonHeader
	Omitted    string `json:"omitted,omitempty" doc:"The part of the failed job's message that was too large to copy into this record of its failure: headers or payload."` // see DeadLetterOmittedHeader
}

// DeadLetterList is a page of the dead letters that nobody has retried or discarded, oldest first.
type DeadLetterList struct {
	Room        RoomID       `json:"room" doc:"The ID of the room that the work queue belongs to."`
	Queue       string       `json:"queue"`
	Total       int          `json:"total"`
	DeadLetters []DeadLetter `json:"dead_letters"`
	Next        uint64       `json:"next" doc:"The cursor for the next page. Pass it as the after parameter. It is 0 on the last page."`
}

// DeadLetterSelection names the dead letters to retry or to discard.
type DeadLetterSelection struct {
	Jobs []uint64 `json:"jobs,omitempty" maxItems:"100" doc:"The jobs to act on, identified by their original sequence numbers."`
	All  bool     `json:"all,omitempty" doc:"Set to true to act on all of the queue's dead letters."`
	// Confirm also retries the jobs that DeadLetterResult.Unconfirmed would list.
	Confirm bool `json:"confirm,omitempty" doc:"Set to true to retry jobs even if their sender was revoked or their headers were lost."`

	// After and Through limit the call to the dead letters that were stored between these sequence numbers. Leave them 0
	// in the first call.
	After   uint64 `json:"after,omitempty" doc:"To continue a request that ran out of time, the value of after from its response."`
	Through uint64 `json:"through,omitempty" doc:"To continue a request that ran out of time, the value of through from its response."`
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
	Done []uint64 `json:"done" doc:"The jobs that this request retried or discarded."`
	// Undelayed jobs were named in a retry while they waited for their next attempt, which is now due.
	Undelayed []uint64 `json:"undelayed,omitempty" doc:"Requested jobs that hadn't failed permanently, but were waiting for their next automatic retry. That retry now happens immediately."`
	// Unconfirmed jobs are retried only with DeadLetterSelection.Confirm: their sender is revoked, or their headers are lost.
	Unconfirmed []SkippedJob `json:"unconfirmed" doc:"Jobs that weren't retried because their headers were lost, or because their sender was revoked and they may have been sent with a stolen key. To retry them anyway, repeat the request with confirm set."`
	// Refused jobs cannot be retried: their payload is lost, or somebody has deleted them.
	Refused []SkippedJob `json:"refused" doc:"Jobs that can't be retried, because their payload was lost or they were deleted."`

	// If After is not 0, the request ran out of time. Repeat it with these two values in DeadLetterSelection.
	After   uint64 `json:"after" doc:"If this isn't 0, the request ran out of time after reaching this sequence number. To continue, repeat it with the after and through values from this response."`
	Through uint64 `json:"through" doc:"The sequence number at which the request stops looking for failed jobs. If it ran out of time, send this value again when you continue, so that jobs that failed since aren't included."`
}

// SkippedJob is a job whose dead letter stays.
type SkippedJob struct {
	Job uint64 `json:"job"`
	Why string `json:"why" doc:"Why the job wasn't retried or discarded."`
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
	Kind   ConsumerKind `json:"kind" doc:"The type of consumer: queue, durable or ephemeral."`
	NKey   string       `json:"nkey" doc:"The public nkey of the user who owns the consumer. Empty for a work queue, which is shared between workers."`
	Handle Handle       `json:"handle,omitempty" doc:"The username of the user who owns the consumer."`

	Lag     uint64     `json:"lag" doc:"The number of messages that haven't been delivered yet."`
	Unacked int        `json:"unacked" doc:"The number of messages that were delivered but haven't been acknowledged."`
	LastAt  *time.Time `json:"last_at" doc:"When a message was last delivered, or null if there has been no delivery since the consumer's leader last changed."`
	// Silent is true if the consumer has not responded, for example during an election. Its kind and statistics are
	// then unknown.
	Silent bool `json:"silent,omitempty" doc:"True if JetStream didn't respond about the consumer, for example during an election. Its kind and statistics are then unknown."`
}
