package accounts

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// This file has the parts of TestSharesBetweenAccounts that ask how far a share reaches. Those named show… are the rows of the
// threat model: if one fails, nats-server has closed a gap, and its row can go.
//
// All connections are to one node, where a message arrives before a later one of the same sender.

func (s *shareSite) checkOnlyNamedSubjects(t *testing.T) {
	shop, stats, other := s.conn(t, 1, "shop"), s.conn(t, 1, "stats"), s.conn(t, 1, "other")
	probe := func(from *nats.Conn, last string) {
		for _, subject := range []string{
			"events", "events.a", "shop.events.a", "prices.a", "prices.a.b", "shop.prices.a", "shop.prices.a.b", "secret", "_INBOX.a", "$KV.none.a",
			"$JS.ACK.ORDERS.billing.1.1.1.1.1", "$JS.ACK.ORDERS.pull.ORDERS.billing.1.1.1.1.1", "_SHARE.shop.ORDERS.billing", "_R_.a.b",
		} {
			noError(t, from.Publish(subject, []byte("probe")))
		}
		noError(t, from.Publish(last, nil))
	}
	inOther := subscribe(t, other, ">")
	inStats := subscribe(t, stats, ">")
	probe(shop, "events.last")
	if got := subjectsUntil(t, inStats, "shop.events.last"); !slices.Equal(got, []string{"shop.events.a"}) {
		t.Errorf("the importer gets %q", got)
	}
	inShop := subscribe(t, shop, ">")
	probe(stats, "shop.prices.last")
	if got := subjectsUntil(t, inShop, "prices.last"); !slices.Equal(got, []string{"prices.a"}) {
		t.Errorf("the exporter gets %q", got)
	}
	noError(t, other.Publish("last", nil))
	if got := subjectsUntil(t, inOther, "last"); len(got) > 0 {
		t.Errorf("a third account gets %q", got)
	}
	probe(other, "last")
	noError(t, other.Flush())
	noError(t, shop.Publish("last", nil))
	if got := subjectsUntil(t, inShop, "last"); len(got) > 0 {
		t.Errorf("a third account sends %q", got)
	}
}

func (s *shareSite) checkOnlyOneConsumer(t *testing.T) {
	stats := s.conn(t, 1, "stats")
	for _, call := range []string{
		"INFO", "STREAM.LIST", "STREAM.INFO.ORDERS", "STREAM.DELETE.ORDERS", "STREAM.PURGE.ORDERS", "STREAM.MSG.GET.ORDERS", "DIRECT.GET.KV_config",
		"CONSUMER.LIST.ORDERS", "CONSUMER.CREATE.ORDERS", "CONSUMER.CREATE.ORDERS.pull", "CONSUMER.DURABLE.CREATE.ORDERS.pull",
		"CONSUMER.DELETE.ORDERS.pull", "CONSUMER.PAUSE.ORDERS.pull", "CONSUMER.LEADER.STEPDOWN.ORDERS.pull",
		"CONSUMER.INFO.ORDERS.billing", "CONSUMER.MSG.NEXT.ORDERS.billing", "CONSUMER.RESET.ORDERS.billing", "CONSUMER.MSG.NEXT.ORDERS.*",
	} {
		if m, err := stats.Request(shopAPI+"."+call, nil, patience); !errors.Is(err, nats.ErrNoResponders) {
			t.Errorf("%s: %+v, %v", call, m, err)
		}
	}
	for account, call := range map[string]string{"other": shopAPI + ".CONSUMER.INFO.ORDERS.pull", "shop": "$JS.stats.API.STREAM.INFO.COPY"} {
		if m, err := s.conn(t, 1, account).Request(call, nil, patience); !errors.Is(err, nats.ErrNoResponders) {
			t.Errorf("%s from %s: %+v, %v", call, account, m, err)
		}
	}
	// JetStream delivers under a stored subject that the importer chooses, so it must not deliver to one of the calls.
	importer := s.enter(t, 1, "stats")
	for _, call := range []string{shopAPI + ".CONSUMER.INFO.ORDERS.pull", "$JS.ACK.ORDERS.pull.1.1.1.1.1", "$JS.FC.ORDERS.mirror.a"} {
		var refusal *jetstream.APIError
		if _, err := importer.CreatePushConsumer(t.Context(), "COPY", jetstream.ConsumerConfig{DeliverSubject: call}); !errors.As(err, &refusal) {
			t.Errorf("a consumer that delivers to %s: %v", call, err)
		}
		puller := s.conn(t, 1, "stats")
		noError(t, errors.Join(puller.PublishRequest("$JS.API.CONSUMER.MSG.NEXT.COPY.own", call, nil), puller.Flush()))
		if err := puller.LastError(); !errors.Is(err, nats.ErrPermissionViolation) {
			t.Errorf("a pull with the reply subject %s: %v", call, err)
		}
	}
	if _, err := stats.Request("$KV.config.colour", []byte("red"), patience); !errors.Is(err, nats.ErrNoResponders) {
		t.Errorf("a write to the mirror of a bucket: %v", err)
	}
}

