package ui

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/wording"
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
	State          nodes.ClusterState  `json:"state"`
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
	IsLocal        bool                `json:"local"` // the nodes run on this host, without systemd
}

type nodeStatus struct {
	Name   string     `json:"name"`
	State  string     `json:"is"`
	Label  string     `json:"word"`
	Detail string     `json:"more"`
	Since  *time.Time `json:"since,omitempty"`
	Facts  []string   `json:"facts,omitempty"` // its version and its free disk, as far as they are known
}

// problem is a cluster problem shown in the web UI, with the commands that repair it.
type problem struct {
	Nodes    []string `json:"at"` // names of nodes
	Warn     bool     `json:"warn"`
	Title    string   `json:"what"`
	Impact   string   `json:"then"` // the consequence
	RunOn    string   `json:"on"`   // the node on which to run the commands; empty for any host
	Commands []string `json:"next"`

	Code bus.FaultCode `json:"code,omitempty"` // of its condition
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
	case len(cluster.Older) > 0: // the nodes that run an older release
		return "An upgrade is under way: " + strings.Join(cluster.Older,
			", ") + " run an older release.", "unibusctl cluster apply --programs"
	}
	return "The upgrade is not finished: the cluster still uses the old storage format. Once you are sure you " +
		"won't roll back, run:", "unibusctl cluster rollout finish"
}

// buildClusterView builds the cluster page from what the nodes report about themselves (health) and about each other
// (cluster, which may be nil). local means that all nodes run on this host.
func buildClusterView(health []nodes.Health, cluster *bus.Cluster, now time.Time, local bool) clusterView {
	view := clusterView{
		Summary: "Loading…", Nodes: []nodeStatus{}, Problems: []problem{}, Certificates: []certificateExpiry{},
		Disks: []diskUsage{}, Streams: []streamUsage{}, IsLocal: local,
	}
	if len(health) == 0 {
		return view
	}

	verdict := nodes.Assess(nodes.Evidence{Health: health, Report: cluster}, now)
	nodeVerdicts := verdict.Nodes
	for i, n := range nodeVerdicts {
		if n.Health != nil && n.Health.Node == "" {
			nodeVerdicts[i].Name = nameFromURL(n.Health.URL)
		}
	}

	view.State = verdict.State
	view.Down = verdict.Serving() == 0
	view.HasNoQuorum = view.Down || verdict.LacksQuorum()
	view.Summary, view.ShortSummary = summarize(verdict)

	warnings := view.addNodes(nodeVerdicts)

	// Explain cluster-wide failures as such.
	downCount := len(verdict.NodesIn(nodes.Down))
	if view.HasNoQuorum {
		view.mergeQuorumLoss(downCount)
	} else if verdict.State == nodes.NoLogins { // the nodes have a quorum, but nobody can connect
		view.addLoginFailure(nodeVerdicts)
	}
	switch {
	case local:
		view.suggestLocalCommands(downCount > 0 || verdict.State == nodes.NoLogins)
	case verdict.State == nodes.NoAnswer:
		view.setUnreachable(nodeVerdicts)
	}

	view.addClusterProblems(verdict)
	view.Problems = append(view.Problems, warnings...)
	view.setMetrics(nodeVerdicts, now)
	return view
}

// suggestLocalCommands replaces the commands for the nodes' failures with those for a local cluster. There, one command
// starts whatever has stopped. It does nothing for a node that runs but isn't ready.
func (v *clusterView) suggestLocalCommands(hasStoppedProcess bool) {
	command := "unibusctl local up"
	if !hasStoppedProcess {
		command = nodes.StatusCommand
	}

	for i := range v.Problems {
		v.Problems[i].RunOn = ""
		v.Problems[i].Commands = []string{command}
	}
}

