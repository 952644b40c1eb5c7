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

// AppCoverage describes how old and how complete the statistics are. Each node polls its own server about every ten
// seconds.
type AppCoverage struct {
	MeasuredAt time.Time `json:"measured_at,omitzero" doc:"When the oldest of these cached statistics was collected. Omitted until the first collection."`
	// Missing names the nodes without current statistics: they are down, have just started, or run an earlier release.
	// A stream or consumer that only these nodes have is listed as unavailable, if it was seen before.
	Missing []string `json:"missing" doc:"Nodes with no current statistics, because they are down, have just started or run an older release. Streams and consumers stored only on them are listed as unavailable."`
	// Incomplete names the accounts with more streams or consumers, or larger settings, than a node reads.
	Incomplete []AppAccount `json:"incomplete" doc:"Accounts whose statistics are incomplete. A node limits how much it collects from each account, and these have too many streams or consumers, or too much configuration."`

	Revision string `json:"revision,omitempty" doc:"Identifies the snapshot of cached statistics behind this response. If it is the same in two responses about the same accounts, the statistics weren't refreshed in between."`
}

// AppStreamList lists streams of application accounts, the worst first.
type AppStreamList struct {
	Streams []AppStreamInfo `json:"streams"`
	Total   int             `json:"total" doc:"The number of streams that match the request's filters, across all pages."`
	AppCoverage

	History []AppStreamSample `json:"history,omitempty" doc:"Recent samples of the statistics, summed over all of the account's streams. The increase in last_seq between samples is the number of new messages. Only included if the request has the app_account parameter, but not stream."`
}

// AppConsumerList lists consumers of application accounts, the worst first.
type AppConsumerList struct {
	Consumers []AppConsumerInfo `json:"consumers"`
	Total     int               `json:"total" doc:"The number of consumers that match the request's filters, across all pages."`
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
	Account   AppAccount    `json:"app_account" doc:"The application account that contains the stream."`
	Name      string        `json:"name"`
	Kind      AppStreamKind `json:"kind" doc:"Whether this is an ordinary stream, a key-value bucket or an object store."`
	Condition AppCondition  `json:"condition" doc:"A code for the most serious problem of the stream or its consumers, or ok if there is none."`
	CreatedAt time.Time     `json:"created_at"`

	Memory        bool   `json:"memory" doc:"True if the stream is stored in memory instead of on disk."`
	Retention     string `json:"retention" doc:"The JetStream retention policy: limits, interest or workqueue."`
	Discard       string `json:"discard" doc:"What happens when the stream is full: old (delete the oldest messages) or new (reject new messages)."`
	MaxBytes      int64  `json:"max_bytes"`
	MaxMessages   int64  `json:"max_messages"`
	MaxAgeSeconds int64  `json:"max_age_seconds"`
	Reserved      int64  `json:"reserved" doc:"The bytes that the stream counts against the account's limit even while it is empty, which is max_bytes for each replica."`
	Counter       *bool  `json:"counter,omitempty" doc:"True if the stream stores JetStream counters. Omitted if the reporting node runs an older release."`

	Messages    uint64    `json:"messages"`
	Bytes       uint64    `json:"bytes" doc:"The size of one replica, in bytes."`
	PercentFull int       `json:"percent_full" doc:"How full the stream is, as a percentage of max_bytes or max_messages, whichever is closer to being reached."`
	Subjects    int       `json:"subjects" doc:"The number of subjects that have messages. For a key-value bucket, this is the number of keys."`
	FirstSeq    uint64    `json:"first_seq"`
	LastSeq     uint64    `json:"last_seq"`
	LastAt      time.Time `json:"last_at,omitzero" doc:"When the newest message was stored."`

	Replicas        int      `json:"replicas" doc:"The configured number of replicas."`
	CurrentReplicas int      `json:"current_replicas" doc:"The number of replicas that are up to date."`
	Nodes           []string `json:"nodes" doc:"The nodes that should hold a replica."`
	Leader          string   `json:"leader"`
	WriteError      string   `json:"write_error,omitempty" doc:"If the stream is unavailable, the nats-server error that stopped its replicas."`

	Consumers          int    `json:"consumers"`
	LosingConsumers    int    `json:"losing_consumers" doc:"The number of consumers that are losing unacknowledged messages."`
	StalledConsumers   int    `json:"stalled_consumers" doc:"The number of consumers that have stopped making progress, including any that are also losing messages."`
	BehindConsumers    int    `json:"behind_consumers" doc:"The number of consumers that are falling behind."`
	RepeatingConsumers int    `json:"repeating_consumers,omitzero" doc:"The number of consumers that keep redelivering the same messages."`
	MaxPending         uint64 `json:"max_pending" doc:"The largest number of undelivered messages that any of the stream's durable consumers has."`

	Faults    []AppCondition        `json:"faults,omitempty" doc:"Codes for all of the stream's own problems, most serious first. Its consumers' problems aren't included."`
	Unmatched uint64                `json:"unmatched,omitzero" doc:"For a stream with workqueue retention, a lower bound on the number of messages that no consumer's filter matches, and that nobody will therefore process."`
	Lost      uint64                `json:"lost,omitzero" doc:"How many messages the stream's retention limits deleted while no consumer's filter matched them, so that nobody processed them. The nodes detect this by polling, so the real number may be higher."`
	LostAt    time.Time             `json:"lost_at,omitzero" doc:"When messages were last seen to be dropped without having been processed."`
	Origins   []AppOrigin           `json:"origins,omitempty" doc:"The streams that this stream mirrors or sources, up to 50, with the least healthy first."`
	Vanished  []AppVanishedConsumer `json:"vanished,omitempty" doc:"Durable consumers that disappeared while they still had messages to process, up to 10, newest first."`
	Overload  AppOverload           `json:"overload,omitzero" doc:"Present if the stream's queue of incoming messages filled up in the last 15 minutes."`
	AppIntent

	MeasuredAt time.Time `json:"measured_at"`

	History []AppStreamSample `json:"history,omitempty" doc:"Samples of the stream's statistics, one per minute for up to an hour, oldest first. Only included if the request's stream parameter names this stream."`
}

