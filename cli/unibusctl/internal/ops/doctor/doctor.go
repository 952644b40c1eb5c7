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
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/natsinfo"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/health/probe"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/wording"
)

const (
	// Timeout is the time limit for all checks. It allows for a first run over a slow link, which creates the test
	// users.
	Timeout        = 40 * time.Second
	requestTimeout = 3 * time.Second // limit for one request on a fast network
)

// Check is the result of one health check. Guarantee describes what an OK status proves; any other status means that the
// guarantee is broken or unconfirmed.
type Check struct {
	Status    diag.Severity `json:"status"`
	Node      string        `json:"node" doc:"The node that was checked, or the word cluster."`
	Name      string        `json:"check"`
	Detail    string        `json:"found"`
	Guarantee string        `json:"proves" doc:"The guarantee that the check tests."`
	Hint      string        `json:"next" doc:"A command that helps to fix the problem."`
	TimedOut  bool          `json:"timed_out,omitempty"`
	IsSilent  bool          `json:"-"` // the node's NATS server or API didn't respond
}

// guaranteesByCheck maps each kind of check to the guarantee that it verifies. Every check needs an entry here.
func guaranteesByCheck() map[string]string {
	return map[string]string{
		"nats.tls":         "clients can connect to the server, and it belongs to this cluster",
		"nats.version":     "clients cannot bypass the auth callout through a known bug",
		"deny.anonymous":   "a client without a key is refused",
		"deny.unknown":     "an unknown key is refused, and at once",
		"deny.revoked":     "a revoked user is refused",
		"allow.roomless":   "a user without rooms has an inbox and notices, and nothing else",
		"allow.room":       "a member can use the room, so the auth service answers, and uses the current records",
		"deny.beyond":      "a member can use nothing but the room",
		"gateway":          "users can use JetStream and requests on this node, and it can store messages",
		"room.across":      "a message reaches members on every node",
		"websocket":        "the same rights hold over WebSocket, where only users can log in",
		"route.tls":        "a server cannot join the cluster without a certificate of the cluster CA",
		"ports":            "no firewall keeps you or the other nodes from the node",
		"pacing":           "the node can slow down new connections during a reconnect storm",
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
		"backup.full":      "a recent backup has all messages",
		"backup.state":     "a lost site undoes at most five minutes of access changes",
		"backup.apart":     "a backup of the streams with one replica survives the loss of their node",
		"replicas":         "the account's streams survive the loss of a disk, unless it accepts that risk",
		"grants":           "nobody has access for longer than whoever granted it could give",
		"write":            "a revoke can be stored",
		"records":          "every record can be read",
		"probe":            "the checks with doctor's own users can run",
	}
}

// Options holds the addresses and credentials that the checks use.
type Options struct {
	Reach     nodes.Reach          // needs the ops seed; with the sys seed doctor can also ask remote servers about themselves
	Inventory *inventory.Inventory // nil: examine only the nodes of Reach's URLs
	Node, Etc string               // compare the configuration in Etc with the one that the server of Node runs; set both or neither
	Server    string               // nats-server binary for that comparison; empty: found beside this program or on PATH
	Live      OpenLiveFunc
	Now       func() time.Time

	Access remote.Access // ssh access, for route ports that this host can't reach directly
	// MaySkipRoutes skips a route port that can't be reached without ssh, instead of failing its checks. It is for
	// callers whose user didn't ask for these checks.
	MaySkipRoutes bool
	ChecksPorts   bool // also try the ports between the nodes and check connection pacing, which needs ssh

	Backups func(context.Context) *bus.BackupStatus // it and its result may be nil
}

// OpenLiveFunc opens the control-plane state directly over NATS, authenticating with the operator's key in reach.OpsSeed.
type OpenLiveFunc func(ctx context.Context, reach nodes.Reach) (*admin.Live, error)

// Report is the result of all checks.
type Report struct {
	Checks  []Check  // sorted by node and name
	Nodes   int      // number of examined nodes
	Skipped []string // checks that were skipped, each with the option that it needs
	// MissingFlags maps each entry of Skipped to the flag that would let the check run, or to "".
	MissingFlags map[string]string

	Recommended []string // what a healthy cluster should also have; it does not affect Worst

	Health []nodes.Health // the nodes' responses at /healthz
}

