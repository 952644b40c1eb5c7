package node

import (
	"cmp"
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"log/slog"
	"maps"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
	"unibus.internal/services/membership/internal/guard/clockguard"
	"unibus.internal/services/membership/internal/node/links"
	"unibus.internal/services/membership/internal/node/repair"
	"unibus.internal/services/membership/internal/node/reporting"
	"unibus.internal/services/membership/internal/rooms/traffic"
)

// silenceTimeout is how long a node can go without reporting before it counts as unresponsive. A restart of its
// membership service takes less.
const silenceTimeout = 12 * time.Second

// outageThreshold is the gap between a peer's health reports that shows that either it or this node has been down.
const outageThreshold = reporting.CheckInterval + 1500*time.Millisecond

// Config configures a Node.
type Config struct {
	Node    string
	Conn    *nats.Conn // connection to account CTRL
	Monitor *sys.Monitor
	// ServerCommand is the command that controls the local nats-server; "stop" or "start" is appended as the last
	// argument. If it is nil, the node never stops or starts the server.
	ServerCommand []string
	APIAddress    string                         // host:port at which the other nodes reach this node's API
	NATSAddress   string                         // host:port at which clients reach this node's nats-server
	Roots         func() (*x509.CertPool, error) // CAs of the other nodes' APIs
	IsOperational func() bool                    // reports whether this node's services are running and connected
	Ready         func() (bool, string)          // reports whether the node may serve, or else the reason
	Notices       func() []bus.NodeFault         // returns the problems that the other parts of this node have found
	CertExpiry    func() time.Time               // returns the expiry of the API certificate
	// IsArchived reports whether a stream belongs to an archived room. Such a stream always looks full, because its
	// size limit is set to its size.
	IsArchived      func(stream string) bool
	Audit           func(e bus.AuditEntry) // writes to the audit log; must not block
	OnServiceChange func(away string)      // called when OutOfServiceReason changes

	// StoreReport is the path of the report file written by the background check for damaged JetStream files. It is
	// empty if no such check runs.
	StoreReport string
	// Clock gives access to the records of the clock guard, which runs beside the server.
	Clock clockguard.Guard

	// UnprotectedQueues returns the warnings about queues outside job rooms.
	UnprotectedQueues func() []bus.NodeFault

	// WaitReleased waits until no service of this node has a lease. Only then is the server
	// stopped, because the services could not release their leases without it.
	WaitReleased func(context.Context) error

	Log *slog.Logger
	Now func() time.Time
}

// Node evaluates the health of this node while Run runs. It is safe for concurrent use.
type Node struct {
	cfg     Config
	meter   *traffic.Meter
	repairs *repair.Manager // may be called with mu held, because it never calls back

	// Only Run uses the following fields.
	health              serverHealth
	peers               map[string]*peer
	decision            decision
	lastReport          protocol.NodeReport
	lastReportAt        time.Time
	auditedStatus       map[string]bus.NodeStatus // the status of each peer that was last written to the audit log
	pendingStopReason   string                    // why this node stopped its server, until that is in the audit log
	lastServingServerID string                    // the ID of the server that this node last served with
	disconnectedAt      time.Time                 // when this node last couldn't hear its peers
	supervisor          *supervisor
	blockedSince        time.Time // since when this node has been faulty but not allowed to leave service

	recoveryRequestedAt time.Time // since when this node has wanted to restart without a permit

	mu                 sync.Mutex
	outOfServiceReason string        // why the node has left service; "" while it serves
	degradedReason     string        // the node's fault, and why it is serving despite it
	causeCode          bus.FaultCode // the code of outOfServiceReason or degradedReason
	addresses          string        // see Addresses
	allNodes           []peer        // all nodes, this one included
	links              links.Watcher
	stats              map[string]*peerStats
	members            []string // names of the cluster's nodes, fetched while one is unresponsive; nil if unknown
	accounts           accountsState
	copying            copyWatch
}

// peerStats holds the newest measurements of a node.
type peerStats struct {
	nodeStats
	lastSeen time.Time
	received int // number of stats messages from the node so far
}

// isFresh reports whether the stats are recent enough to be used.
func (s *peerStats) isFresh(now time.Time) bool { return now.Sub(s.lastSeen) < reporting.StatsTTL }

// New returns a Node that does nothing until Run is called. The node runs repairs, and keeps it informed about the
// cluster.
func New(cfg Config, repairs *repair.Manager) *Node {
	return &Node{
		cfg:           cfg,
		meter:         traffic.NewMeter(cfg.Node, cfg.Monitor),
		repairs:       repairs,
		health:        serverHealth{node: cfg.Node},
		peers:         map[string]*peer{},
		auditedStatus: map[string]bus.NodeStatus{},
		supervisor:    newSupervisor(cfg),
		stats:         map[string]*peerStats{},
		copying:       copyWatch{byNode: map[string]progressReport{}},
	}
}

