package node

import (
	"encoding/json"
	"testing"
	"time"

	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/services/membership/internal/node/reporting"
)

// A bucket's replica is only blamed once the nodes have had time to count again without leftover barriers.
func TestLeftoverBarriersCauseNoWarning(t *testing.T) {
	const bucket = "KV_UNIBUS_room_keys"
	clean := replica.Report{bucket: sys.ReplicaState{Messages: 1, FirstSeq: 16, LastSeq: 16}}
	withMore := replica.Report{bucket: sys.ReplicaState{Messages: 3, FirstSeq: 5, LastSeq: 16}}

	// Each round has the reports of n1, n2 and n3. The comparison needs three rounds.
	type round [3]replica.Report
	oneKept := round{clean, clean, withMore}
	twoKept := round{withMore, withMore, clean}
	recounted := round{clean, clean, clean}
	missing := round{clean, clean, {}}

	for name, c := range map[string]struct {
		rounds      []round
		wantWarning int // the first round with a warning, counting from 1, or 0 for none
	}{
		"one replica has more":    {[]round{oneKept, oneKept, oneKept, oneKept, oneKept, oneKept, oneKept}, 0},
		"two have kept barriers":  {[]round{twoKept, twoKept, twoKept, twoKept, recounted, recounted, recounted}, 0},
		"one has lost records":    {[]round{twoKept, twoKept, twoKept, twoKept, twoKept, twoKept, twoKept}, 6},
		"one has lost its bucket": {[]round{missing, missing, missing, missing}, 3},
	} {
		now := testStart
		n := newTestNode(Config{Node: "n1", Now: func() time.Time { return now }})
		firstWarning := 0
		for i, reports := range c.rounds {
			now = now.Add(reporting.StatsInterval)
			for j, node := range []string{"n1", "n2", "n3"} {
				data, err := json.Marshal(nodeStats{Node: node, Replicas: reports[j]})
				if err != nil {
					t.Fatal(err)
				}
				n.recordAndCompareStats(data)
			}

			n.allNodes = []peer{{Node: "n3", lastSeen: now}}
			if firstWarning == 0 && len(n.Cluster().Nodes[0].Warnings) > 0 {
				firstWarning = i + 1
			}
		}

		if firstWarning != c.wantWarning {
			t.Errorf("%s: the first warning came in round %d, want %d", name, firstWarning, c.wantWarning)
		}
	}
}
