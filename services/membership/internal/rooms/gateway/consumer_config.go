package gateway

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/services/membership/internal/rooms/queues"
)

// Limits of a consumer's configuration. They keep one user from making the servers busy, or from filling their memory.
const (
	maxFilters           = 16
	maxBackoffSteps      = 16
	maxAckPending        = 10_000
	maxWaiting           = 512
	minAckWait           = time.Second
	minIdleHeartbeat     = 500 * time.Millisecond
	maxEphemeralInactive = 5 * time.Minute
	maxDurableInactive   = 30 * 24 * time.Hour
)

// consumerConfig is the JetStream consumer configuration, with every field that the gateway understands. A request that
// contains any other field is rejected.
type consumerConfig struct {
	Durable     string `json:"durable_name,omitempty"`
	Name        string `json:"name,omitempty"`
	Description string `json:"description,omitempty"`
	startPosition
	AckPolicy         string            `json:"ack_policy,omitempty"`
	AckWait           time.Duration     `json:"ack_wait,omitempty"`
	MaxDeliver        int               `json:"max_deliver,omitempty"`
	BackOff           []time.Duration   `json:"backoff,omitempty"`
	FilterSubject     string            `json:"filter_subject,omitempty"`
	FilterSubjects    []string          `json:"filter_subjects,omitempty"`
	ReplayPolicy      string            `json:"replay_policy,omitempty"`
	RateLimit         uint64            `json:"rate_limit_bps,omitempty"`
	MaxWaiting        int               `json:"max_waiting,omitempty"`
	MaxAckPending     int               `json:"max_ack_pending,omitempty"`
	FlowControl       bool              `json:"flow_control,omitempty"`
	HeadersOnly       bool              `json:"headers_only,omitempty"`
	MaxBatch          int               `json:"max_batch,omitempty"`
	MaxExpires        time.Duration     `json:"max_expires,omitempty"`
	MaxBytes          int               `json:"max_bytes,omitempty"`
	DeliverSubject    string            `json:"deliver_subject,omitempty"`
	DeliverGroup      string            `json:"deliver_group,omitempty"`
	IdleHeartbeat     time.Duration     `json:"idle_heartbeat,omitempty"`
	InactiveThreshold time.Duration     `json:"inactive_threshold,omitempty"`
	Replicas          int               `json:"num_replicas"`
	MemoryStorage     bool              `json:"mem_storage,omitempty"`
	Metadata          map[string]string `json:"metadata,omitempty"`
	PauseUntil        *time.Time        `json:"pause_until,omitempty"` // the nats CLI always sends it

	// The following fields are unsupported, and setting them is an error. They are declared because some clients send
	// their zero values.
	SampleFrequency string        `json:"sample_freq,omitempty"`
	Direct          bool          `json:"direct,omitempty"`
	Sourcing        bool          `json:"sourcing,omitempty"`
	PriorityGroups  []string      `json:"priority_groups,omitempty"`
	PriorityPolicy  string        `json:"priority_policy,omitempty"`
	PriorityTimeout time.Duration `json:"priority_timeout,omitempty"`
}

// startPosition says where in the stream a consumer begins.
type startPosition struct {
	DeliverPolicy string     `json:"deliver_policy,omitempty"`
	OptStartSeq   uint64     `json:"opt_start_seq,omitempty"`
	OptStartTime  *time.Time `json:"opt_start_time,omitempty"`
}

func (p startPosition) hasSameStart(other startPosition) bool {
	zeroTime := new(time.Time)
	return cmp.Or(p.DeliverPolicy, "all") == cmp.Or(other.DeliverPolicy, "all") && p.OptStartSeq == other.OptStartSeq &&
		cmp.Or(p.OptStartTime, zeroTime).Equal(*cmp.Or(other.OptStartTime, zeroTime))
}

const (
	// unibusMetadataPrefix begins the keys of a consumer's metadata that only unibus sets.
	unibusMetadataPrefix = "unibus."
	// startMetadata is the consumer metadata key that stores the original startPosition, as JSON, when the gateway
	// recreates a consumer at its acknowledged position. Clients are shown the original, because they compare it with
	// the configuration that they would create.
	startMetadata = unibusMetadataPrefix + "start"
)

// checkConsumerConfig validates a user's consumer configuration and returns the one to send to the server. Values that
// client libraries set above our limits by default are clamped instead of rejected. It is a pure function.
func checkConsumerConfig(c consumerConfig, room bus.RoomID, name consumerName) (consumerConfig, error) {
	if err := checkDelivery(&c, name); err != nil {
		return consumerConfig{}, err
	}
	if err := checkFilters(&c, room); err != nil {
		return consumerConfig{}, err
	}
	if err := checkTimeSettings(&c); err != nil {
		return consumerConfig{}, err
	}
	if name.isShared() { // a work queue, which several users share
		filters := append(slices.Clip(c.FilterSubjects), c.FilterSubject)
		if err := queues.CheckConfig(room, name.name, filters, c.MaxDeliver); err != nil {
			return consumerConfig{}, badRequest("%v", err)
		}
	}

	usesPriorities := len(c.PriorityGroups) > 0 || c.PriorityTimeout != 0 || cmp.Or(c.PriorityPolicy, "none") != "none"
	if c.SampleFrequency != "" || c.Direct || c.Sourcing || usesPriorities {
		return consumerConfig{}, badRequest("sample_freq, direct, sourcing and priority groups are not supported in unibus")
	}

	return c.normalized(name), nil
}

