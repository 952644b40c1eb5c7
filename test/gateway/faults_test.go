package gateway

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// A removal holds while membership services die, and is not confirmed while its fence fails.
func TestGatewayFence(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := startWorld(t, cluster.Options{Long: true, Lease: 4 * time.Second})
	w.run(t, "one dead", testOneGatewayDead)
	w.run(t, "all dead", testAllGatewaysDead)
	w.run(t, "failing", testFailingFence)
	w.run(t, "no key", testMissingKey)
}

// The other gateways serve the clients of a node whose membership service is dead, and fence for it.
func testOneGatewayDead(t *testing.T, w *world) {
	l, admin := w.setUpListener(t, "one", 2)
	w.Kill(2, cluster.Membership)
	defer w.restartMemberships(2)
	served := w.connect(t, 2, l.Person).create(t, "one", jetstream.ConsumerConfig{Durable: "standby"})
	ackAll(t, fetch(t, served, 1)...)
	w.removeUntilConfirmed(t, "one", l)
	l.waitConnected(t)
	l.wantNoSecrets(t, admin)
}

func (w *world) restartMemberships(nodes ...int) {
	for _, i := range nodes {
		w.StartNode(i, cluster.Membership)
	}
	w.WaitHealthy(patience)
}

// removeUntilConfirmed removes a listener with --direct, and repeats that as an operator would while it exits with 3.
func (w *world) removeUntilConfirmed(t *testing.T, room string, l *listener) {
	t.Helper()
	cluster.WaitFor(t, 2*patience, "a confirmed removal", func() error {
		if r := w.CLI("--direct", "room", "remove", room, l.Name, "--yes"); r.Code != 0 {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
}

// While no gateway runs, nobody can fence. The removal is confirmed because no node stores a message before it has.
func testAllGatewaysDead(t *testing.T, w *world) {
	l, admin := w.setUpListener(t, "all", 2)
	for _, i := range w.Nodes() {
		w.Kill(i, cluster.Membership)
	}
	w.removeUntilConfirmed(t, "all", l)
	l.waitConnected(t)
	if names := w.serverConsumers(t, "all"); len(names) != len(ways) {
		t.Fatalf("the consumers are %q, so this test would prove nothing", names)
	}
	// The gateways cannot list consumers at first. A recorder that did not wait for them would store these messages.
	allow := w.denyGateways(t, "$JS.API.CONSUMER.NAMES.>")
	defer allow()
	stop := keepPublishing(t, admin, "all")
	w.restartMemberships(w.Nodes()...)
	l.wantNothing(t, "early")
	allow()
	l.wantNoSecrets(t, admin)
	stop()
	l.wantNothing(t, "early")
}

// keepPublishing publishes messages that begin with "early", without waiting for their acknowledgements.
func keepPublishing(t *testing.T, c *client, room bus.RoomID) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var publishing sync.WaitGroup
	publishing.Go(func() {
		for ctx.Err() == nil {
			_ = c.nc.Publish(protocol.RoomSubject(room, c.Key(), "news"), []byte("early"))
			cluster.Wait(ctx, 20*time.Millisecond)
		}
	})
	return func() { cancel(); publishing.Wait() }
}

// denyGateways makes the servers refuse a subject to the gateways, until allow is called.
func (w *world) denyGateways(t *testing.T, subject string) (allow func()) {
	t.Helper()
	const anchor = `"$JS.API.META.>", `
	replace := func(old, text string) {
		for _, i := range w.Nodes() {
			file := filepath.Join(w.Etc(i), "nats", "conf.d", "accounts.conf")
			conf := must(os.ReadFile(file))(t)
			if bytes.Count(conf, []byte(old)) != 1 {
				t.Fatalf("accounts.conf has no %s", old)
			}
			if err := cluster.WriteFile(file, bytes.Replace(conf, []byte(old), []byte(text), 1), 0o644); err != nil {
				t.Fatal(err)
			}
			loadTime := func() string {
				_, rest, _ := strings.Cut(string(must(w.Monitor(t.Context(), i, "/varz"))(t)), `"config_load_time"`)
				line, _, _ := strings.Cut(rest, ",")
				return line
			}
			before := loadTime()
			w.Reload(i, cluster.NATS)
			cluster.WaitFor(t, patience, "the reload", func() error {
				if loadTime() == before {
					return fmt.Errorf("still %s", before)
				}
				return nil
			})
		}
	}
	denied := anchor + `"` + subject + `", `
	replace(anchor, denied)
	return sync.OnceFunc(func() { replace(denied, anchor) })
}

// If no gateway can delete the user's consumers, the command exits with 3, and the room stores nothing until one can.
func testFailingFence(t *testing.T, w *world) {
	l, admin := w.setUpListener(t, "failing", 2)
	allow := w.denyGateways(t, "$JS.API.CONSUMER.DELETE.>")
	defer allow()
	r := team.RetryCommand(func() cluster.Result { return w.CLI("room", "remove", "failing", l.Name, "--yes") })
	if r.Code != 3 || !strings.Contains(r.Stderr, "membership-n") {
		t.Errorf("a removal whose fence fails counts as confirmed: %+v", r)
	}
	l.waitConnected(t)
	if result, err := team.PublishDurable(admin.nc, "failing", admin.Person, "jobs", "", "blocked", nil); err == nil &&
		result.Code != bus.Unavailable {
		t.Errorf("a room that is not fenced stores a message: %+v", result)
	}
	if n := w.Metric(cluster.Membership, "unibus_gateway_unfenced_rooms"); n == 0 {
		t.Error("the metrics show no unfenced room")
	}
	allow()
	w.removeUntilConfirmed(t, "failing", l)
	l.wantNoSecrets(t, admin)
	l.wantNothing(t, "blocked")
}

// A node whose gateway has no key says so and stores nothing, and the others serve its clients.
func testMissingKey(t *testing.T, w *world) {
	w.Term(3, cluster.Membership)
	if err := os.Remove(filepath.Join(w.Etc(3), "creds", "membership-gateway.nk")); err != nil {
		t.Fatal(err)
	}
	w.StartNode(3, cluster.Membership)
	cluster.WaitFor(t, patience, "503 with the reason", func() error {
		if err := w.Healthy(t.Context(), 3); err == nil || !strings.Contains(err.Error(), "its gateway has no key") {
			return fmt.Errorf("its health: %w", err)
		}
		return nil
	})
	l, admin := w.setUpListener(t, "keyless", 3)
	w.removeUntilConfirmed(t, "keyless", l)
	l.waitConnected(t)
	l.wantNoSecrets(t, admin)
}

// While a node is frozen or cut off, a removal is not confirmed. When it is, nothing reaches the user through that node.
func TestGatewayNodeFaults(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startWorld(t, cluster.Options{Long: true, Networks: true})
	for _, fault := range []struct {
		name       string
		begin, end func(node int)
	}{
		{"frozen", func(i int) { w.Pause(i) }, func(i int) { w.Resume(i) }},
		{"partition", func(i int) { w.Cut(i, cluster.CutBoth) }, func(i int) { w.Heal(i, cluster.CutBoth) }},
	} {
		// The listener is on the node that leads the named consumer, which can deliver to it without any other node.
		for _, way := range []string{"push", "shared-jobs"} {
			w.run(t, fault.name+" "+way, func(t *testing.T, w *world) {
				room := bus.RoomID(fault.name + "-" + way)
				first, _ := w.setUpListener(t, room, 1)
				owner := map[string]string{"push": first.Key().NKey(), "shared-jobs": string(room)}[way]
				node := int(w.serverInfo(t, room, owner+"~"+way).Cluster.Leader[1] - '0')
				first.nc.Close()
				admin := w.connect(t, 1+node%3, w.Admin)
				l := w.listen(t, node, first.Person, room, admin)
				fault.begin(node)
				var r cluster.Result
				cluster.WaitFor(t, patience, "a committed removal", func() error {
					if r = w.CLI("room", "remove", string(room), l.Name, "--yes"); r.Code == 3 && !strings.Contains(r.Stderr, "committed") {
						return fmt.Errorf("%+v", r)
					}
					return nil
				})
				if r.Code != 3 {
					t.Errorf("a removal is confirmed while n%d is away: %+v", node, r)
				}
				admin.publish(t, room, "news", "meanwhile")
				fault.end(node)
				w.removeUntilConfirmed(t, string(room), l)
				l.waitConnected(t)
				l.wantNoSecrets(t, admin)
				t.Logf("of what was published before the confirmation, the user has got %q", l.messages("meanwhile"))
				w.WaitHealthy(patience)
			})
		}
	}
}
