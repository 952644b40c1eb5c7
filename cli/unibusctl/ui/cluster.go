package ui

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/nodes"
	"unibus.internal/cli/unibusctl/term"
)

// States of a node.
const (
	stateLeader   = "leads" // healthy, and the JetStream meta leader
	stateHealthy  = "ok"
	stateDegraded = "sick" // reachable, but has a problem
	stateDown     = "down"
)

// clusterView is the data of the cluster page.
type clusterView struct {
	Summary        string              `json:"say"`   // the summary in one sentence
	ShortSummary   string              `json:"short"` // the summary in two words; empty: no problem
	Down           bool                `json:"off"`   // no node serves
	HasNoQuorum    bool                `json:"-"`     // also in the seconds before the last node stops serving
	Nodes          []nodeStatus        `json:"stations"`
	Problems       []problem           `json:"wrong"`   // the worst first
	HealthyNote    string              `json:"calm"`    // shown if there is no problem: the next task
	Upgrade        string              `json:"upgrade"` // an upgrade that is not finished; empty: there is none
	UpgradeCommand string              `json:"finish"`  // the next command for it
	Rates          ratesView           `json:"rates"`
	Certificates   []certificateExpiry `json:"ends"`
	Disks          []diskUsage         `json:"disks"`
	Streams        []streamUsage       `json:"streams"` // the fullest first
	Backup         *backupInfo         `json:"saved,omitempty"`
	IsLocal        bool                `json:"local"` // the nodes run on this machine, without systemd
}

// backupInfo describes the latest backup. At is zero if none is recorded.
type backupInfo struct {
	At      time.Time `json:"at"`
	Overdue bool      `json:"old"` // older than maxBackupAge
	Detail  string    `json:"say"` // its size, and the machine that has it
}

// maxBackupAge is the age at which the nightly backup counts as overdue.
const maxBackupAge = 26 * time.Hour

type nodeStatus struct {
	Name   string     `json:"name"`
	State  string     `json:"is"`
	Label  string     `json:"word"`
	Detail string     `json:"more"`
	Since  *time.Time `json:"since,omitempty"`

	serving bool // a degraded node may still serve
}

// problem is a cluster problem shown in the web UI, with the commands that repair it.
type problem struct {
	Nodes    []string `json:"at"` // names of nodes
	Warn     bool     `json:"warn"`
	Title    string   `json:"what"`
	Impact   string   `json:"then"` // the consequence
	RunOn    string   `json:"on"`   // the node on which to run the commands; empty: any machine
	Commands []string `json:"next"`
}

type certificateExpiry struct {
	Purpose string         `json:"for"`
	Days    map[string]int `json:"days"` // days left by node; a missing node is not known
}

type diskUsage struct {
	Node string `json:"node"`
	bus.NodeSpace
}

// streamUsage describes a stream on the cluster page, including what it stores and what happens when it is full.
type streamUsage struct {
	Contents string `json:"holds"`
	Leader   string `json:"led"` // name of the leading node
	WhenFull string `json:"then"`
	bus.NodeStream
}

// pendingUpgrade returns a reminder about an unfinished cluster upgrade and the command that continues it, or empty strings if
// there is none.
func pendingUpgrade(cluster *bus.Cluster) (reminder, command string) {
	switch {
	case cluster.Level >= cluster.NewestLevel:
		return "", ""
	case len(cluster.Older) > 0:
		return "An upgrade is under way: " + strings.Join(cluster.Older,
			", ") + " run an older release.", "unibusctl cluster rollout upgrade"
	}
	return "The upgrade is not finished: the cluster still writes as the older release did. When no node has to go back to it:", "unibusctl cluster rollout finish"
}

// nodeReports combines what one node reports about itself with what another node reports about it.
type nodeReports struct {
	name       string
	health     *nodes.Health    // its own answer; nil: its address is not known
	peerReport *bus.ClusterNode // what another node reports about it; nil: no report
}