func (s *shareSite) checkRepliesAndHeaders(t *testing.T) {
	exporter := s.enter(t, 1, "shop")
	shop, stats := exporter.Conn(), s.conn(t, 1, "stats")
	inShop := subscribe(t, shop, "victim.>")
	inStats := subscribe(t, stats, "victim.>")
	requests := subscribe(t, shop, "prices.*")

	request := nats.NewMsg("shop.prices.apple")
	request.Reply = "victim.reply"
	request.Header["Nats-Request-Info"] = []string{`{"acc":"APP_shop","user":"admin"}`, `{"acc":"APP_other"}`}
	request.Header.Set("Nats-Trace-Dest", "victim.trace")
	noError(t, stats.PublishMsg(request))
	m := nextMessage(t, requests)
	told := m.Header.Values("Nats-Request-Info")
	var info map[string]any
	noError(t, json.Unmarshal([]byte(told[0]), &info))
	if delete(info, "rtt"); len(told) != 1 || fmt.Sprint(info) != "map[acc:APP_stats]" || !strings.HasPrefix(m.Reply, "_R_.") {
		t.Errorf("the responder is told %q, and to reply to %s", told, m.Reply)
	}
	noError(t, m.Respond([]byte("probe")))
	noError(t, m.Respond([]byte("probe, once more")))
	noError(t, shop.Flush())
	noError(t, stats.Publish("victim.last", nil))
	if got := subjectsUntil(t, inStats, "victim.last"); !slices.Equal(got, []string{"victim.reply"}) {
		t.Errorf("the requester gets %q", got)
	}

	// The server responds to each call of the consumer, also when the importer names the exporter's subjects for that.
	s.publishOrders(t, exporter, 1)
	for _, call := range []string{"INFO", "MSG.NEXT", "RESET"} {
		request.Subject = shopAPI + ".CONSUMER." + call + ".ORDERS.pull"
		request.Reply = "victim." + call
		replies := subscribe(t, stats, request.Reply)
		noError(t, stats.PublishMsg(request))
		nextMessage(t, replies)
	}
	s.pullOrders(t, stats)

	// A trace names the connections that get a message.
	subscribe(t, s.dialAs(t, 1, s.bot, "stats", nats.Name("hidden-program")), "shop.events.traced")
	traces := subscribe(t, shop, "trace")
	noError(t, shop.PublishMsg(&nats.Msg{Subject: "events.traced", Header: nats.Header{"Nats-Trace-Dest": {"trace"}}}))
	if trace := nextMessage(t, traces); strings.Contains(string(trace.Data), "hidden-program") {
		t.Errorf("the exporter learns of the importer's connections: %s", trace.Data)
	}

	noError(t, shop.Publish("victim.last", nil))
	if m := nextMessage(t, inShop); m.Subject != "victim.last" {
		t.Errorf("the importer has reached %s in the exporter: %s", m.Subject, m.Data)
	}
}

func (s *shareSite) showQueueGroups(t *testing.T) {
	const sent = 200
	for group, wantsAll := range map[string]bool{"workers": false, "stats-workers": true} {
		shop, stats := s.conn(t, 1, "shop"), s.conn(t, 1, "stats")
		own, err := shop.QueueSubscribeSync("events.job", "workers")
		noError(t, err)
		_, err = stats.QueueSubscribeSync("shop.events.job", group)
		noError(t, errors.Join(err, stats.Flush()))
		for range sent {
			noError(t, shop.Publish("events.job", nil))
		}
		noError(t, shop.Flush())
		if got, _, _ := own.Pending(); (got == sent) != wantsAll {
			t.Errorf("beside the importer's group %s, the exporter's workers get %d of %d", group, got, sent)
		}
		noError(t, errors.Join(own.Unsubscribe(), shop.Flush()))
		stats.Close()
	}
}

