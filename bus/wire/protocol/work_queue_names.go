package protocol

import "unibus.internal/bus"

// RetryTopics returns the topic filter for the messages with which the nodes run a queue's dead letters again. Such a retry
// has the payload and the headers of its job, and DeadLetterTopicHeader, DeadLetterSenderHeader and DeadLetterSeqHeader.
// Only a message whose sender is SystemKey is one.
func RetryTopics(queue string) string { return "unibus.retry." + queue + ".*" }

// A dead letter has the payload of the job that has failed, and these headers.
const (
	// DeadLetterSeqHeader is the sequence number that a retried job had at first. The dead letter of a job that was never
	// retried lacks it.
	DeadLetterSeqHeader        = bus.HeaderPrefix + "Dead-Seq"
	DeadLetterTopicHeader      = bus.HeaderPrefix + "Dead-Topic"      // the topic of the job
	DeadLetterSenderHeader     = bus.HeaderPrefix + "Dead-Sender"     // the nkey of the job's sender
	DeadLetterDeliveriesHeader = bus.HeaderPrefix + "Dead-Deliveries" // how often the job was delivered
	// DeadLetterReasonHeader tells why a job failed permanently: "max deliveries" or "terminated". If the worker gave a
	// reason, it follows after a colon.
	DeadLetterReasonHeader = bus.HeaderPrefix + "Dead-Reason"
	// DeadLetterOmittedHeader names the part of a failed job that was too large to copy into its dead letter: "headers" or
	// "payload".
	DeadLetterOmittedHeader = bus.HeaderPrefix + "Dead-Omitted"
)

// The consumer metadata keys under which the services record that a room's retention limits removed unfinished jobs from a
// work queue.
const (
	QueueLostJobsKey = "unibus.lost_jobs" // their number
	QueueLostAtKey   = "unibus.lost_at"   // when it last happened, in RFC 3339
)
