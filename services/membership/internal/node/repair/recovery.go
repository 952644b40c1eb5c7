package repair

import (
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/services/membership/internal/guard/storecheck"
	"unibus.internal/services/membership/internal/node/reporting"
)

// This file collects the status of each troubled stream's replicas from all nodes, and turns this node's part of the
// recovery plan into orders for its store check.

const (
	// recoveryInterval replaces reporting.CheckInterval while a node has trouble with a stream.
	recoveryInterval = time.Second
	// settleTime is how long a plan must stay the same before it is carried out, so that all nodes have the same facts.
	settleTime = time.Second
	// electionTime replaces settleTime where an election may fix the problem without any order.
	electionTime = 12 * time.Second
)

// recovery is the state of the recovery of damaged or stalled streams. Manager.mu guards all fields except the last four,
// which only watchStore uses.
type recovery struct {
	local          Report
	peers          map[string]peerReport
	stalled        map[string][]sys.StoreFault // by account: streams that are waiting for messages or have failed
	restartNeeds   []restartNeed
	warnings       []bus.NodeFault
	blocker        bus.NodeFault               // the warning about a stream without which no node can serve
	consumerChecks map[string]storecheck.Order // by stream: the result of protectConsumers

	orders      storecheck.Orders       // as they were last written
	steps       map[string]recoveryStep // by stream
	stuckStarts stuckStartWatch
	stoppingAt  time.Time // when the server was last seen stopping for an order
}

// peerReport is the last Report from a peer.
type peerReport struct {
	Report
	receivedAt time.Time
}

// recoveryStep is this node's part of the plan for a stream.
type recoveryStep struct {
	action    storecheck.Action
	isWaiting bool
	isLost    bool
	since     time.Time // when the step last changed
}

// newRecovery returns the initial recovery state, including the orders that an earlier process has written.
func newRecovery(cfg Config) recovery {
	r := recovery{
		peers: map[string]peerReport{}, stalled: map[string][]sys.StoreFault{}, consumerChecks: map[string]storecheck.Order{},
	}
	r.stuckStarts.resetIfRestarted("") // initializes the watch; no server ID is known yet

	// The node takes part in recovery only if a store check runs, in which case StoreReport is the path of its report.
	r.local.Recovers = cfg.StoreReport != ""
	if r.local.Recovers {
		r.orders = storecheck.ReadOrders(storecheck.OrdersPath(cfg.StoreReport))
		maps.Copy(r.consumerChecks, r.orders.Streams) // the orders also record which streams' consumers were checked
	}
	return r
}

// Blocker returns the reason why no node can serve until another one returns or an operator steps in, with the command
// to run. It returns the zero value if there is no such reason. The text mentions no room names.
func (m *Manager) Blocker() bus.NodeFault {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.recovery.blocker
}

// recoverStreams advances the recovery of damaged or stalled ("troubled") streams by one step, and reports whether any
// node has such a stream. Each step has three parts:
//
//   - Tell the peers the status of this node's replicas of those streams.
//   - Plan this node's part of the recovery.
//   - Write the resulting orders for the store check, the process that repairs replicas while the server is stopped.
func (m *Manager) recoverStreams(ctx context.Context) (isTroubled bool) {
	if m.cfg.StoreReport == "" { // no store check runs on this node
		return false
	}

	// Leave the orders alone while the server may be restarting to carry them out. Every report sets Recovers, which
	// tells the peers that this node runs a store check.
	if !m.cfg.Conn.IsConnected() {
		m.setLocalReport(Report{Recovers: true})
		return false
	}

	version := m.cfg.Conn.ConnectedServerVersion()

	// Watch for replicas that never finish starting, because nats-server doesn't report that.
	m.recovery.stuckStarts.resetIfRestarted(m.cfg.Conn.ConnectedServerId())
	m.checkStuckStarts(ctx)

	// Nothing can be repaired on a nats-server version that the repair code doesn't support.
	var localTroubled, allTroubled []string
	if storecheck.IsKnownServer(version) {
		localTroubled, allTroubled = m.troubledStreams()
	}

	live, err := readTroubledReplicas(ctx, m.cfg.Monitor, allTroubled)
	if err != nil { // the node's health check reports an unresponsive server
		m.setLocalReport(Report{Recovers: true, Troubled: localTroubled})
		return true
	}
	m.setLocalReport(Report{Recovers: true, Troubled: localTroubled, Copies: m.describeLocalReplicas(allTroubled, live)})

	orders := m.planOrders(allTroubled, live)
	orders.ServerVersion = version
	if err := m.writeOrdersIfChanged(orders); err != nil {
		m.cancelRestarts(err) // a restart is useless without its orders
	}
	return len(allTroubled) > 0
}

