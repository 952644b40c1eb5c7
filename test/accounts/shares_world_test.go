package accounts

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
)

const (
	subjectsShare = "from=shop to=stats subjects=events.> as=shop.events.>"
	serviceShare  = "from=shop to=stats service=prices.* as=shop.prices.*"
	pullShare     = "from=shop to=stats consumer=ORDERS/pull"
	jobsShare     = "from=shop to=stats consumer=JOBS/pull"
	shopAPI       = "$JS.shop.API"
)

func allShares() []string {
	return []string{
		subjectsShare, serviceShare, pullShare, jobsShare, "from=shop to=stats consumer=ORDERS/mirror",
		"from=shop to=stats consumer=ORDERS/source", "from=shop to=stats consumer=KV_config/mirror",
	}
}

// shareSite is a cluster on which the account shop shares with stats in each form.
type shareSite struct {
	*backupSite
	orders int             // number of those published
	pulled map[string]bool // the orders that stats has pulled
}

func startShareSite(t *testing.T, shares ...string) *shareSite {
	t.Helper()
	o := cluster.Options{Accounts: []string{"shop", "stats", "other"}, Shares: shares}
	return &shareSite{backupSite: startBackupSiteWith(t, o), pulled: map[string]bool{}}
}

func (s *shareSite) logins(t *testing.T) loginWorld { return loginWorld{s.In(t), t} }

// conn connects to an account on one node.
func (s *shareSite) conn(t *testing.T, node int, account string) *nats.Conn {
	t.Helper()
	return s.enter(t, node, account).Conn()
}

func throughShare(streamName, consumer string) *jetstream.StreamSource {
	return &jetstream.StreamSource{
		Name: streamName, External: &jetstream.ExternalStream{APIPrefix: shopAPI},
		Consumer: &jetstream.StreamConsumerSource{Name: consumer, DeliverSubject: "_SHARE.shop." + streamName + "." + consumer},
	}
}

// createStreams creates what the shares of allShares connect.
func (s *shareSite) createStreams(t *testing.T) {
	t.Helper()
	shop := s.enter(t, 1, "shop")
	createStream(t, shop, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}, Replicas: 3}, 0)
	createStream(t, shop, jetstream.StreamConfig{Name: "JOBS", Replicas: 3, Retention: jetstream.WorkQueuePolicy}, 0)
	eventually(t, "the bucket", func(ctx context.Context) error {
		_, err := shop.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "config", Replicas: 3})
		return err
	})
	for _, name := range []string{"ORDERS/pull", "ORDERS/billing", "JOBS/pull", "ORDERS/mirror", "ORDERS/source", "KV_config/mirror"} {
		streamName, consumer, _ := strings.Cut(name, "/")
		config := jetstream.ConsumerConfig{Durable: consumer, AckWait: 5 * time.Second}
		eventually(t, "consumer "+name, func(ctx context.Context) (err error) {
			if consumer == "pull" || consumer == "billing" {
				_, err = shop.CreateConsumer(ctx, streamName, config)
				return err
			}
			_, err = shop.CreatePushConsumer(ctx, streamName, jetstream.ConsumerConfig{
				Durable: consumer, AckPolicy: jetstream.AckFlowControlPolicy, DeliverSubject: throughShare(streamName, consumer).Consumer.DeliverSubject,
			})
			return err
		})
	}
	stats := s.enter(t, 2, "stats")
	for _, config := range []jetstream.StreamConfig{
		{Name: "SEEN", Subjects: []string{"shop.events.stored"}, NoAck: true},
		{Name: "COPY", Mirror: throughShare("ORDERS", "mirror")},
		{Name: "MERGED", Sources: []*jetstream.StreamSource{throughShare("ORDERS", "source")}},
		{Name: "KV_config", Mirror: throughShare("KV_config", "mirror"), MaxMsgsPerSubject: 1, AllowDirect: true},
	} {
		config.Replicas = 3
		createStream(t, stats, config, 0)
	}
}

// publishOrders stores further orders in shop.
func (s *shareSite) publishOrders(t *testing.T, shop jetstream.JetStream, count int) {
	t.Helper()
	for range count {
		s.orders++
		id := fmt.Sprint(s.orders)
		eventually(t, "order "+id, func(ctx context.Context) error {
			_, err := shop.Publish(ctx, "orders.new", []byte(id), jetstream.WithMsgID(id))
			return err
		})
	}
}

