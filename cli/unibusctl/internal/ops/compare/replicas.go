package compare

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/files"
	"unibus.internal/bus/replica"
	"unibus.internal/bus/rescue"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/term"
)

const (
	// maxConcurrentCompares is the number of streams that Replicas reads at the same time.
	maxConcurrentCompares = 4
	// maxCompareRetries limits how often a stream is compared again, on its own, after one of its replicas timed out.
	maxCompareRetries = 3
	// compareRetryTimeout is the time after which no such retry starts.
	compareRetryTimeout = time.Minute
	// comparePingInterval is long, because the response to a ping waits behind the messages of several replicas.
	comparePingInterval = 10 * time.Second
)

// dialToCompare calls dial with the limits of a connection that reads replicas. A comparison may have no deadline, and then Dial
// would give up as early as for a quick command.
func dialToCompare(ctx context.Context, r nodes.Reach, dial func(nodes.Reach, context.Context) (*nats.Conn, error)) (*nats.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*nodes.MaxDialTimeout)
	defer cancel()
	r.Pings = comparePingInterval
	return dial(r, ctx)
}

// dialRoomsToCompare connects to account BUS with the seed file of the membership service's key.
func dialRoomsToCompare(ctx context.Context, r nodes.Reach, busSeed string) (*nats.Conn, error) {
	return dialToCompare(ctx, r, func(r nodes.Reach, ctx context.Context) (*nats.Conn, error) {
		return r.Dial(ctx, busSeed, "_INBOX_membership")
	})
}

// checkOwnStream compares the replicas of a stream of unibus. The keys for them may pull in every release.
func checkOwnStream(ctx context.Context, r nodes.Reach, nc *nats.Conn, name string) (replica.Comparison, error) {
	return replica.Check(ctx, nc, name, replica.CheckOptions{MayPull: true, OnProgress: r.OnCompared})
}

// Replicas compares the replicas of every stream, message by message. It reads the KV buckets and the audit log with
// r.OpsSeed. It reads the messages and files of rooms with busSeed, the seed file of the membership service's key for account
// BUS. It stops at the first stream that it cannot read, and then returns the streams that are left with no nodes. If a node times
// out on one stream but responded for others, that stream is retried.
func Replicas(ctx context.Context, r nodes.Reach, busSeed string) ([]replica.Comparison, error) {
	ops, err := dialToCompare(ctx, r, nodes.Reach.DialOps)
	if err != nil {
		return nil, err
	}
	defer ops.Close()
	membership, err := dialRoomsToCompare(ctx, r, busSeed)
	if err != nil {
		return nil, err
	}
	defer membership.Close()
	rooms, err := rescue.UnpurgedRooms(ctx, ops)
	if err != nil {
		return nil, err
	}
	type job struct {
		nc   *nats.Conn
		name string
	}
	jobs := []job{}
	for _, s := range stream.Definitions() {
		jobs = append(jobs, job{ops, s.Name})
	}
	for _, room := range rooms {
		if room.Durable {
			jobs = append(jobs, job{membership, bus.RoomStream(room.ID)})
		}
	}
	jobs = append(jobs, job{membership, files.Stream})

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	free := make(chan struct{}, maxConcurrentCompares)
	out, _ := nodes.MapConcurrently(jobs, func(j job) (replica.Comparison, error) {
		free <- struct{}{}
		defer func() { <-free }()
		compared, err := checkOwnStream(ctx, r, j.nc, j.name)
		if err != nil {
			compared = replica.Comparison{}
			if err = ignoreIfPurged(err, j.name, func() ([]bus.Room, error) { return rescue.UnpurgedRooms(ctx, ops) }); err != nil {
				if bus.CodeOf(err) == bus.NotFound {
					err = bus.E(bus.NotFound, "%w", err).WithHint("%s", bus.ShellLiteral(lostStreamHint(j.name)))
				}
				cancel(err) // Cause returns only the first error
				compared = replica.Comparison{Stream: j.name, Nodes: []string{}, Missing: []string{}, Differences: []replica.Difference{}}
			}
		}
		return compared, nil
	})
	until := time.Now().Add(compareRetryTimeout)
	for _, i := range comparisonsToRetry(out) {
		for try := 0; try < maxCompareRetries && len(out[i].Missing) > 0 && time.Now().Before(until); try++ {
			if again, err := checkOwnStream(ctx, r, jobs[i].nc, jobs[i].name); err == nil {
				out[i] = again
			}
		}
	}
	out = slices.DeleteFunc(out, func(c replica.Comparison) bool { return c.Stream == "" })
	if ctx.Err() != nil {
		return out, context.Cause(ctx)
	}
	return out, findLosses(ctx, ops, membership, out)
}

// Stream is like Replicas but compares only the named stream. It returns a bus.NotFound error if the stream does
// not exist.
func Stream(ctx context.Context, r nodes.Reach, busSeed, name string) (replica.Comparison, error) {
	var nc *nats.Conn
	var err error
	if slices.Contains(stream.Names(), name) {
		nc, err = dialToCompare(ctx, r, nodes.Reach.DialOps)
	} else {
		nc, err = dialRoomsToCompare(ctx, r, busSeed)
	}
	if err != nil {
		return replica.Comparison{}, err
	}
	defer nc.Close()
	return checkOwnStream(ctx, r, nc, name)
}

