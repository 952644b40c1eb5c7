package history

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// This file raises the limits of a room's stream on all nodes, or on none.
//
// Settings reach a server apart from the messages. One that has missed higher limits drops messages by the former ones when it
// catches up, and is short from then on. Lower limits do no such harm, and neither do those of a stream that refuses new messages,
// because only its leader applies them.

const (
	// raiseTimeout is how long the nodes have to show that they run the new limits.
	raiseTimeout = 4 * time.Second
	// maxFollowerSilence is three heartbeats of a stream's leader.
	maxFollowerSilence = 3 * time.Second
)

// ErrLimitsWait is wrapped in the error returned when a room keeps its former limits, because a node could miss higher ones. The
// stream takes messages as before.
var ErrLimitsWait = errors.New("it would drop messages by the former limits")

func limitsWaitError(room bus.RoomID, nodes []string) error {
	who := "a node"
	if len(nodes) > 0 {
		who = strings.Join(nodes, " or ")
	}
	return bus.E(bus.Unavailable, "room %s cannot keep more messages while %s is away or behind: %w", room, who, ErrLimitsWait).
		WithHint("unibusctl cluster wait; then repeat the command")
}

// withHigherLimits returns got with those limits of want that make it drop fewer messages, and whether there are any.
func withHigherLimits(got, want jetstream.StreamConfig) (_ jetstream.StreamConfig, isRaised bool) {
	if got.Discard != jetstream.DiscardOld {
		return got, false
	}
	raised := got
	raised.MaxBytes = higherLimit(got.MaxBytes, want.MaxBytes)
	raised.MaxMsgs = higherLimit(got.MaxMsgs, want.MaxMsgs)
	raised.MaxAge = higherLimit(got.MaxAge, want.MaxAge)
	return raised, raised.MaxBytes != got.MaxBytes || raised.MaxMsgs != got.MaxMsgs || raised.MaxAge != got.MaxAge
}

// higherLimit returns the higher of two limits. One that is not positive stands for no limit.
func higherLimit[T ~int64](was, wanted T) T {
	if was <= 0 || (wanted > 0 && wanted < was) {
		return was
	}
	return wanted
}

// raiseLimits gives a stream the higher limits, unless a node does not show that it has them. The former limits then return, by which
// all nodes drop the same messages.
func raiseLimits(ctx context.Context, js jetstream.JetStream, room bus.RoomID, s jetstream.Stream, raised jetstream.StreamConfig) error {
	former := s.CachedInfo()
	isSilent := func(p *jetstream.PeerInfo) bool { return p.Offline || p.Active > maxFollowerSilence }
	if silent := followers(former.Cluster, isSilent); len(silent) > 0 {
		return limitsWaitError(room, silent)
	}
	ctx, cancel := context.WithTimeout(ctx, raiseTimeout)
	defer cancel()
	_, err := js.UpdateStream(ctx, raised)
	if refusal := new(jetstream.APIError); errors.As(err, &refusal) {
		return wrapStreamError(room, err)
	}
	var behind []string
	if err == nil {
		if behind, err = waitForSettings(ctx, s); err == nil {
			return nil
		}
	}
	back, cancel := context.WithTimeout(context.WithoutCancel(ctx), ensureTimeout)
	defer cancel()
	if _, err := js.UpdateStream(back, former.Config); err != nil {
		return wrapStreamError(room, err)
	}
	return limitsWaitError(room, behind)
}

// waitForSettings returns when each node of a stream has applied all settings that were made before. If ctx ends first, it returns
// the nodes that are known not to have.
//
// No request of this account reaches the followers. But a server applies streams and consumers in one order, so it has the settings
// once it takes part in a new consumer.
func waitForSettings(ctx context.Context, s jetstream.Stream) (behind []string, err error) {
	probe, err := s.CreateConsumer(ctx, jetstream.ConsumerConfig{
		DeliverPolicy: jetstream.DeliverNewPolicy, AckPolicy: jetstream.AckNonePolicy, MemoryStorage: true,
		Replicas: s.CachedInfo().Config.Replicas, InactiveThreshold: 2 * raiseTimeout,
	})
	if err != nil {
		return nil, err
	}
	info := probe.CachedInfo()
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stream.APITimeout)
		defer cancel()
		_ = s.DeleteConsumer(ctx, info.Name) // or it ends by itself
	}()
	hasNotAnswered := func(p *jetstream.PeerInfo) bool { return !p.Current || p.Active == 0 }
	for {
		behind = followers(info.Cluster, hasNotAnswered)
		if len(behind) == 0 && info.Cluster != nil && info.Cluster.Leader != "" {
			return nil, nil
		}
		if err := stream.Pause(ctx, pollInterval); err != nil {
			return behind, err
		}
		if newer, err := probe.Info(ctx); err == nil {
			info = newer
		}
	}
}

// followers returns the sorted names of the followers that match.
func followers(cluster *jetstream.ClusterInfo, match func(*jetstream.PeerInfo) bool) (names []string) {
	if cluster == nil {
		return nil
	}
	for _, p := range cluster.Replicas {
		if match(p) {
			names = append(names, p.Name)
		}
	}
	slices.Sort(names)
	return names
}
