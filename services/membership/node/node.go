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
	"unibus.internal/bus/replica"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/services/membership/internal/queues"
	"unibus.internal/services/membership/internal/storecheck"
	"unibus.internal/services/membership/internal/traffic"
)

// silenceTimeout is the time without a report after which a node is called silent. A
// restart of its membership service takes less.
const silenceTimeout = 12 * time.Second

// Config configures a Node.
type Config struct {
	Node    string
	Conn    *nats.Conn // connection to account CTRL
	Rooms   *nats.Conn // connection to account BUS
	Monitor *sys.Monitor
	// ServerCommand is the command that controls the local nats-server; "stop" or "start" is appended as the last
	// argument. If it is nil, the node never stops or starts the server.
	ServerCommand []string
	APIAddress    string                         // host:port under which the other nodes reach the API of this one
	NATSAddress   string                         // host:port under which clients reach the nats-server of this node
	Roots         func() (*x509.CertPool, error) // CAs of the other nodes' APIs
	IsOperational func() bool                    // reports whether the services of this node run and are connected
	Ready         func() (bool, string)          // reports whether the node may serve, and else the reason
	CertExpiry    func() time.Time               // returns the expiry of the API certificate
	// IsArchived reports whether a stream belongs to an archived room. Such a stream always looks full, because its
	// size limit is set to its size.
	IsArchived      func(stream string) bool
	Audit           func(e bus.AuditEntry) // writes to the audit log; must not block
	OnServiceChange func(away string)      // called when OutOfServiceReason changes

	// StoreReport is the path of the report file written by the background check for damaged JetStream files. It is
	// empty if no such check runs.
	StoreReport string

	// CheckSkips protects the consumers of a room from a damaged replica: see queues.Service.CheckSkips.
	CheckSkips func(context.Context, *queues.Damage) (done bool)

	// WaitReleased waits until no service of this node has a lease. Only then is the server
	// stopped, because the services could not release their leases without it.
	WaitReleased func(context.Context) error

	Log *slog.Logger
	Now func() time.Time
}

// Node evaluates the health of this node while Run runs. It is safe for concurrent use.
type Node struct {
	cfg       Config
	meter     *traffic.Meter
	reportDue chan struct{} // makes Run evaluate and report at once

	// Only Run uses the following fields.
	health        serverHealth
	peers         map[string]*peer
	decision      decision
	lastReport    bus.NodeReport
	lastReportAt  time.Time
	auditedStatus map[string]bus.NodeStatus // the status of each peer that was last written to the audit log
	supervisor    *supervisor
	blockedSince  time.Time // since when this node is faulty and may not leave
	restartedFor  map[restartReason]time.Time

	recoveryRequestedAt time.Time // since when this node wants to restart without a permit

	mu           sync.Mutex
	outOfService string // why the node has left service; "" while it serves
	degraded     string // the node's fault, and why it serves in spite of it
	addresses    string // see Addresses
	allNodes     []peer // all nodes, this one included
	stats        map[string]*peerStats
	members      []string // names of the cluster's nodes, fetched while one is unresponsive; nil if unknown

	differences  []replica.Difference // differences between the replicas of all nodes, at the last measurement
	storeReport  storecheck.Report
	recordCounts []replica.Report // the newest counts of the users' records
	recovery     recovery
}

// peerStats holds the newest measurements of a node.
type peerStats struct {
	nodeStats
	lastSeen time.Time
	reports  []replica.Report
}

// New prepares a Node.
func New(cfg Config) *Node {
	return &Node{
		meter: traffic.NewMeter(cfg.Monitor),
		cfg:   cfg, health: serverHealth{node: cfg.Node}, peers: map[string]*peer{},
		auditedStatus: map[string]bus.NodeStatus{}, stats: map[string]*peerStats{},
		supervisor: newSupervisor(cfg), restartedFor: map[restartReason]time.Time{},
		recovery: newRecovery(cfg), reportDue: make(chan struct{}, 1),
	}
}

// OutOfServiceReason returns the reason why this node has left service, or "".
func (n *Node) OutOfServiceReason() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.outOfService
}

// DegradedReason returns the fault of this node and the reason why it still serves. It returns
// "" if the node is healthy or has left service.
func (n *Node) DegradedReason() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.degraded
}

// checkResult is the result of one check of the local server.
type checkResult struct {
	at           time.Time // time of the request
	faults       []sys.StoreFault
	err          error
	peersServing bool // two other nodes serve: see serverHealth.peersServing
}

