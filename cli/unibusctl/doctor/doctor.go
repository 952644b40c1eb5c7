package doctor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/nodes"
	"unibus.internal/cli/unibusctl/term"
)

const (
	// Within is the longest time that an examination needs on a healthy network.
	Within         = 15 * time.Second
	questionWithin = 3 * time.Second // limit for one request
)

// Check is the result of one check. Proves is the promise that holds if the check
// is OK, and is broken or unproven otherwise.
type Check struct {
	Status term.Severity `json:"status"`
	Node   string        `json:"node"` // "cluster" if the check concerns all nodes
	Name   string        `json:"check"`
	Found  string        `json:"found"`
	Proves string        `json:"proves"`
	Next   string        `json:"next"` // a command that helps; empty if the check is OK
}

// promises maps each kind of check to the promise that it proves. Every check
// needs an entry here.
func promises() map[string]string {
	return map[string]string{
		"nats.tls":         "clients can connect to the server, and it belongs to this cluster",
		"nats.version":     "clients cannot bypass the auth callout through a known bug",
		"deny.anonymous":   "a client without a key is refused",
		"deny.unknown":     "an unknown key is refused, and at once",
		"deny.revoked":     "a revoked user is refused",
		"allow.roomless":   "a user without rooms has an inbox and notices, and nothing else",
		"allow.room":       "a member can use the room, so the auth service answers, and uses the current records",
		"deny.beyond":      "a member can use nothing but the room",
		"room.across":      "a message reaches members on every node",
		"route.tls":        "a server cannot join the cluster without a certificate of the cluster CA",
		"cert.client":      "clients will trust the server tomorrow too",
		"cert.api":         "clients and load balancers will trust the API tomorrow too",
		"cert.route":       "the nodes will trust each other tomorrow too",
		"membership":       "the node may serve the API",
		"clock":            "signatures, leases and expiries mean the same everywhere",
		"monitor.loopback": "other machines cannot read the monitor and the admin listeners",
		"listeners":        "every client has to pass the auth callout",
		"durability":       "acknowledged writes survive a power failure",
		"config":           "the server runs the configuration on its disk",
		"callout":          "the node's auth service decides, and its records are current",
		"callouts":         "a change of access is applied everywhere before it is reported done",
		"store":            "there is a quorum, and a service can prove that its records are current",
		"bucket":           "the state survives the loss of a node",
		"connections":      "the clients of one user do not close each other's connections",
		"forwards":         "messages reach the programs outside that wait for them",
		"backup.state":     "a lost site undoes at most five minutes of access changes",
		"grants":           "nobody has access for longer than whoever granted it could give",
		"write":            "a revoke can be stored",
		"records":          "every record can be read",
		"probe":            "the checks with doctor's own users can run",
	}
}

// Options give an examination its access.
type Options struct {
	Reach     nodes.Reach      // needs the ops seed; with the sys seed doctor can also ask remote servers about themselves
	Inventory *nodes.Inventory // nil: examine only the nodes of Reach's URLs
	Node, Etc string           // compare the configuration in Etc with the one that the server of Node runs; set both or neither
	Server    string           // nats-server binary for that comparison; empty: found beside this program or on PATH
	Live      OpenLive
	Now       func() time.Time
}

// OpenLive opens the live KV with the ops seed of reach.
type OpenLive func(ctx context.Context, reach nodes.Reach) (*admin.Live, error)

// Report is the result of an examination.
type Report struct {
	Checks  []Check  // sorted by node and name
	Nodes   int      // number of examined nodes
	Unasked []string // questions that doctor could not ask, and the missing option

	Recommended []string // what a healthy cluster should also have; it does not affect Worst
}

// Worst returns the worst severity of all checks.
func (r Report) Worst() term.Severity {
	worst := term.OK
	for _, c := range r.Checks {
		worst = worst.Worse(c.Status)
	}
	return worst
}