// buildClusterView computes the cluster page from what the nodes report about themselves (health) and about each
// other (cluster). local means that all nodes run on this machine.
func buildClusterView(health []nodes.Health, cluster *bus.Cluster, now time.Time, local bool) clusterView {
	all := combineReports(health, cluster)
	view := clusterView{
		Nodes: []nodeStatus{}, Problems: []problem{}, Certificates: []certificateExpiry{},
		Disks: []diskUsage{}, Streams: []streamUsage{}, IsLocal: local,
	}
	var serving, reachable int
	for _, n := range all {
		status, fault := n.evaluate()
		if status.serving {
			serving++
		}
		if status.State != stateDown {
			reachable++
		}
		view.Nodes = append(view.Nodes, status)
		if fault != nil {
			view.Problems = append(view.Problems, *fault)
		}
	}
	view.Down = serving == 0 && len(all) > 0
	view.HasNoQuorum = view.Down || 2*reachable < len(all) // a node that still serves will lose its lease soon
	view.setSummary(reachable)
	if view.HasNoQuorum {
		view.mergeQuorumLoss(len(all) - reachable)
	} else if nodes.LoginsFail(health) {
		view.addLoginFailure(all)
	}
	switch {
	case local: // on this machine one command starts whatever is down
		for i := range view.Problems {
			view.Problems[i].RunOn = ""
			view.Problems[i].Commands = []string{"unibusctl local up"}
		}
	case reachable == 0 && len(all) > 0:
		view.setUnreachable(all)
	}
	view.addWarnings(all, cluster, now)
	view.setMetrics(all, now)
	return view
}

// addLoginFailure puts the loss of all auth services first. By itself, each node reports only a warning
// about its own auth service.
func (v *clusterView) addLoginFailure(all []nodeReports) {
	v.Summary = "Nobody can connect."
	v.ShortSummary = "no logins"
	v.Problems = slices.Insert(v.Problems, 0, problem{
		Nodes: nodeNames(all), Title: "No auth service works", Impact: "Open connections continue, and new ones time out.",
		Commands: []string{"systemctl status unibus-authcallout"}, RunOn: strings.Join(nodeNames(all), " and "),
	})
}

// combineReports pairs the two reports about each node. cluster may be nil.
func combineReports(health []nodes.Health, cluster *bus.Cluster) (all []nodeReports) {
	allNamed := true
	for i, h := range health {
		all = append(all, nodeReports{name: cmp.Or(h.Node, nameFromURL(h.URL)), health: &health[i]})
		allNamed = allNamed && h.Node != ""
	}
	if cluster != nil {
		for i, node := range cluster.Nodes {
			at := slices.IndexFunc(all, func(n nodeReports) bool { return n.name == node.Node })
			if at < 0 {
				at = len(all)
				all = append(all, nodeReports{name: node.Node})
			}
			all[at].peerReport = &cluster.Nodes[i]
		}
	}
	if allNamed { // otherwise they stay in the order of the settings
		slices.SortFunc(all, func(a, b nodeReports) int { return cmp.Compare(a.name, b.name) })
	}
	return all
}

// setUnreachable says that no node answers without blaming the nodes, because the fault may be in the local network.
func (v *clusterView) setUnreachable(all []nodeReports) {
	v.Summary = "This machine reaches no node."
	v.ShortSummary = "no connection"
	for i := range v.Nodes {
		v.Nodes[i].Label = "not reached"
	}
	v.Problems = []problem{{
		Nodes: nodeNames(all), Title: "No node answers this machine",
		Impact:   "Its network, VPN or name service may be gone. Ask from another machine before you wake anybody.",
		Commands: []string{"unibusctl cluster status"},
	}}
}

