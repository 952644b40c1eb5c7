package fleet

import (
	"path/filepath"
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

func TestFleetRecovers(t *testing.T) {
	tier.Long(t, tier.Alone)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=recover")
}

func TestFleetKeepsItsKeys(t *testing.T) {
	tier.Long(t, tier.Alone)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=keys")
}

func TestFleetRecoversWithFilesOfRelease(t *testing.T) {
	tier.Long(t, tier.Alone)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=recover-upgrade", "FLEET_FROM="+cluster.Release10b)
}

func TestFleetRestoresFromAPlace(t *testing.T) {
	tier.Long(t, tier.Alone)
	older := filepath.Join(cluster.Released(t, cluster.Release10b), "unibusctl")
	cluster.Make(t, "needs-fleet", "fleet", "FLEET_SCENARIO=place", "FLEET_OLDER="+older)
}
