package opscmd

import (
	"testing"
)

// The hints of a command that works on an inventory stay as they are, even if the profile is that of a local cluster.
func TestInventoryCommandsKeepTheirHints(t *testing.T) {
	for command, want := range map[string]bool{
		"cluster init": false, "cluster apply": false, "account add": false, "backup now": false, "recovery restore": false,
		"cluster status": true, "cluster rollout finish": true, "account grant": true, "backup create": true,
	} {
		if got := IsAboutClusterInUse("unibusctl " + command); got != want {
			t.Errorf("%s: %v", command, got)
		}
	}
}