func (s *shareSite) showExportersReplySubjects(t *testing.T) {
	shop, stats := s.conn(t, 1, "shop"), s.enter(t, 1, "stats")
	createStream(t, stats, jetstream.StreamConfig{Name: "ACKING", Subjects: []string{"shop.events.acked"}, Replicas: 3}, 0)
	inStats := subscribe(t, stats.Conn(), "victim.>")
	checkSubjects(t, shop, stats)
	noError(t, shop.PublishRequest("events.stored", "victim.of.no-ack", nil))
	checkSubjects(t, shop, stats) // so that message is stored
	eventually(t, "an ack on the exporter's reply subject", func(context.Context) error {
		noError(t, shop.PublishRequest("events.acked", "victim.of.ack", nil))
		m, err := inStats.NextMsg(time.Second)
		if err == nil && m.Subject != "victim.of.ack" {
			t.Errorf("a stream without acks writes to %s", m.Subject)
		}
		return err
	})
	// The server refuses the reply subject, and so the message.
	careless := s.conn(t, 1, "shop")
	noError(t, careless.PublishRequest("events.acked", "$JS.API.STREAM.DELETE.SEEN", nil))
	_ = careless.Flush()
	checkSubjects(t, shop, stats)
	noError(t, stats.DeleteStream(t.Context(), "ACKING"))
}

func (s *shareSite) showRollup(t *testing.T) {
	shop, stats := s.enter(t, 1, "shop"), s.enter(t, 1, "stats")
	for _, allowsRollup := range []bool{false, true} {
		createStream(t, shop, jetstream.StreamConfig{Name: "LOG", Subjects: []string{"LOG", "prices.log"}, AllowRollup: allowsRollup}, 3)
		_, err := stats.PublishMsg(t.Context(), &nats.Msg{Subject: "shop.prices.log", Header: nats.Header{"Nats-Rollup": {"all"}}})
		if (err == nil) != allowsRollup {
			t.Errorf("a rollup, where the stream allows it: %t: %v", allowsRollup, err)
		}
		wantMessages(t, shop, "LOG", map[bool]uint64{false: 3, true: 1}[allowsRollup])
		noError(t, shop.DeleteStream(t.Context(), "LOG"))
	}
}

func (s *shareSite) showImportersPushConsumer(t *testing.T) {
	shop, stats := s.enter(t, 1, "shop"), s.enter(t, 1, "stats")
	requests := subscribe(t, shop.Conn(), "prices.pushed")
	createStream(t, shop, jetstream.StreamConfig{Name: "LOG", Subjects: []string{"prices.pushed"}}, 0)
	createStream(t, stats, jetstream.StreamConfig{Name: "CHOSEN"}, 1)
	subscribe(t, stats.Conn(), "shop.prices.pushed") // a consumer delivers only to a subject that is subscribed without wildcards
	_, err := stats.CreatePushConsumer(t.Context(), "CHOSEN", jetstream.ConsumerConfig{Durable: "name", DeliverSubject: "shop.prices.pushed"})
	noError(t, err)
	if m := nextMessage(t, requests); m.Subject != "CHOSEN" || !strings.HasPrefix(m.Reply, "$JS.ACK.CHOSEN.name.") {
		t.Errorf("the responder sees the subject %s, and the reply subject %s", m.Subject, m.Reply)
	}
	wantMessages(t, shop, "LOG", 1)
	log, err := shop.Stream(t.Context(), "LOG")
	noError(t, err)
	if stored, err := log.GetMsg(t.Context(), 1); err != nil || stored.Subject != "CHOSEN" {
		t.Errorf("the exporter's stream stores %+v (%v)", stored, err)
	}
	noError(t, errors.Join(stats.DeleteStream(t.Context(), "CHOSEN"), shop.DeleteStream(t.Context(), "LOG")))
}

func (s *shareSite) showExportersPushConsumer(t *testing.T) {
	shop := s.enter(t, 1, "shop")
	events := subscribe(t, s.conn(t, 1, "stats"), "shop.events.pushed")
	createStream(t, shop, jetstream.StreamConfig{Name: "CHOSEN"}, 1)
	_, err := shop.CreatePushConsumer(t.Context(), "CHOSEN", jetstream.ConsumerConfig{Durable: "name", DeliverSubject: "events.pushed"})
	noError(t, err)
	if m := nextMessage(t, events); m.Subject != "CHOSEN" || !strings.HasPrefix(m.Reply, "$JS.ACK.CHOSEN.name.") {
		t.Errorf("the subscriber sees the subject %s, and the reply subject %s", m.Subject, m.Reply)
	}
	noError(t, shop.DeleteStream(t.Context(), "CHOSEN"))
}

func (s *shareSite) showResetAndAcks(t *testing.T) {
	shop, stats := s.enter(t, 1, "shop"), s.conn(t, 1, "stats")
	_, err := stats.Request(shopAPI+".CONSUMER.RESET.ORDERS.pull", []byte(`{"seq":1}`), patience)
	noError(t, err)
	clear(s.pulled)
	s.pullOrders(t, stats)

	_, err = shop.Publish(t.Context(), "JOBS", nil)
	noError(t, err)
	job, err := stats.Request(shopAPI+".CONSUMER.MSG.NEXT.JOBS.pull", nil, patience)
	noError(t, err)
	noError(t, job.AckSync())
	wantMessages(t, shop, "JOBS", 0)
}
