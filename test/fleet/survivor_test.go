package fleet

import (
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

func TestFleetIsRebuiltFromOneNode(t *testing.T) {
	tier.Long(t, tier.Fleet)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=survivor")
}

func TestFleetReplacesTwoNodes(t *testing.T) {
	tier.Long(t, tier.Fleet)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=replace-two")
}

func TestFleetReplacesTwoNodesTenTimes(t *testing.T) {
	tier.Long(t, tier.Fleet, tier.Rotation)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=replace-two", "FLEET_ROUNDS=10")
}
