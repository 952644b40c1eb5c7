package cmdtest

import (
	"fmt"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

var Now = time.Date(2027, 1, 31, 12, 0, 0, 0, time.UTC)

const Day = 24 * time.Hour

// Time returns the time that is d after Now.
func Time(d time.Duration) *time.Time { return new(Now.Add(d)) }

// fixtureKey returns a string that looks like a user nkey, derived from handle.
func fixtureKey(handle string) string {
	return "U" + strings.Repeat(strings.ToUpper(handle)+"7", 55)[:55]
}

func User(handle string, role bus.Role, status bus.Status) bus.UserInfo {
	return bus.UserInfo{
		Handle: bus.Handle(handle), NKey: fixtureKey(handle), Role: role, Status: status,
		CreatedAt: *Time(-40 * Day),
	}
}

// Cluster returns sample health responses and a sample cluster report for three nodes. down is the number of stopped
// nodes, counted from the last. If two or more are stopped, there is no quorum, and clusterReport is nil.
func Cluster(down int) (health []nodes.Health, clusterReport *bus.Cluster) {
	clusterReport = &bus.Cluster{Node: "n1"}
	for i := range 3 {
		name := fmt.Sprintf("n%d", i+1)
		url := "https://" + name + ".example.org:8470"
		h := nodes.Health{
			URL: url, Node: name, Status: "ok", Version: "v1.4.0", Ready: true, Reached: true,
			Until: Time(300 * Day),
		}
		report := bus.ClusterNode{
			Node: name, Status: bus.NodeServing, AheadMS: int64(i), Leads: 3, Replicas: 9, Messages: []int64{120},
			Space: bus.NodeSpace{Used: 12 << 20, Reserved: 6 << 30, Limit: 16 << 30, Free: 70 << 30},
		}

		switch {
		case i >= 3-down: // this node is stopped
			h = nodes.Health{URL: url, Status: "unreachable", Error: `Get "` + url + `/healthz": dial tcp: connect: connection refused`}
			report.Status, report.Why = bus.NodeUnresponsive, "it does not report"
		case down >= 2: // this node is running, but has no quorum
			h.Status = "unavailable"
			h.Ready = false
			h.Error = "no lease: no answer from the stream: no leader"
		}
		health, clusterReport.Nodes = append(health, h), append(clusterReport.Nodes, report)
	}

	if down >= 2 {
		return health, nil
	}
	nodes.IdentifyUnreachable(health, clusterReport.Nodes)
	return health, clusterReport
}

// Change returns a sample confirmed change, in a cluster where down of the three nodes are stopped.
func Change(what string, down int) bus.Change {
	up := 3 - down
	return bus.Change{What: what, Revision: 187, Holders: 2 * up, Callouts: fmt.Sprintf("%d/%d", up, up), ElapsedMS: 7, Verified: true}
}
