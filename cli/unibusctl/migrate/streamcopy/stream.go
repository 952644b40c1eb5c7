package streamcopy

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/cli/unibusctl/backup"
)

// This file reads what a cluster says about a stream and its consumers.

// ephemeralThreshold is how long an unused consumer without a durable name lasts by default.
const ephemeralThreshold = 5 * time.Second

var errNoLeader = errors.New("it has no leader; its node may be down")

// fields is a JSON object, or the changes to one.
type fields = map[string]any

// settings are the parts of a stream's configuration that decide how it is copied.
type settings struct {
	backup.StreamSettings
	Mirror      *origin  `json:"mirror"`
	Sources     []origin `json:"sources"`
	PersistMode string   `json:"persist_mode"`

	DiscardPerSubject bool `json:"discard_new_per_subject"`
}

// origins returns the streams whose messages the server copies into this one.
func (s settings) origins() []origin {
	if s.Mirror != nil {
		return []origin{*s.Mirror}
	}
	return s.Sources
}

// follows reports whether the stream mirrors or sources the named one of its account.
func (s settings) follows(name string) bool {
	return slices.ContainsFunc(s.origins(), func(o origin) bool { return o.External == nil && o.Name == name })
}

// isSelfDriven reports whether the server itself adds messages. The settings for that can be given only when the stream is created.
func (s settings) isSelfDriven() bool { return len(s.origins()) > 0 || s.AllowSchedules }

// expires reports whether the stream loses messages while nobody uses it.
func (s settings) expires() bool { return s.MaxAge > 0 || s.AllowTTL || s.AllowSchedules }

func (s settings) removesConsumed() bool { return s.Retention != "limits" }

func (s settings) hasLimits() bool { return s.MaxBytes > 0 || s.MaxMsgs > 0 || s.MaxPerSubject > 0 }

func (s settings) removesMessages() bool {
	return s.expires() || s.removesConsumed() || s.hasLimits() || s.AllowRollup
}

func (s settings) isInMemory() bool { return s.Storage == "memory" }

type state struct {
	Messages   uint64    `json:"messages"`
	Bytes      int64     `json:"bytes"`
	FirstSeq   uint64    `json:"first_seq"`
	LastSeq    uint64    `json:"last_seq"`
	LastTime   time.Time `json:"last_ts"`
	NumDeleted int       `json:"num_deleted"`
	Deleted    []uint64  `json:"deleted"` // if they were requested
}

// streamInfo is a stream at one moment.
type streamInfo struct {
	Config  json.RawMessage `json:"config"`
	Created time.Time       `json:"created"`
	State   state           `json:"state"`
	Mirror  *originInfo     `json:"mirror"`
	Sources []originInfo    `json:"sources"`
	Cluster *struct {
		Leader   string `json:"leader"`
		Replicas []struct {
			Name    string        `json:"name"`
			Current bool          `json:"current"`
			Offline bool          `json:"offline"`
			Silence time.Duration `json:"active"` // 0 if it has never answered
		} `json:"replicas"`
	} `json:"cluster"`

	settings  settings
	consumers []backup.Consumer
}

func (s *streamInfo) name() string { return s.settings.Name }

func (s *streamInfo) isLeaderless() bool {
	return s.Cluster != nil && s.Cluster.Leader == "" && len(s.Cluster.Replicas) > 0
}

func (s *streamInfo) decodeSettings() error {
	// The second pass fills the fields of the embedded type that are shadowed by fields of settings.
	return errors.Join(json.Unmarshal(s.Config, &s.settings), json.Unmarshal(s.Config, &s.settings.StreamSettings))
}