// readTroubledReplicas returns the local server's view of its running replicas, including those of the given streams,
// which must be sorted. It makes no request if there are none.
func readTroubledReplicas(ctx context.Context, server *sys.Monitor, troubled []string) (map[string]*liveReplica, error) {
	if len(troubled) == 0 {
		return nil, nil
	}
	live, err := readLiveReplicas(ctx, server)
	if err != nil {
		return nil, err
	}
	addLiveAccountReplicas(ctx, server, troubled, live)
	return live, nil
}

// writeOrdersIfChanged passes orders to the store check, unless it already has them.
func (m *Manager) writeOrdersIfChanged(orders storecheck.Orders) error {
	if reflect.DeepEqual(orders, m.recovery.orders) {
		return nil
	}
	if err := storecheck.WriteOrders(storecheck.OrdersPath(m.cfg.StoreReport), orders); err != nil {
		return err
	}
	m.recovery.orders = orders
	return nil
}

// setLocalReport stores what this node tells its peers about its replicas. If that describes any replica, it
// triggers an immediate health report.
func (m *Manager) setLocalReport(report Report) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.recovery.local = report
	if len(report.Copies) > 0 {
		wake(m.reportDue)
	}
}

// troubledStreams returns the streams whose replica is corrupt, waiting for a replacement, or stalled. local lists
// those on this node. all lists those on any node, sorted.
func (m *Manager) troubledStreams() (local, all []string) {
	now := m.cfg.Now()
	m.mu.Lock()
	defer m.mu.Unlock()

	// Collect unibus's own streams: the corrupt ones, and then the stalled ones of the control plane and of the rooms.
	for _, notice := range m.storeReport.Notices {
		if !storecheck.IsAccountStream(notice.Stream) && (notice.AwaitsReplacement() || notice.UsesDamagedFiles()) {
			local = append(local, notice.Stream)
		}
	}
	for _, account := range []string{reporting.ControlAccount, sys.UserAccount} {
		for _, f := range m.recovery.stalled[account] {
			local = append(local, f.Stream)
		}
	}

	slices.Sort(local)
	local = slices.Compact(local)

	// Limit the length of the list. The buckets with users and permissions survive the cut, because their names
	// (KV_...) sort before those of rooms (ROOM_...) and the audit log (UNIBUS_...).
	local = local[:min(len(local), reporting.MaxNotices)]
	local = append(local, m.troubledAccountStreamsLocked()...) // application streams have a limit of their own

	// Add the streams that the peers have recently reported.
	all = slices.Clone(local)
	for _, p := range m.recovery.peers {
		if now.Sub(p.receivedAt) < reporting.TTL {
			all = append(all, p.Troubled...)
		}
	}
	slices.Sort(all)
	return local, slices.Compact(all)
}

// noticeLocked returns the local damage notice for the named stream, or the zero value.
func (m *Manager) noticeLocked(name string) storecheck.DamageNotice {
	if i := slices.IndexFunc(m.storeReport.Notices, func(notice storecheck.DamageNotice) bool {
		return notice.Stream == name
	}); i >= 0 {
		return m.storeReport.Notices[i]
	}
	return storecheck.DamageNotice{}
}

