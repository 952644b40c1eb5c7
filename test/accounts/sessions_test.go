package accounts

import (
	"errors"
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

// shortTTL is the shortest UNIBUS_USER_TTL.
const shortTTL = time.Minute

// withShortTTL makes a cluster treat a minute as it treats 12 hours by default.
func withShortTTL(o cluster.Options) cluster.Options {
	o.Long = true
	o.Env = map[cluster.Service]map[string]string{
		cluster.Authcallout: {"UNIBUS_USER_TTL": shortTTL.String(), "UNIBUS_MACHINE_SESSIONS": "off"},
	}
	return o
}

// Over three sessions, machines have no disconnect and lose nothing, directly and behind the proxy. People and rooms keep their
// sessions, expiries hold, and a later expiry costs one ordinary reconnect.
func TestMachinesOutlastSessions(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startLoginWorld(t, withShortTTL(cluster.Options{}))
	token, _ := w.machine("orders")
	proxy := w.startProxy("legacy")
	direct := startNumberFlow(t, "direct", w.connectAt(1, token), w.connectAt(2, token))
	proxied := startNumberFlow(t, "proxied", proxy.Connect(), proxy.Connect())

	personal, _ := w.token(w.granted("ann"), "--account", "shop")
	person := w.startStockProgram(nats.Token(personal))
	host := w.AddUser("host")
	w.admin("user", "set", "host", "--machine")
	inRooms := w.startStockProgram(team.KeyOfPerson(host))
	endingToken, _ := w.machine("ending", "--full", "--expires", "150s")
	ending := w.login(3, tokenOf(endingToken))
	ending.KeepAlive()
	extendedToken, _ := w.machine("extended")
	w.admin("user", "set", "extended", "--expires", "160s", "--yes")
	extended := w.startStockProgram(nats.Token(extendedToken))

	flow := func() error { return errors.Join(direct.pass(), proxied.pass()) }
	cluster.Hold(t, 70*time.Second, "the machines' messages", flow)
	team.WantOpen(t, ending)
	w.admin("user", "set", "extended", "--expires", "30d", "--yes")
	w.restartAuthService(2)
	cluster.Hold(t, 2*shortTTL, "the machines' messages", flow)
	t.Logf("%d messages directly and %d behind the proxy, none lost", direct.count, proxied.count)

	if ending.Flush() == nil {
		t.Error("a connection has outlasted its grant")
	}
	for _, p := range []*stockProgram{person, inRooms, extended} {
		p.wantBack(t)
	}
	if n := extended.Stats().Reconnects; n != 1 {
		t.Errorf("a later expiry has caused %d reconnects", n)
	}
	if used := w.tokens("orders")[0].LastUsed; used == nil || time.Since(*used) > 2*shortTTL {
		t.Errorf("the token of an open connection was last used at %v", used)
	}
}

// numberFlow sends numbered core messages from one connection to another.
type numberFlow struct {
	from, to *nats.Conn
	sub      *nats.Subscription
	count    int
}

func startNumberFlow(t *testing.T, subject string, from, to *nats.Conn) *numberFlow {
	t.Helper()
	sub, err := to.SubscribeSync(subject)
	noError(t, err)
	_, err = to.Subscribe(subject+".ready", func(m *nats.Msg) { _ = m.Respond(nil) })
	noError(t, err)
	cluster.WaitReady(t, patience, "the subscriptions to reach the publisher's node", func() error {
		_, err := from.Request(subject+".ready", nil, time.Second)
		return err
	})
	return &numberFlow{from: from, to: to, sub: sub}
}

// pass returns nil if the next message arrives, and neither side has ever reconnected.
func (f *numberFlow) pass() error {
	f.count++
	number := strconv.Itoa(f.count)
	if err := f.from.Publish(f.sub.Subject, []byte(number)); err != nil {
		return err
	}
	if m, err := f.sub.NextMsg(patience); err != nil || string(m.Data) != number {
		return errors.Join(fmt.Errorf("%s: message %s is lost", f.sub.Subject, number), err)
	}
	if n := f.from.Stats().Reconnects + f.to.Stats().Reconnects; n > 0 {
		return fmt.Errorf("%s: %d reconnects", f.sub.Subject, n)
	}
	return nil
}

func (w loginWorld) restartAuthService(i int) {
	w.t.Helper()
	w.Kill(i, cluster.Authcallout)
	w.StartNode(i, cluster.Authcallout)
}

// waitForDisconnect waits until every node gives this reason for a disconnect of the user.
func (w loginWorld) waitForDisconnect(user, reason string) {
	w.t.Helper()
	for _, i := range w.Nodes() {
		w.waitForOutput(0, "--api-url "+w.APIURL(i)+" conn problems --all --json "+user, strconv.Quote(reason))
	}
}

// waitForEndOfLease returns the time at which the auth service of node i has lost its lease.
func (w loginWorld) waitForEndOfLease(i int) time.Time {
	w.t.Helper()
	cluster.WaitFor(w.t, patience, "the end of the lease", func() error {
		if w.CalloutReady(w.t.Context(), i) == nil {
			return errors.New("the auth service is ready")
		}
		return nil
	})
	return time.Now()
}

// A restart of the auth service neither shortens nor lengthens the time for which a node without a lease keeps its connections.
func TestNodeWithoutLeaseClosesAtTheBound(t *testing.T) {
	tier.Long(t, tier.Timed)
	w := startLoginWorld(t, withShortTTL(cluster.Options{Networks: true}))
	token, _ := w.machine("orders")
	conn := w.login(3, tokenOf(token))
	cluster.Hold(t, shortTTL, "a machine's connection", conn.Flush)

	w.Kill(1)
	w.Kill(2)
	w.restartAuthService(3)
	cluster.Hold(t, 25*time.Second, "an old connection in a short loss of the quorum", conn.Flush)
	w.StartNode(1)
	w.StartNode(2)
	w.WaitHealthy(time.Minute)
	team.WantOpen(t, conn)

	conn.KeepAlive()
	w.SetPathsFrom(3, cluster.Path{IsCut: true})
	lostAt := w.waitForEndOfLease(3)
	w.waitForOutput(3, "--api-url "+w.APIURL(1)+" user revoke orders --yes", "n3")
	restartedAt := lostAt
	limit := time.Until(lostAt.Add(tier.Limit(shortTTL+5*time.Second, shortTTL+20*time.Second)))
	cluster.WaitWithin(t, limit, "the end of the revoked user's connection", func() error {
		switch err := conn.Flush(); {
		case errors.Is(err, wire.ErrDenied):
			t.Fatalf("the connection ends with an error: %v", err)
		case err != nil:
			return nil
		case time.Since(restartedAt) > 12*time.Second:
			w.restartAuthService(3)
			restartedAt = time.Now()
		}
		return errors.New("it is open")
	})
	lasted := time.Since(lostAt).Round(time.Second)
	t.Logf("closed %s after the end of the lease", lasted)
	if lasted < shortTTL-5*time.Second {
		t.Errorf("the connection is closed after only %s without a lease", lasted)
	}
	w.SetPathsFrom(3, cluster.Path{})
	w.WaitHealthy(time.Minute)
	w.waitForDisconnect("orders", "lease_overdue")
}
