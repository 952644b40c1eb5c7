package monitoring

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// lossAlerts are those that only TestLossesRaiseAlerts raises.
var lossAlerts = []string{
	"UnibusAppConsumerBehind", "UnibusAppConsumerVanished", "UnibusAppConsumerUnavailable", "UnibusAppStreamLosing",
	"UnibusAppStreamUnmatched", "UnibusAppStreamNotCopying", "UnibusAppStreamRestoring", "UnibusAppStreamUnavailable",
}

// Each way to lose messages or a worker is in status, and raises an alert that names it. Patient workers raise none.
func TestLossesRaiseAlerts(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	m := newMonitored(t, cluster.Options{Accounts: []string{"shop"}, Long: true})
	program := m.startShopProgram(t, "shopper")
	p := m.prometheus(t, shortForDuration)
	program.startPatientWorkers()
	program.startFailingWorkers()
	program.startFailingStreams()
	m.refuseMachineOnce(t, "jobs")

	p.waitForAlerts(t,
		`{alertname="UnibusAppConsumerLosing",stream="JOBS",consumer="gives-up"}`,
		`{alertname="UnibusAppConsumerLosing",stream="BRIEF",consumer="hangs"}`,
		`{alertname="UnibusAppConsumerLosing",stream="BRIEF",consumer="paused"}`,
		`{alertname="UnibusAppConsumerStalled",stream="JOBS",consumer="backoff"}`,
		`{alertname="UnibusAppConsumerStalled",stream="JOBS",consumer="named"}`,
		`{alertname="UnibusAppConsumerBehind",stream="BUSY",consumer="slow"}`,
		`{alertname="UnibusAppConsumerVanished",stream="EVENTS",consumer="away"}`,
		`{alertname="UnibusAppStreamLosing",stream="TYPO"}`,
		`{alertname="UnibusAppStreamUnmatched",stream="TYPO"}`,
		`{alertname="UnibusAppStreamNotCopying",stream="OF_GONE",condition="silent"}`,
		`{alertname="UnibusAppStreamNotCopying",stream="OF_NOTHING",condition="silent"}`,
		`{alertname="UnibusAppStreamNotCopying",stream="UNSHARED",condition="silent"}`,
		`{alertname="UnibusAppStreamNotCopying",stream="OF_AGAIN",condition="diverged"}`,
		`{alertname="UnibusAppStreamRestoring",stream="HALF"}`,
		`{alertname="UnibusMachineLoginsRefused",user="jobs"}`,
	)
	m.checkLossCommands(t)

	streams, _ := m.appStreams(t, 1)
	single := program.addConsumerOn(streams["BUSY"].Leader, "JOBS")
	cluster.WaitFor(t, time.Minute, "that consumer to be read", func() error {
		return p.checkAnswers(`count(unibus_app_consumer_pending{consumer="` + single + `"}) == 3`)
	})
	m.Kill(slices.IndexFunc(m.Nodes(), func(i int) bool { return m.Node(i) == streams["BUSY"].Leader }) + 1)
	p.waitForAlerts(t,
		`{alertname="UnibusAppStreamUnavailable",stream="BUSY"}`,
		`{alertname="UnibusAppConsumerUnavailable",consumer="`+single+`"}`,
		`{alertname="UnibusAppConsumerVanished",consumer="away"}`,
	)
	for _, unwanted := range []string{
		`{stream=~"PATIENT|OF_PATIENT",alertname!~".*Unavailable"}`, `{alertname="UnibusAppConsumerVanished",consumer!="away"}`,
	} {
		if n, err := p.query(`count_over_time(ALERTS` + unwanted + `[1h])`); n > 0 || err != nil {
			t.Errorf("%d alerts %s: %v", n, unwanted, err)
		}
	}
}

func (p *prometheus) checkAnswers(expr string) error {
	n, err := p.query(expr)
	if n == 0 && err == nil {
		firing, _ := p.firing() // only for the message
		err = fmt.Errorf("it has no series; firing are %v", firing)
	}
	return err
}

func (p *prometheus) waitForAlerts(t *testing.T, selectors ...string) {
	t.Helper()
	for _, selector := range selectors {
		cluster.WaitFor(t, 3*time.Minute, selector, func() error {
			cluster.Wait(t.Context(), 500*time.Millisecond)
			return p.checkAnswers(`ALERTS` + selector + ` and ALERTS{alertstate="firing"}`)
		})
	}
}

