package client

import (
	"context"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/pace"
)

// A queue's leader responds to an Ack or a Term once a quorum has stored it, but to a Nak at once, even if it is cut off
// from the other nodes. This file makes up for that.

// firstQuorumCheckDelay is the pause before the second look at a queue's followers, which respond within milliseconds.
const firstQuorumCheckDelay = 2 * time.Millisecond

// sendResult sends a job's result with send, which must return once the queue's leader has responded. For a Nak, it then
// waits until that leader has heard from a follower.
func (q *Queue) sendResult(ctx context.Context, ackSubject string, r result, send func() error) error {
	if r.kind != resultNak {
		return send()
	}

	// The leader doesn't replicate a Nak without a delay. A progress report makes it contact its followers now, instead of
	// at its next heartbeat, which is also the fallback if the report is lost.
	sentAt := time.Now()
	if r.delay <= 0 && q.room.conn.Status() == Connected {
		_ = q.room.conn.liveConn().nc.Publish(ackSubject, []byte("+WPI"))
	}
	if err := send(); err != nil {
		return err
	}
	return q.waitForQuorum(ctx, sentAt, time.Now())
}

// waitForQuorum waits until the queue's leader has heard from a follower after sentAt. It returns a bus.Unavailable error
// after jetStreamTimeout, or if the leader isn't the one that responded at answeredAt.
func (q *Queue) waitForQuorum(ctx context.Context, sentAt, answeredAt time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, jetStreamTimeout)
	defer cancel()

	retry := pace.Backoff{Delay: firstQuorumCheckDelay, Limit: maxRetryDelay}
	for {
		sinceSent := time.Since(sentAt)
		info, err := q.consumerInfo(ctx)
		switch {
		case err != nil:
			return err
		case !hasLedFor(info, time.Since(answeredAt)):
			return bus.E(bus.Unavailable, "queue %s has a new leader, which may not know that the job was handed back", q.name)
		case hasHeardFollowerWithin(info, sinceSent):
			return nil
		}

		if !pace.Sleep(ctx, retry.Next()) {
			return bus.E(bus.Unavailable, "queue %s has no quorum", q.name).WithHint("unibusctl cluster status")
		}
	}
}

// hasLedFor reports whether a consumer's leader has been in office for at least d, by its own clock.
func hasLedFor(info *jetstream.ConsumerInfo, d time.Duration) bool {
	return info.Cluster != nil && info.Cluster.LeaderSince != nil && info.TimeStamp.Sub(*info.Cluster.LeaderSince) >= d
}

// hasHeardFollowerWithin reports whether a consumer's leader has heard from a follower within d. The two then make a
// quorum of its three replicas.
func hasHeardFollowerWithin(info *jetstream.ConsumerInfo, d time.Duration) bool {
	return slices.ContainsFunc(info.Cluster.Replicas, func(follower *jetstream.PeerInfo) bool {
		return follower.Active > 0 && follower.Active < d // 0 means never
	})
}
