package opscmd

import (
	"context"
	"testing"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdtest"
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