// Worst returns the worst severity of all checks.
func (r Report) Worst() diag.Severity {
	worst := diag.OK
	for _, c := range r.Checks {
		worst = worst.Worse(c.Status)
	}
	return worst
}

// Failed lists the checks that are not OK, as "node check".
func (r Report) Failed() (bad []string) {
	for _, c := range r.Checks {
		if c.Status != diag.OK {
			bad = append(bad, c.Node+" "+c.Name)
		}
	}
	return bad
}

// Run checks every node and the cluster. Checks that are still pending when ctx is canceled are reported as unknown.
func Run(ctx context.Context, o Options) Report {
	c := &checker{Options: o, skipped: map[string]string{}, isOutOfTime: func() bool { return nodes.IsDoneOrExpired(ctx) }}
	c.listNodes()
	c.runChecks(ctx)

	slices.SortStableFunc(c.checks, func(x, y Check) int {
		return cmp.Or(cmp.Compare(x.Node, y.Node), cmp.Compare(x.Name, y.Name))
	})

	// c.skipped maps each skipped check to the flag that would enable it, if there is one.
	skipped := slices.AppendSeq([]string{}, maps.Keys(c.skipped))
	slices.Sort(skipped)
	return Report{
		Checks: c.checks, Nodes: len(c.nodes), Skipped: skipped, MissingFlags: c.skipped,
		Health: c.health, Recommended: append([]string{}, c.recommendations...),
	}
}

// checker holds the state of one run of all checks. Its methods are safe for concurrent use.
type checker struct {
	Options
	isOutOfTime func() bool
	roundTrip   atomic.Int64 // to the nearest server, in nanoseconds; 0 until one has answered
	connections atomic.Int64 // on the servers that have reported their state

	nodes   []*targetNode
	mu      sync.Mutex
	checks  []Check
	skipped map[string]string // see Report.MissingFlags
	health  []nodes.Health

	recommendations []string
}

// targetNode is a node, with its known addresses.
type targetNode struct {
	name, natsURL, apiURL string
	inventoryEntry        *inventory.Node // its entry in the inventory; nil without an inventory
	info                  natsinfo.Info   // zero until the server has responded
	offersWebSocket       chan bool       // gets one value, from checkAPI
}

// addCheck records the result of a check. hint is dropped if the check is OK.
func (c *checker) addCheck(severity diag.Severity, node, check, hint, format string, args ...any) {
	if severity == diag.OK {
		hint = ""
	}
	c.add(Check{Status: severity, Node: node, Name: check, Detail: fmt.Sprintf(format, args...), Hint: hint})
}

// add records a check, after filling in its guarantee and reducing its detail to one line.
func (c *checker) add(check Check) {
	kind, _, _ := strings.Cut(check.Name, " ") // a name can have an argument, as in "bucket KV_UNIBUS_users"
	check.Guarantee = guaranteesByCheck()[kind]
	check.Detail = wording.OneLine(check.Detail)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.checks = append(c.checks, check)
}

// addPassOrFail records a check as OK, with okDetail, if problem is empty. Otherwise, it records it as Critical, with
// problem and hint.
func (c *checker) addPassOrFail(node, check, hint, okDetail, problem string) {
	if problem != "" {
		c.addCheck(diag.Critical, node, check, hint, "%s", problem)
		return
	}
	c.addCheck(diag.OK, node, check, "", "%s", okDetail)
}

// addMissingFlag records a check that was skipped, but would run with one more flag.
func (c *checker) addMissingFlag(what, flag string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.skipped[what+": give "+flag] = flag
}

// addSkipped records a check that cannot run.
func (c *checker) addSkipped(what string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.skipped[what] = ""
}

// listNodes collects the nodes to check from the inventory, or else from the configured URLs.
func (c *checker) listNodes() {
	if c.Inventory != nil {
		for _, entry := range c.Inventory.Nodes {
			c.nodes = append(c.nodes, &targetNode{name: entry.Name, natsURL: entry.NATSURL(), apiURL: entry.APIURL(), inventoryEntry: &entry})
		}
		return
	}

	// Without an inventory, these checks are skipped. Record which flag would enable them.
	c.addMissingFlag("route ports, admin listeners and monitors", "--inventory")
	for i, u := range c.Reach.NATS {
		n := &targetNode{name: strings.TrimPrefix(u, "tls://"), natsURL: u}
		if i < len(c.Reach.API) {
			n.apiURL = c.Reach.API[i]
		}
		c.nodes = append(c.nodes, n)
	}
}

