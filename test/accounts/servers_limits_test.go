package accounts

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// An account that has filled its disk, memory, streams, consumers and connections, and floods the JetStream API, stops no login,
// revoke or existing room. At full size it has 1,000 consumers. The log has the figures of the threat model.
func TestFullAccountStopsNothing(t *testing.T) {
	tier.Long(t, tier.Timed, tier.Alone) // the floods saturate the machine
	t.Parallel()
	const streams, connections = 20, 40
	consumers := 5
	if cluster.Full {
		consumers = 50
	}
	w := startShop(t, fmt.Sprintf("disk=96MB memory=6MB streams=%d consumers=%d connections=%d", streams, consumers, connections),
		cluster.Options{Long: true})
	w.admin("room", "create", "ops", "--durable")
	w.measureService("idle")

	js := w.jetStream(1)
	fillStreams(t, js, streams, consumers)
	fillSpace(t, js, "S0")
	fillSpace(t, js, "S1")
	conns := w.fillConnections(connections - 1)
	full := w.waitForShop("every limit to be reached", func(i bus.AppAccountInfo) bool {
		u, l := i.Usage, i.Limits
		return u.Streams == l.Streams && u.Consumers == l.Consumers && u.Connections == l.Connections && u.Disk > l.Disk*9/10 && u.Memory > l.Memory*9/10
	})
	t.Logf("usage %+v, limits %+v", full.Usage, full.Limits)
	w.measureService("full")

	const update = "$JS.API.CONSUMER.CREATE.S2.c0"
	consumer := []byte(`{"stream_name":"S2","config":{"durable_name":"c0","ack_policy":"explicit"}}`)
	w.during("requests for information", flood(conns[:3], withoutWaiting("$JS.API.STREAM.INFO.S2", nil)), w.measureService)
	w.during("refused messages", flood(conns[:3], withoutWaiting("S0", make([]byte, 64<<10))), w.measureService)
	w.during("updates with responses", flood(conns, func(nc *nats.Conn) error {
		_, err := nc.Request(update, consumer, 5*time.Second)
		return err
	}), w.measureService)

	// All changes of streams and consumers go through one Raft log. If they come faster than the servers apply them, a new room
	// can starve, as the threat model says. The operator must be able to end that.
	w.during("updates without waiting", flood(conns[:3], withoutWaiting(update, consumer)), func(when string) {
		w.measureAccess(when)
		w.measure(when, "the suspension of its user", w.command("user", "suspend", "program", "--yes"))
	})
	w.measureNewRoom("after the suspension")
	w.WaitHealthy(2 * time.Minute)
	w.waitForOutput(0, "cluster gate")
}

// wantAPIError repeats a call until JetStream refuses it with this code.
func wantAPIError(t *testing.T, what string, code jetstream.ErrorCode, call func(ctx context.Context) error) {
	t.Helper()
	eventually(t, "the refusal of "+what, func(ctx context.Context) error {
		err := call(ctx)
		if err == nil {
			t.Fatalf("%s is accepted", what)
		}
		if refusal, ok := errors.AsType[*jetstream.APIError](err); ok && refusal.ErrorCode == code {
			return nil
		}
		return err
	})
}

// The codes of nats-server's errors about limits.
const (
	codeAccountFull      jetstream.ErrorCode = 10002
	codeTooManyConsumers jetstream.ErrorCode = 10026
	codeTooManyStreams   jetstream.ErrorCode = 10027
)

// fillStreams creates S0, S1 and so on, each with its consumers. S1 is in memory.
func fillStreams(t *testing.T, js jetstream.JetStream, streams, consumers int) {
	t.Helper()
	addConsumer := func(stream string, n int) func(context.Context) error {
		return func(ctx context.Context) error {
			_, err := js.CreateOrUpdateConsumer(ctx, stream, jetstream.ConsumerConfig{Durable: fmt.Sprint("c", n)})
			return err
		}
	}
	for i := range streams {
		config := jetstream.StreamConfig{Name: fmt.Sprint("S", i), Replicas: 3}
		if i == 1 {
			config.Storage = jetstream.MemoryStorage
		}
		createStream(t, js, config, 0)
		for n := range consumers {
			eventually(t, "a consumer", addConsumer(config.Name, n))
		}
	}
	wantAPIError(t, "one more consumer", codeTooManyConsumers, addConsumer("S0", consumers))
	wantAPIError(t, "one more stream", codeTooManyStreams, func(ctx context.Context) error {
		_, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: "MORE"})
		return err
	})
}

