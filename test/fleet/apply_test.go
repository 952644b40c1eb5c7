package fleet

import (
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

func TestFleetOfSeveralOperators(t *testing.T) {
	tier.Long(t, tier.Fleet)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=apply")
}

func TestFleetFinishesKilledApply(t *testing.T) {
	tier.Long(t, tier.Fleet)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=apply-killed")
}

func TestFleetChangesAddresses(t *testing.T) {
	tier.Long(t, tier.Fleet)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=address")
}

func TestFleetUpgradesByApply(t *testing.T) {
	tier.Long(t, tier.Fleet)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=apply-upgrade")
}

func TestFleetChecksAgainUnderTheLock(t *testing.T) {
	tier.Long(t, tier.Fleet)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=lock")
}

func TestFleetSurvivesBadSettings(t *testing.T) {
	tier.Long(t, tier.Fleet)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=settings")
}

func TestFleetProtectsStreamsInRollouts(t *testing.T) {
	tier.Long(t, tier.Fleet)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=apply-streams")
}

func TestFleetSurvivesBadLocalConf(t *testing.T) {
	tier.Long(t, tier.Fleet)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=local-conf")
}

func TestFleetRolloutsMeetEveryFault(t *testing.T) {
	tier.Long(t, tier.Fleet)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=rollouts")
}