// normalized returns c with the name, limits and storage that unibus requires of this kind of consumer.
func (c consumerConfig) normalized(name consumerName) consumerConfig {
	c.Name = name.String()
	c.PriorityPolicy = ""
	c.MaxWaiting = min(c.MaxWaiting, maxWaiting)
	switch {
	case c.AckPolicy == "none":
		c.MaxAckPending = 0
	case c.MaxAckPending < 0 || c.MaxAckPending > maxAckPending:
		c.MaxAckPending = maxAckPending
	}

	// Every consumer has three replicas. A consumer whose only replica is on a paused node would survive its deletion,
	// and deliver when the node wakes up. For a durable consumer, Replicas 0 means as many as the stream.
	switch {
	case name.isShared():
		c.Durable = c.Name
		c.Replicas = 0
		c.MemoryStorage = false
		c.InactiveThreshold = 0
	case c.Durable != "":
		c.Durable = c.Name
		c.Replicas = 0
		c.MemoryStorage = false
		c.InactiveThreshold = min(cmp.Or(c.InactiveThreshold, maxDurableInactive), maxDurableInactive)
	default: // ephemeral
		c.Replicas = stream.Replicas
		c.MemoryStorage = true
		c.InactiveThreshold = min(c.InactiveThreshold, maxEphemeralInactive)
	}

	// Users may not set the metadata of unibus or nats-server.
	c.Metadata = maps.Clone(c.Metadata)
	maps.DeleteFunc(c.Metadata, func(key, _ string) bool {
		return strings.HasPrefix(key, unibusMetadataPrefix) || strings.HasPrefix(key, "_nats.")
	})
	return c
}

// checkDelivery validates where a consumer delivers messages and how they are acknowledged, and fills in the default
// ack policy.
func checkDelivery(c *consumerConfig, name consumerName) error {
	if name.isShared() {
		// A shared consumer must be a pull consumer with explicit acks, so that a removed user can be cut off. That
		// works by canceling the user's pending pulls, and only with acks does a delivery need the consumer's quorum.
		c.AckPolicy = cmp.Or(c.AckPolicy, "explicit")
		if c.AckPolicy != "explicit" || c.DeliverSubject != "" {
			return badRequest("a shared consumer is a pull consumer: it must have ack_policy explicit, and no deliver_subject")
		}
		return nil
	}

	c.AckPolicy = cmp.Or(c.AckPolicy, "none")
	switch {
	case c.DeliverSubject != "" && inboxOwner(c.DeliverSubject) != name.owner:
		return badRequest("deliver_subject must be in your inbox: set the inbox prefix %s%s", inboxPrefix, name.owner)
	case c.DeliverGroup != "" && checkConsumerName(c.DeliverGroup) != nil:
		return badRequest("deliver_group must be 1 to 64 characters of A-Z a-z 0-9 _ -")
	case c.AckPolicy != "none" && c.AckPolicy != "all" && c.AckPolicy != "explicit":
		return badRequest("ack_policy must be none, all or explicit")
	}
	return nil
}

// checkFilters checks that a consumer doesn't have too many filters, and that each lies within the room's stream.
func checkFilters(c *consumerConfig, room bus.RoomID) error {
	if len(c.FilterSubjects) > maxFilters {
		return badRequest("a consumer may have at most %d filters", maxFilters)
	}

	prefix := strings.TrimSuffix(protocol.StoreSubscribe(room), ">")
	for _, filter := range append(slices.Clip(c.FilterSubjects), c.FilterSubject) {
		if filter != "" && filter != ">" && !strings.HasPrefix(filter, prefix) {
			return badRequest("invalid filter: a filter begins with %s, as in %s*.TOPIC; the token after the room is the sender", prefix, prefix)
		}
	}
	return nil
}

// checkTimeSettings checks that a consumer's durations and timestamps are within the allowed ranges.
func checkTimeSettings(c *consumerConfig) error {
	isTooShort := func(wait time.Duration) bool { return wait < minAckWait }
	switch {
	case c.AckWait != 0 && isTooShort(c.AckWait), slices.ContainsFunc(c.BackOff, isTooShort):
		return badRequest("ack_wait and each step of backoff must be at least %s", minAckWait)
	case len(c.BackOff) > maxBackoffSteps:
		return badRequest("backoff may have at most %d steps", maxBackoffSteps)
	case c.IdleHeartbeat != 0 && c.IdleHeartbeat < minIdleHeartbeat:
		return badRequest("idle_heartbeat must be at least %s", minIdleHeartbeat)
	case !isPortableTime(c.OptStartTime), !isPortableTime(c.PauseUntil):
		return errUnencodable
	case c.InactiveThreshold < 0:
		return badRequest("inactive_threshold must not be negative")
	}
	return nil
}

