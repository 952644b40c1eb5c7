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

// This file raises the limits of a room's stream, and checks that all nodes have applied them.
//
// A server receives settings separately from messages. If it has missed higher limits, it applies the old ones while it catches up,
// and its replica is missing messages from then on. Lower limits can't cause that. Neither can the limits of a stream that rejects
// new messages when it is full, because only its leader applies them.

const (
	// raiseTimeout is how long the nodes have to show that they run the new limits.
	raiseTimeout = 4 * time.Second
	// maxFollowerSilence is three heartbeats of a stream's leader.
	maxFollowerSilence = 3 * time.Second
)

// ErrLimitsWait is wrapped in the error returned when a node could miss a room's higher limits. The stream still accepts messages,
// and may have either the old or the new limits.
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

// raiseLimits gives a stream the higher limits, and returns ErrLimitsWait unless all nodes show that they have them.
//
// It never undoes the increase. The limits in s may come from a server that has just woken up, or another request may have raised
// them since. Setting them again would then delete acknowledged messages on every node.
func raiseLimits(ctx context.Context, js jetstream.JetStream, room bus.RoomID, s jetstream.Stream, raised jetstream.StreamConfig) error {
	isSilent := func(p *jetstream.PeerInfo) bool { return p.Offline || p.Active > maxFollowerSilence }
	if silent := followers(s.CachedInfo().Cluster, isSilent); len(silent) > 0 {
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