// PeersAreServing reports whether two other nodes confirm over HTTPS that they are serving. It asks only those that
// have reported since Run began.
func (n *Node) PeersAreServing(ctx context.Context) bool { return n.supervisor.peersAreServing(ctx) }

// checkResult is the result of one check of the local server.
type checkResult struct {
	at           time.Time // time of the request
	faults       []sys.StoreFault
	err          error
	peersServing bool // two other nodes serve: see serverHealth.peersServing
}

// Run monitors the local nats-server and exchanges health reports with the other nodes, until ctx is canceled. It
// starts the background loops for statistics and replica repair. Its own loop re-evaluates whether this node should
// stay in service whenever something changes.
func (n *Node) Run(ctx context.Context) {
	// Subscribe to the health reports and statistics of all nodes.
	reports := make(chan *nats.Msg, 256)
	statsMsgs := make(chan *nats.Msg, 64)
	for subject, ch := range map[string]chan *nats.Msg{
		protocol.NodeSubjects:       reports,
		reporting.StatsSubject("*"): statsMsgs,
	} {
		sub, err := n.cfg.Conn.ChanSubscribe(subject, ch)
		if err != nil {
			n.cfg.Log.Error("this node does not check its own health", "err", err)
			return
		}
		defer func() { _ = sub.Unsubscribe() }()
	}

	var wg sync.WaitGroup
	defer wg.Wait()
	checks := make(chan checkResult)
	skewTimer := time.NewTimer(clockSkewGrace)
	defer skewTimer.Stop()

	wg.Go(func() { n.runChecks(ctx, checks) }) // checks the local server's health
	wg.Go(func() { n.publishStats(ctx) })      // publishes its statistics and warnings
	wg.Go(func() { n.watchCopy(ctx) })         // tracks its progress in copying replicas
	wg.Go(func() { n.supervisor.run(ctx) })    // stops and starts it on request
	wg.Go(func() { n.repairs.Run(ctx) })       // repairs its replicas

	for {
		// If the peers disagree with the local clock, that becomes a fault after clockSkewGrace, so wake up then. While
		// the clocks agree, skewSince is zero, which makes elapsed huge and leaves the timer alone.
		if elapsed := n.cfg.Now().Sub(n.decision.skewSince); elapsed < clockSkewGrace {
			skewTimer.Reset(clockSkewGrace - elapsed)
		}

		select {
		case <-ctx.Done():
			return
		case check := <-checks:
			n.recordCheck(check)
			n.report(n.evaluateHealth())
		case msg := <-reports:
			changed, reportNow := n.handleReport(msg.Data)
			if reportNow {
				n.report(n.evaluateHealth())
			} else if changed {
				n.reportIfChanged(n.evaluateHealth())
			}
		case <-n.repairs.ReportDue():
			n.report(n.evaluateHealth())
		case <-skewTimer.C:
			n.reportIfChanged(n.evaluateHealth())
		case msg := <-statsMsgs:
			n.handleStatsMessage(msg.Data)
		}
	}
}

// recordCheck updates the server's health with the result of a check.
func (n *Node) recordCheck(check checkResult) {
	n.health.observe(check.at, check.faults, check.err)
	n.health.peersServing = check.peersServing
	n.repairs.RecordStalled(reporting.ControlAccount, check.faults)

	// After a failed check, the server may have been frozen or partitioned and have to catch up. Measure its progress.
	if check.err != nil || len(check.faults) > 0 {
		n.expectCopy()
	}
}

// handleStatsMessage stores a message from a node's stats subject, which carries several kinds of message. Each handler
// returns false for the other kinds.
func (n *Node) handleStatsMessage(data []byte) {
	if isCounts := n.repairs.RecordCounts(data); isCounts {
		return
	}
	if isProgress := n.recordCopyProgress(data); isProgress {
		return
	}
	n.recordAndCompareStats(data)
}

// runChecks checks the local server's health every reporting.CheckInterval and sends the results, until ctx is
// canceled. It has its own goroutine, because a server with a hung disk responds slowly.
func (n *Node) runChecks(ctx context.Context, results chan<- checkResult) {
	for {
		began := time.Now()
		check := checkResult{at: n.cfg.Now()}
		check.faults, check.err = checkServer(ctx, n.cfg.Monitor)

		// A frozen server delivers no reports from the peers, so ask the peers over HTTPS whether they are serving.
		check.peersServing = errors.Is(check.err, context.DeadlineExceeded) && !n.cfg.Conn.IsConnected() &&
			n.supervisor.peersAreServing(ctx)

		select {
		case <-ctx.Done():
			return
		case results <- check:
		}

		select {
		case <-ctx.Done():
			return
		case <-tick.NextTick(began, reporting.CheckInterval):
		}
	}
}