// addWarnings adds the warnings of the nodes, and the limits that will soon be reached. cluster may be nil.
func (v *clusterView) addWarnings(all []nodeReports, cluster *bus.Cluster, now time.Time) {
	if cluster == nil {
		return
	}
	for _, n := range all {
		if n.peerReport == nil {
			continue
		}
		for _, warning := range n.peerReport.Warnings {
			v.Problems = append(v.Problems, problemFromFault(n.name, warning))
		}
	}
	for _, limit := range cluster.Limits {
		if !limit.IsFullSoon(now) {
			continue
		}
		what := term.Printable(limit.String())
		v.Problems = append(v.Problems, problem{
			Nodes: nodeNames(all), Warn: true, Title: strings.ToUpper(what[:1]) + what[1:],
			Commands: []string{term.Printable(limit.Next)},
		})
	}
}

func nodeNames(all []nodeReports) []string {
	out := make([]string, len(all))
	for i, n := range all {
		out[i] = n.name
	}
	return out
}

// nameFromURL returns a name for a node that has never reported its own: the first part
// of its host name, or its port.
func nameFromURL(url string) string {
	host, port, _ := strings.Cut(nodes.HostPort(url), ":")
	if net.ParseIP(host) == nil {
		first, _, _ := strings.Cut(host, ".")
		return first
	}
	return ":" + port
}

// mergeQuorumLoss replaces the problems of individual nodes with a single problem that describes the loss of quorum. downCount
// is the number of nodes that are down.
func (v *clusterView) mergeQuorumLoss(downCount int) {
	merged := problem{
		Title: "The nodes have no quorum", Impact: "Until two nodes are up, new connections, stored messages and revocations all fail.",
	}
	if downCount > 0 {
		merged.Title = fmt.Sprintf("%d of %d nodes are down", downCount, len(v.Nodes))
	}
	for _, p := range v.Problems {
		if p.Warn && downCount > 0 {
			continue // this node only waits for a quorum
		}
		merged.Nodes = append(merged.Nodes, p.Nodes...)
		merged.RunOn = p.RunOn
		for _, next := range p.Commands {
			if !slices.Contains(merged.Commands, next) {
				merged.Commands = append(merged.Commands, next)
			}
		}
	}
	if len(merged.Nodes) > 1 {
		merged.RunOn = strings.Join(merged.Nodes, " and ")
	}
	v.Problems = []problem{merged}
}

// oneNodeDownImpact is the text that explains the consequence of losing one node.
const oneNodeDownImpact = "Clients fail over to the other nodes. One more failure loses the quorum."

func (s nodeStatus) isHealthy() bool { return s.State == stateHealthy || s.State == stateLeader }

// evaluate returns the node's status and its problem, if any. The node's own health response takes precedence over other
// nodes' reports, because those take a few seconds to mark a node as unresponsive.
func (n nodeReports) evaluate() (nodeStatus, *problem) {
	unhealthy := func(state, label, title, impact, command string) (nodeStatus, *problem) {
		return nodeStatus{Name: n.name, State: state, Label: label}, &problem{
			Nodes: []string{n.name}, Warn: state == stateDegraded, Title: title, Impact: impact, RunOn: n.name,
			Commands: []string{command},
		}
	}
	const (
		startNode   = "sudo systemctl start unibus.target"
		startServer = "sudo systemctl start unibus-nats"
		showLog     = "journalctl -u unibus-membership -n 50"
	)
	own := n.health
	peer := n.peerReport
	switch {
	case own != nil && !own.Reached:
		return unhealthy(stateDown, "down", n.name+" does not answer", oneNodeDownImpact, startNode)
	case own != nil && !own.Ready && strings.Contains(own.Error, "own nats-server"):
		return unhealthy(stateDown, "down", "The server on "+n.name+" does not answer", oneNodeDownImpact, startServer)
	case peer != nil && len(peer.Faults) > 0:
		return n.evaluateFault(peer.Faults[0])
	case own != nil && !own.Ready:
		return unhealthy(stateDegraded, "not ready", n.name+" answers, but is not ready", term.Printable(own.Error), showLog)
	case own == nil && peer.Status == bus.NodeUnresponsive:
		return unhealthy(stateDown, "unreachable", "No heartbeat from "+n.name, oneNodeDownImpact, startNode)
	case own == nil && peer.Status != bus.NodeServing:
		return unhealthy(stateDegraded, "not ready", n.name+" is not ready", term.Printable(peer.Why), showLog)
	case peer == nil:
		return nodeStatus{Name: n.name, State: stateHealthy, Label: "healthy", serving: true}, nil
	case peer.MetaLeader:
		return nodeStatus{Name: n.name, State: stateLeader, Label: "leader", serving: true}, nil
	}
	return nodeStatus{Name: n.name, State: stateHealthy, Label: "up to date", serving: true}, nil
}

