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
	"unibus.internal/services/membership/internal/storecheck"
)

// silentAfter is the time without a report after which a node is called silent. A
// restart of its membership service takes less.
const silentAfter = 12 * time.Second

// Config configures a Node.
type Config struct {
	Node    string
	Conn    *nats.Conn // account CTRL
	Rooms   *nats.Conn // account BUS
	Monitor *sys.Monitor
	Server  []string                       // command for the own nats-server, to which "stop" or "start" is appended; nil: none
	API     string                         // host:port under which the other nodes reach the API of this one
	Roots   func() (*x509.CertPool, error) // CAs of the other nodes' APIs
	Able    func() bool                    // reports whether the services of this node run and are connected
	Ready   func() (bool, string)          // reports whether the node may serve, and else the reason
	Expires func() time.Time               // end of the API certificate
	Closed  func(stream string) bool       // reports whether a stream is that of an archived room, which is as large as its content
	Record  func(e bus.AuditEntry)         // writes to the audit; must not block
	Changed func(away string)              // called when Away changes

	// StoreReport is the file in which the background check of the store reports; "": there is no such check.
	StoreReport string

	// Released waits until no service of this node has a lease. Only then is the server
	// stopped, because the services could not release their leases without it.
	Released func(context.Context) error

	Log *slog.Logger
	Now func() time.Time
}

// Node judges the health of this node while Run runs. It is safe for concurrent use.
type Node struct {
	cfg Config

	// Only Run uses the following fields.
	health     health
	peers      map[string]*peer
	verdict    verdict
	sent       bus.NodeReport
	sentAt     time.Time
	recorded   map[string]bus.NodeStatus // status of the other nodes in the audit
	supervisor *supervisor
	stuck      time.Time            // since when this node is faulty and may not leave
	restarted  map[string]time.Time // by stream: Since of the notice for which the server was restarted

	mu       sync.Mutex
	away     string // why the node has left service; "" while it serves
	stays    string // the node's fault, and why it serves in spite of it
	shown    []peer // all nodes, this one included
	measured map[string]*measured
	members  []string // nodes of the cluster, while one is silent; nil: unknown

	differences []replica.Difference // between the replicas of all nodes, at the last measurement
	store       storecheck.Report
	records     []replica.Report // the newest counts of the users' records
}

// measured holds the newest measurements of a node.
type measured struct {
	measures
	heard   time.Time
	reports []replica.Report
}

// New prepares a Node.
func New(cfg Config) *Node {
	return &Node{
		cfg: cfg, health: health{node: cfg.Node}, peers: map[string]*peer{}, recorded: map[string]bus.NodeStatus{}, measured: map[string]*measured{},
		supervisor: newSupervisor(cfg), restarted: map[string]time.Time{},
	}
}

// Away returns the reason why this node has left service, or "".
func (n *Node) Away() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.away
}

// Stays returns the fault of this node and the reason why it still serves. It returns
// "" if the node is healthy or has left service.
func (n *Node) Stays() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.stays
}

// checkResult is the result of one check of the own server.
type checkResult struct {
	at      time.Time // time of the request
	faults  []sys.StoreFault
	err     error
	covered bool // see health
}

// Run checks and reports until ctx ends.
func (n *Node) Run(ctx context.Context) {
	reports, states := make(chan *nats.Msg, 256), make(chan *nats.Msg, 64)
	for subject, to := range map[string]chan *nats.Msg{bus.NodeSubjects: reports, bus.NodeSubject("*") + measuresSuffix: states} {
		sub, err := n.cfg.Conn.ChanSubscribe(subject, to)
		if err != nil {
			n.cfg.Log.Error("this node does not check its own health", "err", err)
			return
		}
		defer func() { _ = sub.Unsubscribe() }()
	}
	var beside sync.WaitGroup
	defer beside.Wait()
	checks, dispute := make(chan checkResult), time.NewTimer(disputeFor)
	defer dispute.Stop()
	beside.Go(func() { n.check(ctx, checks) })
	beside.Go(func() { n.measure(ctx) })
	beside.Go(func() { n.supervisor.run(ctx) })
	beside.Go(func() { n.watchStore(ctx) })
	beside.Go(func() { n.countRecords(ctx) })
	for {
		if open := n.cfg.Now().Sub(n.verdict.disputed); open < disputeFor {
			dispute.Reset(disputeFor - open)
		}
		select {
		case <-ctx.Done():
			return
		case s := <-checks:
			n.health.observe(s.at, s.faults, s.err)
			n.health.covered = s.covered
			n.judge(true)
		case m := <-reports:
			if news, differ := n.receive(m.Data); news || differ {
				n.judge(differ)
			}
		case <-dispute.C:
			n.judge(false)
		case m := <-states:
			n.health.lacks = n.note(m.Data)
		}
	}
}