// describeLocalReplicas returns the status of this node's replica of each of the given streams, for planning their
// recovery. live is the server's view of the running replicas. A replica whose status isn't known yet is left out.
func (m *Manager) describeLocalReplicas(streams []string, live map[string]*liveReplica) map[string]replicaStatus {
	statuses := map[string]replicaStatus{}
	m.mu.Lock()
	defer m.mu.Unlock()

	for _, name := range streams {
		replica := live[name]

		// If the server has failed to write to a room's replica, ignore whatever else it says about that replica. Pass
		// on a view that only says "failed".
		isFailure := func(f sys.StoreFault) bool { return f.Stream == name && f.Kind == sys.FaultWriteFailed }
		if slices.ContainsFunc(m.recovery.stalled[sys.UserAccount], isFailure) {
			replica = &liveReplica{isFailed: true}
		}

		status, isKnown := describeReplica(m.noticeLocked(name), replica, m.cfg.Now())

		// Intact files aren't enough to make a replica a good source. It may still be missing messages in two cases:
		//
		//   - damagedStreamsLocked lists it. Besides corrupt replicas, that covers those whose message counts differ
		//     from both peers'.
		//   - suspectIDs lists it, because it is waiting to be copied again, or is a new copy that hasn't been verified
		//     yet.
		mayBeMissingMessages := slices.Contains(m.damagedStreamsLocked(m.cfg.Node), name) || slices.Contains(m.resync.suspectIDs, name)
		if status.State == replicaGood && mayBeMissingMessages {
			status.State = replicaUntrusted
		}

		status.WaitsForSeq = m.storeReport.Stalled[name] // nonzero if the replica lacks the last messages of its Raft snapshot
		if isKnown {
			statuses[name] = status
		}
	}
	return statuses
}

// replicaSetLocked returns the status of a stream's replicas on all nodes that have recently described theirs.
func (m *Manager) replicaSetLocked(name string) replicaSet {
	now := m.cfg.Now()
	replicas := replicaSet{}
	if status, isKnown := m.recovery.local.Copies[name]; isKnown {
		replicas[m.cfg.Node] = status
	}

	for node, report := range m.recovery.peers {
		if now.Sub(report.receivedAt) >= reporting.TTL {
			continue
		}
		if status, isKnown := report.Copies[name]; isKnown {
			replicas[node] = status
		}
	}
	return replicas
}

// planOrders returns this node's orders for the store check, the process that repairs replicas while the server is
// stopped. streams lists the damaged or stalled streams of all nodes, and live is the server's view of the running
// replicas.
//
// It also rebuilds the pending restarts, the warnings and the current step of each stream in m.recovery.
func (m *Manager) planOrders(streams []string, live map[string]*liveReplica) storecheck.Orders {
	now := m.cfg.Now()
	m.mu.Lock()
	defer m.mu.Unlock()

	// Start afresh. The planning below fills these in again.
	m.recovery.restartNeeds = nil
	m.recovery.warnings = nil
	m.recovery.blocker = bus.NodeFault{}

	byStream := m.consumerCheckOrdersLocked()
	steps := map[string]recoveryStep{}
	for _, name := range streams {
		hasLeader := live[name] != nil && live[name].leader != ""
		step, order := m.planStreamLocked(name, hasLeader, now)
		steps[name] = step

		if order.Action != "" {
			// The stream's one order must still carry the result of any check of its consumers.
			order.ConsumersChecked = byStream[name].ConsumersChecked
			order.Skipped = byStream[name].Skipped
			byStream[name] = order
		}
	}
	m.recovery.steps = steps
	m.warnOfStuckStartLocked()

	// A stopping server closes its streams, which changes the plan. So while it stops for a repair, keep the previous
	// orders that the new plan would withdraw.
	for name, order := range m.ordersToKeepLocked(now) {
		if byStream[name].Action == "" {
			byStream[name] = order
		}
	}

	orders := storecheck.Orders{Resync: m.planResyncLocked(), Verify: m.streamsToVerifyLocked()}
	if len(byStream) > 0 {
		orders.Streams = byStream
	}
	m.planMetadataRestartLocked(&orders)
	m.postponeRestartsForConfigLocked()
	return orders
}

// consumerCheckOrdersLocked returns, by stream, the orders that tell the store check which consumers have been checked
// for skipped messages. A damage notice with an Exposure asks for that check.
func (m *Manager) consumerCheckOrdersLocked() map[string]storecheck.Order {
	byStream := map[string]storecheck.Order{}
	for _, notice := range m.storeReport.Notices {
		if notice.Exposure != nil && m.areConsumersCheckedLocked(notice) {
			skipped := m.recovery.consumerChecks[notice.Stream].Skipped
			byStream[notice.Stream] = storecheck.Order{FoundAt: notice.FoundAt, ConsumersChecked: true, Skipped: skipped}
		}
	}
	return byStream
}

