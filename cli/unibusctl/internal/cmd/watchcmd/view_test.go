package watchcmd

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdtest"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/doctor"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/health/condition"
)

func fixtureDoctorReport(down int) (r doctor.Report) {
	r.Nodes = 3
	r.Skipped = []string{"the state of the server of n1: give --sys-seed", "the state of the server of n2: give --sys-seed"}
	r.MissingFlags = map[string]string{r.Skipped[0]: "--sys-seed", r.Skipped[1]: "--sys-seed"}
	for i := range 3 {
		for _, name := range []string{"cert.api", "membership", "nats.tls"} {
			c := doctor.Check{Node: fmt.Sprintf("n%d", i+1), Name: name}
			if i >= 3-down {
				c.Node = c.Node + ".example.org:4250"
				c.Status = diag.Critical
				c.Detail = "does not answer: connection refused"
				c.IsSilent = name != "cert.api"
				c.Hint = "systemctl status unibus-nats"
			}
			r.Checks = append(r.Checks, c)
		}
	}
	for _, name := range []string{"KV_UNIBUS_handles", "KV_UNIBUS_users"} {
		r.Checks = append(r.Checks, doctor.Check{
			Node: "cluster", Name: "bucket " + name, Status: []diag.Severity{diag.OK, diag.Warning, diag.Critical}[down],
			Detail: []string{"", "R2, leader n2, followers current 1/2", "no leader"}[down],
			Hint:   "nats --context unibus-ops stream info " + name,
		})
	}
	return r
}

// The hints of cluster status and cluster wait never lead back to each other.
func TestNextStepIsNotCircular(t *testing.T) {
	a, _, _ := cmdtest.NewApp()
	starting, _ := cmdtest.Cluster(0)
	starting[2].Ready = false
	oneDown, _ := cmdtest.Cluster(1)
	for _, c := range []struct {
		health   []nodes.Health
		fallback string
		want     string
	}{
		{oneDown, nodes.WaitCommand, "start n3"},
		{oneDown, troubleshootingCommand, "start n3"},
		{starting, nodes.WaitCommand, "unibusctl cluster wait"},
		{starting, troubleshootingCommand, troubleshootingCommand},
	} {
		if got := hintForUnreadyNodes(a, c.health, c.fallback); !strings.HasPrefix(got, c.want) {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
	steps := suggestCommands(a, nodes.Verdict{Problems: []nodes.Problem{{Next: "unibusctl cluster status"}}}, oneDown)
	if slices.Contains(steps, "unibusctl cluster status") {
		t.Errorf("cluster status proposes itself: %q", steps)
	}
}

// A node that answers, but no longer reports to the others, shows no free space: its disk may have filled since.
func TestDiskFreeOfASilentNode(t *testing.T) {
	for status, want := range map[bus.NodeStatus]string{bus.NodeServing: "2.0 GiB", bus.NodeUnresponsive: ""} {
		n := nodes.NodeVerdict{State: nodes.NotReady, Report: &bus.ClusterNode{Status: status, Space: bus.NodeSpace{Free: 2 << 30}}}
		if got := diskFree(n); got != want {
			t.Errorf("%s: %q, want %q", status, got, want)
		}
	}
}

// The most used outputs, by the command line that shows them.
func TestTerminalScreens(t *testing.T) {
	all := map[string]func(a *cmdutil.App) error{
		"consumer list": func(a *cmdutil.App) error {
			return printConsumers(a, "orders", []bus.ConsumerInfo{
				{Name: "shared-ship", Kind: bus.ConsumerQueue, Unacked: 4, LastAt: cmdtest.Time(-time.Minute)},
				{Name: "billing", Kind: bus.ConsumerDurable, Handle: "ann", Lag: 1200},
			})
		},
		"conn list": func(a *cmdutil.App) error {
			return printConnections(a, bus.ConnectionList{Connections: []bus.ConnectionInfo{
				{Handle: "bob", Server: "n2", CID: 77, Since: *cmdtest.Time(-3 * time.Hour), Address: "192.0.2.17:51234", Name: "unibusctl", Lang: "go", Version: "1.56.0"},
			}})
		},
		"status -v": func(a *cmdutil.App) error {
			a.Verbose = true
			health, clusterReport := cmdtest.Cluster(0)
			return showClusterStatus(a, health, clusterReport, nil, nil)
		},
		"status, a warning": func(a *cmdutil.App) error {
			health, clusterReport := cmdtest.Cluster(0)
			clusterReport.Nodes[1].Warnings = []bus.NodeFault{{
				What: "its replica of ROOM_ops differs from the others",
				Next: "unibusctl cluster refill n2",
			}}
			return showClusterStatus(a, health, clusterReport, nil, nil)
		},
		"status, a lost room": func(a *cmdutil.App) error {
			health, clusterReport := cmdtest.Cluster(0)
			for i := range clusterReport.Nodes {
				clusterReport.Nodes[i].Warnings = []bus.NodeFault{{
					Code: condition.RoomLost, What: "1 durable rooms have lost their stored messages", Next: "unibusctl cluster check --deep",
				}}
			}
			return showClusterStatus(a, health, clusterReport, nil, nil)
		},
	}
	maps.Copy(all, streamScreens())
	for down, state := range []string{"", ", one down", ", two down", ", all down"} {
		all["status"+state] = func(a *cmdutil.App) error {
			health, clusterReport := cmdtest.Cluster(down)
			return showClusterStatus(a, health, clusterReport, nil, nil)
		}
		if down < 3 {
			all["doctor"+state] = func(a *cmdutil.App) error {
				return showDoctorSummary(a, fixtureDoctorReport(down), 900*time.Millisecond,
					map[string]string{"n3.example.org:4250": "n3", "n2.example.org:4250": "n2"})
			}
		}
	}
	cmdtest.CheckScreens(t, all)
}