// Run checks and reports until ctx ends.
func (n *Node) Run(ctx context.Context) {
	reports := make(chan *nats.Msg, 256)
	statsMsgs := make(chan *nats.Msg, 64)
	for subject, to := range map[string]chan *nats.Msg{
		bus.NodeSubjects: reports,
		bus.NodeSubject("*") + statsSubjectSuffix: statsMsgs,
	} {
		sub, err := n.cfg.Conn.ChanSubscribe(subject, to)
		if err != nil {
			n.cfg.Log.Error("this node does not check its own health", "err", err)
			return
		}
		defer func() { _ = sub.Unsubscribe() }()
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	checks := make(chan checkResult)
	dispute := time.NewTimer(clockSkewGrace)
	defer dispute.Stop()
	wg.Go(func() { n.runChecks(ctx, checks) })
	wg.Go(func() { n.publishStats(ctx) })
	wg.Go(func() { n.supervisor.run(ctx) })
	wg.Go(func() { n.watchStore(ctx) })
	wg.Go(func() { n.protectConsumers(ctx) })
	wg.Go(func() { n.countRecords(ctx) })
	for {
		if open := n.cfg.Now().Sub(n.decision.skewSince); open < clockSkewGrace {
			dispute.Reset(clockSkewGrace - open)
		}
		select {
		case <-ctx.Done():
			return
		case s := <-checks:
			n.health.observe(s.at, s.faults, s.err)
			n.health.peersServing = s.peersServing
			n.noteStalled(monitoredAccount, s.faults)
			n.evaluateAndReport(true)
		case m := <-reports:
			if news, differ := n.handleReport(m.Data); news || differ {
				n.evaluateAndReport(differ)
			}
		case <-n.reportDue:
			n.evaluateAndReport(true)
		case <-dispute.C:
			n.evaluateAndReport(false)
		case m := <-statsMsgs:
			n.health.unknownStreams = n.recordPeerStats(m.Data)
		}
	}
}

// runChecks asks the local server for its state every two seconds. It has its own goroutine, because a
// server whose disk hangs delays its response.
func (n *Node) runChecks(ctx context.Context, to chan<- checkResult) {
	for {
		began := time.Now()
		s := checkResult{at: n.cfg.Now()}
		s.faults, s.err = checkServer(ctx, n.cfg.Monitor)
		s.peersServing = errors.Is(s.err, context.DeadlineExceeded) && !n.cfg.Conn.IsConnected() &&
			n.supervisor.peersAreServing(ctx)
		select {
		case <-ctx.Done():
			return
		case to <- s:
		}
		select {
		case <-ctx.Done():
			return
		case <-bus.NextTick(began, checkInterval):
		}
	}
}

// wallClock returns the wall clock time, which peers compare with their own.
func wallClock(now func() time.Time) time.Time { return now().Round(0) }

// handleReport records a peer's health report. changed means that this node must re-evaluate its health, because the
// report differs from the previous one or the two clocks appear to differ. reportNow means that this node must also
// publish its own report at once, because detecting a wrong clock needs fresh reports from both sides.
func (n *Node) handleReport(data []byte) (changed, reportNow bool) {
	var wire wireReport
	if json.Unmarshal(data, &wire) != nil || wire.V != 1 || wire.Node == "" || wire.Node == n.cfg.Node {
		return false, false
	}
	r := wire.NodeReport
	p := n.peers[r.Node]
	if p == nil {
		p = &peer{}
		n.peers[r.Node] = p
	}
	changed = r.Away != p.Away || r.Able != p.Able || r.Grant != p.Grant || len(r.Faults) != len(p.Faults)
	n.setPeerCopies(r.Node, wire.copyReport)
	if now := n.cfg.Now(); now.Sub(p.lastSeen) >= reportTTL || (p.Away && !r.Away) {
		p.returnedAt = now
	}
	before := p.rawClockOffset
	p.NodeReport = r
	p.lastSeen = n.cfg.Now()
	p.rawClockOffset = r.Time.Sub(wallClock(n.cfg.Now))
	seen := max(p.rawClockOffset.Abs(), (time.Duration(r.Ahead[n.cfg.Node]) * time.Millisecond).Abs())
	apart := seen > stream.ClockTolerance
	jumped := (p.rawClockOffset - before).Abs() > stream.ClockTolerance // our last report does not say so yet
	reportNow = apart && (jumped || p.lastSeen.Sub(n.lastReportAt) > clockSkewGrace/2)
	// The delay of a report makes the sender's clock look behind, for both nodes
	// alike. Half the difference of the two views cancels the delay.
	if theirs, ok := r.Ahead[n.cfg.Node]; ok {
		p.clockOffset = (p.rawClockOffset - time.Duration(theirs)*time.Millisecond) / 2
		p.hasClockOffset = true
	}
	n.supervisor.setAPI(r.Node, r.API)
	return changed || apart, reportNow
}

// dropRemovedPeers forgets the unresponsive nodes that the operator has removed from the cluster. Otherwise a fault in
// such a node's last report would keep an alert firing forever.
func (n *Node) dropRemovedPeers(now time.Time) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for name, p := range n.peers {
		if n.members != nil && now.Sub(p.lastSeen) >= silenceTimeout && !slices.Contains(n.members, name) {
			delete(n.peers, name)
			delete(n.auditedStatus, name)
			delete(n.stats, name)
		}
	}
}

