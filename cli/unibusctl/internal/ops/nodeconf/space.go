package nodeconf

import (
	"regexp"
	"strconv"

	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// JetStreamConf is the file with the storage limits of nats-server.
const JetStreamConf = "nats/conf.d/jetstream.conf"

var (
	fileStorePattern   = regexp.MustCompile(`(?m)^max_file_store: +([0-9]{1,9})GB$`)
	memoryStorePattern = regexp.MustCompile(`(?m)^max_memory_store: +([0-9]{1,9})MB$`)
)

// KeepSpace returns the inventory from which to render a node whose JetStreamConf has the text installed, which may be empty.
// A reload cannot lower a server's limits, so a computed sum never falls: removing an account would otherwise take a restart.
// A sum that the inventory sets stays as it is.
func KeepSpace(inv *inventory.Inventory, installed []byte) *inventory.Inventory {
	kept := *inv
	if !inv.SetsAccountsDisk {
		forAccounts := findLimit(fileStorePattern, installed) - inv.StorageGB
		if forAccounts > 0 { // the smallest sum from which newServerLimits makes that much
			kept.AccountsDiskGB = max(inv.AccountsDiskGB, 7*(forAccounts-1)/10+1)
		}
	}
	if !inv.SetsAccountsMemory {
		kept.AccountsMemoryMB = max(inv.AccountsMemoryMB, findLimit(memoryStorePattern, installed)-ownMemoryMB)
	}
	return &kept
}

func findLimit(pattern *regexp.Regexp, text []byte) int {
	m := pattern.FindSubmatch(text)
	if m == nil {
		return 0
	}
	limit, _ := strconv.Atoi(string(m[1])) // the pattern matches only numbers
	return limit
}
