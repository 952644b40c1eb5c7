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
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/control/rescue"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/room/files"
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

// dialToCompare calls dial with a timeout and ping interval that suit a connection that reads replicas. It sets its own
// timeout because ctx may have no deadline, in which case dial would give up as early as it does for a quick command.
func dialToCompare(ctx context.Context, r nodes.Reach, dial func(nodes.Reach, context.Context) (*nats.Conn, error)) (*nats.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*nodes.MaxDialTimeout)
	defer cancel()
	r.Pings = comparePingInterval
	return dial(r, ctx)
}

// dialRoomsToCompare connects to account BUS, which holds the rooms. busSeed is the seed file of the membership
// service's key.
func dialRoomsToCompare(ctx context.Context, r nodes.Reach, busSeed string) (*nats.Conn, error) {
	return dialToCompare(ctx, r, func(r nodes.Reach, ctx context.Context) (*nats.Conn, error) {
		return r.Dial(ctx, busSeed, "_INBOX_membership")
	})
}

// checkUnibusStream compares the replicas of one of unibus's own streams. It uses pull requests, which the keys for
// those streams are permitted to send.
func checkUnibusStream(ctx context.Context, r nodes.Reach, nc *nats.Conn, name string) (replica.Comparison, error) {
	return replica.Check(ctx, nc, name, replica.CheckOptions{MayPull: true, OnProgress: r.OnCompared})
}

// Replicas compares the replicas of each of unibus's own streams, message by message, and returns one result per
// stream. It also marks the rooms that have lost messages on all nodes, which a comparison alone wouldn't show.
//
// It reads the KV buckets and the audit log with endpoints.OpsSeed. It reads the messages and files of rooms with
// busSeed, the membership service's key file for the account BUS.
//
// It stops at the first stream that it can't read, and returns that error. Streams that it didn't finish then have an
// empty Nodes list.
func Replicas(ctx context.Context, endpoints nodes.Reach, busSeed string) ([]replica.Comparison, error) {
	opsConn, err := dialToCompare(ctx, endpoints, nodes.Reach.DialOps)
	if err != nil {
		return nil, err
	}
	defer opsConn.Close()

	roomsConn, err := dialRoomsToCompare(ctx, endpoints, busSeed)
	if err != nil {
		return nil, err
	}
	defer roomsConn.Close()

	// List the streams to compare, each with the connection that can read it.
	rooms, err := rescue.UnpurgedRooms(ctx, opsConn)
	if err != nil {
		return nil, err
	}

	var jobs []streamToCompare
	for _, s := range stream.Definitions() {
		jobs = append(jobs, streamToCompare{opsConn, s.Name})
	}
	for _, room := range rooms {
		if room.Durable {
			jobs = append(jobs, streamToCompare{roomsConn, protocol.RoomStream(room.ID)})
		}
	}
	jobs = append(jobs, streamToCompare{roomsConn, files.Stream})

	// Compare a few streams at a time. The first error cancels the rest.
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	slots := make(chan struct{}, maxConcurrentCompares)
	results, _ := nodes.MapConcurrently(jobs, func(j streamToCompare) (replica.Comparison, error) {
		slots <- struct{}{}
		defer func() { <-slots }()

		comparison, err := checkUnibusStream(ctx, endpoints, j.nc, j.name)
		if err == nil {
			return comparison, nil
		}

		// A room that was purged in the meantime is no error. It gets a zero result, which is dropped below.
		err = ignoreIfPurged(err, j.name, func() ([]bus.Room, error) { return rescue.UnpurgedRooms(ctx, opsConn) })
		if err == nil {
			return replica.Comparison{}, nil
		}

		// Any other failure stops the run. A result with a name but no nodes shows the stream as unfinished.
		if bus.CodeOf(err) == bus.NotFound {
			err = bus.E(bus.NotFound, "%w", err).WithHint("%s", bus.ShellLiteral(lostStreamHint(j.name)))
		}
		cancel(err) // Cause returns only the first error
		return replica.Comparison{Stream: j.name, Nodes: []string{}, Missing: []string{}, Differences: []replica.Difference{}}, nil
	})
	retryTimedOut(ctx, endpoints, jobs, results)

	// Drop the results of purged rooms.
	results = slices.DeleteFunc(results, func(c replica.Comparison) bool { return c.Stream == "" })
	if ctx.Err() != nil {
		return results, context.Cause(ctx)
	}
	return results, markMessagesLostEverywhere(ctx, opsConn, roomsConn, results)
}

// streamToCompare names one of unibus's own streams, with the connection that can read it.
type streamToCompare struct {
	nc   *nats.Conn
	name string
}

// retryTimedOut compares those streams again, one at a time, on which a node timed out although it responded for
// others: it may just have been busy. results has one entry per stream, which a successful retry replaces.
func retryTimedOut(ctx context.Context, endpoints nodes.Reach, streams []streamToCompare, results []replica.Comparison) {
	deadline := time.Now().Add(compareRetryTimeout)
	for _, i := range comparisonsToRetry(results) {
		for range maxCompareRetries {
			if len(results[i].Missing) == 0 || !time.Now().Before(deadline) {
				break
			}
			if retried, err := checkUnibusStream(ctx, endpoints, streams[i].nc, streams[i].name); err == nil {
				results[i] = retried
			}
		}
	}
}

// Stream compares the replicas of one of unibus's own streams, message by message. busSeed is the seed file of the key
// that can read the streams of rooms. It returns a bus.NotFound error if the stream does not exist.
func Stream(ctx context.Context, r nodes.Reach, busSeed, name string) (replica.Comparison, error) {
	var nc *nats.Conn
	var err error
	if slices.Contains(stream.Names(), name) {
		// The KV buckets and the audit log are read with the operator's key.
		nc, err = dialToCompare(ctx, r, nodes.Reach.DialOps)
	} else {
		nc, err = dialRoomsToCompare(ctx, r, busSeed)
	}
	if err != nil {
		return replica.Comparison{}, err
	}

	defer nc.Close()
	return checkUnibusStream(ctx, r, nc, name)
}

