package node

import (
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/internal/condition"
	"unibus.internal/services/membership/internal/storecheck"
)

// This file collects the copies of each troubled stream from all nodes, and turns this node's part of their plan into
// orders for the check of its store.

const (
	// recoveryInterval replaces checkInterval while a node has trouble with a stream.
	recoveryInterval = time.Second
	// settleTime is how long a plan must stay the same before it is carried out, so that all nodes have the same facts.
	settleTime = time.Second
	// electionTime replaces settleTime where an election may end the trouble without any order.
	electionTime = 12 * time.Second
)

// recovery is the state of the recovery of streams. Node.mu guards all fields but the last four, which only watchStore uses.
type recovery struct {
	local          recoveryReport
	peers          map[string]peerReport
	stalled        map[string][]sys.StoreFault // by account: streams that wait for messages or have failed
	restartNeeds   []restartNeed
	warnings       []bus.NodeFault
	blocker        bus.NodeFault               // the warning about a stream without which no node serves
	consumerChecks map[string]storecheck.Order // by stream: the result of protectConsumers

	orders      storecheck.Orders       // as they were last written
	steps       map[string]recoveryStep // by stream
	stuckStarts stuckStartWatch
	stoppingAt  time.Time // when the server was last seen to stop for an order
}

type peerReport struct {
	recoveryReport
	receivedAt time.Time
}

// recoveryStep is this node's part of the plan for a stream.
type recoveryStep struct {
	action    storecheck.Action
	isWaiting bool
	isLost    bool
	since     time.Time
}

func newRecovery(cfg Config) recovery {
	r := recovery{peers: map[string]peerReport{}, stalled: map[string][]sys.StoreFault{}, consumerChecks: map[string]storecheck.Order{}}
	r.stuckStarts.resetIfRestarted("")
	r.local.Recovers = cfg.StoreReport != ""
	if r.local.Recovers {
		r.orders = storecheck.ReadOrders(storecheck.OrdersPath(cfg.StoreReport))
		maps.Copy(r.consumerChecks, r.orders.Streams)
	}
	return r
}

func (n *Node) localRecoveryReport() recoveryReport {
	n.mu.Lock()
	defer n.mu.Unlock()
	own := n.recovery.local
	n.addSuspectsLocked(&own)
	return own
}

func (n *Node) setPeerRecoveryReport(node string, r recoveryReport) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.recovery.peers[node] = peerReport{r, n.cfg.Now()}
}

// recordStalled remembers the streams of an account that the local server cannot bring up by itself. A failed write in
// monitoredAccount is a fault of the whole node.
func (n *Node) recordStalled(account string, faults []sys.StoreFault) {
	faults = slices.DeleteFunc(slices.Clone(faults), func(f sys.StoreFault) bool {
		hasFailed := f.Kind == sys.FaultWriteFailed && account != monitoredAccount
		isStalled := f.Kind == sys.FaultCopying || hasFailed
		return f.Stream == "" || !isStalled
	})
	n.mu.Lock()
	defer n.mu.Unlock()
	n.recovery.stalled[account] = faults
}

// Blocker returns the reason why no node can serve until another one returns or an operator steps in, with the command
// for that. It is the zero value if there is none. It names no room.
func (n *Node) Blocker() bus.NodeFault {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.recovery.blocker
}

// recoverStreams takes one step of the recovery, and reports whether any node has trouble with a stream.
func (n *Node) recoverStreams(ctx context.Context) (isTroubled bool) {
	if n.cfg.StoreReport == "" {
		return false
	}
	if !n.cfg.Conn.IsConnected() { // the orders must outlast the stop of the server for which they wait
		n.setLocalRecoveryReport(recoveryReport{Recovers: true})
		return false
	}
	version := n.cfg.Conn.ConnectedServerVersion()
	n.recovery.stuckStarts.resetIfRestarted(n.cfg.Conn.ConnectedServerId())
	n.checkStuckStarts(ctx)
	ownTroubled, allTroubled := n.troubledStreams(storecheck.IsKnownServer(version))
	var live map[string]*liveReplica
	if len(allTroubled) > 0 {
		var err error
		if live, err = readLiveReplicas(ctx, n.cfg.Monitor); err != nil { // runChecks reports an unresponsive server
			n.setLocalRecoveryReport(recoveryReport{Recovers: true, Troubled: ownTroubled})
			return true
		}
		addLiveAccountReplicas(ctx, n.cfg.Monitor, allTroubled, live)
	}
	n.setLocalRecoveryReport(recoveryReport{Recovers: true, Troubled: ownTroubled, Copies: n.describeLocalReplicas(allTroubled, live)})
	orders := n.planOrders(allTroubled, live)
	orders.ServerVersion = version
	orders.Level = n.cfg.Level()
	if !reflect.DeepEqual(orders, n.recovery.orders) {
		if err := storecheck.WriteOrders(storecheck.OrdersPath(n.cfg.StoreReport), orders); err != nil {
			n.cancelRestarts(err)
			return len(allTroubled) > 0
		}
		n.recovery.orders = orders
	}
	return len(allTroubled) > 0
}

