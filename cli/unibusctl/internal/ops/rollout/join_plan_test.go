package rollout

import (
	"cmp"
	"fmt"
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/sys"
)

func hostNamed(name string) *remote.Host { return &remote.Host{Name: name} }

// The last of rows joins the cluster of n1, n2 and n3.
func TestWhoMayJoin(t *testing.T) {
	const allowed = "<nil>"
	started := remote.JoinState{HasStore: true, Replaces: "n3"}
	solo := []string{"shop/SOLO"}
	for name, c := range map[string]struct {
		rows string
		join joinFacts
		want string
	}{
		"a new row":              {"n1 n2 n3 n4", joinFacts{}, allowed},
		"the same name":          {"n1 n2 n3", joinFacts{lostNode: "n3"}, allowed},
		"another name":           {"n1 n2 n4", joinFacts{lostNode: "n3"}, allowed},
		"a repeated command":     {"n1 n2 n3", joinFacts{lostNode: "n3", JoinState: started}, allowed},
		"apply goes on":          {"n1 n2 n3", joinFacts{JoinState: started}, allowed},
		"copies given up":        {"n1 n2 n3", joinFacts{lostNode: "n3", lostCopies: solo, mayLoseData: true}, allowed},
		"last copies":            {"n1 n2 n3", joinFacts{lostNode: "n3", lostCopies: solo}, "only copy of shop/SOLO"},
		"a move":                 {"n1 n2 n3", joinFacts{lostNode: "n3", oldHost: hostNamed("n3")}, allowed},
		"a move that loses":      {"n1 n2 n3", joinFacts{lostNode: "n3", oldHost: hostNamed("n3"), lostCopies: solo}, "SOLO, which would not move"},
		"a move that may lose":   {"n1 n2 n3", joinFacts{lostNode: "n3", oldHost: hostNamed("n3"), lostCopies: solo, mayLoseData: true}, allowed},
		"a living node":          {"n1 n2 n4", joinFacts{lostNode: "n3", signOfLife: "it runs"}, "n3 still answers"},
		"a machine with data":    {"n1 n2 n3", joinFacts{lostNode: "n3", HasStore: true}, "has the data of a node"},
		"apply refills a node":   {"n1 n2 n3", joinFacts{}, "n3 belongs to the cluster, but its host has no unibus data"},
		"apply renames a node":   {"n1 n2 n4", joinFacts{}, "has no row"},
		"apply forgets a node":   {"n1 n2 n4", joinFacts{Replaces: "n3"}, "was interrupted"},
		"the name of a member":   {"n1 n2 n3", joinFacts{lostNode: "n9"}, "already has a node named n3"},
		"a second row is absent": {"n1 n4", joinFacts{lostNode: "n3"}, "n2 is a node of the cluster"},
	} {
		for _, third := range []string{"n3", "Server name unknown at this time (peerID: " + sys.PeerID("n3") + ")"} {
			f := clusterFacts{inventory: &inventory.Inventory{}, members: []string{"n1", "n2", third}, join: &c.join}
			for row := range strings.FieldsSeq(c.rows) {
				f.inventory.Nodes = append(f.inventory.Nodes, inventory.Node{Name: row})
				f.join.host = hostNamed(row)
			}
			if err := cmp.Or(f.checkJoin(), f.checkMembers()); !strings.Contains(fmt.Sprint(err), c.want) {
				t.Errorf("%s: got %v, want %s", name, err, c.want)
			}
		}
	}
}

func TestNodeJoinsOnlyBesideServingOnes(t *testing.T) {
	node := func(name string, joins bool, whyDown string) NodeFacts {
		return NodeFacts{Host: hostNamed(name), Joins: joins, DownReason: whyDown}
	}
	for want, second := range map[string]NodeFacts{
		"<nil>":                         node("n2", false, ""),
		"another node is unhealthy":     node("n2", false, "it is off"),
		"without data at the same time": node("n2", true, "it is empty"),
	} {
		_, err := findJoining([]NodeFacts{node("n1", false, ""), second, node("n3", true, "it is empty")})
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}