// runChecks runs all of doctor's checks, and returns when they are done. They run concurrently, in three groups, by
// what they need:
//   - only the network;
//   - a connection to the cluster's records of users and rooms (live), which needs a quorum;
//   - doctor's own test users (probes), which it registers through that connection.
func (c *checker) runChecks(ctx context.Context) {
	var allChecks sync.WaitGroup
	defer allChecks.Wait()

	// Group 1. The first round asks each server for its name, which later checks wait for through serversIdentified.
	serversIdentified := make(chan struct{})
	allChecks.Go(func() {
		c.forEachNode(func(n *targetNode) {
			c.checkServer(ctx, n)
			n.offersWebSocket = make(chan bool, 1) // passes a result from checkNode to runProbes
		})
		close(serversIdentified)
		c.forEachNode(func(n *targetNode) { c.checkNode(ctx, n) })
		c.checkPacing(ctx)
	})
	allChecks.Go(func() { c.checkStreams(ctx) })
	allChecks.Go(func() { c.checkPorts(ctx) })

	// Group 2. Derive the test users' keys, and connect.
	probes, err := deriveTestUsers(c.Reach.OpsSeed)
	if err != nil {
		c.addCheck(diag.Unknown, "cluster", "probe", "unibusctl env", "no probe: %v", err)
		return
	}
	live, err := c.Live(ctx, c.Reach)
	if err != nil {
		hint := nodes.StatusCommand

		// A slow quorum looks like a missing one, so suggest a longer timeout. For a timeout error, addError adds that
		// advice itself.
		if bus.CodeOf(err) == bus.Unavailable && !nodes.IsTimeout(err) {
			hint += "; " + nodes.SlowLinkHint
		}
		c.addError(diag.Critical, "cluster", "store", hint, fmt.Errorf("cannot confirm that the control-plane state is current: %w", err))
		return
	}
	defer live.Close()

	// Connecting has made a test write.
	c.addCheck(diag.OK, "cluster", "store", "",
		"a test write was stored by a quorum")
	c.checkRecords(live)

	// These checks use live, so wait for them before the deferred Close.
	<-serversIdentified
	var usersOfLive sync.WaitGroup
	defer usersOfLive.Wait()
	usersOfLive.Go(func() { c.checkConnectionLimits(ctx, live) })
	usersOfLive.Go(func() { c.checkForwarders(ctx, live) })
	usersOfLive.Go(func() { c.checkGrants(ctx, live) })
	usersOfLive.Go(func() { c.checkBackups(ctx, live) })
	usersOfLive.Go(func() { c.checkSingleReplicas(ctx, live) })
	usersOfLive.Go(func() { c.checkGateways(ctx, live) })

	// Group 3. The probes have their own connections, so they can go on after live is closed.
	if err := c.registerProbeUsers(ctx, live, probes); err != nil {
		c.addError(diag.Unknown, "cluster", "probe", "unibusctl --direct user list", fmt.Errorf("doctor cannot create its test users: %w", err))
		return
	}
	c.checkCalloutLeases(live.View.Holders())
	allChecks.Go(func() { c.runProbes(ctx, probes) })
}

func (c *checker) forEachNode(do func(n *targetNode)) {
	var work sync.WaitGroup
	for _, n := range c.nodes {
		work.Go(func() { do(n) })
	}
	work.Wait()
}

