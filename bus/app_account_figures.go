package bus

import "time"

// The types in this file hold statistics ("figures") of streams and consumers: names, counts and times. They contain no
// subject, filter, description or metadata, because those can reveal the keys of a bucket, and admins and auditors see
// the statistics without a grant. The only metadata that is read is an [AppIntent].

// AppFiguresQuery selects streams or consumers of application accounts.
type AppFiguresQuery struct {
	Account AppAccount // empty: all that the caller may see
	Stream  string     // only this stream, or its consumers
	Name    string     // only those whose name contains this, in any case
	Offset  int        // number of results to skip; their order changes as the statistics change
	Limit   int        // at most MaxAppFigures; 0 means 100
}

// MaxAppFigures is the largest number of streams or consumers in one response.
const MaxAppFigures = 1000

// AppCoverage describes how old and how complete the statistics are. Each node polls its own server about every ten
// seconds.
type AppCoverage struct {
	MeasuredAt time.Time `json:"measured_at,omitzero" doc:"when the oldest of the current figures was read; absent before the first reading"`
	// Missing names the nodes without current statistics: they are down, have just started, or run an earlier release.
	// A stream or consumer that only these nodes have is listed as unavailable, if it was seen before.
	Missing []string `json:"missing"`
	// Incomplete names the accounts with more streams or consumers, or larger settings, than a node reads.
	Incomplete []AppAccount `json:"incomplete"`

	Revision string `json:"revision,omitempty" doc:"responses about the same accounts that have the same revision are made from the same readings"`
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
	AppUnavailable AppCondition = "unavailable" // it has no leader, a write error has stopped it, or its only node does not report; the last known statistics are shown
	AppLosing      AppCondition = "losing"      // its Lost has risen in the last 15 minutes
	AppBehind      AppCondition = "behind"      // it makes progress, but the messages that wait for it have grown for a minute
)

// The conditions of streams. A full stream that discards its old messages, as it is meant to, is AppOK.
const (
	AppFull             AppCondition = "full"              // it is at a limit of its own, and refuses messages
	AppNearlyFull       AppCondition = "nearly_full"       // above 80 % of a limit at which it will refuse messages, or discard unconsumed ones
	AppOverloaded       AppCondition = "overloaded"        // in the last 15 minutes, messages have come much faster than it stored them
	AppUnmatched        AppCondition = "unmatched"         // a work queue has had jobs for a minute that no consumer will take
	AppSilent           AppCondition = "silent"            // it has heard nothing from one of its origins for a minute
	AppDiverged         AppCondition = "diverged"          // a mirror has messages of an earlier stream with the name of its origin
	AppConsumerVanished AppCondition = "consumer_vanished" // in the last day, a durable consumer was removed with a backlog
)

// The conditions of consumers. An ephemeral consumer never loses messages, stalls or falls behind.
const (
	AppStalled   AppCondition = "stalled"   // it has messages, and its programs are gone, or fail on all of them
	AppRepeating AppCondition = "repeating" // in the last 15 minutes, it has finished its messages only after many deliveries
	AppPaused    AppCondition = "paused"
	AppIdle      AppCondition = "idle" // it has no messages
)

// NeedsAttention reports whether the condition is a fault.
func (c AppCondition) NeedsAttention() bool { return c != AppOK && c != AppPaused && c != AppIdle }

// AppStreamInfo holds the statistics of a stream, bucket or object store. Sizes are in bytes, and a limit of 0 means
// none.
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
	Counter       *bool  `json:"counter,omitempty" doc:"whether it stores counters; absent if a node of an earlier release reports the stream"`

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
	WriteError      string   `json:"write_error,omitempty" doc:"if the stream is unavailable, the server's error that has stopped its replicas"`

	Consumers          int    `json:"consumers"`
	LosingConsumers    int    `json:"losing_consumers"`
	StalledConsumers   int    `json:"stalled_consumers" doc:"also those that are losing messages"`
	BehindConsumers    int    `json:"behind_consumers"`
	RepeatingConsumers int    `json:"repeating_consumers,omitzero"`
	MaxPending         uint64 `json:"max_pending" doc:"of the durable consumer that has the most"`

	Faults    []AppCondition        `json:"faults,omitempty" doc:"all conditions of the stream itself that need attention, the worst first"`
	Unmatched uint64                `json:"unmatched,omitzero" doc:"a work queue has at least so many jobs that no consumer will take"`
	Lost      uint64                `json:"lost,omitzero" doc:"at least so many such jobs were removed by retention, while the nodes watched"`
	LostAt    time.Time             `json:"lost_at,omitzero" doc:"when lost last rose"`
	Origins   []AppOrigin           `json:"origins,omitempty" doc:"the streams that it mirrors or sources, the worst first; at most 50"`
	Vanished  []AppVanishedConsumer `json:"vanished,omitempty" doc:"the newest first; at most 10"`
	Overload  AppOverload           `json:"overload,omitzero" doc:"absent unless its queue has filled in the last 15 minutes"`
	AppIntent

	MeasuredAt time.Time `json:"measured_at"`

	History []AppStreamSample `json:"history,omitempty" doc:"one for each of up to 60 minutes, oldest first; only if the query names the stream"`
}

// AppOverload is what the nodes have seen of the queue in which messages wait until a stream stores them. While that queue is
// full, nats-server drops new messages.
type AppOverload struct {
	Queued int       `json:"queued" doc:"the most messages that were seen in the queue"`
	SeenAt time.Time `json:"seen_at" doc:"when it was last seen filling"`
	FullAt time.Time `json:"full_at,omitzero" doc:"when it was last seen at its limit of messages"`
}

