package monitoring

import (
	"context"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
)

// machineRefused lets a program keep trying a revoked token. The repair gives it a new one.
func machineRefused(t *testing.T, m *monitored, _ *prometheus) func() {
	admin := m.API(1, m.Admin)
	m.addUser("forgotten")
	admin.Want(t, http.StatusOK, "PATCH", "/v1/users/forgotten", dict{"machine": true})
	createToken := func() bus.LoginTokenCreated {
		var out struct{ Token bus.LoginTokenCreated }
		admin.Want(t, http.StatusCreated, "POST", "/v1/users/forgotten/tokens", dict{"rooms": true}).Decode(t, &out)
		return out.Token
	}
	revoked := createToken()
	admin.Want(t, http.StatusOK, "DELETE", "/v1/tokens/"+revoked.ID, nil)

	ctx, stop := context.WithCancel(t.Context())
	var program sync.WaitGroup
	t.Cleanup(func() { stop(); program.Wait() })
	program.Go(func() {
		for ctx.Err() == nil {
			if nc, err := m.Dial(2, nats.Token(revoked.Token), nats.NoReconnect()); err == nil {
				nc.Close()
				t.Error("a revoked token is admitted")
			}
			cluster.Wait(ctx, time.Second)
		}
	})
	return func() {
		stop()
		program.Wait()
		nc, err := m.Dial(2, nats.Token(createToken().Token))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(nc.Close)
	}
}