// wallClock returns the wall clock time, which peers compare with their own.
func wallClock(now func() time.Time) time.Time { return now().Round(0) }

// wireReport is a health report as it is published.
type wireReport struct {
	protocol.NodeReport
	repair.Report
	// Unrepaired describes, by stream, the losses in application streams that can't be repaired. Backups read it.
	Unrepaired map[string]string `json:"unrepaired,omitempty"`
	// IsUninspected means that Unrepaired may be incomplete, because the store check hasn't looked at all streams yet.
	IsUninspected bool `json:"uninspected,omitempty"`
}

// handleReport records a peer's health report.
//
// changed means that this node must re-evaluate its health, because the report differs from the previous one or the two
// clocks appear to differ. reportNow means that this node must also publish its own report at once, because detecting a
// wrong clock needs fresh reports from both sides.
func (n *Node) handleReport(data []byte) (changed, reportNow bool) {
	var wire wireReport
	if json.Unmarshal(data, &wire) != nil || wire.V != 1 || wire.Node == "" || wire.Node == n.cfg.Node {
		return false, false
	}

	report := wire.NodeReport
	p := n.peers[report.Node]
	if p == nil {
		p = &peer{}
		n.peers[report.Node] = p
	}

	// Away means out of service, Able means healthy, and Grant names the node that the peer permits to leave service.
	changed = report.Away != p.Away || report.Able != p.Able || report.Grant != p.Grant || len(report.Faults) != len(p.Faults)
	n.repairs.RecordPeerReport(report.Node, wire.Report)

	// Note when the peer came back from an outage. A restart of this node for a recovery then waits a little, so that
	// the peer's server can load its streams.
	now := n.cfg.Now()
	wasSilent := now.Sub(p.lastSeen) >= reporting.TTL // its previous report had expired
	isBackInService := p.Away && !report.Away
	if wasSilent || isBackInService {
		p.returnedAt = now
	}

	// Even a shorter gap means that one of the two nodes may have missed messages, so start a comparison of the
	// replicas.
	if now.Sub(p.lastSeen) >= outageThreshold {
		n.repairs.RecordRejoin()
	}

	p.NodeReport = report
	p.lastSeen = n.cfg.Now()

	isSkewed, hasJumped := p.updateClockOffset(n.cfg.Node, wallClock(n.cfg.Now))

	// While the clocks appear to differ, answer with a fresh report of our own if our last one is out of date: either
	// the offset has just jumped, or that report is older than half the grace period for a wrong clock.
	reportNow = isSkewed && (hasJumped || p.lastSeen.Sub(n.lastReportAt) > clockSkewGrace/2)

	n.supervisor.setAPI(report.Node, report.API)
	return changed || isSkewed, reportNow
}

// dropRemovedPeers forgets the unresponsive nodes that the operator has removed from the cluster. Otherwise a fault in
// such a node's last report would keep an alert firing forever.
func (n *Node) dropRemovedPeers(now time.Time) {
	n.mu.Lock()
	defer n.mu.Unlock()

	for name, p := range n.peers {
		isRemoved := n.members != nil && !slices.Contains(n.members, name) // members is nil while the cluster's nodes are unknown
		if isRemoved && now.Sub(p.lastSeen) >= silenceTimeout {
			delete(n.peers, name)
			delete(n.auditedStatus, name)
			delete(n.stats, name)
			n.repairs.ForgetNode(name)
		}
	}
}

// evaluateHealth decides whether this node stays in service, and applies the decision. It returns the inputs of the
// decision, and the resulting health report.
func (n *Node) evaluateHealth() (healthInput, protocol.NodeReport) {
	now := n.cfg.Now()
	n.dropRemovedPeers(now)

	input := healthInput{
		now: now, node: n.cfg.Node, operational: n.cfg.IsOperational(), faults: n.health.faults(now),
		permit:         n.decision.permit,          // the peer, if any, that we have permitted to leave service
		skewSince:      n.decision.skewSince,       // since when the peers have disagreed with our clock
		isClockTrusted: n.cfg.Clock.IsOverridden(), // the operator has turned the clock check off
	}
	for _, name := range slices.Sorted(maps.Keys(n.peers)) {
		input.peers = append(input.peers, *n.peers[name])
	}

	// A node asks to restart its server for a repair by reporting a fault. The call also notes in input if that restart
	// may begin without the peers' permission.
	restartFaults := n.restartFaults(&input)
	input.faults = append(input.faults, restartFaults...)

	decided := evaluate(input)
	n.applyDecision(now, decided)
	return input, n.newReport(input, decided)
}