// evaluateAndReport decides whether this node stays in service, and applies the decision. It publishes a health report
// if due is true or the report has changed.
func (n *Node) evaluateAndReport(due bool) {
	now := n.cfg.Now()
	n.dropRemovedPeers(now)
	f := healthInput{
		now: now, node: n.cfg.Node, operational: n.cfg.IsOperational(), faults: n.health.faults(now),
		permit: n.decision.permit, skewSince: n.decision.skewSince,
	}
	for _, name := range slices.Sorted(maps.Keys(n.peers)) {
		f.peers = append(f.peers, *n.peers[name])
	}
	restart := n.restartFaults(&f)
	f.faults = append(f.faults, restart...)
	v := evaluate(f)
	n.applyDecision(now, v)
	ready, why := n.cfg.Ready()
	r := bus.NodeReport{V: 1, Node: n.cfg.Node, Able: f.operational &&
		len(v.faults) == 0, Away: n.OutOfServiceReason() != "", Grant: v.permit.holder(now), API: n.cfg.APIAddress}
	r.NATS = n.cfg.NATSAddress
	if !ready {
		r.Why = why
	}
	for _, fault := range v.faults {
		r.Faults = append(r.Faults, fault.NodeFault)
	}
	if !due && reflect.DeepEqual(r, n.lastReport) {
		return
	}
	n.lastReport = r
	n.lastReportAt = now
	r.Time = wallClock(n.cfg.Now)
	r.Ahead = map[string]int64{}
	for name, p := range n.peers {
		if f.isFresh(*p) {
			r.Ahead[name] = p.rawClockOffset.Milliseconds()
		}
	}
	if data, err := json.Marshal(wireReport{r, n.ownCopies()}); err == nil {
		_ = n.cfg.Conn.Publish(bus.NodeSubject(n.cfg.Node), data) // without a connection the report is lost
	}
	n.updateClusterView(f, r)
}

// applyDecision takes this node out of service, or back into it, as v requires. It stops or starts the nats-server if
// necessary, and logs the transition.
func (n *Node) applyDecision(now time.Time, v decision) {
	n.decision = v
	why := n.supervisor.decide(v, &n.health)
	if v.outOfService {
		why = v.faults[0].What
	}
	stays := ""
	if v.stayReason == "" || why != "" {
		n.blockedSince = time.Time{}
	} else if n.blockedSince.IsZero() {
		n.blockedSince = now
	} else if now.Sub(n.blockedSince) >= reportTTL { // the others need this time to agree
		stays = v.faults[0].What + "; it stays in service: " + v.stayReason
	}
	n.mu.Lock()
	before := [2]string{n.outOfService, n.degraded}
	n.outOfService = why
	n.degraded = stays
	n.mu.Unlock()
	if stays != "" && before[1] == "" {
		n.cfg.Log.Error("this node is faulty but stays in service", "fault", v.faults[0].What, "because", v.stayReason)
	}
	switch {
	case why != "" && before[0] == "":
		n.cfg.Log.Error("this node leaves service", "fault", why)
	case why == "" && before[0] != "":
		n.cfg.Log.Info("this node may serve again")
	default:
		return
	}
	n.cfg.OnServiceChange(why)
}

// updateClusterView stores the node list for Cluster, and writes node failures and recoveries to the audit
// log.
func (n *Node) updateClusterView(f healthInput, own bus.NodeReport) {
	all := append(slices.Clone(f.peers), peer{NodeReport: own, lastSeen: f.now, hasClockOffset: true})
	slices.SortFunc(all, func(a, b peer) int { return cmp.Compare(a.Node, b.Node) })
	n.mu.Lock()
	n.allNodes = all
	n.addresses = formatAddresses(all)
	n.mu.Unlock()
	first := n.cfg.Node // only one node writes: the first working one by name
	for _, p := range f.peers {
		if p.Able && f.isFresh(p) {
			first = min(first, p.Node)
		}
	}
	for _, p := range f.peers {
		was := n.auditedStatus[p.Node]
		status := peerStatus(p, f.now)
		failed := status == bus.NodeOutOfService || status == bus.NodeUnresponsive
		if status == bus.NodeUnavailable || failed == (was != "") {
			continue // a node that is not ready may just be starting
		}
		e := bus.AuditEntry{Kind: bus.AuditNode, Action: "node.back", Result: "ok", Detail: p.Node + " serves again"}
		if delete(n.auditedStatus, p.Node); failed {
			n.auditedStatus[p.Node] = status
			e.Action = "node.failed"
			e.Result = "failed"
			e.Detail = p.Node + ": " + statusReason(p, status)
		}
		if first == n.cfg.Node && f.operational {
			n.cfg.Audit(e)
		}
	}
}

func peerStatus(p peer, now time.Time) bus.NodeStatus {
	switch {
	case now.Sub(p.lastSeen) >= silenceTimeout:
		return bus.NodeUnresponsive
	case p.Away:
		return bus.NodeOutOfService
	case p.Why != "":
		return bus.NodeUnavailable
	}
	return bus.NodeServing
}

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
