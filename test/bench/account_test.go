package bench

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

const (
	accountPayloadBytes = 128
	// coreWindow is how many messages may be on their way. Without a limit, the server would drop a subscriber that falls behind.
	coreWindow    = 10_000
	accountWindow = 500 // of publishes without an acknowledgement
	accountStream = "BENCH"
	stallTimeout  = time.Minute

	defaultSyncInterval = "2m" // of nats-server
)

// bareAccounts replaces accounts.conf: no auth callout, no permissions and no limits. All other files stay, and with them TLS, the
// routes and the sync of each write.
const bareAccounts = `system_account: SYS
accounts {
  SYS {}
  APP { jetstream: enabled, users: [{ nkey: %s }] }
}
`

// BenchmarkAccount compares an application account with three bare servers, and with three that sync as seldom as NATS does by
// default. The same client measures all in turn. It runs once, regardless of b.N.
func BenchmarkAccount(b *testing.B) {
	rounds := sized(15, 2)
	coreMessages := sized(500_000, 2*coreWindow)
	storedMessages := sized(20_000, 1000)
	user := team.NewPerson(b, "app")
	bare := newThroughputSide(b, startBareServers(b, user, "always"), user)
	unsynced := newThroughputSide(b, startBareServers(b, user, defaultSyncInterval), user)
	account := newThroughputSide(b, startWithAccount(b, user), user)

	out := table{os.Stdout}
	out.head("%d alternating rounds of %d core and %d stored messages of %d bytes.", rounds, coreMessages, storedMessages, accountPayloadBytes)
	for _, m := range []struct {
		name    string
		measure func(*throughputSide) float64
	}{
		{"core, delivered on another node", func(s *throughputSide) float64 { return s.deliver(coreMessages) }},
		{"JetStream, stored on three nodes", func(s *throughputSide) float64 { return s.store(storedMessages) }},
		{"JetStream, consumed and acknowledged", func(s *throughputSide) float64 { return s.consume(storedMessages) }},
		{"JetStream, stored one after the other", func(s *throughputSide) float64 { return s.storeInTurn(storedMessages / 50) }},
	} {
		sides := []func() float64{
			func() float64 { return m.measure(account) },
			func() float64 { return m.measure(bare) },
			func() float64 { return m.measure(unsynced) },
		}
		alternate(1, sides...) // warms up
		rates := alternate(rounds, sides...)
		out.ratioRow(m.name+": account / bare", "1 within the range", rates[0], rates[1])
		out.ratioRow(m.name+": account / default sync", "", rates[0], rates[2])
		for i, side := range []string{"account", "bare", "default sync"} {
			out.row("  a second, "+side, "", "%.0f (%.0f to %.0f)", median(rates[i]), slices.Min(rates[i]), slices.Max(rates[i]))
		}
	}
}

func startBareServers(b *testing.B, user *team.Person, syncInterval string) *cluster.Cluster {
	setAccounts := editAccounts(func([]byte) ([]byte, error) { return fmt.Appendf(nil, bareAccounts, user.Key().NKey()), nil })
	setSync := editConfig("jetstream.conf", func(text []byte) ([]byte, error) {
		before, after, found := bytes.Cut(text, []byte("\nsync_interval: always\n"))
		if !found {
			return nil, errors.New("jetstream.conf does not set sync_interval")
		}
		return fmt.Appendf(nil, "%s\nsync_interval: %q\n%s", before, syncInterval, after), nil
	})
	return cluster.Start(b, cluster.Options{Edit: func(l *cluster.Layout) error { return errors.Join(setAccounts(l), setSync(l)) }})
}

func startWithAccount(b *testing.B, user *team.Person, limits ...string) *cluster.Cluster {
	w := team.Start(b, cluster.Options{Accounts: []string{strings.Join(append([]string{"shop"}, limits...), " ")}, AccountsDiskGB: 24})
	w.WriteAdminSeed(w.Admin)
	for _, args := range [][]string{
		{"user", "add", "--machine", "--handle", user.Name, "--sign-pub", user.Key().NKey()},
		{"account", "grant", "shop", user.Name, "--default"},
	} {
		if r := team.RetryCommand(func() cluster.Result { return w.CLI(args...) }); r.Code != 0 {
			b.Fatalf("unibusctl %s: %s", strings.Join(args, " "), r.Stderr)
		}
	}
	return w.Cluster
}

// throughputSide is one of the compared clusters. Its methods return messages a second.
type throughputSide struct {
	b       *testing.B
	conns   map[string]*nats.Conn // by the name of the node
	only    *nats.Conn            // if set, it serves JetStream in their place
	stream  jetstream.Stream
	payload []byte
}