// checkStreams checks the health of each of unibus's own streams. It also writes to each, because a stream can look
// healthy and still reject writes.
func (c *checker) checkStreams(ctx context.Context) {
	dialCtx, cancel := context.WithTimeout(ctx, c.stepTimeout(requestTimeout))
	defer cancel()
	nc, err := c.Reach.DialOps(dialCtx)
	if err != nil {
		if !nodes.IsTimeout(err) {
			err = fmt.Errorf("no server accepts the ops seed: %w", err)
		}
		c.addError(diag.Critical, "cluster", "store", "unibusctl cluster status", err)
		return
	}
	defer nc.Close()

	// Run the test writes while the health is being read. Both results are in the same order.
	ctx, cancel = context.WithTimeout(ctx, c.stepTimeout(requestTimeout))
	defer cancel()
	type writeResult struct {
		took time.Duration
		err  error
	}
	var writes []writeResult
	var work sync.WaitGroup
	work.Go(func() {
		writes, _ = nodes.MapConcurrently(stream.Names(), func(name string) (writeResult, error) {
			began := c.Now()
			err := stream.Probe(ctx, nc, name)
			return writeResult{c.Now().Sub(began), err}, nil
		})
	})
	healths := stream.SettledHealthOfAll(ctx, nc)
	work.Wait()

	for i, health := range healths {
		c.checkStreamHealth(health)
		hint := bus.Command("unibusctl --direct cluster repair %s --dry-run", health.Stream)
		err := writes[i].err
		if err != nil {
			err = fmt.Errorf("accepts no writes: %w", err)
		}
		// The duration reveals a leader that is slow but reports no fault.
		okDetail := fmt.Sprintf("a record was stored by a quorum in %d ms, led by %s", writes[i].took.Milliseconds(), health.Leader)
		c.addOKOrError("cluster", "write "+health.Stream, hint, okDetail, err)
	}
}

// checkStreamHealth records the "bucket" check for one of unibus's own streams: its settings, leader, replicas and free
// space.
func (c *checker) checkStreamHealth(h stream.Health) {
	check := "bucket " + h.Stream
	hint := bus.Command("nats --context unibus-ops stream info %s", h.Stream)
	summary := fmt.Sprintf("R%d, leader %s, followers current %d/%d", h.CurrentReplicas(), h.Leader, h.FollowersCurrent, stream.Replicas-1)

	switch {
	case h.Err != nil:
		// Pick a better hint if the stream doesn't exist, or if it has the wrong number of replicas.
		if e := new(bus.Error); h.Absent && errors.As(h.Err, &e) {
			hint = e.Hint
		} else if bus.CodeOf(h.Err) == bus.Conflict && h.Replicas != stream.Replicas {
			hint = bus.Command("nats --context unibus-ops stream edit %s --replicas %d", h.Stream, stream.Replicas)
		}
		c.addError(diag.Critical, "cluster", check, hint, h.Err)
	case h.Leader == "":
		c.addCheck(diag.Critical, "cluster", check, hint, "no leader: %s", summary)
	case h.FollowersCurrent < stream.Replicas-1:
		c.addCheck(diag.Warning, "cluster", check, hint, "%s", summary)
	case h.UsedFraction() >= stream.UsageWarningThreshold:
		// Suggest raising the limit by a quarter, but by no more than maxGrowthMiB. Even the smallest NATS account must
		// keep enough space to store a revocation.
		const maxGrowthMiB = 96
		limitMiB := h.LimitBytes >> 20
		hint = fmt.Sprintf("nats --context unibus-ops stream edit %s --max-bytes %dMiB", h.Stream, limitMiB+min(limitMiB/4, maxGrowthMiB))
		c.addCheck(diag.Warning, "cluster", check, hint, "filled to %.0f %%; at 80 %% members can change nothing in it", 100*h.UsedFraction())
	default:
		c.addCheck(diag.OK, "cluster", check, "", "%s, settings correct", summary)
	}
}

// probeOptions returns the connection options for a login that is meant to be rejected. The client name tells the auth
// service not to record the rejection.
func (c *checker) probeOptions(extra ...nats.Option) []nats.Option {
	return append(c.natsOptions(extra...), nats.Name(probe.NameWithSeed(clientName, c.Reach.OpsSeed, c.Now())))
}

const clientName = "unibus doctor"

// natsOptions returns the options for all of doctor's connections: one attempt, to one server.
func (c *checker) natsOptions(extra ...nats.Option) []nats.Option {
	tlsConfig, _ := sys.TLSConfig(c.Reach.CA) // the caller has already read this file
	return append([]nats.Option{
		nats.Secure(tlsConfig), nats.NoReconnect(), nats.Timeout(c.stepTimeout(requestTimeout)), nats.Name(clientName),
		nats.IgnoreDiscoveredServers(), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}),
	}, extra...)
}