// fillSpace publishes without waiting, which lets an account pass its limit by the most, until the account is full.
func fillSpace(t *testing.T, js jetstream.JetStream, stream string) {
	t.Helper()
	payload := make([]byte, 64<<10)
	cluster.WaitFor(t, 3*time.Minute, stream+" to be full", func() error {
		for range 200 {
			noError(t, js.Conn().Publish(stream, payload))
		}
		_, err := js.Publish(t.Context(), stream, payload)
		if refusal, ok := errors.AsType[*jetstream.APIError](err); ok && refusal.ErrorCode == codeAccountFull {
			return nil
		}
		return fmt.Errorf("it is not (%w)", err)
	})
}

// fillConnections opens connections to all nodes in turn, and waits until each node closes one more login.
func (w shopWorld) fillConnections(count int) (conns []*nats.Conn) {
	w.t.Helper()
	for n := range count {
		conns = append(conns, w.connectShop(n%3+1, nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})))
	}
	w.waitUntilCounted(count + 1) // the caller has one too
	w.wantClosedLogins("account_full", keyInShop(w.program), w.Nodes()...)
	return conns
}

func withoutWaiting(subject string, body []byte) func(*nats.Conn) error {
	return func(nc *nats.Conn) error { return nc.PublishRequest(subject, "_INBOX.unread", body) }
}

// flood calls send over each connection again and again. stop returns how often it has succeeded.
func flood(conns []*nats.Conn, send func(*nats.Conn) error) (stop func() int64) {
	var isStopped atomic.Bool
	var sent atomic.Int64
	var senders sync.WaitGroup
	for _, nc := range conns {
		senders.Go(func() {
			for !isStopped.Load() && nc.IsConnected() {
				if send(nc) == nil {
					sent.Add(1)
				}
			}
		})
	}
	return func() int64 {
		isStopped.Store(true)
		senders.Wait()
		return sent.Load()
	}
}

// during runs check beside a flood, and then stops the flood.
func (w shopWorld) during(name string, stop func() int64, check func(when string)) {
	w.t.Helper()
	began := time.Now()
	defer func() {
		sent := stop()
		if sent == 0 {
			w.t.Errorf("%s: nothing was sent", name)
		}
		w.t.Logf("%s: %.0f a second", name, float64(sent)/time.Since(began).Seconds())
	}()
	cluster.Wait(w.t.Context(), 5*time.Second) // the queues of the servers fill
	check(name)
}

// measure repeats try until it succeeds, and logs how long that took.
func (w shopWorld) measure(when, what string, try func() error) {
	w.t.Helper()
	began, attempts := time.Now(), 0
	cluster.WaitFor(w.t, 3*time.Minute, when+": "+what, func() error {
		attempts++
		return try()
	})
	w.t.Logf("%s: %s in %s, attempt %d", when, what, time.Since(began).Round(time.Millisecond), attempts)
}

func (w shopWorld) command(args ...string) func() error {
	return func() error {
		if r := w.CLI(args...); r.Code != 0 {
			return fmt.Errorf("%+v", r)
		}
		return nil
	}
}

func (w shopWorld) measureService(when string) {
	w.t.Helper()
	w.measureAccess(when)
	w.measureNewRoom(when)
}

// measureAccess fails the test unless a new user can log in, their revoke is confirmed, and a room stores a message.
func (w shopWorld) measureAccess(when string) {
	w.t.Helper()
	p := team.NewPerson(w.t, strings.ReplaceAll(when, " ", "-"))
	w.measure(when, "a new user", w.command("user", "add", p.Name, p.Key().NKey()))
	var open *nats.Conn
	w.measure(when, "a login", func() (err error) {
		open, err = w.Dial(2, append(p.Options(w.CA()), nats.NoReconnect())...)
		return err
	})
	w.measure(when, "a revoke", w.command("user", "revoke", p.Name, "--yes"))
	if open.Flush() == nil {
		w.t.Errorf("%s: the revoked user is still connected", when)
	}
	w.measure(when, "a stored message", w.command("pub", "ops", when))
}

func (w shopWorld) measureNewRoom(when string) {
	w.t.Helper()
	room, attempts := "", 0
	w.measure(when, "a new durable room", func() error { // an attempt that has timed out may have taken its name
		attempts++
		room = fmt.Sprint(strings.ReplaceAll(when, " ", "-"), attempts)
		return w.command("room", "create", room, "--durable")()
	})
	w.measure(when, "its first message", w.command("pub", room, when))
}
