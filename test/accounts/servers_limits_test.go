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
// revoke or room. At full size it has the default numbers of streams and consumers. The log has the figures of the threat model.
func TestFullAccountStopsNothing(t *testing.T) {
	tier.Long(t, tier.Alone, tier.NoRace)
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

	for _, f := range []struct{ name, subject, body string }{
		{"information requests", "$JS.API.STREAM.INFO.S2", ""},
		{"consumer updates", "$JS.API.CONSUMER.CREATE.S2.c0", `{"stream_name":"S2","config":{"durable_name":"c0","ack_policy":"explicit"}}`},
		{"refused messages", "S0", strings.Repeat("x", 64<<10)},
	} {
		stop := flood(conns[:3], f.subject, []byte(f.body))
		began := time.Now()
		cluster.Wait(t.Context(), 5*time.Second) // the queues of the servers fill
		w.measureService(f.name)
		t.Logf("%s: %.0f a second", f.name, float64(stop())/time.Since(began).Seconds())
	}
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

// fillConnections opens connections to all nodes in turn, and waits until each node refuses another.
func (w shopWorld) fillConnections(count int) (conns []*nats.Conn) {
	w.t.Helper()
	for n := range count {
		conns = append(conns, w.connectShop(n%3+1, nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})))
	}
	for _, i := range w.Nodes() {
		cluster.WaitFor(w.t, time.Minute, "the refusal of one more connection", func() error {
			nc, err := w.dialShop(i, nats.NoReconnect())
			if err == nil { // the servers exchange their counts with a delay
				nc.Close()
				return errors.New("it is accepted")
			}
			if !strings.Contains(err.Error(), "maximum account active connections") {
				return err
			}
			return nil
		})
	}
	return conns
}

// flood sends one request over each connection as fast as the servers read it, and waits for no response. stop returns their number.
func flood(conns []*nats.Conn, subject string, body []byte) (stop func() int64) {
	var isStopped atomic.Bool
	var sent atomic.Int64
	var senders sync.WaitGroup
	for _, nc := range conns {
		senders.Go(func() {
			for inbox := nc.NewInbox(); !isStopped.Load() && !nc.IsClosed(); {
				if nc.PublishRequest(subject, inbox, body) == nil {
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

// measureService fails the test unless users can log in, rooms can be created and used, and a revoke is confirmed. It logs how long
// each took, with all repetitions.
func (w shopWorld) measureService(when string) {
	w.t.Helper()
	name := strings.ReplaceAll(when, " ", "-")
	var times []string
	measure := func(what string, try func() error) {
		w.t.Helper()
		began := time.Now()
		cluster.WaitFor(w.t, 2*time.Minute, what+" beside an account that is "+when, try)
		times = append(times, fmt.Sprintf("%s %s", what, time.Since(began).Round(time.Millisecond)))
	}
	command := func(args ...string) func() error {
		return func() error {
			if r := w.CLI(args...); r.Code != 0 {
				return fmt.Errorf("%+v", r)
			}
			return nil
		}
	}
	p := team.NewPerson(w.t, name)
	measure("a new user", command("user", "add", name, p.Key().NKey()))
	var open *nats.Conn
	measure("a login", func() (err error) {
		open, err = w.Dial(2, append(p.Options(w.CA()), nats.NoReconnect())...)
		return err
	})
	measure("a revoke", command("user", "revoke", name, "--yes"))
	if open.Flush() == nil {
		w.t.Errorf("%s: the revoked user is still connected", when)
	}
	measure("a stored message", command("pub", "ops", when))
	room, attempts := "", 0
	measure("a new durable room", func() error { // an attempt that has timed out may have taken its name
		attempts++
		room = fmt.Sprint(name, attempts)
		return command("room", "create", room, "--durable")()
	})
	measure("its first message", command("pub", room, when))
	w.t.Logf("%s: %s", when, strings.Join(times, ", "))
}
