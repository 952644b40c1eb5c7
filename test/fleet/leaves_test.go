package fleet

import (
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

func TestFleetConnectsASite(t *testing.T) {
	tier.Long(t, tier.Fleet)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=leaves")
}