// check asks the own server for its state every two seconds. It has its own
// goroutine, because a server whose disk hangs delays its answer.
func (n *Node) check(ctx context.Context, to chan<- checkResult) {
	for {
		began := time.Now()
		s := checkResult{at: n.cfg.Now()}
		s.faults, s.err = check(ctx, n.cfg.Monitor)
		s.covered = errors.Is(s.err, context.DeadlineExceeded) && !n.cfg.Conn.IsConnected() && n.supervisor.othersServe(ctx)
		select {
		case <-ctx.Done():
			return
		case to <- s:
		}
		select {
		case <-ctx.Done():
			return
		case <-bus.NextBeat(began, checkEvery):
		}
	}
}

// wall returns the wall clock, which the other nodes judge.
func wall(now func() time.Time) time.Time { return now().Round(0) }

// receive processes the report of another node. news is true if the report differs from
// the previous one, or if the two clocks seem to differ: this node must judge again.
// differ is true if this node must also report at once, because clockFault needs new
// reports of both.
func (n *Node) receive(data []byte) (news, differ bool) {
	var r bus.NodeReport
	if json.Unmarshal(data, &r) != nil || r.V != 1 || r.Node == "" || r.Node == n.cfg.Node {
		return false, false
	}
	p := n.peers[r.Node]
	if p == nil {
		p = &peer{}
		n.peers[r.Node] = p
	}
	news = r.Away != p.Away || r.Able != p.Able || r.Grant != p.Grant || len(r.Faults) != len(p.Faults)
	before := p.offset
	p.NodeReport, p.heard, p.offset = r, n.cfg.Now(), r.Time.Sub(wall(n.cfg.Now))
	seen := max(p.offset.Abs(), (time.Duration(r.Ahead[n.cfg.Node]) * time.Millisecond).Abs())
	apart := seen > stream.ClockTolerance
	jumped := (p.offset - before).Abs() > stream.ClockTolerance // our last report does not say so yet
	differ = apart && (jumped || p.heard.Sub(n.sentAt) > disputeFor/2)
	// The delay of a report makes the sender's clock look behind, for both nodes
	// alike. Half the difference of the two views cancels the delay.
	if theirs, ok := r.Ahead[n.cfg.Node]; ok {
		p.ahead, p.timed = (p.offset-time.Duration(theirs)*time.Millisecond)/2, true
	}
	n.supervisor.setAPI(r.Node, r.API)
	return news || apart, differ
}

// forget drops the silent nodes that the operator has removed from the cluster. Their
// last report could contain a fault, and the alert about it would never end.
func (n *Node) forget(now time.Time) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for name, p := range n.peers {
		if n.members != nil && now.Sub(p.heard) >= silentAfter && !slices.Contains(n.members, name) {
			delete(n.peers, name)
			delete(n.recorded, name)
			delete(n.measured, name)
		}
	}
}

