package streamio

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/longwork"
	"unibus.internal/cli/unibusctl/internal/wording"
	"unibus.internal/internal/jsapi"
)

// This file waits for the servers to replicate a stream, for as long as they make progress.

const (
	// CopyStallTimeout is how long to wait for replicas that make no progress in catching up with their leader.
	CopyStallTimeout = 5 * time.Minute
	// copyStartDelay is how long a leader may report a new follower as current before that follower asks for the
	// messages.
	copyStartDelay = 300 * time.Millisecond
	// lateCopyDelay replaces copyStartDelay if the follower's request may have been lost because the leader wasn't
	// listening yet. The follower repeats the request every 5 s.
	lateCopyDelay = 12 * time.Second
	// Replicating more than maxUnseenBytes shows up as a lag above maxLogLag. A smaller stream can be replicated
	// between two polls, unnoticed.
	maxUnseenBytes = 16 << 20
	maxLogLag      = 10
	// minPollInterval is used at the start of a wait. The servers scale a stream in a few steps of 50 ms.
	minPollInterval = 50 * time.Millisecond
)

var errCopyStalled = wording.Reworded("the stream's new replicas have stopped copying messages from the leader",
	"its other replicas have stopped copying it").Err()

// pollLeaderUntil polls the stream's leader until check accepts the stream's info, and returns that info. It gives up
// with check's last error if the followers make no progress for CopyStallTimeout.
func (w *Writer) pollLeaderUntil(ctx context.Context, check func(jsapi.StreamInfo) error) (jsapi.StreamInfo, error) {
	began := time.Now()
	stallCtx, cancel := longwork.WithLimit(ctx, CopyStallTimeout)
	defer cancel()

	var lastLag uint64
	for {
		info, err := w.Client.WaitForLeader(ctx, w.name())
		if err != nil {
			return info, err
		}

		// A shrinking lag counts as progress, but only while the followers are still copying the uploaded messages (up
		// to w.LastSeq) rather than newer ones. Report restarts the stall timer.
		lag := sumLags(info)
		if lag < lastLag && info.State.LastSeq-min(lag, info.State.LastSeq) < w.LastSeq {
			longwork.Report(stallCtx, func() string {
				return fmt.Sprintf("stream %s: its other replicas have %s left to copy", w.name(), wording.Pluralize(lag, "message"))
			})
		}
		lastLag = lag
		w.sawFollowerCopying = w.sawFollowerCopying || lag > maxLogLag // a small lag is normal replication

		if err = check(info); err == nil {
			longwork.Advance(ctx)
			return info, nil
		}

		// Poll less often the longer the wait lasts.
		if stream.Pause(stallCtx, min(max(time.Since(began)/10, minPollInterval), retryInterval)) != nil {
			return info, cmp.Or(ctx.Err(), err)
		}
	}
}

func sumLags(info jsapi.StreamInfo) (sum uint64) {
	for _, follower := range info.Cluster.Replicas {
		sum += follower.Lag
	}
	return sum
}

// waitForCopies waits until no follower is copying the stream from its leader any more, ignoring followers that are
// down. If no copying has been seen, it first waits startDelay for that to begin.
//
// It only picks a good time for the next step, and doesn't prove that the replicas are complete. That is left to
// checkFollower, [Writer.CompareReplicas] and [Client.WaitForFollowers].
func (w *Writer) waitForCopies(ctx context.Context, startDelay time.Duration) (jsapi.StreamInfo, error) {
	began := time.Now()
	return w.pollLeaderUntil(ctx, func(info jsapi.StreamInfo) error {
		followers := followerSummary{waited: time.Since(began)}
		followers.add(info, true /* isAwaited */)

		// Right after a follower is added, the leader may report it as current before it has begun to copy. So always
		// wait copyStartDelay, and up to startDelay unless some copying was seen. Also wait until the leader has all
		// uploaded messages.
		mayYetBegin := followers.waited < copyStartDelay || (followers.waited < startDelay && !w.sawFollowerCopying)
		if followers.isBehind || mayYetBegin || info.State.LastSeq < w.LastSeq {
			return errCopyStalled // keep polling; returned only if the wait times out
		}
		return nil
	})
}

// WaitWhileGrowing calls attempt until it succeeds or is rejected, and returns the last error. attempt also returns how
// many bytes the servers have stored so far. The wait ends if that number reaches no new maximum for CopyStallTimeout.
func WaitWhileGrowing(ctx context.Context, attempt func() (stored int64, err error)) error {
	stallCtx, cancel := longwork.WithLimit(ctx, CopyStallTimeout)
	defer cancel()

	var maxStored int64
	for {
		stored, err := attempt()
		if stored > maxStored {
			maxStored = stored
			longwork.Advance(stallCtx) // restart the stall timer
		}

		if err == nil || IsRejection(err) {
			return err
		}
		if stream.Pause(stallCtx, retryInterval) != nil {
			return cmp.Or(ctx.Err(), err)
		}
	}
}