// evaluateFault is evaluate for a node that has reported a fault.
func (n nodeReports) evaluateFault(fault bus.NodeFault) (nodeStatus, *problem) {
	isReady := n.health == nil || n.health.Ready
	status := nodeStatus{
		Name: n.name, State: stateDegraded, Label: "degraded", Detail: fault.What,
		serving: isReady && n.peerReport.Status == bus.NodeServing,
	}
	p := problemFromFault(n.name, fault)
	p.Impact = "It has left service, and returns by itself after the repair."
	if status.serving {
		p.Impact = "It stays in service, because the others could not do without it."
	}
	return status, &p
}

// problemFromFault converts a fault that a node reports about itself into a warning. The command in f.Next
// ends with ", on NODE" unless it can run anywhere.
func problemFromFault(node string, f bus.NodeFault) problem {
	command, runOn, _ := strings.Cut(term.Printable(f.Next), ", on ")
	return problem{
		Nodes: []string{node}, Warn: true, Title: node + ": " + term.Printable(f.What), RunOn: runOn, Commands: []string{command},
	}
}

// plural returns a count with its noun, such as "1 room" or "2 rooms".
func plural(n int, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprintf("%d %s", n, noun)
}

// setSummary sets Summary and ShortSummary. reachable is the number of nodes that are not down.
func (v *clusterView) setSummary(reachable int) {
	var bad []nodeStatus
	for _, s := range v.Nodes {
		if !s.isHealthy() {
			bad = append(bad, s)
		}
	}
	names := make([]string, len(bad))
	for i, s := range bad {
		names[i] = s.Name
	}
	list := strings.Join(names, " and ")
	switch {
	case len(v.Nodes) == 0:
		v.Summary = "Loading…"
	case len(bad) == 0 && len(v.Nodes) == 1:
		v.Summary = v.Nodes[0].Name + " is healthy."
	case len(bad) == 0:
		v.Summary = fmt.Sprintf("All %d nodes are healthy.", len(v.Nodes))
	case reachable == 0:
		v.Summary = "No node answers."
		v.ShortSummary = "no answer"
	case v.Down:
		v.Summary = "No quorum. The cluster fails closed."
		v.ShortSummary = "no quorum"
	case len(bad) > 1 && slices.ContainsFunc(bad, func(s nodeStatus) bool { return s.serving }):
		v.Summary = list + " have problems."
		v.ShortSummary = fmt.Sprint(len(bad), " faulty")
	case len(bad) > 1:
		v.Summary = list + " are out of service."
		v.ShortSummary = fmt.Sprint(len(bad), " down")
	case bad[0].State == stateDown:
		v.Summary = list + " is down. The cluster is still available."
		v.ShortSummary = list + " down"
	default:
		v.Summary = list + " is degraded."
		v.ShortSummary = list + " " + bad[0].Label
	}
}

// maxStreamsShown is how many streams the page shows, the fullest first.
const maxStreamsShown = 12

