package remote

import (
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// Limits are compared with the machine, for three replicas and for the worst case.
func TestSpaceWarnings(t *testing.T) {
	m := &Machine{Host: &Host{Name: "n1"}, MemoryBytes: 2 << 30, Store: Disk{FreeBytes: 71 << 30, UsedBytes: 5 << 30}}
	for limits, want := range map[string]string{
		"disk=60GB memory=1GB": "",
		"disk=180GB":           "n1 has 60.0 GiB of disk for accounts: enough for streams with three replicas (60.0 GiB), but those with fewer could take 180.0 GiB",
		"disk=400GB":           "n1 has 60.0 GiB of disk for accounts, but their limits need 133.3 GiB with three replicas, and 400.0 GiB at worst",
		"memory=6GB":           "n1 has 1.0 GiB of memory for accounts, but their limits need 2.0 GiB with three replicas, and 6.0 GiB at worst",
	} {
		inv, err := inventory.Parse("nodes.env", []byte("ACCOUNT_1='shop "+limits+"'\nUNIBUS_CLUSTER=unibus ROUTE_NETWORK=public NODE_1='n1 public=198.18.0.1'\n"))
		if err != nil {
			t.Fatal(err)
		}
		if got := strings.Join(SpaceWarnings(inv, m), "\n"); got != want {
			t.Errorf("%s: %s", limits, got)
		}
	}
}