// fetchState returns a stream without its consumers.
func fetchState(ctx context.Context, c *backup.Client, name string, request any) (*streamInfo, error) {
	const electionTimeout = 20 * time.Second
	var info *streamInfo
	err := backup.Retry(ctx, electionTimeout, func() error {
		info = &streamInfo{}
		if err := c.Query(ctx, "STREAM.INFO."+name, request, info); err != nil {
			return err
		}
		if info.isLeaderless() { // this replica may be behind
			return errNoLeader
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return info, info.decodeSettings()
}

// fetchStream returns a stream with its lasting consumers. The consumers are read first, so that none is ahead of the stream.
func fetchStream(ctx context.Context, c *backup.Client, name string) (*streamInfo, error) {
	consumers, err := c.Consumers(ctx, name)
	if err != nil {
		return nil, err
	}
	info, err := fetchState(ctx, c, name, nil)
	if err != nil {
		return nil, err
	}
	info.consumers = slices.DeleteFunc(consumers, func(c backup.Consumer) bool { return !settingsOf(c.Config).isLasting() })
	slices.SortFunc(info.consumers, func(a, b backup.Consumer) int { return strings.Compare(a.Name, b.Name) })
	return info, nil
}

func (s *streamInfo) consumer(name string) (backup.Consumer, bool) {
	i := slices.IndexFunc(s.consumers, func(c backup.Consumer) bool { return c.Name == name })
	if i < 0 {
		return backup.Consumer{}, false
	}
	return s.consumers[i], true
}

type consumerSettings struct {
	Durable           string        `json:"durable_name"`
	InactiveThreshold time.Duration `json:"inactive_threshold"`
	PauseUntil        time.Time     `json:"pause_until"`
	Direct            bool          `json:"direct"`
	Sourcing          bool          `json:"sourcing"`
}

func settingsOf(config json.RawMessage) (s consumerSettings) {
	_ = json.Unmarshal(config, &s) // it is part of a response that was decoded
	return s
}

// isLasting is false for a consumer that ends with its program, and for one that a server has made for a mirror or source.
func (s consumerSettings) isLasting() bool {
	isEphemeral := s.Durable == "" && s.InactiveThreshold <= ephemeralThreshold
	return !isEphemeral && !s.Direct && !s.Sourcing
}

// fingerprint holds the values that are compared to tell whether a stream is unchanged.
type fingerprint struct {
	Created   time.Time           `json:"created"`
	Settings  string              `json:"settings"` // a digest
	Messages  uint64              `json:"messages"`
	Bytes     int64               `json:"bytes"`
	FirstSeq  uint64              `json:"first_seq"`
	LastSeq   uint64              `json:"last_seq"`
	Consumers map[string]position `json:"consumers"`
}

// position holds the values that are compared to tell whether a consumer is unchanged.
type position struct {
	Created        int64            `json:"created"`
	Settings       string           `json:"settings"`
	Delivered      backup.Sequences `json:"delivered"`
	AckFloor       backup.Sequences `json:"ack_floor"`
	Unacknowledged int              `json:"unacknowledged"`
	Expires        bool             `json:"expires,omitempty"` // the server deletes it if nobody uses it
}

func (s *streamInfo) fingerprint() fingerprint {
	f := fingerprint{
		Created: s.Created, Settings: digestSettings(s.Config), Consumers: map[string]position{},
		Messages: s.State.Messages, Bytes: s.State.Bytes, FirstSeq: s.State.FirstSeq, LastSeq: s.State.LastSeq,
	}
	for _, c := range s.consumers {
		f.Consumers[c.Name] = position{
			Created: c.Created.UnixNano(), Settings: digestSettings(c.Config), Delivered: c.Delivered, AckFloor: c.AckFloor,
			Unacknowledged: c.Unacknowledged, Expires: settingsOf(c.Config).InactiveThreshold > 0,
		}
	}
	return f
}

// digestSettings leaves out the metadata that a server adds about itself.
func digestSettings(config json.RawMessage) string {
	var own struct{ Metadata map[string]string }
	_ = json.Unmarshal(config, &own) // it is part of a response that was decoded
	sorted, _ := backup.WithFields(config, fields{"metadata": withoutServerMetadata(own.Metadata)})
	sum := sha256.Sum256(sorted)
	return hex.EncodeToString(sum[:16])
}

func withoutServerMetadata(metadata map[string]string) map[string]string {
	own := map[string]string{}
	maps.Copy(own, metadata)
	maps.DeleteFunc(own, func(key, _ string) bool { return strings.HasPrefix(key, "_nats.") })
	return own
}

func (f fingerprint) equal(other fingerprint) bool {
	hasSameState := f.Messages == other.Messages && f.Bytes == other.Bytes && f.FirstSeq == other.FirstSeq && f.LastSeq == other.LastSeq
	return f.Created.Equal(other.Created) && f.Settings == other.Settings && hasSameState && maps.Equal(f.Consumers, other.Consumers)
}

// hasMovedFrom reports whether the consumer has had a delivery or an acknowledgement. It ignores the numbers that also
// change when messages expire.
func (p position) hasMovedFrom(before position, messagesExpire bool) bool {
	hasAcknowledged := p.Unacknowledged != before.Unacknowledged && !messagesExpire
	return p.Delivered.Consumer != before.Delivered.Consumer || hasAcknowledged
}

// takeSettings copies only the settings from a later fingerprint. The other values stay, so that what programs have done meanwhile
// still shows as a change since the copy.
func (f *fingerprint) takeSettings(later fingerprint) {
	f.Settings = later.Settings
	f.Consumers = maps.Clone(f.Consumers)
	for name, p := range f.Consumers {
		p.Settings = later.Consumers[name].Settings
		f.Consumers[name] = p
	}
}
