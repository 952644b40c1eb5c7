package inventory

import "unibus.internal/bus"

// SingleReplicasKey is the account setting that accepts streams with one replica, written as single-replicas=on.
const SingleReplicasKey = "single-replicas"

// SingleReplicaAccounts returns the accounts that accept streams with one replica.
func (inv *Inventory) SingleReplicaAccounts() (names []bus.AppAccount) {
	for _, a := range inv.Accounts {
		if a.AcceptsSingleReplicas {
			names = append(names, a.Name)
		}
	}
	return names
}