func newThroughputSide(b *testing.B, c *cluster.Cluster, user *team.Person) *throughputSide {
	s := &throughputSide{b: b, conns: map[string]*nats.Conn{}, payload: make([]byte, accountPayloadBytes)}
	for _, i := range c.Nodes() {
		nc, err := c.Dial(i, nats.Nkey(user.Key().NKey(), user.Pair.Sign))
		must(b, err)
		s.conns[c.Node(i)] = nc
	}
	js, err := jetstream.New(s.conns["n1"])
	must(b, err)
	cluster.WaitFor(b, stallTimeout, "the stream", func() error {
		s.stream, err = js.CreateStream(b.Context(), jetstream.StreamConfig{Name: accountStream, Subjects: []string{"stored"}, Replicas: 3})
		return err
	})
	return s
}

func (s *throughputSide) deliver(messages int) float64 {
	publisher := s.conns["n1"]
	halves := make(chan struct{}, 2) // one for each half of the window that has arrived
	var arrived atomic.Int64
	subscription, err := s.conns["n2"].Subscribe(nats.NewInbox(), func(m *nats.Msg) {
		if m.Reply != "" {
			_ = m.Respond(nil)
		} else if arrived.Add(1)%(coreWindow/2) == 0 {
			halves <- struct{}{}
		}
	})
	must(s.b, err)
	defer func() { must(s.b, subscription.Unsubscribe()) }()
	cluster.WaitFor(s.b, stallTimeout, "the subscription to reach n1", func() error {
		_, err := publisher.Request(subscription.Subject, nil, time.Second)
		return err
	})

	began := time.Now()
	for sent := range messages {
		isWindowFull := sent >= coreWindow && sent%(coreWindow/2) == 0
		if isWindowFull {
			s.await(halves)
		}
		if err := publisher.Publish(subscription.Subject, s.payload); err != nil {
			s.b.Fatal(err)
		}
	}
	s.await(halves)
	s.await(halves)
	return float64(arrived.Load()) / time.Since(began).Seconds()
}

// store replaces the content of the stream.
func (s *throughputSide) store(messages int) float64 {
	must(s.b, s.stream.Purge(s.b.Context()))
	info, err := s.stream.Info(s.b.Context())
	must(s.b, err)
	js := s.jetStreamAt(info.Cluster)
	defer js.CleanupPublisher()

	began := time.Now()
	for range messages {
		if _, err := js.PublishAsync("stored", s.payload, jetstream.WithStallWait(stallTimeout)); err != nil {
			s.b.Fatal(err)
		}
	}
	s.await(js.PublishAsyncComplete())
	took := time.Since(began)

	info, err = s.stream.Info(s.b.Context())
	must(s.b, err)
	if info.State.Msgs != uint64(messages) {
		s.b.Fatalf("%d of %d messages are stored", info.State.Msgs, messages)
	}
	return float64(messages) / took.Seconds()
}

// storeInTurn waits for each acknowledgement before it publishes the next message.
func (s *throughputSide) storeInTurn(messages int) float64 {
	info, err := s.stream.Info(s.b.Context())
	must(s.b, err)
	js := s.jetStreamAt(info.Cluster)

	began := time.Now()
	for range messages {
		_, err := js.Publish(s.b.Context(), "stored", s.payload)
		must(s.b, err)
	}
	return float64(messages) / time.Since(began).Seconds()
}

// consume reads what store has left, with a new durable consumer.
func (s *throughputSide) consume(messages int) float64 {
	ctx := s.b.Context()
	name := fmt.Sprintf("reader-%d", time.Now().UnixNano())
	created, err := s.stream.CreateConsumer(ctx, jetstream.ConsumerConfig{Durable: name})
	must(s.b, err)
	defer func() { must(s.b, s.stream.DeleteConsumer(ctx, name)) }()
	consumer, err := s.jetStreamAt(created.CachedInfo().Cluster).Consumer(ctx, accountStream, name)
	must(s.b, err)

	began := time.Now()
	done := make(chan struct{})
	var arrived atomic.Int64
	consuming, err := consumer.Consume(func(m jetstream.Msg) {
		_ = m.Ack() // without it the consumer stalls, which await reports
		if arrived.Add(1) == int64(messages) {
			close(done)
		}
	})
	must(s.b, err)
	defer consuming.Stop()
	s.await(done)
	return float64(messages) / time.Since(began).Seconds()
}

// jetStreamAt returns a client at the node of a leader. With a fixed node, one cluster could by chance have one
// more network hop than the other.
func (s *throughputSide) jetStreamAt(group *jetstream.ClusterInfo) jetstream.JetStream {
	nc := s.only
	if nc == nil {
		nc = s.conns[group.Leader]
	}
	if nc == nil {
		s.b.Fatalf("the leader %q is no node", group.Leader)
	}
	js, err := jetstream.New(nc, jetstream.WithPublishAsyncMaxPending(accountWindow))
	must(s.b, err)
	return js
}

func (s *throughputSide) await(progress <-chan struct{}) {
	select {
	case <-progress:
	case <-time.After(stallTimeout):
		s.b.Fatalf("no progress for %s", stallTimeout)
	}
}
