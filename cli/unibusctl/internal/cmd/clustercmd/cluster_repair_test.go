package clustercmd

import (
	"context"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdtest"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/internal/control/rescue"
)

// If a room's stream can't be looked up, its state is unknown, so the command must not print one.
func TestRoomRepairPrintsNoUnknownState(t *testing.T) {
	// With a canceled context, the lookup fails before it uses the connection.
	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	for _, o := range []clusterRepairOptions{{dryRun: true}, {empty: true}} {
		for _, asJSON := range []bool{false, true} {
			a, stdout, _ := cmdtest.NewApp()
			a.JSON = asJSON

			err := repairRoomStream(ctx, a, nil, &nats.Conn{}, bus.Room{ID: "ops"}, o)
			if bus.CodeOf(err) != bus.Unavailable || stdout.Len() > 0 {
				t.Errorf("%+v, JSON %v: printed %q and returned %v", o, asJSON, stdout, err)
			}
		}
	}
}

// Only the internal streams get a test write, so the command must not claim that a room's stream takes writes.
func TestRepairClaimsOnlyTestedWrites(t *testing.T) {
	for name, isTested := range map[string]bool{"KV_UNIBUS_users": true, "ROOM_ops": false} {
		a, stdout, _ := cmdtest.NewApp()

		err := printRepair(a, backup.Repair{Stream: name, State: rescue.StreamWritable})
		if err != nil || strings.Contains(stdout.String(), "takes writes") != isTested {
			t.Errorf("%s: printed %q and returned %v", name, stdout, err)
		}
	}
}

// Two empty nodes can outvote the one that has the data, and the users' stream is then reported as missing.
func TestMissingStreamAdvicePutsTheSurvivorFirst(t *testing.T) {
	a, stdout, _ := cmdtest.NewApp()
	err := printRepair(a, backup.Repair{Stream: "users", State: rescue.StreamMissing})
	before, _, suggestsEmpty := strings.Cut(stdout.String(), "--empty")
	if err != nil || !suggestsEmpty || !strings.Contains(before, "unibusctl help replace-a-node") {
		t.Errorf("printed %q and returned %v", stdout, err)
	}
}
