package nodes

import "strings"

// MetricsHashesKey is the inventory's key for Inventory.MetricsHashes.
const MetricsHashesKey = "METRICS_SECRET_SHA256"

func (p *inventoryParser) setMetricsHashes(list string) error {
	p.inv.MetricsHashes = strings.Split(list, ",")
	return nil
}
