package ui

import (
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/health/healthz"
)

// The page summarises the state of the cluster in one sentence. Each problem has the
// command that repairs it, and the node on which to run it.
func TestBuildClusterView(t *testing.T) {
	healthy := func(n string) nodes.Health {
		return nodes.Health{Node: n, URL: "https://" + n + ":8470", Reached: true, Ready: true}
	}
	noLogins := func(n string) nodes.Health {
		h := healthy(n)
		h.NoAuthService = true
		return h
	}
	dead := func(n string) nodes.Health { return nodes.Health{Node: n, URL: "https://" + n + ":8470"} }
	notReady := func(n, why string) nodes.Health {
		return nodes.Health{Node: n, URL: "https://" + n + ":8470", Reached: true, Error: why}
	}
	noServer := notReady("n2", "not connected to the own nats-server")
	noServer.Reason = healthz.ReasonNoServer
	peerDown := bus.Cluster{Nodes: []bus.ClusterNode{
		{Node: "n1", Status: bus.NodeServing},
		{Node: "n2", Status: bus.NodeUnresponsive},
	}}
	missesPeer := healthy("n1")
	missesPeer.Overview = healthz.OverviewOf(peerDown, time.Now())
	sickDisk := &bus.Cluster{Node: "n1", Nodes: []bus.ClusterNode{
		{Node: "n1", Status: bus.NodeServing, MetaLeader: true},
		{Node: "n2", Status: bus.NodeServing},
		{Node: "n3", Status: bus.NodeOutOfService, Faults: []bus.NodeFault{{
			What: "its disk takes no writes",
			Next: "dmesg --level=err, on n3",
		}}},
	}}
	full := []bus.NodeFault{{What: "its disk is full", Next: "df, on the node"}}
	allFull := &bus.Cluster{Node: "n1", Nodes: []bus.ClusterNode{
		{Node: "n1", Status: bus.NodeServing, Faults: full}, {
			Node: "n2", Status: bus.NodeServing,
			Faults: full,
		}, {Node: "n3", Status: bus.NodeServing, Faults: full},
	}}
	soon, late := time.Now().Add(20*24*time.Hour), time.Now().Add(90*24*time.Hour)
	fills := &bus.Cluster{
		Node: "n1", Limits: []bus.Limit{
			{What: "files", Limit: 9, Full: &late, Next: "no"},
			{What: "rooms", Limit: 9, Full: &soon, Next: "unibusctl room list"},
			{What: "names", Limit: 9, Next: "no"},
		},
	}
	for name, c := range map[string]struct {
		health []nodes.Health
		known  *bus.Cluster
		local  bool

		say, is, on, next string // is: the state of each node
		off               bool
	}{
		"well": {
			health: []nodes.Health{healthy("n1"), healthy("n2"), healthy("n3")},
			say:    "All 3 nodes are healthy.", is: "ok ok ok",
		},
		"a machine": {
			health: []nodes.Health{healthy("n1"), dead("n2"), healthy("n3")},
			say:    "n2 is down. The cluster is still available.", is: "ok down ok", on: "n2", next: "sudo systemctl start unibus.target",
		},
		"a server": {
			health: []nodes.Health{healthy("n1"), noServer, healthy("n3")},
			say:    "n2 is down. The cluster is still available.", is: "ok down ok", on: "n2", next: "sudo systemctl start unibus-nats",
		},
		"on this machine": {
			health: []nodes.Health{healthy("n1"), dead("n2"), healthy("n3")}, local: true,
			say: "n2 is down. The cluster is still available.", is: "ok down ok", next: "unibusctl local up",
		},
		"starting on this machine": {
			health: []nodes.Health{healthy("n1"), notReady("n2", "no lease: the stream has not answered yet"), healthy("n3")}, local: true,
			say: "n2 is not ready. The cluster is still available.", is: "ok sick ok", next: nodes.StatusCommand,
		},
		"no auth service": {
			health: []nodes.Health{noLogins("n1"), noLogins("n2"), noLogins("n3")},
			say:    "Nobody can connect.", is: "ok ok ok", on: "n1 and n2 and n3", next: "systemctl status unibus-authcallout",
		},
		"one node has not yet seen an auth service": {
			health: []nodes.Health{noLogins("n1"), healthy("n2"), healthy("n3")},
			say:    "All 3 nodes are healthy.", is: "ok ok ok",
		},
		"a disk": {health: []nodes.Health{
			healthy("n1"), healthy("n2"),
			notReady("n3", "this node has left service: its disk takes no writes"),
		}, known: sickDisk, say: "n3 is not ready. The cluster is still available.", is: "leads ok sick", on: "n3", next: "dmesg --level=err"},
		"full in weeks": {
			health: []nodes.Health{healthy("n1"), healthy("n2"), healthy("n3")}, known: fills,
			say: "All 3 nodes are serving, with 1 problem.", is: "ok ok ok", next: "unibusctl room list",
		},
		"full disks": {
			health: []nodes.Health{healthy("n1"), healthy("n2"), healthy("n3")}, known: allFull,
			say: "All 3 nodes are serving, with 3 problems.", is: "sick sick sick", on: "the node", next: "df",
		},
		"no quorum": {
			health: []nodes.Health{notReady("n1", "no lease: no quorum"), dead("n2"), dead("n3")},
			say:    "No quorum. The cluster fails closed.", is: "sick down down", on: "n2 and n3",
			next: "sudo systemctl start unibus.target", off: true,
		},
		"most are gone": {
			health: []nodes.Health{healthy("n1"), dead("n2"), dead("n3")},
			say:    "n2 and n3 are out of service.", is: "ok down down", on: "n2 and n3",
			next: "sudo systemctl start unibus.target",
		},
		"nobody": {
			health: []nodes.Health{dead("n1"), dead("n2"), dead("n3")},
			say:    "This machine reaches no node.", is: "down down down", next: "unibusctl cluster status", off: true,
		},
		"nobody here": {
			health: []nodes.Health{dead("n1"), dead("n2"), dead("n3")}, local: true,
			say: "No node answers.", is: "down down down", next: "unibusctl local up", off: true,
		},
		"one of the nodes": {
			health: []nodes.Health{missesPeer}, known: &peerDown,
			say: "n2 is down. The cluster is still available.", is: "ok down", on: "n2", next: "sudo systemctl start unibus.target",
		},
	} {
		p := buildClusterView(c.health, c.known, time.Now(), c.local)
		var is []string
		for _, s := range p.Nodes {
			is = append(is, s.State)
		}
		if p.Summary != c.say || strings.Join(is, " ") != c.is || p.Down != c.off {
			t.Errorf("%s: %q, %v, off %v", name, p.Summary, is, p.Down)
		}
		if (len(p.Problems) > 0) != (c.next != "") ||
			(c.next != "" && (p.Problems[0].RunOn != c.on || p.Problems[0].Commands[0] != c.next)) {
			t.Errorf("%s: %+v", name, p.Problems)
		}
	}
}

