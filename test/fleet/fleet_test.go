// Package fleet lets the long test targets run the scripts of this folder, and record them like any other test.
//
// A scenario runs only beside another scenario. Linux can share the CPUs equally between sessions, and each service of the
// booted systems has its own session, so together they can stall other tests' clusters for seconds.
package fleet

import (
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

func TestFleet(t *testing.T) {
	tier.Long(t, tier.Fleet)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=life")
}

func TestFleetFollowsThePages(t *testing.T) {
	tier.Long(t, tier.Fleet)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=pages")
}

func TestFleetGrowsFromOneMachine(t *testing.T) {
	tier.Long(t, tier.Fleet)
	cluster.Make(t, "grow")
}

func TestFleetReplacesNodes(t *testing.T) {
	tier.Long(t, tier.Fleet)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=replace")
}

func TestFleetUpgradesByPackages(t *testing.T) {
	tier.Long(t, tier.Fleet)
	cluster.Make(t, "fleet", "FLEET_FROM="+cluster.Release12b)
}

func TestFleetConvertsLevel11(t *testing.T) {
	tier.Long(t, tier.Fleet)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=convert", "FLEET_FROM="+cluster.Release11)
}

func TestFleetBackups(t *testing.T) {
	tier.Long(t, tier.Fleet)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=backups")
}

func TestFleetServesATeam(t *testing.T) {
	tier.Long(t, tier.Fleet)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=team")
}

func TestFleetSurvivesFailedCatchUpRuns(t *testing.T) {
	tier.Long(t, tier.Fleet)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=catch-up")
}

func TestFleetStopsDuringTheReplayKeepConsumers(t *testing.T) {
	tier.Long(t, tier.Fleet)
	cluster.Make(t, "fleet", "FLEET_SCENARIO=replay")
}
