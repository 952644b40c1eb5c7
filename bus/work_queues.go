package bus

// A work queue is a JetStream consumer that the writers of a durable room share. This file has the names on which
// the services and the clients agree.

// maxQueueName leaves room for SharedConsumerPrefix in the name of a consumer.
const maxQueueName = 57

// ParseQueueName accepts the name of a work queue: 1 to 57 of a-z A-Z 0-9 _ -, beginning with a letter or digit.
func ParseQueueName(s string) (string, error) {
	if s == "" || len(s) > maxQueueName || !isAlphanumericOr(s, "_-") || !isAlphanumericOr(s[:1], "") {
		return "", E(Invalid, "queue name %s is refused: it is 1 to %d of a-z A-Z 0-9 _ - and starts with a letter or digit",
			quoteInput(s), maxQueueName)
	}
	return s, nil
}

// DeadLetterTopics returns the filter that selects the dead letters of a queue. The last token of their topic is the
// sequence number of the job. Members can publish under the same topics, so only a message whose sender is SystemKey is a
// dead letter.
func DeadLetterTopics(queue string) string { return "unibus.dead." + queue + ".*" }

// A dead letter has the payload of the job that has failed, and these headers.
const (
	DeadLetterTopicHeader      = HeaderPrefix + "Dead-Topic"      // the topic of the job
	DeadLetterSenderHeader     = HeaderPrefix + "Dead-Sender"     // the nkey of the job's sender
	DeadLetterDeliveriesHeader = HeaderPrefix + "Dead-Deliveries" // how often the job was delivered
	// DeadLetterReasonHeader is "max deliveries", or "terminated". If the worker has given a reason, a colon and that
	// text follow.
	DeadLetterReasonHeader = HeaderPrefix + "Dead-Reason"
	// DeadLetterOmittedHeader is set if the job was too large to be copied. It is "headers" or "payload".
	DeadLetterOmittedHeader = HeaderPrefix + "Dead-Omitted"
)

// The services record in the metadata of a queue's consumer that the room's retention has removed unfinished jobs.
const (
	QueueLostJobsKey = "unibus.lost_jobs" // their number
	QueueLostAtKey   = "unibus.lost_at"   // when it last happened, in RFC 3339
)
