package accounts

import (
	"fmt"
	"maps"
	"testing"
	"time"

	"unibus.internal/bus/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// A reload adds an account on every server, and closes no connection.
func TestAddingAnAccountDisconnectsNobody(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startWorld(t, cluster.Options{Accounts: []string{"shop"}})
	inRooms := w.ConnectRawToAllNodes(w.Admin)
	w.SetAccounts("shop", "ci disk=8MB memory=1MB streams=3 consumers=4 connections=5")
	want := sys.AppAccounts{
		"shop": {Disk: 1 << 30, Memory: 32 << 20, Streams: 20, Consumers: 50, Connections: 500},
		"ci":   {Disk: 8 << 20, Memory: 1 << 20, Streams: 3, Consumers: 4, Connections: 5},
	}
	ops, names := w.Ops(), []string{"n1", "n2", "n3"}
	cluster.WaitFor(t, time.Minute, "both accounts on every server", func() error {
		servers, err := sys.RequestAppAccounts(t.Context(), ops, names)
		for _, node := range names {
			if !maps.Equal(servers[node], want) {
				return fmt.Errorf("%s has %v (%w)", node, servers[node], err)
			}
		}
		return nil
	})
	team.WantOpen(t, inRooms...)
}
