package monitoring

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// watchedProgram is a NATS program with full rights in the account shop. It reconnects, and repeats what fails.
type watchedProgram struct {
	t      *testing.T
	person *team.Person
	js     jetstream.JetStream
}

func (m *monitored) startShopProgram(t *testing.T, name string) *watchedProgram {
	t.Helper()
	m.WriteAdminSeed(m.Admin)
	p := &watchedProgram{t: t, person: m.addUser(name)}
	team.MustSucceed(t, team.RetryCommand(func() cluster.Result { return m.CLI("account", "grant", "shop", name, "--default") }))
	cluster.WaitReady(t, time.Minute, "a login to the account", func() error {
		nc, err := nats.Connect(m.URLs(m.NATSURL), nats.RootCAs(m.CA()), nats.Nkey(p.person.Key().NKey(), p.person.Sign),
			nats.MaxReconnects(-1), nats.IgnoreAuthErrorAbort(), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
		if err != nil {
			return err
		}
		t.Cleanup(nc.Close)
		p.js, err = jetstream.New(nc)
		return err
	})
	return p
}

func (p *watchedProgram) retry(what string, do func(ctx context.Context) error) {
	p.t.Helper()
	cluster.WaitFor(p.t, time.Minute, what, func() error {
		ctx, cancel := context.WithTimeout(p.t.Context(), 10*time.Second)
		defer cancel()
		return do(ctx)
	})
}

// addStream creates a stream, by default with three replicas, and stores messages in it. Its subject is its name, unless it has others.
func (p *watchedProgram) addStream(config jetstream.StreamConfig, messages int) {
	p.t.Helper()
	if config.Replicas == 0 {
		config.Replicas = 3
	}
	p.retry("stream "+config.Name, func(ctx context.Context) error {
		_, err := p.js.CreateOrUpdateStream(ctx, config)
		return err
	})
	stored := 0
	p.retry("its messages", func(ctx context.Context) error {
		for ; stored < messages; stored++ {
			if _, err := p.js.Publish(ctx, config.Name, []byte(secretPayload), jetstream.WithMsgID(fmt.Sprint(stored))); err != nil {
				return err
			}
		}
		return nil
	})
}

// call makes a request to JetStream's API, also with names that nats.go refuses and the server accepts.
func (p *watchedProgram) call(operation string, request dict) {
	p.t.Helper()
	p.retry(strconv.Quote(operation), func(ctx context.Context) error {
		body, err := json.Marshal(request)
		if err != nil {
			return err
		}
		response, err := p.js.Conn().RequestWithContext(ctx, "$JS.API."+operation, body)
		if err == nil && bytes.Contains(response.Data, []byte(`"err_code"`)) {
			err = fmt.Errorf("%s", response.Data)
		}
		return err
	})
}

// secretPayload stands for all content of an account.
const secretPayload = "top-secret"

func (p *watchedProgram) deleteStreams(names ...string) {
	p.t.Helper()
	for _, name := range names {
		p.retry("the end of "+name, func(ctx context.Context) error { return p.js.DeleteStream(ctx, name) })
	}
}

func (p *watchedProgram) addConsumer(stream string, config jetstream.ConsumerConfig) (c jetstream.Consumer) {
	p.t.Helper()
	p.retry("a consumer of "+stream, func(ctx context.Context) (err error) {
		c, err = p.js.CreateOrUpdateConsumer(ctx, stream, config)
		return err
	})
	return c
}

// repeat calls do at each interval, until stop is called or the test ends.
func (p *watchedProgram) repeat(interval time.Duration, do func(ctx context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(p.t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		for ctx.Err() == nil {
			attempt, cancel := context.WithTimeout(ctx, 5*time.Second)
			do(attempt)
			cancel()
			cluster.Wait(ctx, interval)
		}
	})
	stop = func() { cancel(); running.Wait() }
	p.t.Cleanup(stop)
	return stop
}

// keepPublishing publishes at each interval until stop is called. It does not repeat a message that fails.
func (p *watchedProgram) keepPublishing(subject string, interval time.Duration) (stop func()) {
	return p.repeat(interval, func(ctx context.Context) { _, _ = p.js.Publish(ctx, subject, []byte(secretPayload)) })
}

// keepConsuming acknowledges up to batch messages each second.
func (p *watchedProgram) keepConsuming(c jetstream.Consumer, batch int) {
	p.repeat(time.Second, func(context.Context) {
		if fetched, err := c.Fetch(batch, jetstream.FetchMaxWait(time.Second)); err == nil {
			for m := range fetched.Messages() {
				_ = m.Ack() // or it comes again
			}
		}
	})
}

// startHealthyLoad runs what an account ordinarily has, and what might be mistaken for a fault.
func (p *watchedProgram) startHealthyLoad() {
	p.t.Helper()
	p.addStream(jetstream.StreamConfig{Name: "RING", Subjects: []string{"RING", "RING.rare"}, MaxMsgs: 150}, 150)
	p.keepConsuming(p.addConsumer("RING", jetstream.ConsumerConfig{Durable: "reader", DeliverPolicy: jetstream.DeliverNewPolicy}), 100)
	p.addConsumer("RING", jetstream.ConsumerConfig{Durable: "idle", FilterSubject: "RING.rare"})
	p.addConsumer("RING", jetstream.ConsumerConfig{Durable: "paused", PauseUntil: new(time.Now().Add(24 * time.Hour)), Metadata: lossesIntended()})
	p.addConsumer("RING", jetstream.ConsumerConfig{Name: "left-behind", AckPolicy: jetstream.AckNonePolicy, InactiveThreshold: 24 * time.Hour})
	p.keepPublishing("RING", time.Second)

	p.addStream(jetstream.StreamConfig{Name: "JOBS", Retention: jetstream.WorkQueuePolicy, MaxBytes: 1 << 20, Discard: jetstream.DiscardNew}, 0)
	p.keepConsuming(p.addConsumer("JOBS", jetstream.ConsumerConfig{Durable: "worker"}), 100)
	p.keepPublishing("JOBS", time.Second)

	p.startLongJobs()

	var bucket jetstream.KeyValue
	p.retry("a bucket", func(ctx context.Context) (err error) {
		bucket, err = p.js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "carts", Replicas: 3, Description: secretPayload})
		return err
	})
	p.addConsumer("KV_carts", jetstream.ConsumerConfig{
		Name: "watcher", AckPolicy: jetstream.AckNonePolicy, InactiveThreshold: 24 * time.Hour, FilterSubject: "$KV.carts." + secretPayload,
		Description: secretPayload, Metadata: map[string]string{secretPayload: secretPayload},
	})
	p.repeat(2*time.Second, func(ctx context.Context) { _, _ = bucket.PutString(ctx, secretPayload, secretPayload) })
}

