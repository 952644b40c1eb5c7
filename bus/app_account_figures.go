package bus

import "time"

// The figures of streams and consumers hold names, counts and times. They have no subject, filter, description or metadata,
// because those can contain the key of a bucket, and admins and auditors see the figures without a grant.

// AppFiguresQuery selects streams or consumers of application accounts.
type AppFiguresQuery struct {
	Account AppAccount // empty: all that the caller may see
	Stream  string     // only this stream, or its consumers
	Name    string     // only those whose name contains this, in any case
	Offset  int        // skip this many; the order changes with the figures
	Limit   int        // at most MaxAppFigures; 0 means 100
}

// MaxAppFigures is the largest number of streams or consumers in one response.
const MaxAppFigures = 1000

// AppCoverage says how old and how complete figures are. Each node reads its own server about every ten seconds.
type AppCoverage struct {
	MeasuredAt time.Time `json:"measured_at,omitzero" doc:"when the oldest of the current figures was read; absent before the first reading"`
	// Missing names the nodes without current figures: they are down, have just started, or run an earlier release. A stream
	// or consumer that only these nodes have is listed as unavailable, if it was seen before.
	Missing []string `json:"missing"`
	// Incomplete names the accounts with more streams or consumers, or larger settings, than a node reads.
	Incomplete []AppAccount `json:"incomplete"`
}

// AppStreamList lists streams of application accounts, the worst first.
type AppStreamList struct {
	Streams []AppStreamInfo `json:"streams"`
	Total   int             `json:"total"` // number of streams that the query selects, before Offset and Limit
	AppCoverage

	History []AppStreamSample `json:"history,omitempty" doc:"of all streams together, if the query names only an account; last_seq counts new messages"`
}

// AppConsumerList lists consumers of application accounts, the worst first.
type AppConsumerList struct {
	Consumers []AppConsumerInfo `json:"consumers"`
	Total     int               `json:"total"` // number of consumers that the query selects, before Offset and Limit
	AppCoverage
}

// AppStreamKind says what a stream is used as.
type AppStreamKind string

// The kinds of streams.
const (
	AppPlainStream AppStreamKind = "stream"
	AppBucket      AppStreamKind = "bucket"       // its name begins with KV_
	AppObjectStore AppStreamKind = "object_store" // its name begins with OBJ_
)

// AppCondition is the state of a stream or consumer in one word. Later releases may add conditions.
type AppCondition string

// The conditions of both streams and consumers.
const (
	AppOK          AppCondition = "ok"
	AppUnavailable AppCondition = "unavailable" // it has no leader, or its only node does not report; the figures are the last known
)

// The conditions of streams. A full stream that discards its old messages, as it is meant to, is AppOK.
const (
	AppFull       AppCondition = "full"        // it is at a limit of its own, and refuses messages
	AppNearlyFull AppCondition = "nearly_full" // above 80 % of a limit at which it will refuse messages, or discard unconsumed ones
)

// The conditions of consumers. An ephemeral consumer never loses messages, stalls or falls behind.
const (
	AppLosing  AppCondition = "losing"  // in the last 15 minutes, retention has removed messages before it read them
	AppStalled AppCondition = "stalled" // it has messages, and has finished none for a minute and for twice its ack wait
	AppBehind  AppCondition = "behind"  // it makes progress, but its backlog has grown for a minute
	AppPaused  AppCondition = "paused"
	AppIdle    AppCondition = "idle" // it has no messages
)

// NeedsAttention reports whether the condition is a fault.
func (c AppCondition) NeedsAttention() bool { return c != AppOK && c != AppPaused && c != AppIdle }