// areConsumersCheckedLocked reports whether the consumers of a damaged replica have been checked for skipped messages. A
// check counts only for the finding that it was made for, which FoundAt identifies.
func (m *Manager) areConsumersCheckedLocked(notice storecheck.DamageNotice) bool {
	check := m.recovery.consumerChecks[notice.Stream]
	return check.ConsumersChecked && check.FoundAt.Equal(notice.FoundAt)
}

// planStreamLocked plans the recovery of one troubled stream, and returns this node's step in that plan. Once the step
// has been stable for long enough, it adds the warnings and any restart request to m.recovery, and returns the order
// that carries out the step. The order has no Action if there is nothing to do yet.
func (m *Manager) planStreamLocked(name string, hasLeader bool, now time.Time) (recoveryStep, storecheck.Order) {
	replicas := m.replicaSetLocked(name)
	notice := m.noticeLocked(name)
	local := replicas[m.cfg.Node]
	isAppStream := storecheck.IsAccountStream(name)
	if isAppStream {
		m.recovery.stuckStarts.observe(name, local, notice, hasLeader)
	}

	plan := m.planForAllNodesLocked(name, replicas)
	step := m.recovery.steps[name].next(plan, m.cfg.Node, now)
	if now.Sub(step.since) < step.delay(local, plan) {
		return step, storecheck.Order{}
	}

	m.warnOfStepLocked(name, step, replicas)
	if step.action == "" {
		return step, storecheck.Order{}
	}

	order := storecheck.Order{FoundAt: notice.FoundAt, Action: step.action}
	if local.State == replicaStalled {
		order.Index = local.Position.Index // where the replica's Raft log ends
	}

	isNewOrder := m.recovery.orders.Streams[name].Action != step.action
	if isNewOrder && !plan.isRoutine {
		m.cfg.Log.Warn("the nodes recover a stream that has fewer than two good copies",
			"stream", name, "step", step.action, "copies", replicas)
	}

	// Request the restart that carries out the order, unless that is left to an operator.
	if isAppStream && !mayRestartForAccount(notice, step.action, plan, replicas, m.hasOnlyCopyInMemory) {
		m.warnOfManualRestartLocked(name, step.action, plan)
	} else if need, isDue := restartFor(name, notice, step.action, plan, replicas, now); isDue {
		m.recovery.restartNeeds = append(m.recovery.restartNeeds, need)
	}
	return step, order
}

// planForAllNodesLocked returns what each node should do now to recover the named stream.
func (m *Manager) planForAllNodesLocked(name string, replicas replicaSet) recoveryPlan {
	plan := planRecovery(name, replicas)
	if storecheck.IsAccountStream(name) {
		plan = planAccountRecovery(name, replicas)
	}

	// A routine plan is one during which the stream keeps working. Any other plan must wait while a peer runs no
	// store check, because that peer's log position is unknown, and it wouldn't do its part.
	if !plan.isRoutine && m.hasPeerWithoutStoreCheckLocked() {
		return recoveryPlan{isWaiting: !replicas.hasLeader()}
	}
	return plan
}

// next returns node's step in plan. If that is the same as the previous step s, it keeps the time at which s began.
func (s recoveryStep) next(plan recoveryPlan, node string, now time.Time) recoveryStep {
	step := recoveryStep{action: plan.actions[node], isWaiting: plan.isWaiting, isLost: plan.isLost, since: s.since}
	if step != s || s.since.IsZero() {
		step.since = now
	}
	return step
}

// ordersToKeepLocked returns the previous orders that must stay in force while the server is stopping for a repair. A
// stopping server closes its streams while it still responds, which changes the plan and would withdraw the orders.
func (m *Manager) ordersToKeepLocked(now time.Time) map[string]storecheck.Order {
	state := &m.recovery

	// Remember when the node was last seen out of service for a repair restart. The orders are kept until
	// StopTimeout after that.
	if condition.IsRepairRestart(m.outOfServiceFor) {
		state.stoppingAt = now
	}
	if now.Sub(state.stoppingAt) > StopTimeout {
		return nil
	}

	// Keep the orders whose loss would do harm. Without an order, the store check would leave a replica of an
	// application stream unrepaired. It would also set aside a damaged replica that was chosen as the source for the
	// other nodes (ActionRestore), which would then be replaced with a worse one.
	kept := map[string]storecheck.Order{}
	for id, order := range state.orders.Streams {
		if storecheck.IsAccountStream(id) || order.Action == storecheck.ActionRestore {
			kept[id] = order
		}
	}
	return kept
}

