package streamio

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"unibus.internal/internal/jsapi"
)

// maxFollowerSilence is how long a follower may be silent before it counts as down. Its leader reports it as down
// only after some minutes.
const maxFollowerSilence = 15 * time.Second

// WaitForFollowers waits until the followers of some streams have what their leaders have, and returns the nodes that are down. It is for
// a login that cannot ask each server, as [Writer.CompareReplicas] needs.
//
// A leader calls its followers current before they have begun to copy. So this also watches the account's usage, which is the sum of
// what each server really holds.
func (c *Client) WaitForFollowers(ctx context.Context, names []string) (down []string, err error) {
	began := time.Now()
	// Programs may add messages all the time, and the usage is always a little old. So it is compared with the
	// lowest size seen so far.
	least := int64(math.MaxInt64)
	err = WaitWhileGrowing(ctx, func() (int64, error) {
		list, err := c.ListOnce(ctx, "STREAM.LIST")
		if err != nil {
			return 0, err
		}
		count := replicaCount{waited: time.Since(began)}
		for _, s := range list.Streams {
			count.add(s, slices.Contains(names, s.Config.Name))
		}
		down = count.down
		least = min(least, count.bytes)
		var account jsapi.AccountInfo
		if err := c.Query(ctx, "INFO", nil, &account); err != nil {
			return 0, err
		}
		if count.isBehind || account.Disk+account.Memory < least {
			return min(account.Disk+account.Memory, least), errCopyStalled
		}
		return least, nil
	})
	return down, err
}

// replicaCount is what the leaders of an account's streams say about their followers.
type replicaCount struct {
	waited   time.Duration // for the followers, so far
	bytes    int64         // of all replicas that should have them by now
	isBehind bool          // a follower of a copy is up, but not current
	down     []string      // nodes with a replica of a copy
}

func (c *replicaCount) add(s jsapi.StreamInfo, isCopy bool) {
	c.bytes += s.State.Bytes
	for _, follower := range s.Cluster.Replicas {
		isDown := follower.Offline || cmp.Or(follower.Silence, c.waited) > maxFollowerSilence
		switch {
		case isDown && isCopy && !slices.Contains(c.down, follower.Node):
			c.down = append(c.down, follower.Node)
		case isDown:
		case follower.Current:
			c.bytes += s.State.Bytes
		case isCopy:
			c.isBehind = true
		}
	}
}
