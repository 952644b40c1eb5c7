package programs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

const (
	vanishingNode = 3
	// resumeTimeout is how soon the manual promises that a client works again after its node has disappeared.
	resumeTimeout = 30 * time.Second
	// attemptTimeout limits one attempt to send a message through a client.
	attemptTimeout = time.Second
)

// roundTrip sends a new message through a client, and returns nil if it arrives.
type roundTrip func(context.Context) error

// When a node disappears without closing its sockets, clients with the manual's options resume on another node. So do the SDK,
// unibusctl and clients behind the proxy. A client with default pings stays stuck, which shows that no socket was closed.
func TestClientsResumeAfterTheirNodeVanishes(t *testing.T) {
	tier.Long(t, tier.Timed)
	libraries := installedLibraries(t)
	a := startAccountWith(t, cluster.Options{Networks: true})
	a.AddRoom("ops", a.Admin, bus.RoomOptions{Durable: true})
	s := a.site()
	for _, l := range libraries {
		s.add(l.name, l.with(a.passwordVariables()...).with("NATS_PERSIST=1"))
	}
	proxy := team.StartTokenProxy(t, a.Cluster, accountName, a.writeTokenFile())
	s.echoes = append(s.echoes, &echo{name: "proxy", program: libraries[0].with("NATS_URL=" + proxy.URL())})
	s.startEchoes()
	s.gatherAt(vanishingNode)

	clients := map[string]roundTrip{
		"nats.go, JetStream":             a.throughStream(a.dialVanishingNode(recommendedOptions()...)),
		"ConnectAccount":                 a.connectAccountBySDK().FlushWithContext,
		"nats.go, busy publisher":        afterFillingSocket(a.dialVanishingNode(recommendedOptions()...)),
		"ConnectAccount, busy publisher": afterFillingSocket(a.connectAccountBySDK()),
		"SDK to unibusctl sub":           a.throughRoom(),
	}
	probe := a.connect(1)
	for _, e := range s.echoes {
		clients[e.name] = func(ctx context.Context) error {
			_, err := probe.RequestWithContext(ctx, e.name, []byte("hello"))
			return err
		}
	}
	withDefaults := a.dialVanishingNode(nats.MaxReconnects(-1))
	waitForRoundTrips(t, "before the failure", clients, waitTimeout)
	if others := len(s.listConnections(1)) + len(s.listConnections(2)); others != 1 {
		tier.GiveUp(t, "%d connections use other nodes, want only the probe", others)
	}

	a.Cut(vanishingNode, cluster.CutBoth)
	a.Kill(vanishingNode)
	waitForRoundTrips(t, "after the failure", clients, tier.Limit(resumeTimeout, returnTimeout))
	if withDefaults.FlushTimeout(attemptTimeout) == nil {
		t.Error("a client with default pings has noticed the failure, so the node did not vanish silently")
	}
}

// waitForRoundTrips fails the test unless every client works within the limit.
func waitForRoundTrips(t *testing.T, when string, clients map[string]roundTrip, limit time.Duration) {
	began := time.Now()
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	var group sync.WaitGroup
	for name, try := range clients {
		group.Go(func() {
			err := cluster.Poll(ctx, func(ctx context.Context) error {
				ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
				defer cancel()
				return try(ctx)
			})
			if took := time.Since(began); err != nil || took > limit {
				t.Errorf("%s, %s does not work within %s: %v", when, name, limit, err)
			} else {
				t.Logf("%s, %s works in %.1f s", when, name, took.Seconds())
			}
		})
	}
	group.Wait()
}

// recommendedOptions returns the nats.go options from docs/programs/client-errors.md and docs/operate/connect.md.
func recommendedOptions() []nats.Option {
	return []nats.Option{
		nats.MaxReconnects(-1), nats.IgnoreAuthErrorAbort(), nats.PingInterval(5 * time.Second), nats.FlusherTimeout(5 * time.Second),
	}
}

func (a *account) writeTokenFile() string {
	file := filepath.Join(a.t.TempDir(), "token")
	a.must(os.WriteFile(file, []byte(a.token), 0o600))
	return file
}

