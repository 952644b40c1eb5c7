package streamcopy

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/natsd/jsapi"
)

// This file reads what a cluster says about a stream and its consumers.

// ephemeralThreshold is how long an unused consumer without a durable name lasts by default.
const ephemeralThreshold = 5 * time.Second

// streamInfo is a stream at one moment.
type streamInfo struct {
	jsapi.StreamInfo
	consumers             []jsapi.ConsumerInfo // without the transient ones; see isLasting
	hasTransientConsumers bool
}

func (s *streamInfo) name() string { return s.Config.Name }

func (s *streamInfo) isLeaderless() bool {
	return s.Cluster.Leader == "" && len(s.Cluster.Replicas) > 0
}

// fetchState returns a stream's configuration and state, without its consumers. If the stream has no leader, it waits
// for an election. request is the optional body of the STREAM.INFO request.
func fetchState(ctx context.Context, c *streamio.Client, name string, request any) (*streamInfo, error) {
	const electionTimeout = 20 * time.Second
	var info *streamInfo
	err := streamio.Retry(ctx, electionTimeout, func() error {
		info = &streamInfo{}
		if err := c.Query(ctx, "STREAM.INFO."+name, request, info); err != nil {
			return err
		}
		if info.isLeaderless() { // the replica that responded may be behind
			return streamio.ErrNoLeader
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return info, nil
}

// fetchStream returns a stream's configuration and state, and its non-transient consumers sorted by name.
func fetchStream(ctx context.Context, c *streamio.Client, name string) (*streamInfo, error) {
	// Read the consumers first, so that none appears to be ahead of the stream.
	consumers, err := c.Consumers(ctx, name)
	if err != nil {
		return nil, err
	}
	info, err := fetchState(ctx, c, name, nil)
	if err != nil {
		return nil, err
	}

	info.consumers = slices.DeleteFunc(consumers, func(c jsapi.ConsumerInfo) bool { return !isLasting(jsapi.ConsumerConfigOf(c.Config)) })
	info.hasTransientConsumers = len(info.consumers) < len(consumers)
	slices.SortFunc(info.consumers, func(a, b jsapi.ConsumerInfo) int { return strings.Compare(a.Name, b.Name) })
	return info, nil
}

func (s *streamInfo) consumer(name string) (jsapi.ConsumerInfo, bool) {
	i := slices.IndexFunc(s.consumers, func(c jsapi.ConsumerInfo) bool { return c.Name == name })
	if i < 0 {
		return jsapi.ConsumerInfo{}, false
	}
	return s.consumers[i], true
}

// isLasting reports whether a consumer is worth migrating. It returns false for an ephemeral consumer, and for one that
// a server has created for a mirror or source.
func isLasting(s jsapi.ConsumerConfig) bool {
	isEphemeral := s.Durable == "" && s.InactiveThreshold <= ephemeralThreshold
	return !isEphemeral && !s.Direct && !s.Sourcing
}

// fingerprint holds the values that are compared to tell whether a stream is unchanged.
type fingerprint struct {
	Created   time.Time                      `json:"created"`
	Settings  string                         `json:"settings"` // a digest
	Messages  uint64                         `json:"messages"`
	Bytes     int64                          `json:"bytes"`
	FirstSeq  uint64                         `json:"first_seq"`
	LastSeq   uint64                         `json:"last_seq"`
	Consumers map[string]consumerFingerprint `json:"consumers"`
}

// consumerFingerprint holds the values that are compared to tell whether a consumer is unchanged.
type consumerFingerprint struct {
	Created        int64              `json:"created"`
	Settings       string             `json:"settings"`
	Delivered      jsapi.SequencePair `json:"delivered"`
	AckFloor       jsapi.SequencePair `json:"ack_floor"`
	Unacknowledged int                `json:"unacknowledged"`
	Expires        bool               `json:"expires,omitempty"` // the server deletes it if nobody uses it
}

// fingerprint returns the values by which a later run can tell whether the stream or its consumers have changed.
func (s *streamInfo) fingerprint() fingerprint {
	f := fingerprint{
		Created: s.Created, Settings: digestSettings(s.Config.Raw), Consumers: map[string]consumerFingerprint{},
		Messages: s.State.Messages, Bytes: int64(s.State.Bytes), FirstSeq: s.State.FirstSeq, LastSeq: s.State.LastSeq,
	}
	for _, c := range s.consumers {
		f.Consumers[c.Name] = consumerFingerprint{
			Created: c.Created.UnixNano(), Settings: digestSettings(c.Config), Delivered: c.Delivered, AckFloor: c.AckFloor,
			Unacknowledged: c.Unacknowledged, Expires: jsapi.ConsumerConfigOf(c.Config).InactiveThreshold > 0,
		}
	}
	return f
}

// digestSettings returns a hash of a stream's or consumer's configuration, without the metadata that the server adds.
func digestSettings(config json.RawMessage) string {
	var parsed struct{ Metadata map[string]string }
	_ = json.Unmarshal(config, &parsed) // can't fail: config is part of a response that was already decoded
	sorted := jsapi.WithFields(config, jsapi.Fields{"metadata": withoutServerMetadata(parsed.Metadata)})
	sum := sha256.Sum256(sorted)
	return hex.EncodeToString(sum[:16])
}

func withoutServerMetadata(metadata map[string]string) map[string]string {
	filtered := map[string]string{}
	maps.Copy(filtered, metadata)
	maps.DeleteFunc(filtered, func(key, _ string) bool { return strings.HasPrefix(key, "_nats.") })
	return filtered
}

func (f fingerprint) equal(other fingerprint) bool {
	hasSameState := f.Messages == other.Messages && f.Bytes == other.Bytes && f.FirstSeq == other.FirstSeq && f.LastSeq == other.LastSeq
	return f.Created.Equal(other.Created) && f.Settings == other.Settings && hasSameState && maps.Equal(f.Consumers, other.Consumers)
}

// hasMovedFrom reports whether the consumer has had a delivery or an acknowledgement since before. If messages have
// expired in the meantime, it ignores the number of unacknowledged messages, because expiry changes that too.
func (c consumerFingerprint) hasMovedFrom(before consumerFingerprint, messagesExpired bool) bool {
	hasAcknowledged := c.Unacknowledged != before.Unacknowledged && !messagesExpired
	return c.Delivered.Consumer != before.Delivered.Consumer || hasAcknowledged
}

// updateSettings copies only the digests of the stream's and consumers' settings from a later fingerprint, after the
// migration itself has changed those settings. The counts and positions stay, so that what applications have done in
// the meantime still shows as a change since the copy.
func (f *fingerprint) updateSettings(later fingerprint) {
	f.Settings = later.Settings
	f.Consumers = maps.Clone(f.Consumers)
	for name, p := range f.Consumers {
		p.Settings = later.Consumers[name].Settings
		f.Consumers[name] = p
	}
}