// streamDescriptions maps each stream name, except those of rooms, to a description of its contents and of what happens when
// it is full. An empty second text means that changes are refused.
var streamDescriptions = map[string][2]string{
	"KV_UNIBUS_users":     {"users, rooms and members"},
	"KV_UNIBUS_room_keys": {"keys of encrypted rooms"}, "KV_UNIBUS_invites": {"invites"}, "KV_UNIBUS_handles": {"names of users"},
	"KV_UNIBUS_nonces": {"request nonces", "requests are refused"},
	"OBJ_UNIBUS_blobs": {"files", "uploads are refused"}, "UNIBUS_AUDIT": {"audit log", "oldest entries are dropped"},
	"UNIBUS_ACCESS": {"access changes", "oldest entries are dropped"},
}

var certificatePurposes = map[string]string{"server": "users", "api": "API clients", "route": "other nodes"}

// setMetrics sets the certificates, disks and streams. It skips nodes that
// are down, because nothing is known about them.
func (v *clusterView) setMetrics(all []nodeReports, now time.Time) {
	daysLeft := map[string]map[string]int{} // by the role of the certificate, and by node
	addExpiry := func(role, node string, at time.Time) {
		if daysLeft[role] == nil {
			daysLeft[role] = map[string]int{}
		}
		daysLeft[role][node] = int(at.Sub(now).Hours() / 24)
	}
	for i, n := range all {
		if v.Nodes[i].State == stateDown {
			continue
		}
		if n.health != nil && n.health.Until != nil {
			addExpiry("api", n.name, *n.health.Until)
		}
		if n.peerReport == nil {
			continue
		}
		for _, c := range n.peerReport.Certificates {
			addExpiry(c.Role, n.name, c.NotAfter)
		}
		v.Disks = append(v.Disks, diskUsage{n.name, n.peerReport.Space})
		for _, s := range n.peerReport.Streams {
			v.Streams = append(v.Streams, describeStream(s, n.name))
		}
	}
	slices.SortFunc(v.Streams, func(a, b streamUsage) int {
		return cmp.Or(cmp.Compare(float64(b.Bytes)/float64(b.MaxBytes), float64(a.Bytes)/float64(a.MaxBytes)),
			cmp.Compare(a.Contents, b.Contents))
	})
	v.Streams = v.Streams[:min(len(v.Streams), maxStreamsShown)]
	for _, role := range []string{"server", "api", "route"} {
		if days := daysLeft[role]; days != nil {
			v.Certificates = append(v.Certificates, certificateExpiry{Purpose: certificatePurposes[role], Days: days})
		}
	}
	v.HealthyNote = "Nothing to do."
	if node, days := firstExpiry(v.Certificates); node != "" {
		v.HealthyNote += fmt.Sprintf(" Next: a certificate of %s expires in %d days.", node, days)
	}
}

func describeStream(s bus.NodeStream, leader string) streamUsage {
	usage := streamUsage{Contents: s.Stream, Leader: leader, WhenFull: "changes are refused", NodeStream: s}
	if room, isRoom := strings.CutPrefix(s.Stream, bus.RoomStream("")); isRoom {
		usage.Contents = "room " + room
		usage.WhenFull = "oldest messages are dropped; job and state rooms refuse new ones"
	} else if description, isKnown := streamDescriptions[s.Stream]; isKnown {
		usage.Contents = description[0]
		usage.WhenFull = cmp.Or(description[1], usage.WhenFull)
	}
	return usage
}

// firstExpiry returns the node whose certificate expires first, or an empty name. Of several it takes the first by name.
func firstExpiry(certificates []certificateExpiry) (firstNode string, firstDays int) {
	for _, c := range certificates {
		for node, days := range c.Days {
			isEarlier := cmp.Or(cmp.Compare(days, firstDays), cmp.Compare(node, firstNode)) < 0
			if firstNode == "" || isEarlier {
				firstNode = node
				firstDays = days
			}
		}
	}
	return firstNode, firstDays
}
