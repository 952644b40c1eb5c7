package local

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/local/proc"
)

// Any trace of an earlier cluster keeps the wait for old leases, and so does a planned restore.
func TestOnlyAnUnusedDirectoryIsBrandNew(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func(*Cluster, *UpOptions)
		want    bool
	}{
		"an empty directory": {func(*Cluster, *UpOptions) {}, true},
		"existing keys":      {func(c *Cluster, _ *UpOptions) { must(t, os.Mkdir(c.Path("secrets"), 0o700)) }, false},
		"replaced keys":      {func(c *Cluster, _ *UpOptions) { c.Inventory = &inventory.Inventory{} }, false},
		"a recorded process": {func(c *Cluster, _ *UpOptions) { c.state.Processes = map[string]proc.Process{"n1/membership": {}} }, false},
		"a planned restore":  {func(_ *Cluster, o *UpOptions) { o.NoAdmin = true }, false},
	} {
		cluster := &Cluster{Dir: t.TempDir()}
		var options UpOptions
		c.prepare(cluster, &options)
		if got := cluster.isBrandNew(options); got != c.want {
			t.Errorf("%s: brand-new is %t, want %t", name, got, c.want)
		}
	}
}

// Services from an older release couldn't read the streams that unibusctl creates, so they have to create their own.
func TestOlderServicesCreateTheirOwnStreams(t *testing.T) {
	current, err := os.Executable() // the test binary knows every storage format
	must(t, err)
	older := filepath.Join(t.TempDir(), "older")
	must(t, os.WriteFile(older, []byte(`json:"leaf_node,omitempty"`), 0o600)) // the marker of level 11

	cluster := &Cluster{programs: map[Service]string{AuthCallout: current, Membership: current}}
	must(t, cluster.checkServicesReadNewestLevel())

	for _, s := range []Service{AuthCallout, Membership} {
		cluster.programs = map[Service]string{AuthCallout: current, Membership: current}
		cluster.programs[s] = older
		if _, err := cluster.createStreams(t.Context()); err == nil || !strings.Contains(err.Error(), "older storage format") {
			t.Errorf("with an older %s service, creating the streams returned %v", s, err)
		}
	}
}
