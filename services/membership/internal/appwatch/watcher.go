package appwatch

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
)

const (
	// maxReportAge lets a node miss two rounds.
	maxReportAge = 3*pollInterval + pollInterval/2
	// maxMergeAge is how long a merged copy is used if no report arrives. The reports in it get old meanwhile.
	maxMergeAge = 2 * time.Second
)

// Config configures a Watcher.
type Config struct {
	Node    string
	Conn    *nats.Conn // in CTRL
	Monitor *sys.Monitor
	// Cluster returns all nodes with their status, without a request.
	Cluster func() bus.Cluster
	// Reservations returns nil if they are unknown.
	Reservations func(bus.AppAccount) *bus.AppReservations
	// Sites returns the remote sites, without a request.
	Sites func() []KnownSite
	// MayAskSites reports whether every auth service runs a release that permits requests to sites.
	MayAskSites func() bool
	DialAccount func(bus.AppAccount) (*nats.Conn, error)
	Log         *slog.Logger
	Now         func() time.Time
}

// Watcher has one node's copy of the figures. Its methods make no requests, apart from Run, and may be called concurrently.
type Watcher struct {
	cfg    Config
	server statsSource
	links  linkSource

	// Only Run uses these.
	readers map[bus.AppAccount]*accountPoller
	history *history

	samples atomic.Pointer[samples]

	mu       sync.Mutex
	received map[string]receivedReport // by node
	merged   *mergedStats              // nil if a report has arrived since
	mergedAt time.Time

	knownSites []KnownSite
	siteChecks map[siteKey]*siteCheck
}

type receivedReport struct {
	report
	at time.Time
}

// New returns a Watcher without figures.
func New(cfg Config) *Watcher {
	w := &Watcher{
		cfg: cfg, server: monitorSource{cfg.Monitor}, links: &monitorLinks{monitor: cfg.Monitor},
		readers: map[bus.AppAccount]*accountPoller{}, received: map[string]receivedReport{},
		history: newHistory(), siteChecks: map[siteKey]*siteCheck{},
	}
	w.samples.Store(&samples{})
	return w
}

// Run keeps the copy current until ctx ends.
func (w *Watcher) Run(ctx context.Context) {
	assemblies := map[string]*reportAssembler{}
	sub, err := w.cfg.Conn.Subscribe(reportPrefix+"*", func(m *nats.Msg) {
		node := strings.TrimPrefix(m.Subject, reportPrefix)
		if node == w.cfg.Node {
			return
		}
		if assemblies[node] == nil {
			assemblies[node] = &reportAssembler{}
		}
		if r, isWhole := assemblies[node].add(m.Data); isWhole {
			w.receive(node, r)
		}
	})
	if err != nil {
		w.cfg.Log.Error("cannot receive the figures of application accounts", "err", err)
		return
	}
	defer func() { _ = sub.Unsubscribe() }()
	var checking sync.WaitGroup
	defer checking.Wait()
	checking.Go(func() { w.checkSites(ctx) })
	for {
		if r, err := w.readServer(ctx); err == nil { // the node's health tells of a server that does not answer
			w.send(r)
		}
		select {
		case <-ctx.Done():
			return
		case <-bus.NextTick(time.Now(), pollInterval):
		}
	}
}

// readServer reads the accounts that are due, adds them to the copy, and returns the report for the other nodes.
func (w *Watcher) readServer(ctx context.Context) (report, error) {
	listing, cancel := context.WithTimeout(ctx, pollInterval/2)
	defer cancel()
	limits, connections, err := w.server.accounts(listing)
	if err != nil {
		return report{}, err
	}
	queues, err := w.server.queues(listing)
	if err != nil {
		return report{}, err
	}
	maps.DeleteFunc(w.readers, func(name bus.AppAccount, _ *accountPoller) bool {
		_, isDeclared := limits[name]
		return !isDeclared
	})
	w.remember(w.current())
	for name := range limits {
		if w.readers[name] == nil {
			w.readers[name] = &accountPoller{account: name, node: w.cfg.Node, server: w.server, now: w.cfg.Now, maxQueueLengths: map[string]int{}}
		}
	}
	w.recordQueueLengths(queues)
	r := report{Accounts: map[bus.AppAccount]accountReport{}}
	for name, limit := range limits {
		read, err := w.readers[name].pollIfDue(ctx, w.history)
		if err != nil {
			return report{}, err
		}
		r.Accounts[name] = accountReport{Limits: limit, Connections: connections[name], Poll: read}
	}
	linking, cancel := context.WithTimeout(ctx, pollInterval/2)
	defer cancel()
	w.addSites(linking, r)
	w.receive(w.cfg.Node, r)
	return r, nil
}

func (w *Watcher) send(r report) {
	messages, err := encodeReport(r)
	if err != nil {
		w.cfg.Log.Warn("cannot encode the figures of application accounts", "err", err)
	}
	if !w.cfg.Conn.IsConnected() { // a report would be stale after a reconnect, and must not fill the buffer for it
		return
	}
	for _, message := range messages {
		_ = w.cfg.Conn.Publish(reportPrefix+w.cfg.Node, message) // if this fails, the other nodes list this node as missing
	}
}

func (w *Watcher) receive(node string, r report) {
	w.mu.Lock()
	defer w.mu.Unlock()
	whole := report{Accounts: map[bus.AppAccount]accountReport{}}
	for name, account := range r.Accounts {
		if account.Poll == nil {
			account.Poll = w.received[node].Accounts[name].Poll
		}
		whole.Accounts[name] = account
		if account.Sites != nil {
			for site, check := range account.Sites.Checks {
				w.keepNewerCheckLocked(siteKey{name, site}, check)
			}
		}
	}
	w.received[node] = receivedReport{whole, w.cfg.Now()}
	w.merged = nil
}

// current returns the merged copy. It leaves out the nodes that are no longer part of the cluster.
func (w *Watcher) current() *mergedStats {
	isSilent := map[string]bool{}
	for _, n := range w.cfg.Cluster().Nodes {
		isSilent[n.Node] = n.Status == bus.NodeUnresponsive
	}
	isSilent[w.cfg.Node] = false
	w.mu.Lock()
	defer w.mu.Unlock()
	now := w.cfg.Now()
	if w.merged != nil && now.Sub(w.mergedAt).Abs() < maxMergeAge {
		return w.merged
	}
	var reports []nodeReport
	for _, node := range slices.Sorted(maps.Keys(isSilent)) {
		r := w.received[node]
		reports = append(reports, nodeReport{r.report, node, !isSilent[node] && now.Sub(r.at) < maxReportAge})
	}
	w.merged, w.mergedAt = merge(reports, now), now
	w.merged.addSites(reports, w.knownSites, w.siteChecks, now)
	return w.merged
}

// remember keeps what the next readings and the graphs need of f.
func (w *Watcher) remember(f *mergedStats) {
	now := w.cfg.Now()
	w.history.update(f, now)
	w.samples.Store(w.samples.Load().withSample(f, now))
}
