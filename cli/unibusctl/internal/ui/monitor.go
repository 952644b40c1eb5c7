package ui

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

// clusterReportTTL is how long the web UI keeps showing the nodes' last report about each other when no newer one arrives.
// Each node's own health is never more than about a second old.
const clusterReportTTL = 20 * time.Second

// maxViewAge is the age beyond which a newly opened tab doesn't get the result of the last poll, which would look current.
const maxViewAge = 5 * time.Second

// monitorTimeout limits the monitor's requests, so that a dead node doesn't delay the news of its failure.
const monitorTimeout = 2 * time.Second

// clusterMonitor asks the nodes for their health once a second while a page is open. It is safe
// for concurrent use.
type clusterMonitor struct {
	server *server
	local  bool // all nodes are on this host, started by unibusctl local up

	mu             sync.Mutex
	openTabs       int // number of open pages
	opened         notifier
	health         []nodes.Health
	cluster        *bus.Cluster            // the nodes' reports about each other; nil: none, or not an admin or auditor
	clusterAt      time.Time               // when cluster was received
	lastChange     map[string]healthChange // by name of the node
	view           clusterView
	viewAt         time.Time
	lastNodeByUser map[bus.UserKey]string // the node to which each user was last connected while it was up
}

// healthChange is the last time a node failed or came back.
type healthChange struct {
	healthy bool
	at      time.Time // zero: the state has not changed since the first poll
}

// newClusterMonitor returns a monitor for s. The cluster counts as local if all of its API addresses are loopback
// addresses.
func newClusterMonitor(s *server) *clusterMonitor {
	m := &clusterMonitor{
		server: s, local: true, lastChange: map[string]healthChange{}, lastNodeByUser: map[bus.UserKey]string{}, view: buildClusterView(nil, nil, s.now(), false /* local */),
	}
	for _, u := range s.Reach.API {
		host, _, _ := strings.Cut(nodes.HostPort(u), ":")
		m.local = m.local && inventory.IsLoopback(host)
	}
	return m
}

// setOpenTabs records the number of open browser tabs. The monitor polls only while there is at least one.
func (m *clusterMonitor) setOpenTabs(pages int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.openTabs == 0 && pages > 0 {
		m.opened.notify()
		if m.server.now().Sub(m.viewAt) > maxViewAge {
			rates := m.view.Rates
			m.view = buildClusterView(nil, nil, m.server.now(), false /* local */)
			m.view.Rates = rates
		}
	}
	m.openTabs = pages
}

// run polls the nodes' health every second while a browser tab is open, until ctx is canceled.
func (m *clusterMonitor) run(ctx context.Context) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()

	for {
		wake := m.opened.changed() // fires when a tab opens
		m.mu.Lock()
		hasViewers := m.openTabs > 0
		m.mu.Unlock()
		if hasViewers {
			m.pollHealth(ctx)
		}

		select {
		case <-wake:
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// pollHealth asks all nodes for their health and, for an admin or auditor, one node for its report on the whole
// cluster. It then rebuilds the cluster page's data and notifies the open tabs.
func (m *clusterMonitor) pollHealth(ctx context.Context) {
	var cluster *bus.Cluster
	var wg sync.WaitGroup
	if m.server.manager.isAdminOrAuditor() {
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, monitorTimeout)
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
	wg.Wait()
	if err != nil || ctx.Err() != nil {
		return // Health fails only for invalid settings, which the command has already checked
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	switch now := m.server.now(); {
	case cluster != nil:
		m.clusterAt = now
	case now.Sub(m.clusterAt) < clusterReportTTL: // keep the last report; after a node dies, the others are briefly slow
		cluster = m.cluster
	}
	m.health = health
	m.cluster = cluster

	// A node that is down can't report its name, so use the remembered one.
	for i, h := range health {
		health[i].Node = m.server.prefs.nodeName(h.URL, h.Node)
	}

	now := m.server.now()
	view := buildClusterView(health, cluster, now, m.local)
	m.trackChanges(view.Nodes, now)

	// Keep the graph of message rates, and extend it below if the report is recent.
	view.Rates = m.view.Rates
	if cluster != nil {
		view.Upgrade, view.UpgradeCommand = pendingUpgrade(cluster)
		view.Backup = newBackupInfo(cluster.Backups, now)
		if now.Sub(m.clusterAt) < rateInterval {
			view.Rates = view.Rates.withReport(cluster, now)
		}
	}

	m.view = view
	m.viewAt = now
	m.server.dataChanged.notify()
}

// trackChanges records when each node's health changes, and sets Since in the status of each unhealthy node to when it
// failed. Since stays nil for a node that was already unhealthy when first seen. The caller must hold m.mu.
func (m *clusterMonitor) trackChanges(statuses []nodeStatus, now time.Time) {
	for i, status := range statuses {
		last, isKnown := m.lastChange[status.Name]
		if isKnown && last.healthy != status.isHealthy() {
			last.at = now
		}
		last.healthy = status.isHealthy()
		m.lastChange[status.Name] = last
		if !last.healthy && !last.at.IsZero() {
			statuses[i].Since = &last.at
		}
	}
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

// usersByNode groups connections into a list of distinct users for each node, people before machine users. A user is
// marked as moved if the node that they were last connected to is down. It updates m.lastNodeByUser.
func (m *clusterMonitor) usersByNode(connections []bus.ConnectionInfo) map[string][]connectedUser {
	m.mu.Lock()
	defer m.mu.Unlock()

	isDown := map[string]bool{}
	for _, s := range m.view.Nodes {
		isDown[s.Name] = s.State == stateDown
	}

	byNode := map[string][]connectedUser{}
	for _, c := range connections {
		user := connectedUser{Name: cmp.Or(string(c.Handle), c.NKey[:shortKeyLength]), Moved: isDown[m.lastNodeByUser[c.SignPub]], isMachine: c.Machine}
		if !user.Moved { // keep the failed node, so that the mark stays while it is down
			m.lastNodeByUser[c.SignPub] = c.Server
		}
		if !slices.ContainsFunc(byNode[c.Server], func(o connectedUser) bool { return o.Name == user.Name }) {
			byNode[c.Server] = append(byNode[c.Server], user)
		}
	}

	for _, users := range byNode {
		slices.SortFunc(users, func(a, b connectedUser) int {
			return cmp.Or(comparePeopleFirst(a.isMachine, b.isMachine), cmp.Compare(a.Name, b.Name))
		})
	}
	return byNode
}
