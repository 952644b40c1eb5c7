package healthz

import (
	"testing"
	"time"

	"unibus.internal/bus"
)

// The overview tells the problems of replicas from the others, without naming either.
func TestUnrelatedProblems(t *testing.T) {
	for what, want := range map[string]int{
		"its replica of shop/A differs from the others: n1 holds 10 messages up to 10": 0,
		"the replicas of ROOM_ops differ":                                              0,
		"shop/A has no leader, and stores nothing":                                     0,
		"3 more of its replicas are damaged":                                           0,
		"it has 2 more warnings about streams of accounts":                             0,
		"its api certificate ends on 2027-01-04":                                       1,
		"the accounts may store 9 MiB here with three replicas, more than 8 MiB":       1,
	} {
		c := bus.Cluster{Nodes: []bus.ClusterNode{{Warnings: []bus.NodeFault{{What: what}}}}}
		if n := OverviewOf(c, time.Now()).Nodes[0]; n.Problems != 1 || n.Unrelated != want {
			t.Errorf("%s: %+v", what, n)
		}
	}
}
