package fleet

import (
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

func TestFleetRecovers(t *testing.T) {
	tier.Long(t, tier.Fleet)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=recover")
}

func TestFleetKeepsItsKeys(t *testing.T) {
	tier.Long(t, tier.Fleet)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=keys")
}

func TestFleetRecoversWithFilesOfRelease(t *testing.T) {
	tier.Long(t, tier.Fleet)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=recover-upgrade", "FLEET_FROM="+cluster.Release12b)
}

func TestFleetRestoresFromAPlace(t *testing.T) {
	tier.Long(t, tier.Fleet)
	cluster.Make(t, "needs-fleet", "fleet", "FLEET_SCENARIO=place")
}

func TestFleetRemovesAnOperator(t *testing.T) {
	tier.Long(t, tier.Fleet)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=leaver")
}
