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
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
)

const (
	// maxReportAge lets a node miss two rounds.
	maxReportAge = 3*pollInterval + pollInterval/2
	// maxMergeAge is how long the merged statistics are cached if no report arrives. The reports in them age meanwhile.
	maxMergeAge = 2 * time.Second
)

// Config configures a Watcher.
type Config struct {
	Node    string
	Conn    *nats.Conn // in the CTRL account
	Monitor *sys.Monitor
	// Cluster returns all nodes with their status, without a request.
	Cluster func() bus.Cluster
	// Reservations returns the space that an account's streams reserve, or nil if that is unknown.
	Reservations func(bus.AppAccount) *bus.AppReservations
	// WriteError returns the error that has stopped this node's replica of a stream, or "", without a request.
	WriteError func(account bus.AppAccount, stream string) string
	// Sites returns the remote sites, without a request.
	Sites       func() []KnownSite
	DialAccount func(bus.AppAccount) (*nats.Conn, error)
	Log         *slog.Logger
	Now         func() time.Time
}

// Watcher holds one node's copy of the cluster's stream and consumer statistics. Its methods may be called concurrently
// and, apart from Run, make no requests.
type Watcher struct {
	cfg    Config
	server statsSource
	links  linkSource

	// Only Run uses these.
	pollers map[bus.AppAccount]*accountPoller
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

// New returns a Watcher, which has no statistics until Run is called.
func New(cfg Config) *Watcher {
	w := &Watcher{
		cfg: cfg, server: monitorSource{cfg.Monitor}, links: &monitorLinks{monitor: cfg.Monitor},
		pollers: map[bus.AppAccount]*accountPoller{}, received: map[string]receivedReport{},
		history: newHistory(), siteChecks: map[siteKey]*siteCheck{},
	}
	w.samples.Store(&samples{})
	return w
}

// Run keeps the statistics up to date until ctx is canceled. It polls the local server, exchanges reports with the
// other nodes, and checks remote sites.
func (w *Watcher) Run(ctx context.Context) {
	assemblers := map[string]*reportAssembler{}
	sub, err := w.cfg.Conn.Subscribe(reportPrefix+"*", func(m *nats.Msg) {
		node := strings.TrimPrefix(m.Subject, reportPrefix)
		if node == w.cfg.Node {
			return
		}
		if assemblers[node] == nil {
			assemblers[node] = &reportAssembler{}
		}
		if r, isComplete := assemblers[node].add(m.Data); isComplete {
			w.receive(node, r)
		}
	})
	if err != nil {
		w.cfg.Log.Error("cannot receive the figures of application accounts", "err", err)
		return
	}
	defer func() { _ = sub.Unsubscribe() }()

	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { w.checkSites(ctx) })

	for {
		if r, err := w.pollServer(ctx); err == nil { // the node's health check reports a server that doesn't respond
			w.send(r)
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.NextTick(time.Now(), pollInterval):
		}
	}
}

// pollServer polls the local server for the accounts that are due, stores the resulting report, and returns it so that
// it can be sent to the other nodes.
func (w *Watcher) pollServer(ctx context.Context) (report, error) {
	listCtx, cancel := context.WithTimeout(ctx, pollInterval/2)
	defer cancel()
	limits, connections, err := w.server.accounts(listCtx)
	if err != nil {
		return report{}, err
	}
	queues, err := w.server.queues(listCtx)
	if err != nil {
		return report{}, err
	}

	// Keep one poller for each account that the server has. limits has an entry for each.
	maps.DeleteFunc(w.pollers, func(name bus.AppAccount, _ *accountPoller) bool {
		_, isDeclared := limits[name]
		return !isDeclared
	})
	w.updateHistory(w.currentStats())
	for name := range limits {
		if w.pollers[name] == nil {
			w.pollers[name] = &accountPoller{
				account: name, node: w.cfg.Node, server: w.server, writeError: w.cfg.WriteError, now: w.cfg.Now, maxQueueLengths: map[string]int{},
			}
		}
	}
	w.recordQueueLengths(queues)

	localReport := report{Accounts: map[bus.AppAccount]accountReport{}}
	for name, limit := range limits {
		poll, err := w.pollers[name].pollIfDue(ctx, w.history)
		if err != nil {
			return report{}, err
		}
		localReport.Accounts[name] = accountReport{Limits: limit, Connections: connections[name], Poll: poll}
	}

	// Add the state of the remote sites' links, and store the report like one from any other node.
	linksCtx, cancel := context.WithTimeout(ctx, pollInterval/2)
	defer cancel()
	w.addSites(linksCtx, localReport)
	w.receive(w.cfg.Node, localReport)
	return localReport, nil
}

// send publishes this node's report to the other nodes, on a best-effort basis.
func (w *Watcher) send(r report) {
	messages, err := encodeReport(r)
	if err != nil {
		w.cfg.Log.Warn("cannot encode the figures of application accounts", "err", err)
	}

	if !w.cfg.Conn.IsConnected() { // don't fill the reconnect buffer with a report that will be stale
		return
	}
	for _, message := range messages {
		_ = w.cfg.Conn.Publish(reportPrefix+w.cfg.Node, message) // if this fails, the other nodes list this node as missing
	}
}

// receive stores a report from node, which may be the local node, and invalidates the merged statistics.
func (w *Watcher) receive(node string, r report) {
	w.mu.Lock()
	defer w.mu.Unlock()

	complete := report{Accounts: map[bus.AppAccount]accountReport{}}
	for name, account := range r.Accounts {
		// An account without a poll means that the node's previous poll is still valid.
		if account.Poll == nil {
			account.Poll = w.received[node].Accounts[name].Poll
		}
		complete.Accounts[name] = account

		// Keep the newest result of each remote site's check, from whichever node made it.
		if account.Sites != nil {
			for site, check := range account.Sites.Checks {
				w.keepNewerCheckLocked(siteKey{name, site}, check)
			}
		}
	}

	w.received[node] = receivedReport{complete, w.cfg.Now()}
	w.merged = nil
}

// currentStats returns the cluster-wide statistics, merged from the latest report of each node that is still in the
// cluster. The result is cached for maxMergeAge, or until a report arrives.
func (w *Watcher) currentStats() *mergedStats {
	// The keys of this map are the cluster's nodes, always including the local one.
	isUnresponsive := map[string]bool{}
	for _, n := range w.cfg.Cluster().Nodes {
		isUnresponsive[n.Node] = n.Status == bus.NodeUnresponsive
	}
	isUnresponsive[w.cfg.Node] = false

	w.mu.Lock()
	defer w.mu.Unlock()
	now := w.cfg.Now()
	if w.merged != nil && now.Sub(w.mergedAt).Abs() < maxMergeAge {
		return w.merged
	}

	var reports []nodeReport
	for _, node := range slices.Sorted(maps.Keys(isUnresponsive)) {
		r := w.received[node]
		reports = append(reports, nodeReport{r.report, node, !isUnresponsive[node] && now.Sub(r.at) < maxReportAge}) // the last field says whether the report is current
	}
	w.merged, w.mergedAt = merge(reports, now), now
	w.merged.addSites(reports, w.knownSites, w.siteChecks, now)
	return w.merged
}

// updateHistory saves the parts of stats that the next poll and the graphs need.
func (w *Watcher) updateHistory(stats *mergedStats) {
	now := w.cfg.Now()
	w.history.update(stats, now)
	w.samples.Store(w.samples.Load().withSample(stats, now))
}
