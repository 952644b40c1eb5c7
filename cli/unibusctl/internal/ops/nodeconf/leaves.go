package nodeconf

import (
	"strings"

	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// LeafAccounts returns the space-separated names of the accounts that allow leaf nodes, for the server's metadata.
func (c nodeConfig) LeafAccounts() string {
	return joinNames(inventory.AccountRows{Accounts: c.Accounts}.LeafAccounts())
}

func listLeafAddresses(inv *inventory.Inventory) string {
	var addresses []string
	for _, n := range inv.Nodes {
		addresses = append(addresses, n.LeafAddress())
	}
	return strings.Join(addresses, " ")
}