func (m *monitored) checkLossCommands(t *testing.T) {
	if nc, err := nats.Connect(m.NATSURL(1), nats.NoReconnect()); err == nil {
		nc.Close()
		t.Error("a client without the CA has connected")
	}
	for _, c := range []struct{ args, want []string }{
		{[]string{"status", "--verbose"}, []string{
			"gives-up of shop/JOBS loses messages: it has given up", "away of shop/EVENTS vanished", "shop/TYPO loses jobs",
			"shop/OF_GONE has heard nothing", "shop/OF_AGAIN is no true mirror", "and has not connected since",
		}},
		{[]string{"stream", "list"}, []string{"shop/TYPO losing, unmatched", "shop/PATIENT ok", "shop/OF_PATIENT ok"}},
		{[]string{"stream", "show", "JOBS"}, []string{"at its max_deliver"}},
		{[]string{"stream", "show", "EVENTS"}, []string{"Vanished: away", "backlog of 5"}},
		{[]string{"stream", "show", "OF_GONE"}, []string{"Mirror of: GONE, silent for"}},
		{[]string{"stream", "show", "PATIENT"}, []string{"batch: may rest for 15m", "samples: losses are intended"}},
		{[]string{"logs", "--inventory", m.Inventory(), "--local", m.Dir}, []string{" 1 - - TLS failed from 127."}},
	} {
		r := m.CLI(c.args...)
		text := strings.Join(strings.Fields(r.Stdout+r.Stderr), " ")
		if r.Code != 0 || slices.ContainsFunc(c.want, func(want string) bool { return !strings.Contains(text, want) }) {
			t.Errorf("unibusctl %q: exit code %d, want %q:\n%s%s", c.args, r.Code, c.want, r.Stdout, r.Stderr)
		}
	}
}

// work runs a worker until the test ends.
func (p *watchedProgram) work(stream string, config jetstream.ConsumerConfig, answer func(jetstream.Msg) error) {
	p.t.Helper()
	consuming, err := p.addConsumer(stream, config).Consume(func(m jetstream.Msg) { _ = answer(m) }) // or it comes again
	if err != nil {
		p.t.Fatal(err)
	}
	p.t.Cleanup(consuming.Stop)
}

func (p *watchedProgram) startPatientWorkers() {
	p.addStream(jetstream.StreamConfig{Name: "PATIENT"}, 1)
	p.addMirror("PATIENT")
	p.work("PATIENT", jetstream.ConsumerConfig{Durable: "delays"}, func(m jetstream.Msg) error { return m.NakWithDelay(time.Hour) })
	p.work("PATIENT", jetstream.ConsumerConfig{Durable: "samples", MaxDeliver: 2, Metadata: lossesIntended()}, jetstream.Msg.Nak)
	p.addConsumer("PATIENT", jetstream.ConsumerConfig{Durable: "batch", Metadata: map[string]string{"unibus.max_rest": "15m"}})
	p.keepPublishing("PATIENT", 2*time.Second)
}

func lossesIntended() map[string]string { return map[string]string{"unibus.losses": "intended"} }

func (p *watchedProgram) startFailingWorkers() {
	p.addStream(jetstream.StreamConfig{Name: "JOBS"}, 5)
	p.work("JOBS", jetstream.ConsumerConfig{Durable: "gives-up", MaxDeliver: 3}, jetstream.Msg.Nak)
	p.addConsumer("JOBS", jetstream.ConsumerConfig{Name: "named", InactiveThreshold: 24 * time.Hour})
	backoff := p.addConsumer("JOBS", jetstream.ConsumerConfig{Durable: "backoff", MaxDeliver: 10, BackOff: []time.Duration{5 * time.Second, time.Minute, time.Hour}})
	p.retry("one job", func(context.Context) error {
		_, err := backoff.Next(jetstream.FetchMaxWait(5 * time.Second))
		return err
	})

	p.addStream(jetstream.StreamConfig{Name: "BRIEF", MaxAge: 30 * time.Second}, 0)
	p.work("BRIEF", jetstream.ConsumerConfig{Durable: "hangs"}, func(jetstream.Msg) error { return nil })
	p.addConsumer("BRIEF", jetstream.ConsumerConfig{Durable: "paused", PauseUntil: new(time.Now().Add(time.Hour))})
	p.keepPublishing("BRIEF", 2*time.Second)

	p.addStream(jetstream.StreamConfig{Name: "BUSY", Storage: jetstream.MemoryStorage, Replicas: 1}, 0)
	p.keepConsuming(p.addConsumer("BUSY", jetstream.ConsumerConfig{Durable: "slow"}), 1)
	p.keepPublishing("BUSY", 200*time.Millisecond)

	events := jetstream.StreamConfig{Name: "EVENTS", Retention: jetstream.InterestPolicy}
	p.addStream(events, 0)
	p.addConsumer("EVENTS", jetstream.ConsumerConfig{Durable: "away", InactiveThreshold: 40 * time.Second})
	p.addStream(events, 5)
}

