package accounts

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// A program that needs more than the links have stops no node. status names the link, and the runbook ends the congestion.
func TestFullLinks(t *testing.T) {
	tier.Long(t, tier.Heavy)
	w := loginWorld{startWorld(t, cluster.Options{Networks: true, Accounts: []string{"shop disk=4GB"}}), t}
	payload := make([]byte, 64<<10)
	_, _ = rand.Read(payload) // the servers compress what they replicate
	quiet, _ := w.machine("quiet")
	js, _ := jetstream.New(w.connectAt(1, quiet))
	for name, replicas := range map[string]int{"IMPORT": 3, "BACKLOG": 1} {
		eventually(t, "the stream "+name, func(ctx context.Context) error {
			_, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: name, Replicas: replicas, MaxBytes: 500 << 20})
			return err
		})
	}
	for range 6000 {
		if _, err := js.Publish(t.Context(), "BACKLOG", payload); err != nil {
			t.Fatal(err)
		}
	}
	backlog, err := js.Stream(t.Context(), "BACKLOG")
	if err != nil {
		t.Fatal(err)
	}
	farFromBacklog := 1
	if backlog.CachedInfo().Cluster.Leader == w.Node(1) {
		farFromBacklog = 2
	}
	for _, i := range []int{2, 3} {
		if _, err := w.connectAt(i, quiet).Subscribe("burst", func(*nats.Msg) {}); err != nil {
			t.Fatal(err)
		}
	}
	for _, i := range w.Nodes() {
		w.SetPathsFrom(i, cluster.Path{RoundTrip: 30 * time.Millisecond, BitsPerSecond: 50e6})
	}
	for _, load := range []struct {
		user string
		node int
		run  func(context.Context, jetstream.JetStream)
	}{
		{"reader", farFromBacklog, func(ctx context.Context, js jetstream.JetStream) {
			if consumer, err := js.CreateConsumer(ctx, "BACKLOG", jetstream.ConsumerConfig{}); err == nil {
				_, _ = consumer.Consume(func(m jetstream.Msg) { _ = m.Ack() })
				<-ctx.Done()
			}
		}},
		{"burster", 1, func(_ context.Context, js jetstream.JetStream) { _ = js.Conn().Publish("burst", payload) }},
		{"importer", 1, func(_ context.Context, js jetstream.JetStream) { _, _ = js.PublishAsync("IMPORT", payload) }},
	} {
		t.Run(load.user, func(t *testing.T) {
			w := w.in(t)
			token, _ := w.machine(load.user)
			key := w.user(load.user).NKey
			js, _ := jetstream.New(w.connectAt(load.node, token))
			var running sync.WaitGroup
			running.Go(func() {
				for t.Context().Err() == nil {
					load.run(t.Context(), js)
					cluster.Wait(t.Context(), 3*time.Millisecond) // about three times what a link takes
				}
			})
			t.Cleanup(running.Wait)
			w.waitForCongestion(true)
			w.stopByRunbook(key)
			w.waitForCongestion(false)
		})
	}
	leaves := regexp.MustCompile(`.*(this node leaves service|has no routes|its clock|word=stop).*`)
	for _, i := range w.Nodes() {
		log, err := os.ReadFile(w.LogFile(i, cluster.Membership))
		if line := leaves.Find(log); err != nil || line != nil {
			t.Errorf("%s has logged %q: %v", w.Node(i), line, err)
		}
	}
}

func (w loginWorld) connectAt(node int, token string) *nats.Conn {
	w.t.Helper()
	nc, err := nats.Connect(w.NATSURL(node), nats.Token(token), nats.Secure(w.TLSConfig), nats.MaxReconnects(-1),
		nats.FlusherTimeout(10*time.Second), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(nc.Close)
	return nc
}

func (w loginWorld) waitForCongestion(want bool) {
	w.t.Helper()
	congested := regexp.MustCompile(`the link from n\d to n\d is congested`)
	said := ""
	cluster.WaitFor(w.t, time.Minute, fmt.Sprint("status to name a congested link: ", want), func() error {
		r := w.CLI("status")
		said = r.Stdout + r.Stderr
		if strings.Contains(said, "clock") || strings.Contains(said, "refill") {
			w.t.Errorf("status finds another fault: %s", said)
		}
		if congested.MatchString(said) != want || (!want && r.Code != 0) {
			return fmt.Errorf("it says %s", said)
		}
		return nil
	})
	w.t.Log(said)
}

// stopByRunbook takes the steps of "A link is congested", which must lead to the user with this key.
func (w loginWorld) stopByRunbook(key string) {
	w.t.Helper()
	var culprit bus.ConnectionInfo
	cluster.WaitFor(w.t, time.Minute, "the program among the busiest", func() error {
		r := w.CLI("conn", "list", "--busiest", "--json")
		var list bus.ConnectionList
		if err := json.Unmarshal([]byte(r.Stdout), &list); err != nil || r.Code != 0 {
			w.t.Fatalf("conn list --busiest: %+v", r)
		}
		for _, c := range list.Connections[:min(3, len(list.Connections))] { // beside its two subscribers
			if c.NKey == key && c.Account == "shop" {
				culprit = c
				return nil
			}
		}
		return fmt.Errorf("they are %s", r.Stdout)
	})
	r := w.CLI("user", "suspend", key, "--yes")
	w.t.Logf("the first suspension: %+v", r)
	if r.Code == 0 {
		return
	}
	if r.Code != 3 || !strings.Contains(r.Stderr, "is congested") {
		w.t.Errorf("the delayed change does not say why: %+v", r)
	}
	address, _, _ := net.SplitHostPort(culprit.Address)
	rule := func(verb string) {
		for _, i := range w.Nodes() {
			w.RunIP(i, "rule", verb, "to", address, "ipproto", "tcp", "sport", fmt.Sprint(w.Ports[i-1].NATS), "blackhole")
		}
	}
	rule("add")
	defer rule("del")
	w.waitForOutput(0, "user suspend --yes "+key)
}