// comparisonsToRetry returns the indexes of the comparisons that are missing a node which did respond in other
// comparisons. Such a node is running, and may just have been busy.
func comparisonsToRetry(comparisons []replica.Comparison) (indexes []int) {
	responded := map[string]bool{}
	for _, c := range comparisons {
		for _, node := range c.Nodes {
			responded[node] = true
		}
	}

	for i, c := range comparisons {
		if slices.ContainsFunc(c.Missing, func(node string) bool { return responded[node] }) {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

// ignoreIfPurged takes err, the error from reading the named stream, and returns nil if the stream belongs to a room
// that has since been purged. That can happen because a comparison may take hours. Otherwise it returns err, or the
// error from listing the rooms.
func ignoreIfPurged(err error, name string, listUnpurgedRooms func() ([]bus.Room, error)) error {
	if !strings.HasPrefix(name, protocol.RoomStream("")) {
		return err
	}

	rooms, listErr := listUnpurgedRooms()
	if listErr != nil {
		return listErr
	}
	if !slices.ContainsFunc(rooms, func(r bus.Room) bool { return protocol.RoomStream(r.ID) == name }) {
		return nil
	}
	return err
}

// lostStreamHint returns the command to run after a stream was lost.
func lostStreamHint(name string) string {
	if strings.HasPrefix(name, protocol.RoomStream("")) {
		return bus.Command("unibusctl --direct restore FILE --merge; without a backup: unibusctl --direct cluster repair %s --empty", name)
	}
	return bus.Command("unibusctl --direct cluster repair %s --dry-run", name)
}

// allSameLine is the status line for a comparison that covered every stream and found no difference.
const allSameLine = "OK: all nodes have the same data in %d streams"

// EvaluateReplicas turns the results and the error from Replicas into a Nagios exit code and status line, which reports
// the most serious finding. A node that merely timed out isn't treated as corrupt: WithUnread reports the streams that
// weren't read.
func EvaluateReplicas(comparisons []replica.Comparison, err error) diag.CheckResult {
	// Sort the findings into three kinds. Damage means that replicas really differ. A loss is messages that no replica
	// has. A lag is a difference that may just be a slow replica.
	damageByNode := map[string]int{}
	unattributedDamage := "" // a difference for which it isn't clear which replica is wrong
	var losses []string
	var lags []replica.Difference
	for _, comparison := range comparisons {
		if comparison.Lost != "" {
			losses = append(losses, comparison.Lost)
		}
		for _, diff := range comparison.Differences {
			if diff.Lags {
				lags = append(lags, diff)
				continue
			}
			if diff.Node == "" {
				unattributedDamage = comparison.Stream + ": " + diff.Found
			}
			damageByNode[diff.Node]++
		}
	}

	// Report the most serious kind first.
	firstNode := func(byNode map[string]int) string { return slices.Sorted(maps.Keys(byNode))[0] }
	switch {
	case unattributedDamage != "":
		// We can't tell which replica is right.
		return diag.NewCheckResult(diag.Critical, fmt.Sprintf("CRITICAL: do not empty any node, because it may have the last copy; make a backup now: %s", unattributedDamage))
	case len(damageByNode) > 1: // resyncing one node could copy the other's losses
		return diag.CheckResult{
			Code: int(diag.Critical),
			Line: fmt.Sprintf("CRITICAL: %s are damaged; make a backup now, which reads damaged data from another node",
				strings.Join(slices.Sorted(maps.Keys(damageByNode)), " and ")),
		}
	case len(damageByNode) == 1:
		// bus.Command quotes the node's name, because the line ends in a command to paste.
		return diag.CheckResult{
			Code: int(diag.Critical),
			Line: bus.Command("CRITICAL: %s is damaged; fix: unibusctl cluster refill %[1]s", firstNode(damageByNode)),
		}
	case len(losses) > 0: // messages are lost on all nodes; show the first three losses
		return diag.CheckResult{Code: int(diag.Critical), Line: "CRITICAL: " + strings.Join(losses[:min(len(losses), 3)],
			"; ") + "; keep the backups from before: only they have these messages"}
	case bus.CodeOf(err) == bus.NotFound: // a whole stream no longer exists
		line := "CRITICAL: " + err.Error()
		if e := new(bus.Error); errors.As(err, &e) && e.Hint != "" {
			line += "; next: " + e.Hint
		}
		return diag.CheckResult{Code: int(diag.Critical), Line: line}
	case err != nil:
		return diag.CheckResult{Code: int(diag.Unknown), Line: "UNKNOWN: " + err.Error()}
	case len(lags) > 0:
		return evaluateLag(lags)
	}
	return diag.CheckResult{Code: int(diag.OK), Line: fmt.Sprintf(allSameLine, len(comparisons))}
}

// evaluateLag returns a warning about one of the given differences, which may be lag rather than corruption.
func evaluateLag(lags []replica.Difference) diag.CheckResult {
	// Prefer a difference that identifies its node: an empty Node sorts lowest.
	example := slices.MaxFunc(lags, func(a, b replica.Difference) int { return cmp.Compare(a.Node, b.Node) })
	return diag.NewCheckResult(diag.Warning, fmt.Sprintf("WARNING: %s lags behind in %s, which need not mean damage; check again: unibusctl cluster check --deep",
		cmp.Or(example.Node, "a replica"), example.Stream))
}
