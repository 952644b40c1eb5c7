package deploy

import (
	"slices"
	"testing"

	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// A rollback has taken max_payload from 4MB back to 2MB. The plan must not present 4MB as the nodes' current value.
func TestChangesAfterARollback(t *testing.T) {
	itemsOf := func(maxPayload, storageGB string) applied.Items {
		return applied.Items{applied.Setting.Item("STORAGE_GB"): storageGB}.WithNATSConf("max_payload: " + maxPayload)
	}
	rollback := applied.Revision{Changes: []applied.Change{{Item: applied.Rollback.Item("")}}}
	record := (*applied.Record)(nil).Next(applied.Files{}, itemsOf("4MB", "20"), rollback)
	node := &host{Host: &remote.Host{}, probe: &remote.Probe{}}
	node.installedFiles = map[string][]byte{nodeconf.NodeConf: []byte("\n"), nodeconf.CommonConf: []byte("max_payload: 2MB")}

	for _, c := range []struct {
		wanted applied.Items
		want   []string
	}{
		{itemsOf("3MB", "20"), []string{"raise in nats.conf: max_payload from 2MB to 3MB"}},
		{itemsOf("4MB", "20"), []string{"raise in nats.conf: max_payload from 2MB to 4MB"}},
		{itemsOf("2MB", "30"), []string{
			"keep nats.conf as the rollback has left it",
			"raise STORAGE_GB from 20 to 30 (compared with before the rollback)",
		}},
	} {
		d := &deployment{inventory: &inventory.Inventory{}, record: record, selected: []*host{node}, wantedItems: c.wanted}
		if got := applied.Texts(d.Changes(nil)); !slices.Equal(got, c.want) {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}
