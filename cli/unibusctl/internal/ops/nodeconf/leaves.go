package nodeconf

import (
	"strings"

	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// LeafAccounts returns the space-separated names of the accounts that allow leaf nodes, for the server's metadata.
func (c nodeConfig) LeafAccounts() string {
	var names []string
	for _, name := range (inventory.AccountRows{Accounts: c.Accounts}).LeafAccounts() {
		names = append(names, string(name))
	}
	return strings.Join(names, " ")
}

func listLeafAddresses(inv *inventory.Inventory) string {
	var addresses []string
	for _, n := range inv.Nodes {
		addresses = append(addresses, n.LeafAddress())
	}
	return strings.Join(addresses, " ")
}