// judge decides whether this node serves. It publishes a report if one is due or if
// the decision has changed.
func (n *Node) judge(due bool) {
	now := n.cfg.Now()
	n.forget(now)
	f := facts{
		now: now, node: n.cfg.Node, able: n.cfg.Able(), faults: n.health.faults(now), grant: n.verdict.grant, disputed: n.verdict.disputed,
	}
	for _, name := range slices.Sorted(maps.Keys(n.peers)) {
		f.peers = append(f.peers, *n.peers[name])
	}
	f.faults = append(f.faults, n.restartFault(f)...)
	v := judge(f)
	n.apply(now, v)
	ready, why := n.cfg.Ready()
	r := bus.NodeReport{V: 1, Node: n.cfg.Node, Able: f.able && len(v.faults) == 0, Away: n.Away() != "", Grant: v.grant.holder(now), API: n.cfg.API}
	if !ready {
		r.Why = why
	}
	for _, fault := range v.faults {
		r.Faults = append(r.Faults, fault.NodeFault)
	}
	if !due && reflect.DeepEqual(r, n.sent) {
		return
	}
	n.sent, n.sentAt = r, now
	r.Time, r.Ahead = wall(n.cfg.Now), map[string]int64{}
	for name, p := range n.peers {
		if f.fresh(*p) {
			r.Ahead[name] = p.offset.Milliseconds()
		}
	}
	if data, err := json.Marshal(r); err == nil {
		_ = n.cfg.Conn.Publish(bus.NodeSubject(n.cfg.Node), data) // without a connection the report is lost
	}
	n.show(f, r)
}

// apply puts a verdict into effect.
func (n *Node) apply(now time.Time, v verdict) {
	n.verdict = v
	why := n.supervisor.decide(v, &n.health)
	if v.away {
		why = v.faults[0].What
	}
	stays := ""
	if v.stays == "" || why != "" {
		n.stuck = time.Time{}
	} else if n.stuck.IsZero() {
		n.stuck = now
	} else if now.Sub(n.stuck) >= freshFor { // the others need this time to agree
		stays = v.faults[0].What + "; it stays in service: " + v.stays
	}
	n.mu.Lock()
	before := [2]string{n.away, n.stays}
	n.away, n.stays = why, stays
	n.mu.Unlock()
	if stays != "" && before[1] == "" {
		n.cfg.Log.Error("this node is faulty but stays in service", "fault", v.faults[0].What, "because", v.stays)
	}
	switch {
	case why != "" && before[0] == "":
		n.cfg.Log.Error("this node leaves service", "fault", why)
	case why == "" && before[0] != "":
		n.cfg.Log.Info("this node may serve again")
	default:
		return
	}
	n.cfg.Changed(why)
}

// show stores the result of Cluster, and writes to the audit which nodes have failed
// or recovered.
func (n *Node) show(f facts, own bus.NodeReport) {
	all := append(slices.Clone(f.peers), peer{NodeReport: own, heard: f.now, timed: true})
	slices.SortFunc(all, func(a, b peer) int { return cmp.Compare(a.Node, b.Node) })
	n.mu.Lock()
	n.shown = all
	n.mu.Unlock()
	first := n.cfg.Node // only one node writes: the first working one by name
	for _, p := range f.peers {
		if p.Able && f.fresh(p) {
			first = min(first, p.Node)
		}
	}
	for _, p := range f.peers {
		was, status := n.recorded[p.Node], statusOf(p, f.now)
		failed := status == bus.NodeAway || status == bus.NodeSilent
		if status == bus.NodeUnavailable || failed == (was != "") {
			continue // a node that is not ready may just be starting
		}
		e := bus.AuditEntry{Kind: bus.AuditNode, Action: "node.back", Result: "ok", Detail: p.Node + " serves again"}
		if delete(n.recorded, p.Node); failed {
			n.recorded[p.Node] = status
			e.Action, e.Result, e.Detail = "node.failed", "failed", p.Node+": "+whyOf(p, status)
		}
		if first == n.cfg.Node && f.able {
			n.cfg.Record(e)
		}
	}
}

func statusOf(p peer, now time.Time) bus.NodeStatus {
	switch {
	case now.Sub(p.heard) >= silentAfter:
		return bus.NodeSilent
	case p.Away:
		return bus.NodeAway
	case p.Why != "":
		return bus.NodeUnavailable
	}
	return bus.NodeServes
}

func whyOf(p peer, status bus.NodeStatus) string {
	switch {
	case status == bus.NodeSilent && len(p.Faults) > 0:
		return "it no longer reports; its last report says: " + p.Faults[0].What
	case status == bus.NodeSilent:
		return "it does not report"
	case len(p.Faults) > 0:
		return p.Faults[0].What
	}
	return p.Why
}
