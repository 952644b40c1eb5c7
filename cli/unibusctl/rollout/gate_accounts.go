package rollout

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/internal/appstream"
)

// accountsGracePeriod is how long the gate waits for replicas of application accounts that make no visible progress.
const accountsGracePeriod = 30 * time.Second

// lateReplica is a replica of an application account that its server calls not current.
type lateReplica struct {
	replicaID
	isCopying    bool
	isLeaderless bool
	lastSeq      uint64
}

func (r lateReplica) String() string {
	switch {
	case r.isLeaderless:
		return r.stream + " has no leader"
	case r.isCopying:
		return fmt.Sprintf("%s is copying %s", r.node, r.stream)
	}
	return fmt.Sprintf("on %s, %s is not current", r.node, r.stream)
}

// lateReplicas returns the replicas of application accounts that are not current, on all nodes but except.
func (g *healthGate) lateReplicas(ctx context.Context, except string) ([]lateReplica, error) {
	nc, err := g.endpoints.DialSys(ctx)
	if err != nil {
		return nil, fmt.Errorf("the servers do not answer: %w", err)
	}
	defer nc.Close()
	faults, err := sys.AppFaults(ctx, nc, len(g.inventory.Nodes))
	if err != nil {
		return nil, fmt.Errorf("the servers do not answer: %w", err)
	}
	for _, n := range g.inventory.Nodes {
		if _, answered := faults[n.Name]; !answered && n.Name != except {
			return nil, fmt.Errorf("the server of %s does not answer", n.Name)
		}
	}
	survey := sys.AppSurvey{Conn: nc, IsSystem: true, Nodes: slices.Sorted(maps.Keys(faults))}
	accounts := map[string]map[string][]appstream.Replica{}
	var late []lateReplica
	for _, node := range survey.Nodes {
		if node == except {
			continue
		}
		for _, f := range faults[node] {
			account, _, _ := strings.Cut(f.Stream, "/")
			if _, isAsked := accounts[account]; !isAsked {
				accounts[account], _ = appstream.ReplicasByNode(ctx, survey, bus.AppAccount(account)) // without an answer, no progress is seen
			}
			late = append(late, newLateReplica(node, f, accounts[account], len(survey.Nodes)))
		}
	}
	return late, nil
}

// newLateReplica combines a node's fault with the replicas of its account, as far as the servers have listed them.
func newLateReplica(node string, f sys.StoreFault, held map[string][]appstream.Replica, servers int) lateReplica {
	late := lateReplica{replicaID: replicaID{node, f.Stream}, isCopying: f.Kind == sys.FaultCopying}
	exists, hasLeader := false, false
	for holder, replicas := range held {
		i := slices.IndexFunc(replicas, func(r appstream.Replica) bool { return r.FullName() == f.Stream })
		if i < 0 {
			continue
		}
		exists = true
		hasLeader = hasLeader || replicas[i].Leader == holder
		if holder == node {
			late.lastSeq = replicas[i].State.LastSeq
		}
	}
	late.isLeaderless = exists && !hasLeader && len(held) == servers
	return late
}

// appProgress tells for how long late replicas have made no progress. The zero value is ready for use.
type appProgress struct {
	progress
	since  time.Time
	fewest int // the lowest number of late replicas so far
}

// stalledFor notes the replicas that are late now. It returns how long there has been no progress. Progress means that a late
// replica copies messages, or that fewer replicas are late than ever before.
func (p *appProgress) stalledFor(late []lateReplica, now time.Time) time.Duration {
	if p.since.IsZero() || len(late) < p.fewest {
		p.since = now
		p.fewest = len(late)
	}
	for _, r := range late {
		if r.isCopying && p.advances(r.replicaID, r.lastSeq) {
			p.since = now
		}
	}
	return now.Sub(p.since)
}

// accountsWait is the gate's wait for the replicas of application accounts. Without it, the next restart could take the quorum
// from a stream that has not caught up yet. But programs create, scale and break their streams as they like, and must not be able
// to stop a rollout, which may even be what repairs them. So the wait ends when the replicas make no progress, and at its
// deadline even if they do.
type accountsWait struct {
	appProgress
	deadline time.Time
	isStrict bool // the gate fails instead of opening, because the next step destroys a store
}

// newAccountsWait returns the wait of a gate that has this timeout. It leaves a quarter of the timeout for the
// checks that follow it.
func newAccountsWait(now time.Time, timeout time.Duration, isStrict bool) *accountsWait {
	return &accountsWait{deadline: now.Add(timeout - timeout/4), isStrict: isStrict}
}

// judge returns why the gate stays closed, or else a warning about the replica that it no longer waits for. It returns an error
// if the gate will not open.
func (w *accountsWait) judge(late []lateReplica, now time.Time) (why, warning string, err error) {
	if len(late) == 0 {
		return "", "", nil
	}
	stalled := w.stalledFor(late, now)
	first := slices.MinFunc(late, func(a, b lateReplica) int { return cmp.Compare(a.rank(), b.rank()) })
	why = first.String()
	noProgress := why
	if first.isCopying && !first.isLeaderless {
		noProgress = fmt.Sprintf("on %s, the copy of %s does not advance", first.node, first.stream)
	}
	const risk = ": it may be unavailable while another node is down"
	switch {
	case w.isStrict && stalled >= stallTimeout:
		account, _, _ := strings.Cut(first.stream, "/")
		return "", "", bus.E(bus.Unavailable, "cannot continue: %s", noProgress).WithHint("unibusctl account show %s", account)
	case w.isStrict:
	case stalled >= accountsGracePeriod:
		return "", noProgress + risk, nil
	case now.After(w.deadline):
		return "", why + risk + "; a longer --timeout waits longer", nil
	}
	return why, "", nil
}

// rank orders late replicas for a message: first one that explains a long wait, and then the worst.
func (r lateReplica) rank() int {
	switch {
	case r.isLeaderless:
		return 1
	case r.isCopying:
		return 0
	}
	return 2
}

// checkAccounts asks the servers for their late replicas, and lets wait judge them.
func (g *healthGate) checkAccounts(ctx context.Context, wait *accountsWait, except string) (why, warning string, err error) {
	late, err := g.lateReplicas(ctx, except)
	if err != nil {
		return err.Error(), "", nil // a closed gate, not a failed command
	}
	return wait.judge(late, g.Now())
}
