package bus

import (
	"slices"
	"time"

	"unibus.internal/bus/wire/wildcard"
)

// QueueSettings are the settings of a work queue that an admin can configure.
type QueueSettings struct {
	Topics        []string `json:"topics" maxItems:"16" doc:"The topics (message labels, such as deploy.web) that select which of the room's messages this queue gives to its workers. You can use the wildcards * and >."`
	MaxDeliver    int      `json:"max_deliver" doc:"How many times a job is delivered before it is recorded as failed (a dead letter), or -1 for no limit."`
	AckWaitMillis int64    `json:"ack_wait_ms" doc:"How long to wait for a worker to respond, in milliseconds, before its job is given to another worker."`
	MaxAckPending int      `json:"max_ack_pending" doc:"The maximum number of jobs that can be in progress at the same time."`
}

// The limits of QueueSettings.
const (
	maxQueueTopics     = 16
	maxQueueAckPending = 10_000
	maxQueueAckWait    = 36500 * 24 * time.Hour
)

// DefaultQueueSettings returns the settings that a new queue with this name has unless it gets others.
func DefaultQueueSettings(name string) QueueSettings {
	return QueueSettings{Topics: []string{name, name + ".>"}, MaxDeliver: 5, AckWaitMillis: 30_000, MaxAckPending: 1000}
}

// AckWait returns AckWaitMillis as a duration.
func (s QueueSettings) AckWait() time.Duration {
	return time.Duration(s.AckWaitMillis) * time.Millisecond
}

// Validate checks the name and the settings of a work queue. The limits must be in range, and the topic filters must be
// valid, must not cover each other, and must not match the queue's own dead letters (failed jobs).
func (s QueueSettings) Validate(name string) error {
	switch _, err := ParseQueueName(name); {
	case err != nil:
		return err
	case s.MaxDeliver < 2 && s.MaxDeliver != -1: // -1 means no limit
		return E(Invalid, "the delivery limit of a queue must be at least 2, because a delivery can be lost in a failover")
	case s.AckWaitMillis < time.Second.Milliseconds() || s.AckWaitMillis > maxQueueAckWait.Milliseconds():
		return E(Invalid, "the ack wait of a queue must be 1s to 36500d")
	case s.MaxAckPending < 1 || s.MaxAckPending > maxQueueAckPending:
		return E(Invalid, "a queue must allow 1 to %d jobs in progress", maxQueueAckPending)
	case len(s.Topics) == 0 || len(s.Topics) > maxQueueTopics:
		return E(Invalid, "a queue must have 1 to %d topics", maxQueueTopics)
	}

	for i, topic := range s.Topics {
		if !wildcard.IsTopicPattern(topic) {
			return E(Invalid, "%s is not a valid topic for a queue, such as mail or mail.>", QuoteInput(topic))
		}
		if wildcard.Overlaps(topic, DeadLetterTopics(name)) {
			return E(Invalid, "the topic %s selects the queue's own dead letters (%s)", topic, DeadLetterTopics(name))
		}
		for _, other := range s.Topics[:i] {
			if wildcard.Covers(topic, other) || wildcard.Covers(other, topic) {
				return E(Invalid, "the queue topics %s and %s overlap: one includes the other", other, topic)
			}
		}
	}
	return nil
}

// Equal reports whether both are the same, apart from the order of their topics.
func (s QueueSettings) Equal(other QueueSettings) bool {
	return s.MaxDeliver == other.MaxDeliver && s.AckWaitMillis == other.AckWaitMillis && s.MaxAckPending == other.MaxAckPending &&
		slices.Equal(slices.Sorted(slices.Values(s.Topics)), slices.Sorted(slices.Values(other.Topics)))
}

// ConfiguredQueue is a work queue as admins and auditors see it from outside its room.
type ConfiguredQueue struct {
	Name string `json:"name"`
	QueueSettings
	Custom     bool   `json:"custom" doc:"True if the queue's JetStream consumer was given options, by a NATS client, that this API can't show or set, such as a backoff or a filter by sender."`
	Unfinished uint64 `json:"unfinished" doc:"The number of jobs that are waiting or in progress."`
	Deliveries uint64 `json:"deliveries,omitempty" doc:"The total number of job deliveries to workers, including retries."`
}

// ConsumerUsage says how much of the limits on the rooms' consumers is used. A work queue counts as a consumer. The
// limits are those of the responding node.
type ConsumerUsage struct {
	MaxPerUser int `json:"max_per_user" doc:"The most JetStream consumers that one user may have in rooms. Their own consumers count, and so does each work queue in a room that they own or whose storage is charged to them."`
	MaxPerRoom int `json:"max_per_room"`
	MaxTotal   int `json:"max_total"`

	Total int             `json:"total" doc:"The number of consumers in all rooms, including unibus's internal ones."`
	Rooms []RoomConsumers `json:"rooms" doc:"The consumer counts for each active room that can have consumers."`
}

// RoomConsumers counts the consumers of one room, and says which of them count against the caller's limit.
type RoomConsumers struct {
	Room      RoomID `json:"room" doc:"The ID of the room whose consumers are counted."`
	Consumers int    `json:"consumers" doc:"The number of consumers in the room, counting queues and every member's own consumers."`
	Queues    int    `json:"queues"`
	Own       int    `json:"own" doc:"The number of consumers in the room that belong to the caller."`
	Owned     bool   `json:"owned" doc:"True if the caller is an owner of the room."`
	Charged   bool   `json:"charged" doc:"True if the room's storage counts against your quota. Its work queues then count towards your consumer limit too."`
}
