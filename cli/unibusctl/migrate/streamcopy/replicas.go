package streamcopy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"unibus.internal/cli/unibusctl/backup"
)

// maxFollowerSilence is how long a follower may be silent before it counts as down. Its leader reports it as down
// only after some minutes.
const maxFollowerSilence = 15 * time.Second

// waitForReplicas waits until the followers have what the leaders of the copies have. A node that is down catches
// up when it is back.
//
// A leader calls its followers current before they have begun to copy. So this also watches the account's usage, which is the sum of
// what each server really holds.
func (r *run) waitForReplicas(ctx context.Context) {
	var timeout time.Duration
	var copies []*job
	for _, j := range r.jobs {
		if j.isDone() { // also a copy of an earlier run, which may have been interrupted here
			copies = append(copies, j)
			timeout = max(timeout, j.transfer().Timeout())
		}
	}
	if len(copies) == 0 {
		return
	}
	var down []string
	began := time.Now()
	// Programs may add messages all the time, and the usage is always a little old. So it is compared with the
	// lowest size seen so far.
	least := int64(math.MaxInt64)
	err := backup.Retry(ctx, timeout, func() error {
		list := replicaCount{waited: time.Since(began)}
		if err := list.fetch(ctx, r.New, copies); err != nil {
			return err
		}
		down = list.down
		least = min(least, list.bytes)
		var account accountInfo
		if err := r.New.Query(ctx, "INFO", nil, &account); err != nil {
			return err
		}
		if list.isBehind || account.Disk+account.Memory < least {
			return errors.New("its other replicas have not got it in time")
		}
		return nil
	})
	for _, node := range down {
		r.notes = append(r.notes, fmt.Sprintf("%s is down, and gets its replicas when it is back: keep the old cluster until then", node))
	}
	if err == nil || ctx.Err() != nil {
		return
	}
	for _, j := range copies {
		j.result.Action = ""
		j.fail(err)
		j.report(ctx)
	}
}

// replicaCount is what the leaders of an account's streams say about their followers.
type replicaCount struct {
	waited   time.Duration // for the followers, so far
	bytes    int64         // of all replicas that should have them by now
	isBehind bool          // a follower of a copy is up, but not current
	down     []string      // nodes with a replica of a copy
}

func (c *replicaCount) fetch(ctx context.Context, client *backup.Client, copies []*job) error {
	for offset := 0; ; {
		var page struct {
			Streams      []streamInfo
			Total, Limit int
		}
		if err := client.Query(ctx, "STREAM.LIST", fields{"offset": offset}, &page); err != nil {
			return err
		}
		for _, s := range page.Streams {
			if err := s.decodeSettings(); err != nil {
				return err
			}
			c.add(&s, slices.ContainsFunc(copies, func(j *job) bool { return j.name() == s.name() }))
		}
		if offset += page.Limit; offset >= page.Total || page.Limit <= 0 {
			return nil
		}
	}
}

func (c *replicaCount) add(s *streamInfo, isCopy bool) {
	c.bytes += s.State.Bytes
	if s.Cluster == nil {
		return
	}
	for _, follower := range s.Cluster.Replicas {
		isDown := follower.Offline || cmp.Or(follower.Silence, c.waited) > maxFollowerSilence
		switch {
		case isDown && isCopy && !slices.Contains(c.down, follower.Name):
			c.down = append(c.down, follower.Name)
		case isDown:
		case follower.Current:
			c.bytes += s.State.Bytes
		case isCopy:
			c.isBehind = true
		}
	}
}
