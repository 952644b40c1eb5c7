package fleet

import (
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

func TestFleetGuardsItsClocks(t *testing.T) {
	tier.Long(t, tier.Fleet)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=clock", "FLEET_SKEWED="+cluster.BinariesWithClockSkew(t, ""))
}

func TestFleetWaitsForNetworkTime(t *testing.T) {
	tier.Long(t, tier.Fleet)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=time-sync")
}
