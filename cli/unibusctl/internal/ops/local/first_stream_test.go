package local

import (
	"os"
	"testing"

	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// Any trace of an earlier cluster keeps the wait for old leases, and so does a planned restore.
func TestOnlyAnUnusedDirectoryIsBrandNew(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func(*Cluster, *UpOptions)
		want    bool
	}{
		"an empty directory": {func(*Cluster, *UpOptions) {}, true},
		"existing keys":      {func(c *Cluster, _ *UpOptions) { must(t, os.Mkdir(c.path("secrets"), 0o700)) }, false},
		"replaced keys":      {func(c *Cluster, _ *UpOptions) { c.inventory = &inventory.Inventory{} }, false},
		"a recorded process": {func(c *Cluster, _ *UpOptions) { c.state.Processes = map[string]process{"n1/membership": {}} }, false},
		"a planned restore":  {func(_ *Cluster, o *UpOptions) { o.NoAdmin = true }, false},
	} {
		cluster := &Cluster{Options: Options{Dir: t.TempDir()}}
		var options UpOptions
		c.prepare(cluster, &options)
		if got := cluster.isBrandNew(options); got != c.want {
			t.Errorf("%s: brand-new is %t, want %t", name, got, c.want)
		}
	}
}