// addNodes adds each node's status. A node's first problem is shown as its failure, unless it is only a warning. All other
// problems are returned, to be listed after the failures.
func (v *clusterView) addNodes(nodeVerdicts []nodes.NodeVerdict) (warnings []problem) {
	for _, n := range nodeVerdicts {
		v.Nodes = append(v.Nodes, newNodeStatus(n))
		for i, p := range n.Problems {
			switch {
			case p.Kind == nodes.ProblemCopying:
				warnings = append(warnings, describeCopying(p))
			case i == 0 && p.Kind != nodes.ProblemWarning:
				v.Problems = append(v.Problems, describeFailure(n, p))
			default:
				shown := describeWarning(n.Name, p)
				shown.Warn = p.Severity != condition.Critical
				warnings = append(warnings, shown)
			}
		}
	}
	return warnings
}

// addLoginFailure puts the loss of all auth services first. By itself, each node reports only a warning
// about its own auth service.
func (v *clusterView) addLoginFailure(all []nodes.NodeVerdict) {
	v.Problems = slices.Insert(v.Problems, 0, problem{
		Nodes: nodeNames(all), Title: "No auth service works", Impact: "Open connections continue, and new ones time out.",
		Commands: []string{"systemctl status unibus-authcallout"}, RunOn: strings.Join(nodeNames(all), " and "),
	})
}

// setUnreachable makes the page say that no node responds, without blaming the nodes, because the problem may be in the
// local network.
func (v *clusterView) setUnreachable(all []nodes.NodeVerdict) {
	v.Summary = "This machine reaches no node."
	v.ShortSummary = "no connection"
	for i := range v.Nodes {
		v.Nodes[i].Label = "not reached"
	}

	v.Problems = []problem{{
		Nodes: nodeNames(all), Title: "No node answers this machine",
		Impact:   "The problem may be this machine's network, VPN or DNS. Check from another machine before you escalate.",
		Commands: []string{"unibusctl cluster status"},
	}}
}

// addClusterProblems adds the problems that don't belong to a single node, such as broken links and limits, and the
// advisories.
func (v *clusterView) addClusterProblems(verdict nodes.Verdict) {
	for _, p := range append(verdict.ProblemsOf(nodes.ProblemCut, nodes.ProblemCongested, nodes.ProblemLimit), verdict.Advisories...) {
		shown := problem{
			Nodes: p.Nodes, Code: p.Code, Warn: p.Severity != condition.Critical,
			Title: beginSentence(p.String(), verdict), Commands: []string{wording.Printable(p.Next)},
		}
		if len(p.Nodes) == 0 {
			shown.Nodes = nodeNames(verdict.Nodes)
		}
		if p.Kind == nodes.ProblemCut { // no command can fix a broken link
			shown.Impact = "Messages between their clients can be lost. " + beginSentence(p.Next, verdict) + "."
			shown.Commands = []string{}
		}
		v.Problems = append(v.Problems, shown)
	}
}

// beginSentence makes text printable, and capitalizes it unless it begins with a node's name.
func beginSentence(text string, verdict nodes.Verdict) string {
	text = wording.Printable(text)
	if first, _, _ := strings.Cut(text, " "); first == "" || slices.Contains(nodeNames(verdict.Nodes), strings.TrimSuffix(first, ":")) {
		return text
	}
	return strings.ToUpper(text[:1]) + text[1:]
}