// AppStreamInfo has the figures of a stream, bucket or object store. Sizes are in bytes, and a limit of 0 means none.
type AppStreamInfo struct {
	Account   AppAccount    `json:"app_account"`
	Name      string        `json:"name"`
	Kind      AppStreamKind `json:"kind"`
	Condition AppCondition  `json:"condition"`
	CreatedAt time.Time     `json:"created_at"`

	Memory        bool   `json:"memory"` // it is not stored on disk
	Retention     string `json:"retention" doc:"limits, interest or workqueue"`
	Discard       string `json:"discard" doc:"at a limit it discards old messages, or refuses new ones: old or new"`
	MaxBytes      int64  `json:"max_bytes"`
	MaxMessages   int64  `json:"max_messages"`
	MaxAgeSeconds int64  `json:"max_age_seconds"`
	Reserved      int64  `json:"reserved" doc:"what it takes of the account's limit even while empty: max_bytes for each replica"`

	Messages    uint64    `json:"messages"`
	Bytes       uint64    `json:"bytes" doc:"of one replica"`
	PercentFull int       `json:"percent_full" doc:"of max_bytes or max_messages, whichever is nearer"`
	Subjects    int       `json:"subjects" doc:"number of subjects with messages; of a bucket, its keys"`
	FirstSeq    uint64    `json:"first_seq"`
	LastSeq     uint64    `json:"last_seq"`
	LastAt      time.Time `json:"last_at,omitzero" doc:"time of the newest message"`

	Replicas        int      `json:"replicas" doc:"as configured"`
	CurrentReplicas int      `json:"current_replicas"`
	Nodes           []string `json:"nodes" doc:"those that should have a replica"`
	Leader          string   `json:"leader"`

	Consumers        int    `json:"consumers"`
	LosingConsumers  int    `json:"losing_consumers"`
	StalledConsumers int    `json:"stalled_consumers" doc:"also those that are losing messages"`
	BehindConsumers  int    `json:"behind_consumers"`
	MaxPending       uint64 `json:"max_pending" doc:"of the durable consumer that has the most"`

	MeasuredAt time.Time `json:"measured_at"`

	History []AppStreamSample `json:"history,omitempty" doc:"one for each of up to 60 minutes, oldest first; only if the query names the stream"`
}

// AppStreamSample has figures of a stream at one time.
type AppStreamSample struct {
	At         time.Time `json:"at"`
	Messages   uint64    `json:"messages"`
	Bytes      uint64    `json:"bytes"`
	LastSeq    uint64    `json:"last_seq"`
	MaxPending uint64    `json:"max_pending"`
}

// AppConsumerInfo has the figures of a consumer.
type AppConsumerInfo struct {
	Account   AppAccount   `json:"app_account"`
	Stream    string       `json:"stream"`
	Name      string       `json:"name"`
	Condition AppCondition `json:"condition"`
	CreatedAt time.Time    `json:"created_at"`
	Durable   bool         `json:"durable" doc:"false if it is ephemeral, such as the watcher of a bucket"`
	Push      bool         `json:"push"`
	Connected bool         `json:"connected" doc:"a program subscribes to it, or has a pull request open"`
	Leader    string       `json:"leader"`

	Pending     uint64 `json:"pending" doc:"messages that it has not delivered yet"`
	Unacked     int    `json:"unacked" doc:"messages that it has delivered, and that are not acknowledged"`
	MaxUnacked  int    `json:"max_unacked" doc:"its max_ack_pending, at which it delivers no more; 0: no limit"`
	Redelivered int    `json:"redelivered" doc:"unacknowledged messages that it has delivered more than once"`
	Deliveries  uint64 `json:"deliveries" doc:"since it was created, with redeliveries"`
	Lost        uint64 `json:"lost" doc:"at least so many messages were removed by retention before it read them, while the nodes watched"`

	LastDeliveryAt time.Time `json:"last_delivery_at,omitzero" doc:"absent if there was none since its server started"`
	LastAckAt      time.Time `json:"last_ack_at,omitzero"`
	StalledSince   time.Time `json:"stalled_since,omitzero" doc:"only while it is stalled, which a consumer that is losing messages can be too"`
	LostAt         time.Time `json:"lost_at,omitzero" doc:"when lost last rose"`
	MeasuredAt     time.Time `json:"measured_at"`

	Backlog []uint64 `json:"backlog,omitempty" doc:"pending and unacked at each of up to 60 minutes, oldest first; only of durable consumers, if the query names a stream"`
}
