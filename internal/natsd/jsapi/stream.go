package jsapi

import (
	"encoding/json"
	"slices"
	"time"
)

// StreamConfig has the settings of a stream that unibus reads.
type StreamConfig struct {
	Removal
	Name              string            `json:"name"`
	Subjects          []string          `json:"subjects"`
	Storage           string            `json:"storage"`
	PersistMode       string            `json:"persist_mode"`
	Replicas          int               `json:"num_replicas"`
	Placement         *json.RawMessage  `json:"placement"`
	Mirror            *Origin           `json:"mirror"`
	Sources           []Origin          `json:"sources"`
	AllowSchedules    bool              `json:"allow_msg_schedules"`
	DiscardPerSubject bool              `json:"discard_new_per_subject"`
	FirstSeq          uint64            `json:"first_seq"`
	MaxMessageSize    int               `json:"max_msg_size"`
	MaxConsumers      int               `json:"max_consumers"`
	ConsumerLimits    ConsumerLimits    `json:"consumer_limits"`
	Metadata          map[string]string `json:"metadata"`

	// Raw has all settings exactly as the server sent them. Send Raw back to the server, so that no setting is lost.
	Raw json.RawMessage `json:"-"`
}

// ConsumerLimits are both the limits and the defaults of a stream's consumers.
type ConsumerLimits struct {
	InactiveThreshold time.Duration `json:"inactive_threshold"`
	MaxAckPending     int           `json:"max_ack_pending"`
}

// UnmarshalJSON also fills Raw.
func (c *StreamConfig) UnmarshalJSON(data []byte) error {
	type plain StreamConfig
	*c = StreamConfig{Raw: slices.Clone(data)}
	return json.Unmarshal(data, (*plain)(c))
}

// With returns the configuration with some settings replaced.
func (c StreamConfig) With(changes Fields) (changed StreamConfig) {
	_ = json.Unmarshal(WithFields(c.Raw, changes), &changed) // a value of the wrong type stays in Raw, for the server to refuse
	return changed
}

// Origins returns the streams whose messages the server copies into this one.
func (c StreamConfig) Origins() []Origin {
	if c.Mirror != nil {
		return []Origin{*c.Mirror}
	}
	return c.Sources
}

// Follows reports whether the stream mirrors or sources the named stream in the same account.
func (c StreamConfig) Follows(name string) bool {
	return slices.ContainsFunc(c.Origins(), func(o Origin) bool { return o.External == nil && o.Name == name })
}

// IsSelfDriven reports whether the server itself adds messages to the stream, from a mirror, a source or a schedule.
func (c StreamConfig) IsSelfDriven() bool { return len(c.Origins()) > 0 || c.AllowSchedules }

// IsPlaced reports whether the stream is tied to a cluster, or to servers with certain tags.
func (c StreamConfig) IsPlaced() bool {
	var placement struct {
		Cluster string   `json:"cluster"`
		Tags    []string `json:"tags"`
	}
	if c.Placement == nil || json.Unmarshal(*c.Placement, &placement) != nil {
		return false
	}
	return placement.Cluster != "" || len(placement.Tags) > 0
}

// IsInMemory reports whether the stream has no files.
func (c StreamConfig) IsInMemory() bool { return c.Storage == "memory" }

// Expires reports whether the stream loses messages while nobody uses it.
func (c StreamConfig) Expires() bool { return c.MaxAge > 0 || c.AllowTTL || c.AllowSchedules }

// HasLimits reports whether the stream can be full.
func (c StreamConfig) HasLimits() bool { return c.MaxBytes > 0 || c.MaxMsgs > 0 || c.MaxPerSubject > 0 }

// ReplacesMessages reports whether a new message can remove older ones of its subject, as in key-value and object stores.
func (c StreamConfig) ReplacesMessages() bool { return c.MaxPerSubject > 0 || c.AllowRollup }

// RemovesConsumed reports whether an acknowledgement removes a message.
func (c StreamConfig) RemovesConsumed() bool { return c.Retention != "limits" }

// RemovesMessages reports whether the stream can lose a message although nobody deletes it.
func (c StreamConfig) RemovesMessages() bool {
	return c.Expires() || c.HasLimits() || c.ReplacesMessages() || c.RemovesConsumed()
}

// StreamState is what one replica holds.
type StreamState struct {
	Messages    uint64            `json:"messages"`
	Bytes       uint64            `json:"bytes"`
	FirstSeq    uint64            `json:"first_seq"`
	FirstTime   time.Time         `json:"first_ts,omitzero"`
	LastSeq     uint64            `json:"last_seq"`
	LastTime    time.Time         `json:"last_ts,omitzero"`
	Consumers   int               `json:"consumer_count"`
	NumSubjects int               `json:"num_subjects,omitempty"`
	NumDeleted  uint64            `json:"num_deleted,omitempty"`
	Deleted     []uint64          `json:"deleted,omitempty"`  // only if the request asked for them
	Subjects    map[string]uint64 `json:"subjects,omitempty"` // likewise
}

// StreamInfo is the response to STREAM.INFO.
type StreamInfo struct {
	Config  StreamConfig `json:"config"`
	State   StreamState  `json:"state"`
	Created time.Time    `json:"created"`
	Now     time.Time    `json:"ts"` // by the clock of the server that responds
	Cluster Cluster      `json:"cluster"`
	Mirror  *OriginInfo  `json:"mirror"`
	Sources []OriginInfo `json:"sources"`
	Total   int          `json:"total"` // the number of subjects, if the request asked for them
}

// Cluster describes the replicas of a stream or consumer. A server without a cluster may leave it empty.
type Cluster struct {
	Group    string    `json:"raft_group,omitempty"` // empty with one replica, and while the group does not run
	Leader   string    `json:"leader"`
	Replicas []Peer    `json:"replicas"`
	Desired  *struct{} `json:"desired"` // set while it is being scaled or moved, or its retention changes
}

// PeerNames returns the nodes of the replicas that c lists.
func (c Cluster) PeerNames() (nodes []string) {
	for _, peer := range c.Replicas {
		nodes = append(nodes, peer.Node)
	}
	return nodes
}

// Peer is a leader's report about another replica.
type Peer struct {
	Node    string        `json:"name"`
	Current bool          `json:"current"`
	Offline bool          `json:"offline"`
	Silence time.Duration `json:"active"`        // 0 if it has never answered
	Lag     uint64        `json:"lag,omitempty"` // the number of log entries that it is missing
}