func (p *watchedProgram) startFailingStreams() {
	p.addStream(jetstream.StreamConfig{Name: "TYPO", Subjects: []string{"typo.*"}, Retention: jetstream.WorkQueuePolicy, MaxAge: 30 * time.Second}, 0)
	p.work("TYPO", jetstream.ConsumerConfig{Durable: "worker", FilterSubject: "typo.neww"}, jetstream.Msg.Ack)
	p.keepPublishing("typo.new", 2*time.Second)

	for _, origin := range []string{"GONE", "AGAIN"} {
		p.addStream(jetstream.StreamConfig{Name: origin}, 5)
		p.addMirror(origin)
		p.retry("the copy", func(ctx context.Context) error {
			mirror, err := p.js.Stream(ctx, "OF_"+origin)
			if err == nil {
				_, err = mirror.GetMsg(ctx, 5)
			}
			return err
		})
		p.deleteStreams(origin)
	}
	p.addStream(jetstream.StreamConfig{Name: "AGAIN"}, 8)
	p.addMirror("NOTHING")
	unshared := &jetstream.StreamSource{Name: "SALES", External: &jetstream.ExternalStream{APIPrefix: "other.API"}}
	p.addStream(jetstream.StreamConfig{Name: "UNSHARED", Sources: []*jetstream.StreamSource{unshared}}, 0)
	p.addStream(jetstream.StreamConfig{Name: "HALF", Metadata: map[string]string{"unibus.restoring": "1"}}, 0)
}

func (p *watchedProgram) addMirror(origin string) {
	p.addStream(jetstream.StreamConfig{Name: "OF_" + origin, Mirror: &jetstream.StreamSource{Name: origin}}, 0)
}

// addConsumerOn creates an idle consumer with one replica, until the servers place it on the node. Each attempt has a name
// of its own, or the statistics of a deleted attempt could pass for those of the last.
func (p *watchedProgram) addConsumerOn(node, stream string) (name string) {
	attempts := 0
	p.retry("a consumer on "+node, func(ctx context.Context) error {
		attempts++
		name = fmt.Sprint("single", attempts)
		config := jetstream.ConsumerConfig{Durable: name, Replicas: 1, DeliverPolicy: jetstream.DeliverNewPolicy}
		if leader := p.addConsumer(stream, config).CachedInfo().Cluster.Leader; leader != node {
			_ = p.js.DeleteConsumer(ctx, stream, name) // the next attempt tells
			return fmt.Errorf("it is on %s", leader)
		}
		return nil
	})
	return name
}

// refuseMachineOnce plays a library that gives up when its token is revoked, before it has switched to the new one.
func (m *monitored) refuseMachineOnce(t *testing.T, name string) {
	m.addUser(name)
	m.API(1, m.Admin).Want(t, http.StatusOK, "PATCH", "/v1/users/"+name, dict{"machine": true})
	team.MustSucceed(t, m.CLI("account", "grant", "shop", name))
	token := strings.TrimSpace(m.CLI("token", "create", "--account", "shop", "--user", name).Stdout)
	id, _ := bus.LoginTokenID(token)
	team.MustSucceed(t, m.CLI("token", "create", "--account", "shop", "--user", name))
	m.API(1, m.Admin).Want(t, http.StatusOK, "DELETE", "/v1/tokens/"+id, nil)
	if nc, err := m.Dial(2, nats.Token(token), nats.NoReconnect()); err == nil {
		nc.Close()
		t.Error("a revoked token is admitted")
	}
}