// cancelRestarts drops the restarts for orders that could not be written.
func (n *Node) cancelRestarts(err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(n.recovery.restartNeeds) > 0 {
		n.recovery.restartNeeds = nil
		n.recovery.warnings = append(n.recovery.warnings, bus.NodeFault{
			Code: condition.RepairFailed,
			What: "it cannot repair its store: " + shortCause(err.Error()), Next: "df -h /run, on " + n.cfg.Node,
		})
	}
}

func (n *Node) setLocalRecoveryReport(r recoveryReport) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.recovery.local = r
	if len(r.Copies) > 0 {
		wake(n.reportDue)
	}
}

// troubledStreams returns the streams with which this node has trouble, and those with which any node has.
func (n *Node) troubledStreams(isKnownServer bool) (own, all []string) {
	now := n.cfg.Now()
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, d := range n.storeReport.Notices {
		if !storecheck.IsAccountStream(d.Stream) && (d.AwaitsReplacement() || d.UsesDamagedFiles()) {
			own = append(own, d.Stream)
		}
	}
	for _, account := range []string{monitoredAccount, sys.UserAccount} {
		for _, f := range n.recovery.stalled[account] {
			own = append(own, f.Stream)
		}
	}
	if !isKnownServer { // no order would be carried out
		return nil, nil
	}
	slices.Sort(own)
	own = slices.Compact(own)
	own = own[:min(len(own), maxNotices)] // the cut keeps the streams of monitoredAccount, which sort first, apart from the audit log
	own = append(own, n.troubledAccountStreamsLocked()...)
	all = slices.Clone(own)
	for _, p := range n.recovery.peers {
		if now.Sub(p.receivedAt) < reportTTL {
			all = append(all, p.Troubled...)
		}
	}
	slices.Sort(all)
	return own, slices.Compact(all)
}

func (n *Node) noticeLocked(name string) storecheck.DamageNotice {
	if i := slices.IndexFunc(n.storeReport.Notices, func(d storecheck.DamageNotice) bool { return d.Stream == name }); i >= 0 {
		return n.storeReport.Notices[i]
	}
	return storecheck.DamageNotice{}
}

func (n *Node) describeLocalReplicas(streams []string, live map[string]*liveReplica) map[string]replicaStatus {
	out := map[string]replicaStatus{}
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, name := range streams {
		replica := live[name]
		isFailure := func(f sys.StoreFault) bool { return f.Stream == name && f.Kind == sys.FaultWriteFailed }
		if slices.ContainsFunc(n.recovery.stalled[sys.UserAccount], isFailure) {
			replica = &liveReplica{isFailed: true}
		}
		c, known := describeReplica(n.noticeLocked(name), replica, n.cfg.Now())
		hasFewerMessages := slices.Contains(n.damagedStreamsLocked(n.cfg.Node), name) || slices.Contains(n.resync.suspectIDs, name)
		if c.State == replicaGood && hasFewerMessages {
			c.State = replicaUntrusted
		}
		c.WaitsForSeq = n.storeReport.Stalled[name]
		if known {
			out[name] = c
		}
	}
	return out
}

// replicaSetLocked returns the copies of a stream that the nodes have described. leader is its leader, as the local server
// knows it.
func (n *Node) replicaSetLocked(name, leader string) replicaSet {
	now := n.cfg.Now()
	all := replicaSet{}
	if c, known := n.recovery.local.Copies[name]; known {
		all[n.cfg.Node] = c
	}
	for node, p := range n.recovery.peers {
		if now.Sub(p.receivedAt) >= reportTTL {
			continue
		}
		if c, known := p.Copies[name]; known {
			all[node] = c
		} else if !p.Recovers && n.isGoodByStatsLocked(node, name) {
			all[node] = replicaStatus{State: replicaGood, Leads: node == leader}
		}
	}
	return all
}

