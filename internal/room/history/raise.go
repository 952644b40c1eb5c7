package history

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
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
	nodeNames := "a node"
	if len(nodes) > 0 {
		nodeNames = strings.Join(nodes, " or ")
	}
	return bus.E(bus.Unavailable, "room %s cannot keep more messages while %s is away or behind: %w", room, nodeNames, ErrLimitsWait).
		WithHint("unibusctl cluster wait; then repeat the command")
}

// withHigherLimits returns got with each size, count and age limit raised to that of want, if want's is higher.
// isRaised reports whether any limit changed. A stream that rejects new messages when it is full is returned unchanged,
// because only its leader applies the limits, so a follower can't drop messages by outdated ones.
func withHigherLimits(got, want jetstream.StreamConfig) (_ jetstream.StreamConfig, isRaised bool) {
	if got.Discard != jetstream.DiscardOld {
		return got, false
	}
	return mergeLimits(got, want)
}

// mergeLimits returns base with the higher of the two configurations' size, count and age limits. isRaised reports
// whether any of them comes from other.
func mergeLimits(base, other jetstream.StreamConfig) (merged jetstream.StreamConfig, isRaised bool) {
	merged = base
	merged.MaxBytes = higherLimit(base.MaxBytes, other.MaxBytes)
	merged.MaxMsgs = higherLimit(base.MaxMsgs, other.MaxMsgs)
	merged.MaxAge = higherLimit(base.MaxAge, other.MaxAge)
	return merged, merged.MaxBytes != base.MaxBytes || merged.MaxMsgs != base.MaxMsgs || merged.MaxAge != base.MaxAge
}

// higherLimit returns the higher of two limits. Zero or a negative value means unlimited.
func higherLimit[T ~int64](current, wanted T) T {
	if current <= 0 || (wanted > 0 && wanted < current) {
		return current
	}
	return wanted
}

// raiseLimits updates stream s to the configuration raised, which has higher limits. A node that missed the update
// would drop messages by the old limits. So unless all nodes confirm that they have applied it, raiseLimits returns an
// error that wraps ErrLimitsWait.
//
// It never undoes the increase after a failure. The old limits cached in s may be stale, from a server that has just
// woken up, or another request may have raised them since. Setting them again would then delete acknowledged messages
// on every node.
func raiseLimits(ctx context.Context, js jetstream.JetStream, room bus.RoomID, s jetstream.Stream, raised jetstream.StreamConfig) error {
	// Don't start if a follower would miss the update.
	isSilent := func(p *jetstream.PeerInfo) bool { return p.Offline || p.Active > maxFollowerSilence }
	if silent := matchingFollowers(s.CachedInfo().Cluster, isSilent); len(silent) > 0 {
		return limitsWaitError(room, silent)
	}

	ctx, cancel := context.WithTimeout(ctx, raiseTimeout)
	defer cancel()
	_, err := js.UpdateStream(ctx, raised)
	if _, isRejected := errors.AsType[*jetstream.APIError](err); isRejected {
		return wrapStreamError(room, err)
	}

	// Any other error, such as a timeout, leaves it unknown whether the update was applied.
	var behind []string
	if err == nil {
		if behind, err = waitForSettings(ctx, s); err == nil {
			return nil
		}
	}
	return limitsWaitError(room, behind)
}

// waitForSettings waits until every node of stream s has applied all earlier updates of its configuration. If ctx is
// canceled first, it returns the nodes that are known to be behind.
//
// This account can't query the followers directly, so it creates a temporary consumer. A server applies stream and
// consumer changes in order, so a node that takes part in the new consumer has also applied the earlier updates.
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
		_ = s.DeleteConsumer(ctx, info.Name) // on failure, InactiveThreshold removes it
	}()

	hasNotAnswered := func(p *jetstream.PeerInfo) bool { return !p.Current || p.Active == 0 } // Active is 0 until the follower has responded
	for {
		behind = matchingFollowers(info.Cluster, hasNotAnswered)
		if len(behind) == 0 && info.Cluster != nil && info.Cluster.Leader != "" {
			return nil, nil
		}

		if err := tick.Pause(ctx, pollInterval); err != nil {
			return behind, err
		}
		if newer, err := probe.Info(ctx); err == nil {
			info = newer
		}
	}
}

// matchingFollowers returns the sorted names of the followers that match.
func matchingFollowers(cluster *jetstream.ClusterInfo, match func(*jetstream.PeerInfo) bool) (names []string) {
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
