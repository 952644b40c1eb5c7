package nodeconf

import (
	"encoding/json"

	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/health/scrape"
)

// metricsAccessFile says who may scrape a node. The membership service reads it at each scrape, so a change needs no reload.
const metricsAccessFile = "tls/" + scrape.AccessFile

// metricsFiles returns the file that lets Prometheus scrape a node. If the inventory has no metrics secrets, an
// existing file is overwritten with an empty list. Installing never removes files, so a secret would otherwise outlive
// its line in the inventory.
func metricsFiles(inv *inventory.Inventory, n inventory.Node) []remote.File {
	access := scrape.Access{Hashes: inv.MetricsHashes, AuthcalloutPort: n.Ports.AuthcalloutAdmin}
	data, _ := json.MarshalIndent(access, "", "  ") // can't fail for strings and a number
	return []remote.File{{Name: metricsAccessFile, Mode: 0o644, Data: append(data, '\n'), ReplaceOnly: len(inv.MetricsHashes) == 0}}
}