// isPortableTime reports whether a time, which may be nil, can be encoded in its own zone and in UTC. Go decodes some times that
// it cannot encode again. The server converts some times to UTC, and must be able to encode them in a consumer's info.
func isPortableTime(t *time.Time) bool {
	if t == nil {
		return true
	}
	_, localErr := t.MarshalJSON()
	_, utcErr := t.UTC().MarshalJSON()
	return localErr == nil && utcErr == nil
}

// originalStart returns the start with which a user has created the consumer.
func (c *consumerConfig) originalStart() startPosition {
	var original startPosition
	if json.Unmarshal([]byte(c.Metadata[startMetadata]), &original) != nil {
		return c.startPosition
	}
	original.DeliverPolicy = cmp.Or(original.DeliverPolicy, "all")
	return original
}

// asUpdateOf returns c adjusted for use as an update of the consumer existing. It carries over the metadata that unibus
// added. unibus may have recreated the consumer at a later start position, while clients still see and send the
// original one. If c asks for the original, the result keeps the actual position.
func (c consumerConfig) asUpdateOf(existing *consumerConfig) consumerConfig {
	if c.hasSameStart(existing.originalStart()) {
		c.startPosition = existing.startPosition
	}
	for key, value := range existing.Metadata {
		if strings.HasPrefix(key, unibusMetadataPrefix) {
			c.Metadata = cloneWithEntry(c.Metadata, key, value)
		}
	}
	return c
}

// cloneWithEntry returns a copy of a map, which may be nil, with one more entry.
func cloneWithEntry(m map[string]string, key, value string) map[string]string {
	out := make(map[string]string, len(m)+1)
	maps.Copy(out, m)
	out[key] = value
	return out
}

// forClient returns a copy of info as the consumer's user should see it, with the owner prefix removed from names and
// the original start position restored. It returns nil if info is nil.
func (info *consumerInfo) forClient() *consumerInfo {
	if info == nil {
		return nil
	}

	out := *info
	for _, name := range []*string{&out.Name, &out.Config.Name, &out.Config.Durable} {
		_, *name, _ = strings.Cut(*name, "~") // the server's name is "<owner>~<name>"
	}
	out.Config.startPosition = info.Config.originalStart()
	out.Config.setFilters(info.Config.filtersWithoutRetries(info.Name)) // hide the filters that unibus added
	out.Config.Metadata = maps.Clone(out.Config.Metadata)
	delete(out.Config.Metadata, startMetadata)
	return &out
}

// configForSuccessor returns the configuration for a consumer called name that resumes where this durable consumer
// stopped. It is used after a user's key is rotated. Messages from the first unacknowledged one on are delivered again.
func (info *consumerInfo) configForSuccessor(name consumerName) consumerConfig {
	config := info.Config
	config.Name = name.String()
	config.Durable = name.String()

	// A push consumer delivers to its owner's inbox, which is named after the owner's key.
	if owner := inboxOwner(config.DeliverSubject); owner != "" {
		config.DeliverSubject = inboxPrefix + name.owner + strings.TrimPrefix(config.DeliverSubject, inboxPrefix+owner)
	}

	// Keep the original start position in the metadata, to show it to clients, and drop nats-server's own metadata.
	original, _ := json.Marshal(config.originalStart()) // it was decoded from JSON
	config.Metadata = cloneWithEntry(config.Metadata, startMetadata, string(original))
	maps.DeleteFunc(config.Metadata, func(key, _ string) bool { return strings.HasPrefix(key, "_nats.") })

	// Resume after the last message up to which everything is acknowledged.
	resumeAfter := info.AckFloor.Stream
	if info.NumAckPending == 0 {
		resumeAfter = info.Delivered.Stream
	}
	switch {
	case config.DeliverPolicy == "last_per_subject" && info.AckFloor.Consumer == 0: // nothing is acknowledged yet, so keep the start position
	case resumeAfter > 0:
		config.startPosition = startPosition{DeliverPolicy: "by_start_sequence", OptStartSeq: resumeAfter + 1}
	case config.DeliverPolicy == "new": // nothing is acknowledged yet, and "new" would skip what has come since
		config.startPosition = startPosition{DeliverPolicy: "by_start_time", OptStartTime: &info.Created}
	case config.DeliverPolicy == "last": // the server does not say which message was the last one then
		config.startPosition = startPosition{DeliverPolicy: "all"}
	}
	return config
}
