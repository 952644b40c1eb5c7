package monitoring

import (
	"context"
	"errors"
	"net"
	"net/url"
	"sync"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// loginOverloadAlert is raised only by TestLoginOverloadRaisesItsAlert.
const loginOverloadAlert = "UnibusLoginOverload"

// An overload of a few seconds raises its alert, even though the overloaded server passes on no reports.
func TestLoginOverloadRaisesItsAlert(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	m := newMonitored(t, cluster.Options{Long: true})
	p := m.prometheus(t, shippedForDuration)
	cluster.WaitReady(t, time.Minute, "all targets to be scraped", func() error { return p.targetsUp(6) })

	m.Pause(3, cluster.NATS) // logins are late even on a fast machine
	t.Cleanup(func() { m.Resume(3, cluster.NATS) })
	stop := keepConnecting(t, m.NATSURL(3))
	defer stop()
	cluster.WaitFor(t, 20*time.Second, "the overload to be detected", func() error {
		if m.Metric(cluster.Authcallout, "unibus_auth_overloaded") == 0 {
			return errors.New("no auth service reports it")
		}
		return nil
	})
	stop()
	p.waitForAlerts(t, `{alertname="`+loginOverloadAlert+`"}`)
}

// keepConnecting opens 200 TCP connections per second to a server, and keeps them open until stop is called.
func keepConnecting(t *testing.T, serverURL string) (stop func()) {
	t.Helper()
	server, err := url.Parse(serverURL)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var dialing sync.WaitGroup
	dialing.Go(func() {
		for ticks := time.Tick(time.Second / 200); ctx.Err() == nil; <-ticks {
			if conn, err := new(net.Dialer).DialContext(ctx, "tcp", server.Host); err == nil {
				context.AfterFunc(ctx, func() { _ = conn.Close() })
			}
		}
	})
	return func() {
		cancel()
		dialing.Wait()
	}
}
