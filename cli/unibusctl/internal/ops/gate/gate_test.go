package gate

import (
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/internal/natsd/sys"
)

// The gate stays closed while a server still fills any store, that of a room too. Only
// the node that is changed next may be incomplete or silent.
func TestGateNeedsCompleteStores(t *testing.T) {
	inv := &inventory.Inventory{Nodes: []inventory.Node{{Name: "n1"}, {Name: "n2"}, {Name: "n3"}}}
	filling := []sys.StoreFault{{Stream: "ROOM_ops", Detail: "JetStream stream 'BUS > ROOM_ops' is not current: stream catching up"}}
	for name, c := range map[string]struct {
		stores       map[string][]sys.StoreFault
		except, want string
	}{
		"all complete":                 {map[string][]sys.StoreFault{"n1": nil, "n2": nil, "n3": nil}, "", ""},
		"a room is being filled":       {map[string][]sys.StoreFault{"n1": nil, "n2": nil, "n3": filling}, "", "n3 is not complete: JetStream stream 'BUS > ROOM_ops'"},
		"that of the next node":        {map[string][]sys.StoreFault{"n1": nil, "n2": nil, "n3": filling}, "n3", ""},
		"another one as the next node": {map[string][]sys.StoreFault{"n1": nil, "n2": filling}, "n3", "n2 is not complete"},
		"a silent server":              {map[string][]sys.StoreFault{"n1": nil, "n3": nil}, "", "the server of n2 does not answer"},
		"the next node is silent":      {map[string][]sys.StoreFault{"n1": nil, "n3": nil}, "n2", ""},
	} {
		if got := describeIncompleteStore(inv, c.stores, c.except); !strings.Contains(got, c.want) || (c.want == "" && got != "") {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}