// isGoodByStatsLocked reports whether the replica of a node that does not describe its copies is good, judging by its stats.
// Its position stays unknown, so any sign of trouble counts against it.
func (n *Node) isGoodByStatsLocked(node, name string) bool {
	stats := n.stats[node]
	if stats == nil || !stats.isFresh(n.cfg.Now()) || stats.CatchingUp {
		return false
	}
	state, hasStream := stats.Replicas[name]
	// A node of an earlier release discards a suspected log without asking, and its replica may not have been filled since.
	wasEmptied := state.LastSeq == 0 && slices.ContainsFunc(stats.Damage, func(d storecheck.DamageNotice) bool { return d.Stream == name })
	hasReplica := hasStream || name == storecheck.MetaGroup
	return hasReplica && !wasEmptied && !slices.Contains(n.damagedStreamsLocked(node), name)
}

// planOrders returns the orders for this node's store. It also updates the needed restarts and the warnings.
func (n *Node) planOrders(streams []string, live map[string]*liveReplica) storecheck.Orders {
	now := n.cfg.Now()
	r := &n.recovery
	orders := storecheck.Orders{}
	steps := map[string]recoveryStep{}
	setOrder := func(name string, o storecheck.Order) {
		if orders.Streams == nil {
			orders.Streams = map[string]storecheck.Order{}
		}
		orders.Streams[name] = o
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	r.restartNeeds = nil
	r.warnings = nil
	r.blocker = bus.NodeFault{}
	for _, d := range n.storeReport.Notices {
		if o := r.consumerChecks[d.Stream]; d.Exposure != nil && o.ConsumersChecked && o.FoundAt.Equal(d.FoundAt) {
			setOrder(d.Stream, storecheck.Order{FoundAt: d.FoundAt, ConsumersChecked: true, Skipped: o.Skipped})
		}
	}
	for _, name := range streams {
		leader := ""
		if live[name] != nil {
			leader = live[name].leader
		}
		all := n.replicaSetLocked(name, leader)
		notice := n.noticeLocked(name)
		own := all[n.cfg.Node]
		isOfAccount := storecheck.IsAccountStream(name)
		plan := planRecovery(name, all)
		if isOfAccount {
			plan = planAccountRecovery(name, all)
			r.stuckStarts.observe(name, own, notice, leader != "")
		}
		if !plan.isRoutine && n.hasOlderPeerLocked() { // that peer's position is unknown, and it would not do its part
			plan = recoveryPlan{isWaiting: !all.hasLeader()}
		}
		s := recoveryStep{action: plan.actions[n.cfg.Node], isWaiting: plan.isWaiting, isLost: plan.isLost, since: r.steps[name].since}
		if s != r.steps[name] || s.since.IsZero() {
			s.since = now
		}
		steps[name] = s
		if now.Sub(s.since) < s.delay(own, plan) {
			continue
		}
		n.warnOfStepLocked(name, s, all)
		if s.action == "" {
			continue
		}
		order := orders.Streams[name]
		order.FoundAt = notice.FoundAt
		order.Action = s.action
		if own.State == replicaStalled {
			order.Index = own.Position.Index
		}
		setOrder(name, order)
		isNewOrder := r.orders.Streams[name].Action != s.action
		if isNewOrder && !plan.isRoutine {
			n.cfg.Log.Warn("the nodes recover a stream that has fewer than two good copies", "stream", name, "step", s.action, "copies", all)
		}
		if isOfAccount && !mayRestartForAccount(notice, s.action, plan, all, n.accounts.hasOnlyCopyInMemory) {
			n.warnOfManualRestartLocked(name, s.action, plan)
			continue
		}
		if need, isDue := restartFor(name, notice, s.action, plan, all, now); isDue {
			r.restartNeeds = append(r.restartNeeds, need)
		}
	}
	r.steps = steps
	n.warnOfStuckStartLocked()
	orders.Resync = n.planResyncLocked()
	for name, order := range n.ordersToKeepLocked(now) {
		if orders.Streams[name].Action == "" {
			setOrder(name, order)
		}
	}
	return orders
}

// ordersToKeepLocked returns the orders that must stay although the plan no longer has them. A server that stops for an order
// closes its streams while it still responds, and that changes the plan.
//
// Without an order, the check leaves the replica of an account alone, and sets any other suspected replica aside. That would
// replace a chosen replica with a worse one.
func (n *Node) ordersToKeepLocked(now time.Time) map[string]storecheck.Order {
	r := &n.recovery
	if n.outOfService != "" && condition.IsRepairRestart(n.causeCode) {
		r.stoppingAt = now
	}
	if now.Sub(r.stoppingAt) > commandTimeout {
		return nil
	}
	kept := map[string]storecheck.Order{}
	for id, order := range r.orders.Streams {
		if storecheck.IsAccountStream(id) || order.Action == storecheck.ActionRestore {
			kept[id] = order
		}
	}
	return kept
}

// hasOlderPeerLocked reports whether a live peer takes no part in the recovery of streams.
func (n *Node) hasOlderPeerLocked() bool {
	now := n.cfg.Now()
	return slices.ContainsFunc(slices.Collect(maps.Values(n.recovery.peers)), func(p peerReport) bool {
		return !p.Recovers && now.Sub(p.receivedAt) < reportTTL
	})
}

// delay returns how long a step must have been planned before it is taken.
func (s recoveryStep) delay(own replicaStatus, plan recoveryPlan) time.Duration {
	switch {
	case plan.isRoutine:
		return 0
	case s.action == "", own.State == replicaStalled, own.State == replicaFailed, own.State == replicaDamaged, own.State == replicaUntrusted:
		return electionTime
	}
	return settleTime
}

// restartFor returns the restart that an order needs, and whether it is due.
func restartFor(
	name string, notice storecheck.DamageNotice, action storecheck.Action, plan recoveryPlan, all replicaSet, now time.Time,
) (restartNeed, bool) {
	need := restartNeed{
		restartReason: restartReason{name, action, notice.Since.UnixNano()},
		needsPermit:   plan.isRoutine && !notice.Held,
		overridden:    len(all) < stream.Replicas && all.isOverridden(),
	}
	isLeftToOperator := notice.Forced && plan.isRoutine && now.Sub(notice.FoundAt) < markGrace
	return need, action != storecheck.ActionPreserve && !isLeftToOperator
}

// warnOfStepLocked adds the warning for a stream that this node has set aside, and that nothing recovers.
func (n *Node) warnOfStepLocked(name string, s recoveryStep, all replicaSet) {
	state := all[n.cfg.Node].State
	if state != replicaSetAside && state != replicaHeld {
		return
	}
	var w bus.NodeFault
	switch {
	case s.isLost:
		w = bus.NodeFault{
			Code: condition.StreamUnrecoverable,
			What: "no node has a copy from which " + name + " can be recovered", Next: "unibusctl help when-something-is-wrong",
		}
	case s.isWaiting && n.hasOlderPeerLocked():
		w = bus.NodeFault{Code: condition.RecoveryBlocked, What: name + " waits until all nodes run this release", Next: "unibusctl help upgrade"}
	case s.isWaiting && len(all) >= stream.Replicas:
		w = bus.NodeFault{
			Code: condition.RecoveryBlocked,
			What: fmt.Sprintf("%s waits until the store check of %s has kept its files; repair that, or go on without them", name,
				strings.Join(all.nodesIn(replicaGood), " and ")),
			Next: bus.Command("unibusctl cluster recover %s --stream %s", n.cfg.Node, name),
		}
	case s.isWaiting:
		w = bus.NodeFault{
			Code: condition.RecoveryBlocked,
			What: fmt.Sprintf("%s waits for %s, which may have the only good copy; start it, or go on without it", name, n.silentNodesLocked(all)),
			Next: bus.Command("unibusctl cluster recover %s --stream %s", n.cfg.Node, name),
		}
	default:
		return
	}
	n.recovery.warnings = append(n.recovery.warnings, w)
	if slices.Contains(stream.Names(), name) { // no node serves without the control-plane state
		n.recovery.blocker = w
	}
}

// silentNodesLocked names the nodes that have not described their copy.
func (n *Node) silentNodesLocked(all replicaSet) string {
	var silent []string
	for _, p := range n.allNodes {
		if _, known := all[p.Node]; !known {
			silent = append(silent, p.Node)
		}
	}
	if len(silent) == 0 { // it has not reported since this service started
		return "the third node"
	}
	return strings.Join(silent, " and ")
}
