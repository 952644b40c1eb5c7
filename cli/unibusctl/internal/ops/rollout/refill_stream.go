package rollout

import (
	"cmp"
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
	"unibus.internal/cli/unibusctl/internal/ops/operation"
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
	r, err := newNodeRepair(c, node, o)
	if err != nil {
		return err
	}
	if o.Source != "" {
		if _, err := r.inventory.Node(o.Source); err != nil {
			return err
		}
	}
	ctx, cancel := o.withLimit(ctx, refillStreamTimeout)
	defer cancel()
	if name == streamsInDoubt || name == interestStreams {
		return r.operate(ctx, refillAction, func(ctx context.Context) (operation.Plan, error) { return r.planDoubted(ctx, name) })
	}
	s := &streamRefill{nodeRepair: r, name: name, busSeed: busSeed}
	if err := r.operate(ctx, refillAction, s.plan); err != nil || !s.usesDamagedFiles {
		return err
	}
	return r.operate(ctx, refillAction, s.plan)
}

// streamRefill is one run of RefillStream.
type streamRefill struct {
	*nodeRepair
	name    string
	busSeed string

	// usesDamagedFiles is set if the node has refused to end its warning. Only the attempt tells that an equal replica needs a restart.
	usesDamagedFiles bool
}

func (s *streamRefill) plan(ctx context.Context) (operation.Plan, error) {
	if _, isApp := compare.ParseAppStream(s.name); isApp {
		if err := s.requireAppNotices(ctx); err != nil {
			return operation.Plan{}, err
		}
	}
	result, err := s.findSettledDamage(ctx, s.host.Name, s.name, s.busSeed)
	switch {
	case bus.CodeOf(err) == bus.NotFound: // somebody has deleted the stream since, and its files must go too
		return s.planClearDeleted(result), nil
	case errors.Is(err, errFewReplicas):
		return s.planAcceptLoss(result), nil
	case err != nil:
		return operation.Plan{}, err
	case result.differs() || s.usesDamagedFiles:
		return s.planReplace(ctx, result), s.requireOthersReady(ctx, s.host.Name) // the comparison may have taken hours
	}
	return operation.Plan{
		Changes: []string{fmt.Sprintf("end the warning of %s about %s, unless it uses the damaged files", s.host.Name, s.name)},
		Act: func(ctx context.Context, lock remote.Lock) (err error) {
			if s.usesDamagedFiles, err = lock.On(s.host).ClearDamage(ctx, s.name); err != nil || s.usesDamagedFiles {
				return err
			}
			return s.printResult(result)
		},
	}, nil
}

func (s *streamRefill) planReplace(ctx context.Context, result refillResult) operation.Plan {
	change := fmt.Sprintf("restart %s, and fill its replica of %s from %s", s.host.Name, s.name, cmp.Or(s.Source, "the other nodes"))
	return operation.Plan{
		Show: func() {
			s.printDamage(result)
			accounts, _ := s.surveyAccounts(ctx) // only for a warning
			warnOfRestart(s.Console, accounts, s.host.Name)
			s.warnOfLosses(ctx, accounts, result)
		},
		Question: change + "?",
		Terms:    result.streamsWithLosses(),
		Changes:  []string{change},
		Act: func(ctx context.Context, lock remote.Lock) (err error) {
			if app, isApp := compare.ParseAppStream(s.name); isApp && s.Source != "" {
				if err := s.requireSourceLeads(ctx, app); err != nil {
					return err
				}
			}
			if err := lock.On(s.host).ReplaceReplica(ctx, s.name); err != nil {
				return err
			}
			if result.Unjudged, err = s.verifyReplaced(ctx, lock, s.host, s.name, s.busSeed); err != nil {
				return err
			}
			result.Done = true
			return s.printResult(result)
		},
	}
}

func (s *streamRefill) printResult(result refillResult) error {
	result.ElapsedMS = s.elapsedMS()
	if s.name == metaGroup {
		return s.PrintResult(result, "%s follows the others in the list of streams; its warning ends within seconds", result.Node)
	}
	return s.PrintResult(result, "%s has the same messages in %s as %s; its warning ends within seconds%s",
		result.Node, s.name, cmp.Or(s.Source, "the two others"), result.caveat())
}

func (r refillResult) differs() bool { return len(r.Differences)+len(r.Missing) > 0 }

// planClearDeleted returns the plan that removes a node's quarantined files of a stream that no longer exists. It asks for
// confirmation, because the stream may have been lost and these files may be its last copy.
func (s *streamRefill) planClearDeleted(result refillResult) operation.Plan {
	return operation.Plan{
		Show: func() {
			if !strings.Contains(result.Stream, "/") && !strings.HasPrefix(result.Stream, bus.RoomStream("")) {
				s.Infof("to specify a stream in an application account, use ACCOUNT/STREAM")
			}
		},
		Question: fmt.Sprintf("there is no stream %s. Delete any files from that stream that node %s has set aside?", result.Stream, s.host.Name),
		Changes:  []string{fmt.Sprintf("delete what %s has set aside of %s", s.host.Name, result.Stream)},
		Act: func(ctx context.Context, lock remote.Lock) error {
			if _, err := lock.On(s.host).ClearDamage(ctx, result.Stream); err != nil {
				return err
			}
			return s.PrintResult(result, "there is no stream %s, and %s keeps nothing of it", result.Stream, s.host.Name)
		},
	}
}

// verifyReplaced waits until the restarted node h is ready and its replica of the named stream matches the others. It then
// clears the node's damage warning, and returns the stream if only its counts were compared.
func (g *healthGate) verifyReplaced(ctx context.Context, lock remote.Lock, h *remote.Host, name, busSeed string) ([]compare.AppComparison, error) {
	for g.endpoints.AllReady(ctx) != nil {
		if stream.Pause(ctx, gatePollInterval) != nil {
			return nil, bus.E(bus.Unavailable, "node %s was restarted, but is not ready yet",
				h.Name).WithHint("unibusctl cluster status; then the same command")
		}
	}
	left, err := g.findSettledDamage(ctx, h.Name, name, busSeed)
	if err != nil {
		return nil, err
	}
	inUse := false
	if !left.differs() {
		inUse, err = lock.On(h).ClearDamage(ctx, name)
	}
	if left.differs() || inUse {
		return nil, bus.E(bus.Internal, "node %s was restarted, but its replica of %s is still damaged", h.Name,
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
