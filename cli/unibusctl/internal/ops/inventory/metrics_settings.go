package inventory

import (
	"fmt"
	"regexp"
	"strings"
)

// MetricsHashesKey is the inventory's key for Inventory.MetricsHashes.
const MetricsHashesKey = "METRICS_SECRET_SHA256"

var metricsHashPattern = regexp.MustCompile(`^[0-9a-f]{64}$`)

// setMetricsHashes parses a comma-separated list of SHA-256 hashes of the metrics secrets. Its error doesn't quote the
// value, because the operator may have pasted the secret itself.
func (p *inventoryParser) setMetricsHashes(list string) error {
	for hash := range strings.SplitSeq(strings.ToLower(list), ",") {
		hash = strings.TrimSpace(hash)
		if !metricsHashPattern.MatchString(hash) {
			return fmt.Errorf("%s takes hashes of 64 hexadecimal digits, separated by commas, not the secret itself: delete the line, "+
				"and run unibusctl monitoring config", MetricsHashesKey)
		}
		p.inv.MetricsHashes = append(p.inv.MetricsHashes, hash)
	}
	return nil
}