// reportIfChanged calls report, unless the health report is the same as the previous one.
func (n *Node) reportIfChanged(input healthInput, report protocol.NodeReport) {
	if !reflect.DeepEqual(report, n.lastReport) {
		n.report(input, report)
	}
}

// report publishes this node's health report, updates its view of the cluster, and writes any outages and restarts to
// the audit log.
func (n *Node) report(input healthInput, report protocol.NodeReport) {
	n.lastReport = report
	n.lastReportAt = input.now

	// Add the time and the clock offsets (Ahead) only now, because they differ in every report.
	report.Time = wallClock(n.cfg.Now)
	report.Ahead = map[string]int64{}
	for name, p := range n.peers {
		if input.isFresh(*p) {
			report.Ahead[name] = p.rawClockOffset.Milliseconds()
		}
	}

	// Ask this before the losses are read, so that they can't be older than the answer.
	isUninspected := n.repairs.IsStoreUninspected(n.health.metadataCurrentSince)
	wire := wireReport{
		NodeReport: report, Report: n.repairs.Report(), Unrepaired: n.repairs.UnrepairedStreams(), IsUninspected: isUninspected,
	}
	if data, err := json.Marshal(wire); err == nil {
		_ = n.cfg.Conn.Publish(protocol.NodeSubject(n.cfg.Node), data) // without a connection the report is lost
	}

	n.updateClusterView(input, report)
	n.auditPeerChanges(input)
	n.auditRestart(report, n.cfg.Conn.ConnectedServerId)
}

// newReport returns this node's health report, without the times, so that it can be compared with the previous one.
func (n *Node) newReport(input healthInput, d decision) protocol.NodeReport {
	ready, why := n.cfg.Ready()
	report := protocol.NodeReport{
		V: 1, Node: n.cfg.Node, API: n.cfg.APIAddress, NATS: n.cfg.NATSAddress,
		Able:  input.operational && len(d.faults) == 0, // healthy, with its services running
		Away:  n.OutOfServiceReason() != "",            // out of service
		Grant: d.permit.holderIfValid(input.now),       // the peer that this node permits to leave service

		Features: []string{protocol.ReplaceMemberFeature},
	}

	if !ready {
		report.Why = why
	}
	for _, fault := range d.faults {
		report.Faults = append(report.Faults, fault.NodeFault)
	}
	return report
}

// updateClusterView stores the latest reports of all nodes, including the local one, for Cluster, Addresses and the
// repairs. It also updates the state of the links between the nodes.
func (n *Node) updateClusterView(input healthInput, local protocol.NodeReport) {
	all := append(slices.Clone(input.peers), peer{NodeReport: local, lastSeen: input.now, hasClockOffset: true})
	slices.SortFunc(all, func(a, b peer) int { return cmp.Compare(a.Node, b.Node) })

	var reports []links.Report
	var repairViews []repair.NodeStatus
	for _, p := range all {
		repairViews = append(repairViews, p.repairView(input.now))
		reports = append(reports, links.Report{Node: p.Node, Ahead: p.Ahead, IsFresh: input.isFresh(p)})
	}

	n.mu.Lock()
	n.links.Observe(reports, input.now)
	n.allNodes = all
	n.repairs.SetNodes(repairViews)
	n.addresses = formatAddresses(all)
	n.mu.Unlock()
}

// repairView returns what the repairs need to know from a node's last health report.
func (p *peer) repairView(now time.Time) repair.NodeStatus {
	return repair.NodeStatus{
		Node: p.Node, LastSeen: p.lastSeen,
		IsServing: p.Able && peerStatus(*p, now) == bus.NodeServing, // Able: its services and its server are healthy
	}
}

// peerStatus derives a node's status from its last health report and that report's age.
func peerStatus(p peer, now time.Time) bus.NodeStatus {
	switch {
	case now.Sub(p.lastSeen) >= silenceTimeout:
		return bus.NodeUnresponsive
	case p.Away: // the node has taken itself out of service
		return bus.NodeOutOfService
	case p.Why != "": // the reason why the node isn't ready
		return bus.NodeUnavailable
	}
	return bus.NodeServing
}

// statusReason explains to an operator why a node with the given status isn't serving.
func statusReason(p peer, status bus.NodeStatus) string {
	switch {
	case status == bus.NodeUnresponsive && len(p.Faults) > 0:
		return "it no longer reports; its last report says: " + p.Faults[0].What
	case status == bus.NodeUnresponsive:
		return "it does not report"
	case len(p.Faults) > 0:
		return p.Faults[0].What
	}
	return p.Why
}