// AppOverload is what the nodes have seen of the queue in which messages wait until a stream stores them. While that queue is
// full, nats-server drops new messages.
type AppOverload struct {
	Queued int       `json:"queued" doc:"The largest number of incoming messages that were seen waiting for the stream to store them."`
	SeenAt time.Time `json:"seen_at" doc:"When incoming messages were last seen piling up because the stream couldn't store them fast enough."`
	FullAt time.Time `json:"full_at,omitzero" doc:"When the stream's queue of messages waiting to be stored was last seen full, which makes nats-server drop new messages."`
}

// AppOrigin is a stream that another one mirrors or sources.
type AppOrigin struct {
	Name        string       `json:"name"`
	Mirror      bool         `json:"mirror" doc:"True if the copying stream is a mirror of this origin stream, and false if it uses it as a source."`
	External    bool         `json:"external" doc:"True if the origin stream is in another account or at a remote site."`
	Condition   AppCondition `json:"condition" doc:"The state of the copying: ok, behind, silent (no contact with the origin) or diverged (the mirror no longer matches it)."`
	Lag         uint64       `json:"lag" doc:"How many messages the mirror or source was behind its origin stream, as of the last message that it copied."`
	SilentSince time.Time    `json:"silent_since,omitzero" doc:"When contact with the origin stream was lost."`
	ErrorCode   int          `json:"error_code,omitzero" doc:"The JetStream error code from the last attempt to reach the origin stream, such as 10059 if it doesn't exist."`

	Site     Handle `json:"site,omitempty" doc:"The username of the remote site (leaf node) that holds the origin stream."`
	SiteAway bool   `json:"site_away,omitzero" doc:"True if the remote site that holds the origin stream is disconnected, or has only just reconnected."`
}

// AppVanishedConsumer is a durable consumer that was removed while it had messages.
type AppVanishedConsumer struct {
	Name       string    `json:"name"`
	CreatedAt  time.Time `json:"created_at"`
	LastSeenAt time.Time `json:"last_seen_at"`
	Backlog    uint64    `json:"backlog" doc:"How many undelivered and unacknowledged messages the consumer had when it was last observed."`
	Skipped    bool      `json:"skipped,omitzero" doc:"True if a new consumer with the same name exists, but won't receive the old consumer's backlog."`
}

// AppRepeats describes a period in which a consumer redelivered the same messages many times.
type AppRepeats struct {
	Deliveries uint64    `json:"deliveries"`
	Messages   uint64    `json:"messages" doc:"An upper bound on how many different messages the consumer kept redelivering during this period."`
	Since      time.Time `json:"since"`
	Until      time.Time `json:"until"`
}

