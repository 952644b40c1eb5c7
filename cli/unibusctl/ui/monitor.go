package ui

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/cli/unibusctl/nodes"
	"unibus.internal/cli/unibusctl/term"
)

// clusterReportTTL is how long the web UI keeps showing the nodes' last report about each other when no newer one arrives.
// Each node's own health is never more than about a second old.
const clusterReportTTL = 20 * time.Second

// clusterMonitor asks the nodes for their health once a second while a page is open. It is safe
// for concurrent use.
type clusterMonitor struct {
	server *server
	local  bool // all nodes are on this machine, started by unibusctl local up

	mu             sync.Mutex
	openTabs       int // number of open pages
	opened         notifier
	health         []nodes.Health
	cluster        *bus.Cluster            // the nodes' reports about each other; nil: none, or the user is no admin
	clusterAt      time.Time               // when cluster was received
	lastChange     map[string]healthChange // by name of the node
	view           clusterView
	backup         *backupInfo
	backupPolledAt time.Time              // when backup was last requested
	lastNodeByUser map[bus.UserKey]string // the node to which each user was last connected while it was up
}

// healthChange is the last time a node failed or came back.
type healthChange struct {
	healthy bool
	at      time.Time // zero: the state has not changed since the first poll
}

func newClusterMonitor(s *server) *clusterMonitor {
	w := &clusterMonitor{
		server: s, local: true, lastChange: map[string]healthChange{}, lastNodeByUser: map[bus.UserKey]string{}, view: buildClusterView(nil, nil, s.now(), false),
	}
	for _, u := range s.Reach.API {
		host, _, _ := strings.Cut(nodes.HostPort(u), ":")
		w.local = w.local && nodes.IsLoopback(host)
	}
	return w
}

// setOpenTabs records the number of open browser tabs. The monitor polls only while there is at least one.
func (m *clusterMonitor) setOpenTabs(pages int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.openTabs == 0 && pages > 0 {
		m.opened.notify()
	}
	m.openTabs = pages
}

func (m *clusterMonitor) run(ctx context.Context) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		wake := m.opened.changed()
		m.mu.Lock()
		hasViewers := m.openTabs > 0
		m.mu.Unlock()
		if hasViewers {
			m.pollHealth(ctx)
			m.pollBackup(ctx)
		}
		select {
		case <-wake:
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// pollHealth asks all nodes for their health, and, if the user is an admin, one node for
// its view of the cluster.
func (m *clusterMonitor) pollHealth(ctx context.Context) {
	var cluster *bus.Cluster
	var both sync.WaitGroup
	if m.server.manager.mayInspect() {
		both.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
			defer cancel()
			if c, err := m.server.API.Cluster(ctx); err == nil {
				if m.server.RewriteHints != nil {
					m.server.RewriteHints(&c)
				}
				cluster = &c
			}
		})
	}
	health, err := m.server.Reach.Health(ctx)
	both.Wait()
	if err != nil || ctx.Err() != nil {
		return // cannot happen: the command has read the same settings
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	switch now := m.server.now(); {
	case cluster != nil:
		m.clusterAt = now
	case now.Sub(m.clusterAt) < clusterReportTTL: // after a node dies, the others need a moment to answer
		cluster = m.cluster
	}
	m.health = health
	m.cluster = cluster
	for i, h := range health {
		health[i].Node = m.server.prefs.nodeName(h.URL, h.Node)
	}
	if cluster != nil {
		nodes.NameSilent(health, cluster.Nodes)
	}
	view := buildClusterView(health, cluster, m.server.now(), m.local)
	if cluster != nil {
		view.Upgrade, view.UpgradeCommand = pendingUpgrade(cluster)
	}
	for i, s := range view.Nodes {
		was, before := m.lastChange[s.Name]
		if !before || was.healthy != s.isHealthy() {
			was = healthChange{healthy: s.isHealthy()}
			if before {
				was.at = m.server.now()
			}
			m.lastChange[s.Name] = was
		}
		if !s.isHealthy() && !was.at.IsZero() {
			view.Nodes[i].Since = &was.at
		}
	}
	if cluster != nil {
		view.Backup = m.backup
	}
	if view.Rates = m.view.Rates; cluster != nil && m.server.now().Sub(m.clusterAt) < rateInterval {
		view.Rates = view.Rates.withReport(cluster, m.server.now())
	}
	m.view = view
	m.server.dataChanged.notify()
}

// pollBackup fetches the time of the latest backup, at most once a minute. It requires storage level 7 or later, from which
// backups are recorded in the audit log.
func (m *clusterMonitor) pollBackup(ctx context.Context) {
	m.mu.Lock()
	due := m.cluster != nil && m.cluster.Level >= 7 && m.server.now().Sub(m.backupPolledAt) >= time.Minute
	if due {
		m.backupPolledAt = m.server.now()
	}
	m.mu.Unlock()
	if !due {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	last, _, err := m.server.API.Audit(ctx, bus.AuditQuery{Action: admin.BackupCreate, Result: "ok", Newest: true, Limit: 1})
	if err != nil {
		return // keep the previous result
	}
	s := &backupInfo{Overdue: true}
	if len(last) > 0 {
		s = &backupInfo{
			At: last[0].At, Overdue: m.server.now().Sub(last[0].At) > maxBackupAge, Detail: term.Printable(last[0].Detail),
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.backup = s
}

// currentView returns the result of the latest poll.
func (m *clusterMonitor) currentView() clusterView {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.view
}

// connectedUser is a user who is connected to a node.
type connectedUser struct {
	isMachine bool
	Name      string `json:"name"`
	Moved     bool   `json:"moved,omitempty"` // they were connected to a node that is down now
}

// usersByNode returns who is connected to each node, each user once per node.
func (m *clusterMonitor) usersByNode(all []bus.ConnectionInfo) map[string][]connectedUser {
	m.mu.Lock()
	defer m.mu.Unlock()
	gone := map[string]bool{}
	for _, s := range m.view.Nodes {
		gone[s.Name] = s.State == stateDown
	}
	out := map[string][]connectedUser{}
	for _, c := range all {
		g := connectedUser{Name: cmp.Or(string(c.Handle), c.NKey[:8]), Moved: gone[m.lastNodeByUser[c.SignPub]], isMachine: c.Machine}
		if !g.Moved {
			m.lastNodeByUser[c.SignPub] = c.Server
		}
		if !slices.ContainsFunc(out[c.Server], func(o connectedUser) bool { return o.Name == g.Name }) {
			out[c.Server] = append(out[c.Server], g)
		}
	}
	for _, here := range out {
		slices.SortFunc(here, func(a, b connectedUser) int {
			return cmp.Or(compareMachines(a.isMachine, b.isMachine), cmp.Compare(a.Name, b.Name))
		})
	}
	return out
}
