package sys

import (
	"slices"
	"strings"

	"unibus.internal/bus"
)

// singleReplicaAccountsKey is the account list with the accounts that accept the risk of streams with one replica. A
// configuration without such an account lacks it.
const singleReplicaAccountsKey = "unibus_single_replicas"

// AcceptsSingleReplicas reports whether a server's metadata says that an account accepts streams with one replica.
func AcceptsSingleReplicas(metadata map[string]string, account bus.AppAccount) bool {
	return slices.Contains(strings.Fields(metadata[singleReplicaAccountsKey]), string(account))
}

// markAcceptedSingleReplicas sets AcceptsSingleReplicas in each account for which any server has that setting. servers
// holds each server's metadata, by node name.
func markAcceptedSingleReplicas(accounts []bus.AppAccountInfo, servers map[string]map[string]string) {
	for _, metadata := range servers {
		for i, a := range accounts {
			accounts[i].AcceptsSingleReplicas = a.AcceptsSingleReplicas || AcceptsSingleReplicas(metadata, a.Name)
		}
	}
}
