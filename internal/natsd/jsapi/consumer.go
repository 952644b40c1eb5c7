package jsapi

import (
	"cmp"
	"encoding/json"
	"time"
)

// ConsumerConfig has the settings of a consumer that unibus reads.
type ConsumerConfig struct {
	Name              string        `json:"name"`
	Durable           string        `json:"durable_name"`
	InMemory          bool          `json:"mem_storage"`
	Replicas          int           `json:"num_replicas"` // 0: as many as its stream
	InactiveThreshold time.Duration `json:"inactive_threshold"`
	PauseUntil        time.Time     `json:"pause_until"`
	DeliverPolicy     string        `json:"deliver_policy"`
	StartSeq          uint64        `json:"opt_start_seq"`
	StartTime         time.Time     `json:"opt_start_time"`
	Filter            string        `json:"filter_subject"`
	Filters           []string      `json:"filter_subjects"`
	DeliverSubject    string        `json:"deliver_subject"`
	AckPolicy         string        `json:"ack_policy"`
	MaxDeliver        int           `json:"max_deliver"`
	MaxAckPending     int           `json:"max_ack_pending"`

	// The server sets these in the consumers that it creates for mirrors and sources.
	Direct   bool `json:"direct"`
	Sourcing bool `json:"sourcing"`
}

// ConsumerConfigOf decodes a consumer configuration that was taken from an already decoded response or record.
func ConsumerConfigOf(config json.RawMessage) (c ConsumerConfig) {
	_ = json.Unmarshal(config, &c) // it is valid JSON
	return c
}

// IsFiltered reports whether the consumer may leave out messages of its stream.
func (c ConsumerConfig) IsFiltered() bool { return cmp.Or(c.Filter, ">") != ">" || len(c.Filters) > 0 }

// IsTransient reports whether the consumer is of the kind that client libraries create for watching or reading, and
// recreate if it disappears.
func (c ConsumerConfig) IsTransient() bool { return c.Durable == "" && c.InMemory }

// ConsumerInfo is the response to CONSUMER.INFO.
type ConsumerInfo struct {
	Name    string          `json:"name"`
	Config  json.RawMessage `json:"config"`
	Created time.Time       `json:"created"`
	Position
	Pending        uint64  `json:"num_pending"` // not yet delivered
	Unacknowledged int     `json:"num_ack_pending"`
	Redelivered    int     `json:"num_redelivered"`
	Cluster        Cluster `json:"cluster"`
}

// Position is how far a consumer has read its stream.
type Position struct {
	Delivered SequencePair `json:"delivered"`
	AckFloor  SequencePair `json:"ack_floor"`
}

// SequencePair holds a delivery's consumer sequence and its message's stream sequence.
type SequencePair struct {
	Consumer uint64 `json:"consumer_seq"`
	Stream   uint64 `json:"stream_seq"`
}

// ConsumerState is the state of a consumer in a snapshot.
type ConsumerState struct {
	Position
	Pending     map[uint64]PendingMessage `json:"pending,omitempty"`     // by the stream's sequence
	Redelivered map[uint64]uint64         `json:"redelivered,omitempty"` // how often, by the stream's sequence
}

// PendingMessage is a delivery that has not been acknowledged.
type PendingMessage struct {
	Sequence  uint64 // the consumer's own sequence
	Timestamp int64  // when it was delivered; a delay moves this time
}
