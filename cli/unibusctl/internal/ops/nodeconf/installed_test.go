package nodeconf

import (
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
)

// The server's metadata names accounts only while earlier releases need that. The files declare them either way.
func TestAccountListsArePublicOnlyBeforeLevel13(t *testing.T) {
	shares := []bus.AppShare{{From: "shop", To: "stats", Kind: bus.ShareSubjects, Subject: "orders.>"}}
	var installed []byte
	for _, c := range []struct {
		level    stream.Level
		isPublic bool
	}{{0, false}, {stream.Level12, true}, {0, true}, {stream.Level13, false}, {0, false}} {
		config := nodeConfig{
			Accounts: []inventory.Account{{Name: "shop", AllowsLeaves: true}}, AccountsList: "shop:1:1:1:1:1", Shares: shares,
			ShowsLists: MustShowLists(c.level, installed),
		}
		installed = renderTemplate(NodeConf, config)
		if strings.Contains(string(installed), "shop") != c.isPublic {
			t.Errorf("at level %d, the account should be public: %t\n%s", c.level, c.isPublic, installed)
		}

		files := map[string][]byte{NodeConf: installed, ListsConf: renderTemplate(ListsConf, config)}
		metadata := DeclaredMetadata(files)
		if len(sys.AppAccountsIn(metadata)) != 1 || len(sys.LeafAccountsIn(metadata)) != 1 || !slices.Equal(DeclaredShares(files), shares) {
			t.Errorf("at level %d, the files declare %v", c.level, metadata)
		}
	}
}

// The previous release can't read an inventory that accepts single replicas, so that must wait until there is no way back.
func TestSingleReplicasWaitForLevel13(t *testing.T) {
	accounts := []inventory.Account{{Name: "shop", AcceptsSingleReplicas: true}, {Name: "stats"}}
	inv := &inventory.Inventory{Nodes: []inventory.Node{{Name: "n1"}, {Name: "n2"}, {Name: "n3"}}, Accounts: accounts}
	_, err := Node{Inventory: inv, Name: "n1", ShowsLists: MustShowLists(stream.Level12, nil)}.Files()
	if err == nil || !strings.Contains(err.Error(), "until the upgrade is finished") {
		t.Errorf("at level 12, the error is %v", err)
	}

	metadata := DeclaredMetadata(map[string][]byte{ListsConf: renderTemplate(ListsConf, nodeConfig{Accounts: accounts})})
	if !sys.AcceptsSingleReplicas(metadata, "shop") || sys.AcceptsSingleReplicas(metadata, "stats") {
		t.Errorf("the files declare %v", metadata)
	}
}
