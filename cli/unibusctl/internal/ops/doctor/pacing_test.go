package doctor

import (
	"fmt"
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// If doctor cannot log in to the nodes, it says why it has not checked pacing.
func TestPacingWithoutSSH(t *testing.T) {
	nodesAt := func(addresses ...string) *inventory.Inventory {
		inv := &inventory.Inventory{}
		for i, address := range addresses {
			inv.Nodes = append(inv.Nodes, inventory.Node{Name: fmt.Sprint("n", i+1), Public: address})
		}
		return inv
	}
	for name, c := range map[string]struct {
		inventory                    *inventory.Inventory
		wantSkipped, wantRecommended string
	}{
		"no inventory": {nil, "connection pacing: give --inventory", ""},
		"one machine":  {nodesAt("127.0.0.1", "127.0.0.1", "127.0.0.1"), "", "run the cluster on three hosts"},
		"three hosts":  {nodesAt("192.0.2.1", "192.0.2.2", "192.0.2.3"), "ssh=USER@HOST is missing", ""},
	} {
		check := &checker{Inventory: c.inventory, ChecksPorts: true, skipped: map[string]string{}}
		check.connections.Store(manyConnections)
		check.checkPacing(t.Context())
		if (len(check.skipped) > 0) != (c.wantSkipped != "") || !strings.Contains(fmt.Sprint(check.skipped), c.wantSkipped) {
			t.Errorf("%s: skipped %q, want %q", name, check.skipped, c.wantSkipped)
		}
		if got := check.recommendations; (len(got) > 0) != (c.wantRecommended != "") || !strings.Contains(fmt.Sprint(got), c.wantRecommended) {
			t.Errorf("%s: recommended %q, want %q", name, got, c.wantRecommended)
		}
	}
}
