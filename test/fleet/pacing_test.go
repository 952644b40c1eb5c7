package fleet

import (
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

func TestFleetPacesAReconnectStorm(t *testing.T) {
	tier.Long(t, tier.Alone)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=pacing")
}