// An upgrade that waits for its end is named, with the command for it.
func TestUnfinishedUpgrades(t *testing.T) {
	for want, cluster := range map[string]*bus.Cluster{
		"": {Level: 7, NewestLevel: 7}, "unibusctl cluster rollout finish": {Level: 6, NewestLevel: 7},
		"unibusctl cluster apply --programs": {Level: 6, NewestLevel: 7, Older: []string{"membership-n2"}},
	} {
		if say, next := pendingUpgrade(cluster); next != want || (say == "") != (want == "") {
			t.Errorf("%+v: %q, %q", cluster, say, next)
		}
	}
}

// The monitor doesn't poll while no tab is open, so its last result may be hours old.
func TestNewTabGetsNoOldHealth(t *testing.T) {
	s := newTestServer(t).server
	for age, wantNodes := range map[time.Duration]int{time.Second: 1, time.Hour: 0} {
		s.monitor.setOpenTabs(0)
		s.monitor.view.Nodes = []nodeStatus{{Name: "n1"}}
		s.monitor.viewAt = s.now().Add(-age)
		s.monitor.setOpenTabs(1)
		if got := len(s.monitor.currentView().Nodes); got != wantNodes {
			t.Errorf("after %s, a new tab gets %d nodes", age, got)
		}
	}
}
