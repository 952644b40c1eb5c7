package upstream

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// A server evicts its own clients when the clients of another server fill their account, and goes on counting these clients after that
// other server has died. So the auth service enforces the declared limit, and max_connections is only a backstop
// (services/authcallout/internal/connlimit, internal/account/applimit/connection_backstop.go). If this fails, the backstop can be lower.
func TestConnectionsOfADeadServerStillCount(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := start(t, 2, "")
	// Only the first server has the limit, so that the second one evicts nobody.
	s.reloadWith(t, 0, strings.Replace(s.configText(t, 0), "SMALL { ", "SMALL { limits: { max_connections: 2 }, ", 1))
	system := s.connect(t, 0, "sys")
	waitForRoutes(t, system, true)

	evicted := s.connect(t, 0, "small", nats.NoReconnect())
	for range 2 {
		s.connect(t, 1, "small", nats.NoReconnect())
	}
	cluster.WaitFor(t, time.Minute, "the first server to evict its client", func() error {
		if !evicted.IsClosed() {
			return errors.New("it is connected")
		}
		return nil
	})

	if err := s.cmds[1].Process.Kill(); err != nil {
		t.Fatal(err)
	}
	waitForRoutes(t, system, false)
	cluster.Hold(t, 5*time.Second, "the account to stay full", func() error {
		nc, err := nats.Connect("nats://"+s.address(0), nats.UserInfo("small", "small"), nats.Timeout(cluster.Patience))
		nc.Close()
		if !strings.Contains(fmt.Sprint(err), "maximum account active connections exceeded") {
			return fmt.Errorf("a login has the result %w", err)
		}
		return nil
	})
}

// waitForRoutes waits until the server of a connection has routes, or has none.
func waitForRoutes(t *testing.T, system *nats.Conn, hasRoutes bool) {
	t.Helper()
	cluster.WaitFor(t, time.Minute, fmt.Sprintf("routes: %t", hasRoutes), func() error {
		m, err := system.Request("$SYS.REQ.SERVER."+system.ConnectedServerId()+".ROUTEZ", nil, cluster.Patience)
		if err != nil {
			return err
		}
		var response struct{ Data struct{ Routes []struct{} } }
		if err := json.Unmarshal(m.Data, &response); err != nil || (len(response.Data.Routes) > 0) != hasRoutes {
			return fmt.Errorf("%s", m.Data)
		}
		return nil
	})
}