// Bad lists the checks that are not OK, as "node check".
func (r Report) Bad() (bad []string) {
	for _, c := range r.Checks {
		if c.Status != term.OK {
			bad = append(bad, c.Node+" "+c.Name)
		}
	}
	return bad
}

// Examine checks every node and the cluster. When ctx ends, the open questions
// count as unanswered.
func Examine(ctx context.Context, o Options) Report {
	v := &examination{Options: o, unasked: map[string]bool{}}
	v.listNodes()
	v.examine(ctx)
	slices.SortStableFunc(v.found, func(x, y Check) int {
		return cmp.Or(cmp.Compare(x.Node, y.Node), cmp.Compare(x.Name, y.Name))
	})
	unasked := slices.AppendSeq([]string{}, maps.Keys(v.unasked))
	slices.Sort(unasked)
	return Report{Checks: v.found, Nodes: len(v.nodes), Unasked: unasked, Recommended: append([]string{}, v.recommended...)}
}

// examination is one run of Examine. Its methods are safe for concurrent use.
type examination struct {
	Options
	nodes   []*node
	mu      sync.Mutex
	found   []Check
	unasked map[string]bool

	recommended []string
}

// node is a node, with its known addresses.
type node struct {
	name, natsURL, apiURL string
	known                 *nodes.Node // its entry in the inventory; nil without an inventory
	info                  sys.Info    // zero until the server has answered
}

func (v *examination) add(s term.Severity, node, check, next, format string, args ...any) {
	if s == term.OK {
		next = ""
	}
	kind, _, _ := strings.Cut(check, " ") // "bucket KV_UNIBUS_users"
	v.mu.Lock()
	defer v.mu.Unlock()
	v.found = append(v.found, Check{s, node, check, term.OneLine(fmt.Sprintf(format, args...)), promises()[kind], next})
}

// test adds a check: Critical with the reason why, or OK if why is empty.
func (v *examination) test(node, check, next, ok, why string) {
	if why != "" {
		v.add(term.Critical, node, check, next, "%s", why)
		return
	}
	v.add(term.OK, node, check, "", "%s", ok)
}

// skip notes a question that doctor cannot ask, because an option is missing.
func (v *examination) skip(what string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.unasked[what] = true
}

// listNodes lists the nodes of the inventory. Without one it lists the nodes of the
// URLs.
func (v *examination) listNodes() {
	if v.Inventory != nil {
		for _, n := range v.Inventory.Nodes {
			v.nodes = append(v.nodes, &node{name: n.Name, natsURL: n.NATSURL(), apiURL: n.APIURL(), known: &n})
		}
		return
	}
	v.skip("route ports, admin listeners and monitors: give --inventory")
	for i, u := range v.Reach.NATS {
		p := &node{name: strings.TrimPrefix(u, "tls://"), natsURL: u}
		if i < len(v.Reach.API) {
			p.apiURL = v.Reach.API[i]
		}
		v.nodes = append(v.nodes, p)
	}
}

// examine runs all checks that need no probe user at once. Meanwhile it prepares
// the probe users, and then connects to every node with them.
func (v *examination) examine(ctx context.Context) {
	v.each(func(p *node) { v.checkServer(ctx, p) })
	var work sync.WaitGroup
	work.Go(func() { v.each(func(p *node) { v.inspect(ctx, p) }) })
	work.Go(func() { v.streams(ctx) })
	probes, holders := v.prepare(ctx)
	if probes != nil {
		v.callouts(holders)
		v.runProbes(ctx, probes)
	}
	work.Wait()
}

func (v *examination) each(do func(p *node)) {
	var work sync.WaitGroup
	for _, p := range v.nodes {
		work.Go(func() { do(p) })
	}
	work.Wait()
}