func nodeNames(all []nodes.NodeVerdict) []string {
	out := make([]string, len(all))
	for i, n := range all {
		out[i] = n.Name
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

// mergeQuorumLoss is for a cluster that has lost its quorum. Every node then has a problem, but there is only one thing
// to fix. So it replaces v.Problems with a single problem, which lists the nodes to fix and all their commands.
// downCount is the number of nodes that are down.
func (v *clusterView) mergeQuorumLoss(downCount int) {
	merged := problem{
		Nodes: []string{}, Commands: []string{},
		Title: "The nodes have no quorum", Impact: "Until two nodes are up, new connections, stored messages and revocations all fail.",
	}
	if downCount > 0 {
		merged.Title = fmt.Sprintf("%d of %d nodes are down", downCount, len(v.Nodes))
	}

	for _, p := range v.Problems {
		// If some nodes are down, they are the cause, so list only those. The nodes that are up (Warn) recover by
		// themselves once there is a quorum. If none is down, list them all.
		if p.Warn && downCount > 0 {
			continue
		}
		merged.Nodes = append(merged.Nodes, p.Nodes...)
		merged.RunOn = p.RunOn // where to run the commands; right as long as there is just one node
		for _, command := range p.Commands {
			if !slices.Contains(merged.Commands, command) {
				merged.Commands = append(merged.Commands, command)
			}
		}
	}

	// With several nodes, the commands must be run on each, as in "n2 and n3".
	if len(merged.Nodes) > 1 {
		merged.RunOn = strings.Join(merged.Nodes, " and ")
	}
	v.Problems = []problem{merged}
}

// oneNodeDownImpact is the text that explains the consequence of losing one node.
const oneNodeDownImpact = "Clients fail over to the other nodes. One more failure loses the quorum."

func (s nodeStatus) isHealthy() bool { return s.State == stateHealthy || s.State == stateLeader }

// newNodeStatus converts the assessment of a node into the state and label that the cluster page shows.
func newNodeStatus(n nodes.NodeVerdict) nodeStatus {
	status := nodeStatus{Name: n.Name, State: stateDegraded, Label: n.State.String(), Facts: listNodeFacts(n)}
	switch {
	case n.State == nodes.Down:
		status.State = stateDown
	case len(n.Problems) > 0 && n.Problems[0].Kind == nodes.ProblemFault:
		status.Label = "degraded"
		status.Detail = n.Problems[0].What
	case n.State != nodes.Serving: // keep the degraded state set above
	case n.Copying != nil:
		status.Label = "copying"
		status.Detail = n.Copying.String()
	case n.Report == nil:
		status.State, status.Label = stateHealthy, "healthy"
	case n.Report.MetaLeader:
		status.State, status.Label = stateLeader, "leader"
	default:
		status.State, status.Label = stateHealthy, "up to date"
	}
	return status
}

// listNodeFacts returns a running node's version and free disk space, as far as they are known.
func listNodeFacts(n nodes.NodeVerdict) (facts []string) {
	if n.State == nodes.Down {
		return nil
	}
	if n.Health != nil && n.Health.Version != "" {
		facts = append(facts, "unibus "+wording.Printable(n.Health.Version))
	}
	if n.Report != nil && n.Report.Space.Limit > 0 {
		facts = append(facts, wording.FormatSize(int64(n.Report.Space.Free))+" of disk free")
	}
	return facts
}

// describeFailure turns p, node n's main problem, into an entry for the web UI: a title, the impact, and a command that
// may help. p is serious enough to take a node out of service.
func describeFailure(n nodes.NodeVerdict, p nodes.Problem) problem {
	// problemWithFix builds an entry from scratch, for the cases in which we know a better title and command than p
	// has. It is shown as an error if the node is down, and as a mere warning if the node is still up.
	problemWithFix := func(title, impact, command string) problem {
		return problem{
			Nodes: []string{n.Name}, Code: p.Code, Warn: n.State != nodes.Down,
			Title: title, Impact: impact, RunOn: n.Name, Commands: []string{command},
		}
	}

	// The other cases use p's own text and command, and only adjust the impact.
	generic := describeWarning(n.Name, p)
	switch {
	case p.IsRefusedDisk(): // the node keeps its server stopped because it doesn't trust its disk
		generic.Warn = false // show it as an error
		generic.Impact = oneNodeDownImpact
	case p.Kind == nodes.ProblemNoServer:
		return problemWithFix("The server on "+n.Name+" does not answer", oneNodeDownImpact, "sudo systemctl start unibus-nats")
	case n.State == nodes.Down:
		return problemWithFix(n.Name+" does not answer", oneNodeDownImpact, "sudo systemctl start unibus.target")
	case p.Kind == nodes.ProblemSilent: // the node doesn't answer this host
		generic.Impact = "The other nodes can still reach it."
	case p.Kind == nodes.ProblemNotReady && p.Next == "":
		impact := "This is normal for a few seconds after a node starts. It reports: " + wording.Printable(p.What)
		return problemWithFix(n.Name+" is not ready", impact, "journalctl -u unibus-membership -n 50")
	case p.Kind == nodes.ProblemFault && n.State == nodes.Serving: // a fault normally takes a node out of service
		generic.Impact = "The node stays in service, because the cluster can't run without it."
	case p.Kind == nodes.ProblemFault:
		generic.Impact = "The node has left service, and will return automatically once the problem is fixed."
	}
	return generic
}

// describeWarning describes a problem in the node's own words. The command in p.Next ends with ", on NODE" unless it
// can run anywhere.
func describeWarning(node string, p nodes.Problem) problem {
	command, runOn, _ := strings.Cut(wording.Printable(cmp.Or(p.Next, nodes.StatusCommand)), ", on ")
	return problem{
		Nodes: []string{node}, Code: p.Code, Warn: true, Title: node + ": " + wording.Printable(p.What), RunOn: runOn, Commands: []string{command},
	}
}

// describeCopying describes a node that is copying replicas from its peers.
func describeCopying(p nodes.Problem) problem {
	return problem{
		Nodes: p.Nodes, Code: p.Code, Warn: true, Title: wording.Printable(p.What), Commands: []string{p.Next},
		Impact: "The node should recover automatically. Don't restart another node until it has.",
	}
}

// summarize returns the cluster's state as a sentence, and as a short label that is empty if all is well.
func summarize(v nodes.Verdict) (summary, short string) {
	headline := beginSentence(v.Headline(), v) + "."
	missing := v.Missing()
	switch v.State {
	case nodes.NoAnswer:
		return headline, "no answer"
	case nodes.NoQuorum, nodes.NoneReady:
		return "No quorum. The cluster fails closed.", "no quorum"
	case nodes.MinorityReady:
		return strings.Join(nodeNames(missing), " and ") + " are out of service.", fmt.Sprint(len(missing), " down")
	case nodes.NoLogins:
		return "Nobody can connect.", "no logins"
	case nodes.StreamsFail:
		return headline, "streams fail"
	case nodes.LinkFails:
		return headline, "faulty link"
	case nodes.NodeMissing:
		return headline + " The cluster is still available.", missing[0].Name + " " + missing[0].State.String()
	case nodes.HasWarnings:
		return headline, wording.Pluralize(len(v.Problems), "problem")
	default:
		return headline, ""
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

// setMetrics fills in the cluster page's certificate expiries, disk usage and fullest streams. It skips nodes that are
// down, because nothing is known about them. all must be in the same order as v.Nodes.
func (v *clusterView) setMetrics(all []nodes.NodeVerdict, now time.Time) {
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
		if n.Health != nil && n.Health.Until != nil {
			addExpiry("api", n.Name, *n.Health.Until)
		}
		if n.Report == nil {
			continue
		}
		for _, c := range n.Report.Certificates {
			addExpiry(c.Role, n.Name, c.NotAfter)
		}
		v.Disks = append(v.Disks, diskUsage{n.Name, n.Report.Space})
		for _, s := range n.Report.Streams {
			v.Streams = append(v.Streams, describeStream(s, n.Name))
		}
	}

	// Show the fullest streams first.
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

// describeStream adds to a stream's usage a description of what it stores, and of what happens when it is full.
func describeStream(s bus.NodeStream, leader string) streamUsage {
	usage := streamUsage{Contents: s.Stream, Leader: leader, WhenFull: "changes are refused", NodeStream: s}
	if room, isRoom := strings.CutPrefix(s.Stream, protocol.RoomStream("")); isRoom {
		usage.Contents = "room " + room
		usage.WhenFull = "oldest messages are dropped; job and state rooms refuse new ones"
	} else if description, isKnown := streamDescriptions[s.Stream]; isKnown {
		usage.Contents = description[0] // the pair is the contents, and what happens when the stream is full
		usage.WhenFull = cmp.Or(description[1], usage.WhenFull)
	}
	return usage
}

// firstExpiry returns the node whose certificate expires first and the days left, or an empty name if there are no
// certificates. Ties go to the first node by name.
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
