package fleet

import (
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

func TestFleetIsRebuiltFromOneNode(t *testing.T) {
	tier.Long(t, tier.Alone)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=survivor")
}