// hasPeerWithoutStoreCheckLocked reports whether a live peer runs no store check, and so takes no part in recovery.
func (m *Manager) hasPeerWithoutStoreCheckLocked() bool {
	now := m.cfg.Now()
	return slices.ContainsFunc(slices.Collect(maps.Values(m.recovery.peers)), func(p peerReport) bool {
		return !p.Recovers && now.Sub(p.receivedAt) < reporting.TTL
	})
}

// delay returns how long step s, this node's part in a stream's recovery, must have been unchanged before the node acts
// on it or warns about it. local is the status of this node's replica.
func (s recoveryStep) delay(local replicaStatus, plan recoveryPlan) time.Duration {
	switch {
	// The stream has a good source and keeps working during the repair, so there is nothing to wait for.
	case plan.isRoutine:
		return 0
	// The stream may still recover without any repair, by electing a leader. Allow time for that if this node has
	// nothing to do (and would at most warn), or if its replica is in trouble but still has its files in place.
	case s.action == "",
		local.State == replicaStalled, local.State == replicaFailed, local.State == replicaDamaged, local.State == replicaUntrusted:
		return electionTime
	}

	// Otherwise, wait just long enough for all nodes to learn the same facts.
	return settleTime
}

// warnOfStepLocked adds a warning if this node has set its replica of the named stream aside, and the recovery is
// blocked or impossible. For a control-plane stream, the warning is also recorded as the reason why the node can't
// serve.
func (m *Manager) warnOfStepLocked(name string, step recoveryStep, replicas replicaSet) {
	state := replicas[m.cfg.Node].State
	if state != replicaSetAside && state != replicaHeld { // held: the Raft log is set aside too
		return
	}

	var warning bus.NodeFault
	switch {
	case step.isLost:
		warning = bus.NodeFault{
			Code: condition.StreamUnrecoverable,
			What: "no node has a copy from which " + name + " can be recovered", Next: "unibusctl help when-something-is-wrong",
		}
	case step.isWaiting && m.hasPeerWithoutStoreCheckLocked():
		warning = bus.NodeFault{
			Code: condition.RecoveryBlocked, What: name + " waits until all nodes run the store check",
			Next: "set UNIBUS_STORE_REPORT on every node",
		}
	case step.isWaiting && replicas.canChooseSource(): // so it is waiting for a backup of the good replicas
		keepers := strings.Join(replicas.nodesIn(replicaGood), " and ")
		warning = bus.NodeFault{
			Code: condition.RecoveryBlocked,
			What: fmt.Sprintf("%s waits until the store check of %s has kept its files", name, keepers),
			Next: "systemctl status unibus-store, on " + keepers,
		}
	case step.isWaiting:
		warning = bus.NodeFault{
			Code: condition.RecoveryBlocked,
			What: fmt.Sprintf("%s waits for %s, which may have the only good copy; start it, or go on without it", name,
				m.silentNodesLocked(replicas)),
			Next: bus.Command("unibusctl cluster recover %s --stream %s", m.cfg.Node, name),
		}
	default:
		return
	}

	m.recovery.warnings = append(m.recovery.warnings, warning)
	if slices.Contains(stream.Names(), name) { // no node can serve without the control-plane state
		m.recovery.blocker = warning
	}
}

// silentNodesLocked names the nodes that a recovery is waiting for, such as "n2 and n3", for use in a warning. Call it
// only if at least one node's status is missing from replicas.
func (m *Manager) silentNodesLocked(replicas replicaSet) string {
	var silent []string
	for _, p := range m.allNodes {
		if _, known := replicas[p.Node]; !known {
			silent = append(silent, p.Node)
		}
	}

	// m.allNodes has only the nodes that this service has heard from since it started. If all of those have answered,
	// the missing node has been down the whole time, and its name is unknown.
	if len(silent) == 0 {
		return "the third node"
	}
	return strings.Join(silent, " and ")
}
