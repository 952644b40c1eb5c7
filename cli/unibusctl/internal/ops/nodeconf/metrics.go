package nodeconf

import (
	"encoding/json"

	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/scrape"
)

// metricsAccessFile says who may scrape a node. The membership service reads it at each scrape, so a change needs no reload.
const metricsAccessFile = "tls/" + scrape.AccessFile

// metricsFiles returns the files that let Prometheus scrape a node. Without hashes it empties them: an installation removes
// no file, so a secret would otherwise outlive its line in the inventory.
func metricsFiles(inv *inventory.Inventory, n inventory.Node) []remote.File {
	access := scrape.Access{Hashes: inv.MetricsHashes, AuthcalloutPort: n.Ports.AuthcalloutAdmin}
	data, _ := json.MarshalIndent(access, "", "  ") // strings and a number
	return []remote.File{{Name: metricsAccessFile, Mode: 0o644, Data: append(data, '\n'), ReplaceOnly: len(inv.MetricsHashes) == 0}}
}
