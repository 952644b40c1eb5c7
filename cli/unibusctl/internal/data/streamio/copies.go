package streamio

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/longwork"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/jsapi"
)

// This file waits for the servers to copy a stream among themselves, for as long as that advances.

const (
	// CopyPatience is how long replicas may fail to come closer to their leader.
	CopyPatience = 5 * time.Minute
	// copyStartDelay is how long a leader may call a follower current that has yet to ask for the messages.
	copyStartDelay = 300 * time.Millisecond
	// lateCopyDelay takes its place if that request may be lost, because the leader did not listen yet. It is repeated every 5 s.
	lateCopyDelay = 12 * time.Second
	// A copy of more than maxUnseenBytes shows as a lag of more than maxLogLag. A smaller one can end between two requests.
	maxUnseenBytes = 16 << 20
	maxLogLag      = 10
	// minPollInterval is for the first moments of a wait. The servers scale a stream in a few steps of 50 ms.
	minPollInterval = 50 * time.Millisecond
)

var errCopyStalled = term.Reworded("the stream's new replicas have stopped copying messages from the leader",
	"its other replicas have stopped copying it").Err()

// waitForLeaderUntil asks the stream's leader until check returns nil. It gives up once the followers have not gained for CopyPatience.
func (w *Writer) waitForLeaderUntil(ctx context.Context, check func(jsapi.StreamInfo) error) (jsapi.StreamInfo, error) {
	began := time.Now()
	waiting, cancel := longwork.WithLimit(ctx, CopyPatience)
	defer cancel()
	var lastLag uint64
	for {
		info, err := w.Client.WaitForLeader(ctx, w.name())
		if err != nil {
			return info, err
		}
		lag := sumLags(info)
		if lag < lastLag && info.State.LastSeq-min(lag, info.State.LastSeq) < w.LastSeq { // later messages do not count
			longwork.Report(waiting, func() string {
				return fmt.Sprintf("stream %s: its other replicas have %s left to copy", w.name(), term.Pluralize(lag, "message"))
			})
		}
		lastLag = lag
		w.hasSeenCopy = w.hasSeenCopy || lag > maxLogLag
		if err = check(info); err == nil {
			longwork.Advance(ctx)
			return info, nil
		}
		if stream.Pause(waiting, min(max(time.Since(began)/10, minPollInterval), retryInterval)) != nil {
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

// waitForCopies waits until the leader sends the stream to no follower any more, except to those that are down. Unless a copy has
// been seen, it waits startDelay for one to begin. So it only chooses the time for the next step, and proves nothing: that is left to
// checkFollower, [Writer.CompareReplicas] and [Client.WaitForFollowers].
func (w *Writer) waitForCopies(ctx context.Context, startDelay time.Duration) (jsapi.StreamInfo, error) {
	began := time.Now()
	return w.waitForLeaderUntil(ctx, func(info jsapi.StreamInfo) error {
		count := replicaCount{waited: time.Since(began)}
		count.add(info, true)
		mayYetBegin := count.waited < copyStartDelay || (count.waited < startDelay && !w.hasSeenCopy)
		if count.isBehind || mayYetBegin || info.State.LastSeq < w.LastSeq {
			return errCopyStalled
		}
		return nil
	})
}

// WaitWhileGrowing repeats attempt until it succeeds, or the bytes that it finds on the servers have reached no new height for
// CopyPatience. It returns the last error.
func WaitWhileGrowing(ctx context.Context, attempt func() (stored int64, err error)) error {
	waiting, cancel := longwork.WithLimit(ctx, CopyPatience)
	defer cancel()
	var most int64
	for {
		stored, err := attempt()
		if stored > most {
			most = stored
			longwork.Advance(waiting)
		}
		if err == nil || IsRefusal(err) {
			return err
		}
		if stream.Pause(waiting, retryInterval) != nil {
			return cmp.Or(ctx.Err(), err)
		}
	}
}
