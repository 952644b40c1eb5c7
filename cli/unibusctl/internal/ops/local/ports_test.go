package local

import (
	"testing"

	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

func TestPortOffsetsNeverCollide(t *testing.T) {
	offsetOf := map[int]int{}
	for offset := 0; offset <= maxPortOffset; offset += portOffsetStep {
		for _, n := range plannedNodes(nil, "", StandardPorts(offset)) {
			p := n.Ports
			for _, port := range []int{p.NATS, p.Route, p.Monitor, p.API, p.MembershipAdmin, p.AuthcalloutAdmin, p.LeafPort()} {
				if other, isTaken := offsetOf[port]; isTaken {
					t.Errorf("offsets %d and %d both use port %d", other, offset, port)
				}
				offsetOf[port] = offset
			}
		}
	}
}

func TestLeafPortAfterAMove(t *testing.T) {
	withLeaf := func(offset, leaf int) inventory.Ports {
		p := StandardPorts(offset)[0]
		p.Leaf = leaf
		return p
	}
	for name, c := range map[string]struct {
		from         inventory.Ports
		offset, want int
	}{
		"to a low offset":          {StandardPorts(900)[0], 0, 7422},
		"chosen by the operator":   {withLeaf(0, 7000), 900, 7000},
		"a node that doesn't move": {withLeaf(900, 0), 900, 8322},
	} {
		if got := movePorts(c.from, StandardPorts(c.offset)[0]).LeafPort(); got != c.want {
			t.Errorf("%s: leaf port %d, want %d", name, got, c.want)
		}
	}
}
