package resync

import (
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

// A stream counts as replicated if any of its entries lists another node. The entry from the node's disk lists none.
func TestSplitLastCopies(t *testing.T) {
	unreplicated, replicated := splitLastCopies("n1", []bus.AppStream{
		{Account: "shop", Name: "ONE", Nodes: []string{"n1"}},
		{Account: "shop", Name: "UNLOADED"},
		{Account: "shop", Name: "ALL", Nodes: []string{"n1", "n2", "n3"}},
		{Account: "shop", Name: "UNLOADED_PAIR"},
		{Account: "shop", Name: "UNLOADED_PAIR", Nodes: []string{"n3"}},
	})

	if got := nodes.NameStreams(unreplicated); got != "shop/ONE, shop/UNLOADED" {
		t.Errorf("the streams that exist only on n1 are %s", got)
	}
	if got := nodes.NameStreams(replicated); got != "shop/ALL, shop/UNLOADED_PAIR" {
		t.Errorf("the streams with replicas elsewhere are %s", got)
	}
}