// comparisonsToRetry returns the indexes of comparisons that lack a node which responded in other comparisons. Such a
// node is running, and may just be busy.
func comparisonsToRetry(all []replica.Comparison) (again []int) {
	responded := map[string]bool{}
	for _, c := range all {
		for _, node := range c.Nodes {
			responded[node] = true
		}
	}
	for i, c := range all {
		if slices.ContainsFunc(c.Missing, func(node string) bool { return responded[node] }) {
			again = append(again, i)
		}
	}
	return again
}

// ignoreIfPurged returns err, the error from reading the named stream, unless the stream's room has been purged. kept returns
// the rooms that are not purged. A comparison may take hours, and rooms may be purged meanwhile.
func ignoreIfPurged(err error, name string, kept func() ([]bus.Room, error)) error {
	if !strings.HasPrefix(name, bus.RoomStream("")) {
		return err
	}
	rooms, listErr := kept()
	if listErr != nil {
		return listErr
	}
	if !slices.ContainsFunc(rooms, func(r bus.Room) bool { return bus.RoomStream(r.ID) == name }) {
		return nil
	}
	return err
}

// lostStreamHint returns the command to run after a stream was lost.
func lostStreamHint(name string) string {
	if strings.HasPrefix(name, bus.RoomStream("")) {
		return bus.Command("unibusctl --direct restore FILE --merge; without a backup: unibusctl --direct cluster repair %s --empty", name)
	}
	return bus.Command("unibusctl --direct cluster repair %s --dry-run", name)
}

// allSameLine is the result of a comparison that has left nothing out.
const allSameLine = "OK: all nodes have the same data in %d streams"

// EvaluateReplicas summarizes the result of Replicas as a Nagios exit code and status line. err is critical only if it
// proves that a stream is lost. It does not suggest rebuilding the store of a node that merely timed out, and leaves
// it to WithUnread to name what was not read.
func EvaluateReplicas(all []replica.Comparison, err error) term.CheckResult {
	damaged := map[string]int{}
	unclear := ""
	var lost []string
	var lags []replica.Difference
	for _, c := range all {
		if c.Lost != "" {
			lost = append(lost, c.Lost)
		}
		for _, d := range c.Differences {
			if d.Lags {
				lags = append(lags, d)
				continue
			}
			if d.Node == "" {
				unclear = c.Stream + ": " + d.Found
			}
			damaged[d.Node]++
		}
	}
	name := func(of map[string]int) string { return slices.Sorted(maps.Keys(of))[0] }
	switch {
	case unclear != "":
		return term.NewCheckResult(term.Critical, term.Reworded(
			"CRITICAL: do not empty any node, because it may have the last copy; make a backup now: %s",
			"CRITICAL: empty no node, because it may have the last copy; make a backup now: %s", unclear))
	case len(damaged) > 1: // a refill of one node could copy the losses of the other
		return term.CheckResult{
			Code: int(term.Critical),
			Line: fmt.Sprintf("CRITICAL: %s are damaged; make a backup now, which reads damaged data from another node",
				strings.Join(slices.Sorted(maps.Keys(damaged)), " and ")),
		}
	case len(damaged) == 1:
		return term.CheckResult{Code: int(term.Critical), Line: bus.Command("CRITICAL: %s is damaged; fix: unibusctl cluster refill %[1]s", name(damaged))}
	case len(lost) > 0:
		return term.CheckResult{Code: int(term.Critical), Line: "CRITICAL: " + strings.Join(lost[:min(len(lost), 3)],
			"; ") + "; keep the backups from before: only they have these messages"}
	case bus.CodeOf(err) == bus.NotFound:
		line := "CRITICAL: " + err.Error()
		if e := new(bus.Error); errors.As(err, &e) && e.Hint != "" {
			line += "; next: " + e.Hint
		}
		return term.CheckResult{Code: int(term.Critical), Line: line}
	case err != nil:
		return term.CheckResult{Code: int(term.Unknown), Line: "UNKNOWN: " + err.Error()}
	case len(lags) > 0:
		return evaluateLag(lags)
	}
	return term.CheckResult{Code: int(term.OK), Line: fmt.Sprintf(allSameLine, len(all))}
}

// evaluateLag warns of differences that prove no damage.
func evaluateLag(lags []replica.Difference) term.CheckResult {
	named := slices.MaxFunc(lags, func(a, b replica.Difference) int { return cmp.Compare(a.Node, b.Node) }) // prefer a difference that names its node
	return term.NewCheckResult(term.Warning, term.Reworded(
		"WARNING: %s lags behind in %s, which need not mean damage; check again: unibusctl cluster check --deep",
		"WARNING: %s lags behind in %s, which proves no damage; ask again: unibusctl cluster check --deep",
		cmp.Or(named.Node, "a replica"), named.Stream))
}
