package sys

import (
	"maps"
	"slices"
	"strings"

	"unibus.internal/bus"
)

// The account lists with the accounts which allow leaf nodes, and the leaf listeners of all nodes. A
// configuration without such an account lacks both.
const (
	LeafAccountsKey  = "unibus_leaves"
	leafAddressesKey = "unibus_leaf_addresses"
)

// LeafAccountsIn returns the accounts that allow leaf nodes according to a server's metadata, and skips unreadable entries.
func LeafAccountsIn(metadata map[string]string) (accounts []bus.AppAccount) {
	for word := range strings.FieldsSeq(metadata[LeafAccountsKey]) {
		if name, err := bus.ParseAppAccount(word); err == nil {
			accounts = append(accounts, name)
		}
	}
	return accounts
}

// addLeafSettings sets Leaves in each account for which any server allows leaf nodes. servers holds each server's
// metadata, by node name.
func addLeafSettings(accounts []bus.AppAccountInfo, servers map[string]map[string]string, maxPayload int64) {
	for _, node := range slices.Sorted(maps.Keys(servers)) {
		allowed := LeafAccountsIn(servers[node])
		for i, a := range accounts {
			if a.Leaves == nil && slices.Contains(allowed, a.Name) {
				accounts[i].Leaves = &bus.LeafSettings{Addresses: strings.Fields(servers[node][leafAddressesKey]), MaxPayload: maxPayload}
			}
		}
	}
}
