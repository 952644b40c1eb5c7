package remote

import (
	"fmt"

	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/wording"
)

// SpaceWarnings returns a warning if the application accounts' disk or memory limits add up to more than the host m
// has. The limits count every replica, so streams with three replicas put a third of the total on each node. In the
// worst case, all streams have one replica and are on this node.
func SpaceWarnings(inv *inventory.Inventory, m *Machine) (warnings []string) {
	var disk, memory int64
	for _, a := range inv.Accounts {
		disk += a.Limits.Disk
		memory += a.Limits.Memory
	}

	checkResource := func(resource string, totalLimit, available int64) {
		prefix := fmt.Sprintf("%s has %s of %s for accounts", m.Host.Name, wording.FormatSize(available), resource)
		perNode := totalLimit / stream.Replicas
		switch {
		case perNode > available:
			warnings = append(warnings, fmt.Sprintf("%s, but their limits need %s with three replicas, and %s at worst",
				prefix, wording.FormatSize(perNode), wording.FormatSize(totalLimit)))
		case totalLimit > available:
			warnings = append(warnings, fmt.Sprintf("%s: enough for streams with three replicas (%s), but those with fewer could take %s",
				prefix, wording.FormatSize(perNode), wording.FormatSize(totalLimit)))
		}
	}

	checkResource("disk", disk, max(0, m.Store.UsableBytes()-int64(inv.StorageGB)<<30)) // unibus's own streams take StorageGB

	// Allow half of the memory: systemd kills the server at three quarters, and the server needs some for itself.
	checkResource("memory", memory, m.MemoryBytes/2)
	return warnings
}
