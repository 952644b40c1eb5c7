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

// KeepSpace returns a copy of inv whose disk and memory totals for application accounts are large enough to preserve a
// node's current JetStream limits. installed is the text of the node's JetStreamConf, and may be empty. A reload can't
// lower a server's limits, so removing an account would otherwise need a restart. Totals that the inventory sets
// explicitly are left unchanged.
func KeepSpace(inv *inventory.Inventory, installed []byte) *inventory.Inventory {
	adjusted := *inv
	if !inv.SetsAccountsDisk {
		installedAccountsGB := findLimit(fileStorePattern, installed) - inv.StorageGB
		if installedAccountsGB > 0 {
			// newServerLimits reserves the accounts' total divided by 70%, rounded up. Invert that, to get the smallest
			// total that yields the installed limit.
			adjusted.AccountsDiskGB = max(inv.AccountsDiskGB, 7*(installedAccountsGB-1)/10+1)
		}
	}
	if !inv.SetsAccountsMemory {
		adjusted.AccountsMemoryMB = max(inv.AccountsMemoryMB, findLimit(memoryStorePattern, installed)-builtinAccountsMemoryMB) // the installed limit also covers unibus's own accounts
	}
	return &adjusted
}

// findLimit returns the number that pattern captures in text, or 0 if pattern doesn't match.
func findLimit(pattern *regexp.Regexp, text []byte) int {
	m := pattern.FindSubmatch(text)
	if m == nil {
		return 0
	}
	limit, _ := strconv.Atoi(string(m[1])) // the pattern matches only numbers
	return limit
}