// AppIntent holds the behaviour that the metadata of a consumer or stream declares as intended, so that it isn't
// reported as a problem. A stream's intent also applies to its consumers, unless they declare their own.
type AppIntent struct {
	MaxRestSeconds  int64  `json:"max_rest_seconds,omitzero" doc:"How long messages may wait unprocessed before unibus reports a problem. Applications that only read occasionally, such as batch jobs, set it with the JetStream metadata key unibus.max_rest."`
	LossesIntended  bool   `json:"losses_intended,omitzero" doc:"True if the application has declared, with the JetStream metadata key unibus.losses, that it expects some messages to be dropped unprocessed. They are still counted, but aren't reported as a problem."`
	InvalidMetadata string `json:"invalid_metadata,omitzero" doc:"Applications can adjust unibus's warnings with the JetStream metadata keys unibus.max_rest and unibus.losses. If one has an invalid value, it is ignored and named here."`
}

// AppStreamSample holds the statistics of a stream at one point in time.
type AppStreamSample struct {
	At         time.Time `json:"at"`
	Messages   uint64    `json:"messages"`
	Bytes      uint64    `json:"bytes"`
	LastSeq    uint64    `json:"last_seq"`
	MaxPending uint64    `json:"max_pending"`
	Incomplete bool      `json:"incomplete,omitzero" doc:"True if some of the account's consumers couldn't be read, so max_pending may be too low."`
}

// AppConsumerInfo holds the statistics of a consumer.
type AppConsumerInfo struct {
	Account   AppAccount   `json:"app_account" doc:"The application account that contains the consumer."`
	Stream    string       `json:"stream"`
	Name      string       `json:"name"`
	Condition AppCondition `json:"condition" doc:"A code for the consumer's most serious problem, or ok if it has none."`
	CreatedAt time.Time    `json:"created_at"`
	Durable   bool         `json:"durable" doc:"True for a durable consumer, and false for an ephemeral one, such as a key-value watcher."`
	Push      bool         `json:"push" doc:"True for a push consumer, and false for a pull consumer."`
	Connected bool         `json:"connected" doc:"True if an application is subscribed to the consumer or has a pull request open."`
	Paused    bool         `json:"paused,omitzero" doc:"True if the consumer is paused. The condition field only shows the most serious problem, so it may not mention the pause."`
	Leader    string       `json:"leader"`

	Pending     uint64 `json:"pending" doc:"The number of messages that haven't been delivered yet."`
	Unacked     int    `json:"unacked" doc:"The number of messages that were delivered but haven't been acknowledged."`
	MaxUnacked  int    `json:"max_unacked" doc:"The consumer's max_ack_pending setting. Delivery stops when this many messages are unacknowledged. 0 means no limit."`
	Redelivered int    `json:"redelivered" doc:"The number of unacknowledged messages that were delivered more than once, including those that reached max_deliver."`
	Deliveries  uint64 `json:"deliveries" doc:"The total number of deliveries since the consumer was created, including redeliveries."`
	Lost        uint64 `json:"lost" doc:"How many messages were dropped from the consumer's backlog without being acknowledged. The nodes detect this by polling, so the real number may be higher."`
	GivenUp     uint64 `json:"given_up,omitzero" doc:"How many messages JetStream stopped redelivering because they reached max_deliver without an ack. They are included in the lost field's total."`
	Expired     uint64 `json:"expired,omitzero" doc:"How many messages were delivered, but then deleted by the stream's retention limits before they were acknowledged. They are included in the lost field's total."`
	AppIntent

	Repeats *AppRepeats `json:"repeats,omitempty" doc:"The most recent burst of redeliveries, if there was one in the last 15 minutes."`

	LastDeliveryAt time.Time `json:"last_delivery_at,omitzero" doc:"When the consumer last delivered a message. Omitted if it has delivered none since its server started."`
	LastAckAt      time.Time `json:"last_ack_at,omitzero"`
	StalledSince   time.Time `json:"stalled_since,omitzero" doc:"When the consumer stopped making progress. Omitted unless it is currently stalled."`
	LostAt         time.Time `json:"lost_at,omitzero" doc:"When messages were last seen to be dropped without having been processed."`
	MeasuredAt     time.Time `json:"measured_at"`

	Backlog []uint64 `json:"backlog,omitempty" doc:"The number of undelivered and unacknowledged messages, sampled once a minute for up to an hour, oldest first. Only included for durable consumers, if the request has the stream parameter."`

	DeliveryHistory []uint64 `json:"delivery_history,omitempty" doc:"A list of samples of the consumer's total number of deliveries, taken once a minute at the same times as those in the backlog field."`
}
