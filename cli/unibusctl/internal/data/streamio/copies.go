package streamio

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"unibus.internal/cli/unibusctl/internal/longwork"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/tick"
	"unibus.internal/internal/wording"
)

// This file waits for the servers to replicate a stream, for as long as they make progress.

const (
	// CopyStallTimeout is how long to wait for replicas that make no progress in catching up with their leader.
	CopyStallTimeout = 5 * time.Minute
	// minCopyStartWait is how long a leader may report a new follower as current before that follower asks for the
	// messages.
	minCopyStartWait = 300 * time.Millisecond
	// longCopyStartWait replaces minCopyStartWait if the follower's request may have been lost because the leader wasn't
	// listening yet. The follower repeats the request every 5 s.
	longCopyStartWait = 12 * time.Second
	// Replicating more than maxBytesCopiedUnnoticed shows up as a lag above maxLogLag. A smaller stream can be replicated
	// between two polls, unnoticed.
	maxBytesCopiedUnnoticed = 16 << 20
	maxLogLag               = 10
	// minPollInterval is used at the start of a wait. The servers scale a stream in a few steps of 50 ms.
	minPollInterval = 50 * time.Millisecond
)

var errCopyUnfinished = errors.New("the stream's new replicas have stopped copying messages from the leader")

// pollLeaderUntil waits for a condition while followers copy the stream. It polls the stream's leader until check
// accepts the stream's info, and returns that info. If the followers make no progress for CopyStallTimeout, it gives up
// with check's last error.
func (w *Writer) pollLeaderUntil(ctx context.Context, check func(jsapi.StreamInfo) error) (jsapi.StreamInfo, error) {
	began := time.Now()

	// stallCtx is canceled if no progress is reported on it for that long.
	stallCtx, cancel := longwork.WithLimit(ctx, CopyStallTimeout)
	defer cancel()

	var lastLag uint64
	for {
		info, err := w.Client.WaitForLeader(ctx, w.name())
		if err != nil {
			return info, err
		}

		// The followers are making progress if their lag has shrunk, and they haven't reached the last uploaded message
		// yet. Catching up with newer messages doesn't count.
		totalLag := sumLags(info)
		followersAt := info.State.LastSeq - min(totalLag, info.State.LastSeq)
		if totalLag < lastLag && followersAt < w.LastSeq {
			// Restart the timer of stallCtx, and log a progress line if one is due.
			longwork.Report(stallCtx, func() string {
				return fmt.Sprintf("stream %s: its other replicas have %s left to copy", w.name(), wording.Pluralize(totalLag, "message"))
			})
		}
		lastLag = totalLag
		w.sawCopyingSinceElection = w.sawCopyingSinceElection || totalLag > maxLogLag // a small lag is normal replication

		if err = check(info); err == nil {
			longwork.Advance(ctx) // the wait is over, which is progress for the caller's own stall timer
			return info, nil
		}

		// Poll less often the longer the wait lasts.
		if tick.Pause(stallCtx, min(max(time.Since(began)/10, minPollInterval), retryInterval)) != nil {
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

// waitForCopies waits until the followers have finished copying the stream from its leader, and returns the stream's
// info. It ignores followers that are down. If it sees no copying at all, it allows maxStartWait for that to begin.
//
// This only picks a good time for the next step. It doesn't prove that the replicas are complete.
func (w *Writer) waitForCopies(ctx context.Context, maxStartWait time.Duration) (jsapi.StreamInfo, error) {
	began := time.Now()
	return w.pollLeaderUntil(ctx, func(info jsapi.StreamInfo) error {
		// Find out whether any follower is up, but behind.
		followers := followerSummary{waited: time.Since(began)}
		followers.add(info, true /* isAwaited */)

		// A new follower may be reported as current before it has even begun to copy. So distrust the report for
		// minCopyStartWait in any case, and for maxStartWait if no copying has been seen.
		isTooEarly := followers.waited < minCopyStartWait || (followers.waited < maxStartWait && !w.sawCopyingSinceElection)

		// Keep polling while a follower is behind, the report can't be trusted, or the leader itself lacks uploaded
		// messages.
		if followers.isBehind || isTooEarly || info.State.LastSeq < w.LastSeq {
			return errCopyUnfinished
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
		if tick.Pause(stallCtx, retryInterval) != nil {
			return cmp.Or(ctx.Err(), err)
		}
	}
}
