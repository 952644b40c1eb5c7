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
			QuoteInput(s), maxQueueName)
	}
	return s, nil
}

// ParseConsumerName accepts the name of a JetStream consumer: 1 to 64 of a-z A-Z 0-9 _ -, beginning with a letter or digit.
func ParseConsumerName(s string) (string, error) {
	if s == "" || len(s) > 64 || !isAlphanumericOr(s, "_-") || !isAlphanumericOr(s[:1], "") {
		return "", E(Invalid, "invalid consumer name %s: use 1 to 64 characters from a-z A-Z 0-9 _ - and start with a letter or digit",
			QuoteInput(s))
	}
	return s, nil
}

// DeadLetterTopics returns the topic filter for a work queue's dead letters, the copies of jobs that failed permanently.
// The last token of their topic is the sequence number of the job. Members can publish under the same topics, so only a
// message whose sender is SystemKey is a dead letter.
func DeadLetterTopics(queue string) string { return "unibus.dead." + queue + ".*" }