// startLongJobs has one worker that says "in progress" for ever, and one that puts its message off for a day.
func (p *watchedProgram) startLongJobs() {
	p.t.Helper()
	p.addStream(jetstream.StreamConfig{Name: "LONG"}, 1)
	take := func(c jetstream.Consumer) (m jetstream.Msg) {
		p.retry("the job", func(context.Context) (err error) {
			m, err = c.Next(jetstream.FetchMaxWait(5 * time.Second))
			return err
		})
		return m
	}
	job := take(p.addConsumer("LONG", jetstream.ConsumerConfig{Durable: "working"}))
	p.repeat(3*time.Second, func(context.Context) { _ = job.InProgress() }) // the next one counts too
	postponing := p.addConsumer("LONG", jetstream.ConsumerConfig{Durable: "postponing"})
	p.retry("a NAK", func(context.Context) error { return take(postponing).NakWithDelay(24 * time.Hour) })
	consuming, err := postponing.Consume(func(m jetstream.Msg) { _ = m.NakWithDelay(24 * time.Hour) })
	if err != nil {
		p.t.Fatal(err)
	}
	p.t.Cleanup(consuming.Stop)
}

// accountIncidentAlerts are those that startIncidents raises.
var accountIncidentAlerts = []string{"UnibusAppConsumerStalled", "UnibusAppStreamNearLimit", "UnibusAppStreamFull", "UnibusAppAccountReserved", "UnibusAppConsumerLosing"}

// startIncidents starts the faults that raise accountIncidentAlerts. It needs an account with disk=100MB.
func (p *watchedProgram) startIncidents() (end func()) {
	p.t.Helper()
	p.addStream(jetstream.StreamConfig{Name: "STUCK", MaxBytes: 28 << 20}, 5)
	p.addConsumer("STUCK", jetstream.ConsumerConfig{Durable: "billing"})
	p.addStream(jetstream.StreamConfig{Name: "FULL", MaxMsgs: 3, Discard: jetstream.DiscardNew}, 3)
	p.addStream(jetstream.StreamConfig{Name: "SHORT", MaxMsgs: 5}, 5)
	p.addConsumer("SHORT", jetstream.ConsumerConfig{Durable: "late"})
	stop := p.keepPublishing("SHORT", 2*time.Second)
	return func() {
		stop()
		p.deleteStreams("STUCK", "FULL", "SHORT")
	}
}

func accountIncidents(t *testing.T, m *monitored, _ *prometheus) func() {
	m.SetAccounts("shop disk=100MB")
	return m.startShopProgram(t, "troubled").startIncidents()
}

// accountUnwatched stops a membership service, so that the consumers which its node leads are unknown.
func accountUnwatched(_ *testing.T, m *monitored, _ *prometheus) func() {
	m.SetAccounts("shop")
	m.Kill(3, cluster.Membership)
	return func() {
		m.StartNode(3, cluster.Membership)
		m.WaitHealthy(time.Minute)
	}
}

// streamWithOneReplica creates a stream with the libraries' defaults. The repair accepts that in the account.
func streamWithOneReplica(t *testing.T, m *monitored, _ *prometheus) func() {
	m.SetAccounts("shop")
	p := m.startShopProgram(t, "careless")
	cluster.WaitReady(t, time.Minute, "a stream in the account", func() error {
		_, err := p.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "CACHE"})
		return err
	})
	t.Cleanup(func() { team.NoError(t, p.js.DeleteStream(context.WithoutCancel(t.Context()), "CACHE")) })
	return func() { m.SetAccounts("shop single-replicas=on") }
}