// AppOrigin is a stream that another one mirrors or sources.
type AppOrigin struct {
	Name        string       `json:"name"`
	Mirror      bool         `json:"mirror" doc:"false if it is a source"`
	External    bool         `json:"external" doc:"it is in another account, or at a remote site"`
	Condition   AppCondition `json:"condition" doc:"ok, behind, silent or diverged"`
	Lag         uint64       `json:"lag" doc:"messages that were still to be copied when the last one arrived"`
	SilentSince time.Time    `json:"silent_since,omitzero"`
	ErrorCode   int          `json:"error_code,omitzero" doc:"JetStream's err_code of the last attempt to reach it, such as 10059 if it does not exist"`

	Site     Handle `json:"site,omitempty" doc:"the remote site that has the stream"`
	SiteAway bool   `json:"site_away,omitzero" doc:"that site isn't linked, or has only just come back"`
}

// AppVanishedConsumer is a durable consumer that was removed while it had messages.
type AppVanishedConsumer struct {
	Name       string    `json:"name"`
	CreatedAt  time.Time `json:"created_at"`
	LastSeenAt time.Time `json:"last_seen_at"`
	Backlog    uint64    `json:"backlog" doc:"pending and unacked when it was last seen"`
	Skipped    bool      `json:"skipped,omitzero" doc:"a new consumer has its name, and does not get that backlog"`
}

// AppRepeats describes a period in which a consumer redelivered the same messages many times.
type AppRepeats struct {
	Deliveries uint64    `json:"deliveries"`
	Messages   uint64    `json:"messages" doc:"the deliveries were of at most so many messages"`
	Since      time.Time `json:"since"`
	Until      time.Time `json:"until"`
}

// The keys in the metadata of a consumer or stream that state its [AppIntent].
const (
	AppMaxRestKey = "unibus.max_rest" // a duration, such as 15m or 2d
	AppLossesKey  = "unibus.losses"   // "intended"
)

// AppIntent holds the behaviour that the metadata of a consumer or stream declares as intended, so that it isn't
// reported as a problem. A stream's intent also applies to its consumers, unless they declare their own.
type AppIntent struct {
	MaxRestSeconds  int64  `json:"max_rest_seconds,omitzero" doc:"from unibus.max_rest in the metadata: for how long messages may wait for a program"`
	LossesIntended  bool   `json:"losses_intended,omitzero" doc:"from unibus.losses in the metadata: losses are counted, and need no attention"`
	InvalidMetadata string `json:"invalid_metadata,omitzero" doc:"one of these two keys, if its value is not understood, and so ignored"`
}

// AppStreamSample holds the statistics of a stream at one point in time.
type AppStreamSample struct {
	At         time.Time `json:"at"`
	Messages   uint64    `json:"messages"`
	Bytes      uint64    `json:"bytes"`
	LastSeq    uint64    `json:"last_seq"`
	MaxPending uint64    `json:"max_pending"`
}

// AppConsumerInfo holds the statistics of a consumer.
type AppConsumerInfo struct {
	Account   AppAccount   `json:"app_account"`
	Stream    string       `json:"stream"`
	Name      string       `json:"name"`
	Condition AppCondition `json:"condition"`
	CreatedAt time.Time    `json:"created_at"`
	Durable   bool         `json:"durable" doc:"false if it is ephemeral, such as the watcher of a bucket"`
	Push      bool         `json:"push"`
	Connected bool         `json:"connected" doc:"a program subscribes to it, or has a pull request open"`
	Paused    bool         `json:"paused,omitzero" doc:"also while its condition is losing"`
	Leader    string       `json:"leader"`

	Pending     uint64 `json:"pending" doc:"messages that it has not delivered yet"`
	Unacked     int    `json:"unacked" doc:"messages that it has delivered, and that are not acknowledged"`
	MaxUnacked  int    `json:"max_unacked" doc:"its max_ack_pending, at which it delivers no more; 0: no limit"`
	Redelivered int    `json:"redelivered" doc:"unacknowledged messages that it has delivered more than once, also those that it has given up"`
	Deliveries  uint64 `json:"deliveries" doc:"since it was created, with redeliveries"`
	Lost        uint64 `json:"lost" doc:"at least so many messages have left its backlog unacknowledged, while the nodes watched"`
	GivenUp     uint64 `json:"given_up,omitzero" doc:"those of lost that have reached max_deliver"`
	Expired     uint64 `json:"expired,omitzero" doc:"those of lost that retention has removed after a delivery; it has removed the rest unread"`
	AppIntent

	Repeats *AppRepeats `json:"repeats,omitempty" doc:"the latest, if it was in the last 15 minutes"`

	LastDeliveryAt time.Time `json:"last_delivery_at,omitzero" doc:"absent if there was none since its server started"`
	LastAckAt      time.Time `json:"last_ack_at,omitzero"`
	StalledSince   time.Time `json:"stalled_since,omitzero" doc:"only while it is stalled, which a consumer that is losing messages can be too"`
	LostAt         time.Time `json:"lost_at,omitzero" doc:"when lost last rose"`
	MeasuredAt     time.Time `json:"measured_at"`

	Backlog []uint64 `json:"backlog,omitempty" doc:"pending and unacked at each of up to 60 minutes, oldest first; only of durable consumers, if the query names a stream"`

	DeliveryHistory []uint64 `json:"delivery_history,omitempty" doc:"deliveries at the times of backlog"`
}