// streams checks the health of every stream, and writes to each, because a stream
// can look healthy and still refuse writes.
func (v *examination) streams(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, questionWithin)
	defer cancel()
	nc, err := v.Reach.DialOps(ctx)
	if err != nil {
		v.add(term.Critical, "cluster", "store", "unibusctl cluster status", "no server accepts the ops seed: %v", err)
		return
	}
	defer nc.Close()
	type write struct {
		took time.Duration
		err  error
	}
	var writes []write
	var work sync.WaitGroup
	work.Go(func() {
		writes, _ = nodes.AtOnce(stream.Names(), func(name string) (write, error) {
			began := v.Now()
			err := stream.Probe(ctx, nc, name)
			return write{v.Now().Sub(began), err}, nil
		})
	})
	reports := v.streamHealth(ctx, nc)
	work.Wait()
	for i, h := range reports {
		v.bucket(h)
		next := bus.Command("unibusctl --direct cluster repair %s --dry-run", h.Stream)
		why := ""
		if err := writes[i].err; err != nil {
			why = "takes no write: " + err.Error()
		}
		// The time shows a node that is slow as the leader, although it has no fault.
		ok := fmt.Sprintf("a record was stored by a quorum in %d ms, led by %s", writes[i].took.Milliseconds(), h.Leader)
		v.test("cluster", "write "+h.Stream, next, ok, why)
	}
}

// streamHealth returns the health of the streams. While a follower is behind, it asks
// again: on a busy stream a healthy follower is often one record behind, but not
// each time.
func (v *examination) streamHealth(ctx context.Context, nc *nats.Conn) []stream.Health {
	reports := stream.HealthOfAll(ctx, nc)
	again := time.NewTicker(250 * time.Millisecond)
	defer again.Stop()
	for tries := 0; tries < 6 && slices.ContainsFunc(reports, func(h stream.Health) bool { return h.Err == nil && h.FollowersCurrent < stream.Replicas-1 }); tries++ {
		select {
		case <-ctx.Done():
			return reports
		case <-again.C:
		}
		for i, now := range stream.HealthOfAll(ctx, nc) {
			if reports[i].FollowersCurrent < stream.Replicas-1 && now.Err == nil {
				reports[i] = now
			}
		}
	}
	return reports
}

func (v *examination) bucket(h stream.Health) {
	check, next := "bucket "+h.Stream, bus.Command("nats --context unibus-ops stream info %s", h.Stream)
	said := fmt.Sprintf("R%d, leader %s, followers current %d/%d", h.Copies(), h.Leader, h.FollowersCurrent, stream.Replicas-1)
	switch {
	case h.Err != nil:
		if e := new(bus.Error); h.Absent && errors.As(h.Err, &e) {
			next = e.Hint
		} else if bus.CodeOf(h.Err) == bus.Conflict && h.Replicas != stream.Replicas {
			next = bus.Command("nats --context unibus-ops stream edit %s --replicas %d", h.Stream, stream.Replicas)
		}
		v.add(term.Critical, "cluster", check, next, "%v", h.Err)
	case h.Leader == "":
		v.add(term.Critical, "cluster", check, next, "no leader: %s", said)
	case h.FollowersCurrent < stream.Replicas-1:
		v.add(term.Warning, "cluster", check, next, "%s", said)
	case h.Filled() >= stream.NearLimit:
		next = fmt.Sprintf("nats --context unibus-ops stream edit %s --max-bytes %dMiB", h.Stream, h.LimitBytes>>20+min(h.LimitBytes>>20/4, 96)) // the smallest account then keeps space for a revoke
		v.add(term.Warning, "cluster", check, next, "filled to %.0f %%; at 80 %% members can change nothing in it", 100*h.Filled())
	default:
		v.add(term.OK, "cluster", check, "", "%s, defined as it must be", said)
	}
}

// natsOptions returns the options of every connection: one attempt, to one
// server.
func (v *examination) natsOptions(more ...nats.Option) []nats.Option {
	trust, _ := sys.Trust(v.Reach.CA) // the caller has read this file before
	return append([]nats.Option{
		nats.Secure(trust), nats.NoReconnect(), nats.Timeout(questionWithin), nats.Name("unibus doctor"), nats.IgnoreDiscoveredServers(),
		nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}),
	}, more...)
}