// checkForms uses each form of sharing, with programs of the two accounts on these nodes. Stored messages must arrive once.
func (s *shareSite) checkForms(t *testing.T, exporterNode, importerNode int) {
	t.Helper()
	shop, stats := s.enter(t, exporterNode, "shop"), s.enter(t, importerNode, "stats")
	defer shop.Conn().Close()
	defer stats.Conn().Close()
	checkSubjects(t, shop.Conn(), stats)
	respond(t, shop.Conn())
	wantPrice(t, stats.Conn())
	s.publishOrders(t, shop, 3)
	s.pullOrders(t, stats.Conn())
	wantMessages(t, stats, "COPY", uint64(s.orders))
	wantMessages(t, stats, "MERGED", uint64(s.orders))
	value := nats.NewInbox()
	eventually(t, "a value in the bucket", func(ctx context.Context) error {
		_, err := shop.Publish(ctx, "$KV.config.colour", []byte(value))
		return err
	})
	eventually(t, "the value in the mirror of the bucket", func(ctx context.Context) error {
		kv, err := stats.KeyValue(ctx, "config")
		if err != nil {
			return err
		}
		entry, err := kv.Get(ctx, "colour")
		if err == nil && string(entry.Value()) != value {
			err = fmt.Errorf("it has %s", entry.Value())
		}
		return err
	})
}

func checkSubjects(t *testing.T, shop *nats.Conn, stats jetstream.JetStream) {
	t.Helper()
	sub := subscribe(t, stats.Conn(), "shop.events.*")
	mark := nats.NewInbox()
	eventually(t, "a shared subject", func(ctx context.Context) error {
		noError(t, shop.Publish("events.stored", []byte(mark)))
		if m, err := sub.NextMsg(time.Second); err != nil || m.Subject != "shop.events.stored" {
			return fmt.Errorf("the subscriber got %+v (%w)", m, err)
		}
		seen, err := stats.Stream(ctx, "SEEN")
		if err != nil {
			return err
		}
		last, err := seen.GetLastMsgForSubject(ctx, "shop.events.stored")
		if err == nil && string(last.Data) != mark {
			err = fmt.Errorf("the stream has %s", last.Data)
		}
		return err
	})
}

// respond serves the shared service, and responds with the subject that it has seen.
func respond(t *testing.T, shop *nats.Conn) {
	t.Helper()
	_, err := shop.Subscribe("prices.*", func(m *nats.Msg) { _ = m.Respond([]byte(m.Subject)) })
	noError(t, err)
	noError(t, shop.Flush())
}

func wantPrice(t *testing.T, stats *nats.Conn) {
	t.Helper()
	cluster.WaitFor(t, time.Minute, "a response across the share", func() error {
		m, err := stats.Request("shop.prices.apple", nil, 2*time.Second)
		if err == nil && string(m.Data) != "prices.apple" {
			err = fmt.Errorf("the responder saw %q", m.Data)
		}
		return err
	})
}

// pullOrders takes and acknowledges orders through the share, until stats has had all of them.
func (s *shareSite) pullOrders(t *testing.T, stats *nats.Conn) {
	t.Helper()
	js, err := jetstream.NewWithAPIPrefix(stats, shopAPI)
	noError(t, err)
	eventually(t, "all orders from the shared consumer", func(ctx context.Context) error {
		consumer, err := js.Consumer(ctx, "ORDERS", "pull")
		if err != nil {
			return err
		}
		info := consumer.CachedInfo()
		if len(s.pulled) == s.orders && info.AckFloor.Stream == uint64(s.orders) {
			return nil
		}
		batch, err := consumer.Fetch(100, jetstream.FetchMaxWait(time.Second))
		if err != nil {
			return err
		}
		for m := range batch.Messages() {
			s.pulled[string(m.Data())] = true
			_ = m.DoubleAck(ctx) // otherwise it comes again
		}
		return fmt.Errorf("%d of %d are pulled, and %d acknowledged", len(s.pulled), s.orders, info.AckFloor.Stream)
	})
}

func subscribe(t *testing.T, nc *nats.Conn, subject string) *nats.Subscription {
	t.Helper()
	sub, err := nc.SubscribeSync(subject)
	noError(t, err)
	noError(t, nc.Flush())
	return sub
}

func nextMessage(t *testing.T, sub *nats.Subscription) *nats.Msg {
	t.Helper()
	m, err := sub.NextMsg(patience)
	noError(t, err)
	return m
}

// subjectsUntil returns the subjects of the messages that say "probe", up to the first message on last.
func subjectsUntil(t *testing.T, sub *nats.Subscription, last string) (subjects []string) {
	t.Helper()
	for m := nextMessage(t, sub); m.Subject != last; m = nextMessage(t, sub) {
		if !strings.Contains(string(m.Data), "probe") {
			continue
		}
		subjects = append(subjects, m.Subject)
	}
	return subjects
}

// wantAudited waits until the audit log has exactly one entry of the action for each row.
func (s *shareSite) wantAudited(t *testing.T, action string, rows ...string) {
	t.Helper()
	api := s.SDK(t, s.Admin)
	eventually(t, action+" in the audit log", func(ctx context.Context) error {
		records, _, err := api.Audit(ctx, bus.AuditQuery{Action: action, Limit: 100})
		var got []string
		for _, r := range records {
			got = append(got, r.Detail)
		}
		if slices.Sort(got); !slices.Equal(got, slices.Sorted(slices.Values(rows))) {
			return fmt.Errorf("it has %q (%w)", got, err)
		}
		return nil
	})
}
