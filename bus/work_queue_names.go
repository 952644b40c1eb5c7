package bus

// A work queue is a JetStream consumer that the writers of a durable room share. This file has the names on which
// the services and the clients agree.

// maxQueueName is the maximum length of a work queue's name. It leaves space for SharedConsumerPrefix in the consumer
// name.
const maxQueueName = 57

// ParseQueueName accepts the name of a work queue: 1 to 57 of a-z A-Z 0-9 _ -, beginning with a letter or digit.
func ParseQueueName(s string) (string, error) {
	if s == "" || len(s) > maxQueueName || !isAlphanumericOr(s, "_-") || !isAlphanumericOr(s[:1], "") {
		return "", E(Invalid, "invalid queue name %s: use 1 to %d characters from a-z A-Z 0-9 _ - and start with a letter or digit",
			quoteInput(s), maxQueueName)
	}
	return s, nil
}

// ParseConsumerName accepts the name of a JetStream consumer: 1 to 64 of a-z A-Z 0-9 _ -, beginning with a letter or digit.
func ParseConsumerName(s string) (string, error) {
	if s == "" || len(s) > 64 || !isAlphanumericOr(s, "_-") || !isAlphanumericOr(s[:1], "") {
		return "", E(Invalid, "invalid consumer name %s: use 1 to 64 characters from a-z A-Z 0-9 _ - and start with a letter or digit",
			quoteInput(s))
	}
	return s, nil
}

// DeadLetterTopics returns the topic filter for a work queue's dead letters, the copies of jobs that failed permanently.
// The last token of their topic is the sequence number of the job. Members can publish under the same topics, so only a
// message whose sender is SystemKey is a dead letter.
func DeadLetterTopics(queue string) string { return "unibus.dead." + queue + ".*" }

// RetryTopics returns the topic filter for the messages with which the nodes run a queue's dead letters again. Such a retry
// has the payload and the headers of its job, and DeadLetterTopicHeader, DeadLetterSenderHeader and DeadLetterSeqHeader.
// Only a message whose sender is SystemKey is one.
func RetryTopics(queue string) string { return "unibus.retry." + queue + ".*" }

// A dead letter has the payload of the job that has failed, and these headers.
const (
	// DeadLetterSeqHeader is the sequence number that a retried job had at first. The dead letter of a job that was never
	// retried lacks it.
	DeadLetterSeqHeader        = HeaderPrefix + "Dead-Seq"
	DeadLetterTopicHeader      = HeaderPrefix + "Dead-Topic"      // the topic of the job
	DeadLetterSenderHeader     = HeaderPrefix + "Dead-Sender"     // the nkey of the job's sender
	DeadLetterDeliveriesHeader = HeaderPrefix + "Dead-Deliveries" // how often the job was delivered
	// DeadLetterReasonHeader tells why a job failed permanently: "max deliveries" or "terminated". If the worker gave a
	// reason, it follows after a colon.
	DeadLetterReasonHeader = HeaderPrefix + "Dead-Reason"
	// DeadLetterOmittedHeader names the part of a failed job that was too large to copy into its dead letter: "headers" or
	// "payload".
	DeadLetterOmittedHeader = HeaderPrefix + "Dead-Omitted"
)

// The consumer metadata keys under which the services record that a room's retention limits removed unfinished jobs from a
// work queue.
const (
	QueueLostJobsKey = "unibus.lost_jobs" // their number
	QueueLostAtKey   = "unibus.lost_at"   // when it last happened, in RFC 3339
)