// dialVanishingNode returns a connection that learns the other nodes' addresses from its server.
func (a *account) dialVanishingNode(options ...nats.Option) (nc *nats.Conn) {
	cluster.WaitReady(a.t, waitTimeout, "a login", func() (err error) {
		nc, err = a.Dial(vanishingNode, append(options, nats.Token(a.token))...)
		return err
	})
	return nc
}

func (a *account) connectAccountBySDK() (nc *nats.Conn) {
	cfg := client.DialConfig{URLs: []string{a.NATSURL(vanishingNode)}, CAFile: a.CA(), Identity: a.machine}
	cluster.WaitReady(a.t, waitTimeout, "a login with the SDK", func() (err error) {
		nc, err = client.ConnectAccount(cfg, accountName)
		return err
	})
	a.t.Cleanup(nc.Close)
	return nc
}

// afterFillingSocket publishes more than a socket can buffer. While a write is blocked, nats.go sends no pings.
func afterFillingSocket(nc *nats.Conn) roundTrip {
	return func(ctx context.Context) error {
		payload := make([]byte, 64<<10)
		for range 128 {
			if err := nc.Publish("unread", payload); err != nil {
				return err
			}
		}
		return nc.FlushWithContext(ctx)
	}
}

// throughStream publishes to a replicated stream, and reads the message with a durable consumer.
func (a *account) throughStream(nc *nats.Conn) roundTrip {
	js, err := jetstream.New(nc)
	a.must(err)
	var consumer jetstream.Consumer
	a.MustSetUp("a stream with a consumer", func(ctx context.Context) error {
		orders, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: "ORDERS", Replicas: 3})
		if err == nil {
			consumer, err = orders.CreateConsumer(ctx, jetstream.ConsumerConfig{Durable: "worker"})
		}
		return err
	})
	var received cluster.Buffer
	consuming, err := consumer.Consume(func(m jetstream.Msg) {
		_, _ = received.Write(m.Data())
		_ = m.Ack()
	})
	a.must(err)
	a.t.Cleanup(consuming.Stop)
	return publishAndReceive(&received, func(ctx context.Context, text []byte) error {
		_, err := js.Publish(ctx, "ORDERS", text)
		return err
	})
}

// throughRoom publishes to a durable room with the SDK, and reads the message with unibusctl.
func (a *account) throughRoom() roundTrip {
	url := a.NATSURL(vanishingNode)
	conn := a.Connect(a.t, a.Admin, func(cfg *client.DialConfig) { cfg.URLs = []string{url} })
	room, err := conn.Room(a.t.Context(), "ops")
	a.must(err)
	var received cluster.Buffer
	sub := a.CLICommand(map[string]string{"UNIBUS_NATS_URL": url}, "room", "sub", "ops")
	sub.Stdout = &received
	a.must(sub.Start())
	a.t.Cleanup(func() { _ = sub.Wait() })
	cluster.WaitReady(a.t, waitTimeout, "the SDK and unibusctl to use the vanishing node", func() error {
		body, err := a.Monitor(a.t.Context(), vanishingNode, "/connz?acc=BUS&auth=true")
		if count := strings.Count(string(body), `"authorized_user": "`+a.Admin.Key().NKey()); err == nil && count < 2 {
			return fmt.Errorf("it has %d of their connections: %s", count, body)
		}
		return err
	})
	return publishAndReceive(&received, func(ctx context.Context, text []byte) error {
		_, err := room.Publish(ctx, "test", text)
		return err
	})
}

func publishAndReceive(received *cluster.Buffer, publish func(context.Context, []byte) error) roundTrip {
	return func(ctx context.Context) error {
		text := nats.NewInbox()
		if err := publish(ctx, []byte(text)); err != nil {
			return err
		}
		return cluster.Poll(ctx, func(context.Context) error {
			if !strings.Contains(received.String(), text) {
				return errors.New("the message was stored, but not received")
			}
			return nil
		})
	}
}
