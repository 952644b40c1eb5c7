package remote

import (
	"fmt"

	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/term"
)

// SpaceWarnings says where the limits of the accounts promise more than a node's machine has. The limits count every replica, so
// streams with three replicas put a third of them on the node. In the worst case all streams have one replica, and are there.
func SpaceWarnings(inv *inventory.Inventory, m *Machine) (warnings []string) {
	var disk, memory int64
	for _, a := range inv.Accounts {
		disk += a.Limits.Disk
		memory += a.Limits.Memory
	}
	compare := func(resource string, limits, available int64) {
		has := fmt.Sprintf("%s has %s of %s for accounts", m.Host.Name, term.FormatSize(available), resource)
		replicated := limits / stream.Replicas
		switch {
		case replicated > available:
			warnings = append(warnings, fmt.Sprintf("%s, but their limits need %s with three replicas, and %s at worst",
				has, term.FormatSize(replicated), term.FormatSize(limits)))
		case limits > available:
			warnings = append(warnings, fmt.Sprintf("%s: enough for streams with three replicas (%s), but those with fewer could take %s",
				has, term.FormatSize(replicated), term.FormatSize(limits)))
		}
	}
	compare("disk", disk, max(0, m.Store.UsableBytes()-int64(inv.StorageGB)<<30))
	compare("memory", memory, m.MemoryBytes/2) // the server's unit ends it at three quarters, and it needs some for itself
	return warnings
}
