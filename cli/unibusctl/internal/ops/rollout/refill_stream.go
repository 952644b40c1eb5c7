package rollout

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/replica"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/ops/compare"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
)

// metaGroup is the name of JetStream's meta Raft group, which holds the list of streams. It has no messages to compare.
const metaGroup = "_meta_"

// refillStreamTimeout is the default limit of RefillStream. It begins anew whenever the copy advances.
const refillStreamTimeout = time.Hour

// RefillStream repairs one node's replica of the named stream. It compares all three replicas message by message, and
// continues only if the other two are identical. If the node's replica differs, or its server still uses files that were found
// damaged, it restarts the node, which moves the files aside and copies the stream again. Once all three replicas match, it
// clears the node's damage warning and deletes the moved files.
//
// name may be ACCOUNT/STREAM. If that stream has fewer than three replicas, RefillStream only ends the warning.
//
// Repeating the command resumes after an interruption. busSeed is passed to compare.Replicas.
func RefillStream(ctx context.Context, c *term.Console, node, name, busSeed string, o Options) error {
	g, err := newHealthGate(c, o)
	if err != nil {
		return err
	}
	h, err := g.host(node)
	if err != nil {
		return err
	}
	ctx, cancel := o.withLimit(ctx, refillStreamTimeout)
	defer cancel()
	if name == streamsInDoubt || name == interestStreams {
		return g.refillDoubted(ctx, h, name)
	}
	if _, isApp := compare.ParseAppStream(name); isApp {
		if err := g.requireAppNotices(ctx); err != nil {
			return err
		}
	}
	started := c.Now()
	result, err := g.findStreamDamage(ctx, node, name, busSeed)
	if bus.CodeOf(err) == bus.NotFound { // somebody has deleted the stream since, and its files must go too
		return g.clearDeleted(ctx, h, result)
	}
	if errors.Is(err, errFewReplicas) {
		return g.acceptLoss(ctx, h, result)
	}
	if err != nil {
		return err
	}
	replace := result.differs()
	if !replace {
		if replace, err = h.ClearDamage(ctx, name); err != nil {
			return err
		}
	}
	if replace {
		for _, d := range result.Differences {
			c.Infof("%s: %s", d.Stream, d.Found)
		}
		accounts, _ := g.surveyAccounts(ctx) // only for a warning
		warnOfRestart(c, accounts, node)
		g.warnOfLosses(ctx, accounts, result)
		if err := c.Confirm(fmt.Sprintf("restart %s, and fill its replica of %s from the other nodes?", node, name)); err != nil {
			return err
		}
		if err := h.ReplaceReplica(ctx, name); err != nil {
			return err
		}
		if result.Unjudged, err = g.verifyReplaced(ctx, h, name, busSeed); err != nil {
			return err
		}
	}
	result.Done = replace
	result.ElapsedMS = c.Now().Sub(started).Milliseconds()
	if name == metaGroup {
		return c.PrintResult(result, "%s follows the others in the list of streams; its warning ends within seconds", node)
	}
	return c.PrintResult(result, "%s has the same messages in %s as the two others; its warning ends within seconds%s", node, name, result.caveat())
}

func (r refillResult) differs() bool { return len(r.Differences)+len(r.Missing) > 0 }

// clearDeleted removes a node's quarantined files of a stream that no longer exists. It asks for confirmation, because
// the stream may have been lost and these files may be its last copy.
func (g *healthGate) clearDeleted(ctx context.Context, h *remote.Host, result refillResult) error {
	if !strings.Contains(result.Stream, "/") && !strings.HasPrefix(result.Stream, bus.RoomStream("")) {
		g.Infof("a stream of an application account is named ACCOUNT/STREAM")
	}
	if err := g.Confirm(fmt.Sprintf("there is no stream %s. Delete what %s has set aside of it, if anything?", result.Stream,
		h.Name)); err != nil {
		return err
	}
	if _, err := h.ClearDamage(ctx, result.Stream); err != nil {
		return err
	}
	return g.PrintResult(result, "there is no stream %s, and %s keeps nothing of it", result.Stream, h.Name)
}

// verifyReplaced waits until the restarted node h is ready and its replica of the named stream matches the others. It then
// clears the node's damage warning, and returns the stream if only its counts were compared.
func (g *healthGate) verifyReplaced(ctx context.Context, h *remote.Host, name, busSeed string) ([]compare.AppComparison, error) {
	for g.endpoints.AllReady(ctx) != nil {
		if stream.Pause(ctx, gatePollInterval) != nil {
			return nil, bus.E(bus.Unavailable, "%s was restarted, but is not ready yet",
				h.Name).WithHint("unibusctl cluster status; then the same command")
		}
	}
	left, err := g.findStreamDamage(ctx, h.Name, name, busSeed)
	if err != nil {
		return nil, err
	}
	inUse := false
	if !left.differs() {
		inUse, err = h.ClearDamage(ctx, name)
	}
	if left.differs() || inUse {
		return nil, bus.E(bus.Internal, "%s was restarted, and its replica of %s is still damaged", h.Name,
			name).WithHint("journalctl -u unibus-nats -u unibus-store, on %s", h.Name)
	}
	return left.Unjudged, err
}

// findStreamDamage compares a node's replica of the named stream with the other replicas, and returns the differences. It
// returns an error unless the other nodes are ready and their replicas are identical.
func (g *healthGate) findStreamDamage(ctx context.Context, node, name, busSeed string) (refillResult, error) {
	result := refillResult{Node: node, Stream: name, Differences: []replica.Difference{}, Missing: []string{}}
	if err := g.requireOthersReady(ctx, node); err != nil {
		return result, err
	}
	if err := g.waitForCatchUp(ctx, node); err != nil {
		return result, err
	}
	if s, isApp := compare.ParseAppStream(name); isApp {
		return g.findAppDamage(ctx, node, s)
	}
	if name == metaGroup {
		stores, err := g.storeFaults(ctx)
		if slices.ContainsFunc(stores[node], func(f sys.StoreFault) bool { return f.Stream == "" }) {
			result.Missing = []string{name}
		}
		return result, err
	}
	g.Infof("comparing the replicas of %s", name)
	compared, err := compare.Stream(ctx, g.endpoints, busSeed, name)
	if err != nil {
		return result, err
	}
	result, err = collectLosses(node, []replica.Comparison{compared})
	result.Stream = name
	if err != nil || len(result.Missing) == 0 {
		return result, err
	}
	return result, g.confirmStreamsMissing(ctx, node, result.Missing)
}
