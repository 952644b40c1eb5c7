package streamio

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"unibus.internal/internal/natsd/jsapi"
)

// maxFollowerSilence is how long a follower may be silent before it counts as down. Its leader only reports it as down
// after several minutes.
const maxFollowerSilence = 15 * time.Second

// WaitForFollowers waits until the followers of the named streams have caught up with their leaders, and returns the
// nodes that are down. It is the alternative to [Writer.CompareReplicas] for a login that can't query each server.
//
// A leader reports its followers as current before they have begun to copy. So this also waits for the account's usage,
// which is the sum of what the servers really store, to reach the expected size.
func (c *Client) WaitForFollowers(ctx context.Context, names []string) (down []string, err error) {
	began := time.Now()
	// Applications may add messages all the time, and the usage is always slightly out of date. So compare it with the
	// lowest expected size seen so far.
	expectedBytes := int64(math.MaxInt64)

	err = WaitWhileGrowing(ctx, func() (int64, error) {
		list, err := c.ListOnce(ctx, "STREAM.LIST")
		if err != nil {
			return 0, err
		}

		followers := followerSummary{waited: time.Since(began)}
		for _, s := range list.Streams {
			followers.add(s, slices.Contains(names, s.Config.Name))
		}
		down = followers.down
		expectedBytes = min(expectedBytes, followers.bytes)

		var account jsapi.AccountInfo
		if err := c.Query(ctx, "INFO", nil, &account); err != nil {
			return 0, err
		}
		if followers.isBehind || account.Disk+account.Memory < expectedBytes {
			return min(account.Disk+account.Memory, expectedBytes), errCopyUnfinished // WaitWhileGrowing retries as long as the returned size grows
		}
		return expectedBytes, nil
	})
	return down, err
}

// followerSummary sums up what the leaders of an account's streams report about their followers.
type followerSummary struct {
	waited   time.Duration // how long the caller has waited; used for followers whose silence isn't reported
	bytes    int64         // the total size of the leaders' and current followers' replicas
	isBehind bool          // a follower of an awaited stream is up, but not current
	down     []string      // nodes that are down and have a replica of an awaited stream
}

// add includes the replicas of stream s in the summary. isAwaited is true if the caller is waiting for this stream's
// followers. Other streams only add to the size.
func (f *followerSummary) add(s jsapi.StreamInfo, isAwaited bool) {
	f.bytes += int64(s.State.Bytes)
	for _, follower := range s.Cluster.Replicas {
		// If the leader doesn't say how long a follower has been silent, assume that it has been for the whole wait.
		isDown := follower.Offline || cmp.Or(follower.Silence, f.waited) > maxFollowerSilence
		switch {
		case isDown && isAwaited && !slices.Contains(f.down, follower.Node):
			f.down = append(f.down, follower.Node)
		case isDown: // already listed, or not of interest
		case follower.Current:
			f.bytes += int64(s.State.Bytes)
		case isAwaited:
			f.isBehind = true
		}
	}
}
