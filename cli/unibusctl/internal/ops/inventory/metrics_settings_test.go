package inventory

import (
	"strings"
	"testing"
)

func TestMetricsHashes(t *testing.T) {
	hash := strings.Repeat("ab", 32)
	p := inventoryParser{inv: &Inventory{}}
	if err := p.setMetricsHashes(hash + ", " + strings.ToUpper(hash)); err != nil || p.inv.MetricsHashes[1] != hash {
		t.Errorf("two hashes are %q: %v", p.inv.MetricsHashes, err)
	}
	for _, wrong := range []string{"ubm_" + hash, hash[1:], hash + ","} {
		if err := p.setMetricsHashes(wrong); err == nil || strings.Contains(err.Error(), wrong) {
			t.Errorf("%s is accepted or shown: %v", wrong, err)
		}
	}
}
