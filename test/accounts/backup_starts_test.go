package accounts

import (
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// A consumer that was made on an empty stream, and has acknowledged nothing, gets all messages after a restore, whichever
// server leads it.
func TestRestoredConsumersChooseNoNewStart(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	ctx := t.Context()
	s := startBackupSite(t, "shop")
	shop := s.enter(t, 1, "shop")
	orders, err := shop.CreateStream(ctx, jetstream.StreamConfig{Name: "ORDERS", Replicas: 3})
	noError(t, err)
	var names []string
	for n := range 24 { // with a file, it is a race
		config := jetstream.ConsumerConfig{
			Durable: fmt.Sprint("c", n), MemoryStorage: n%3 == 0,
			DeliverPolicy: []jetstream.DeliverPolicy{jetstream.DeliverNewPolicy, jetstream.DeliverLastPolicy}[n%2],
		}
		_, err := orders.CreateConsumer(ctx, config)
		noError(t, err)
		names = append(names, config.Durable)
	}
	const messages = 5
	for range messages {
		_, err := shop.Publish(ctx, "ORDERS", nil)
		noError(t, err)
	}
	s.mustCreate(t, "unread.backup")
	noError(t, shop.DeleteStream(ctx, "ORDERS"))
	s.want(t, 0, s.restore("unread.backup", "--account", "shop"))
	for _, name := range names {
		leaders := map[string]bool{}
		cluster.WaitFor(t, time.Minute, "another leader of "+name, func() error {
			consumer, err := orders.Consumer(ctx, name)
			if err != nil {
				return err
			}
			info := consumer.CachedInfo()
			if info.Cluster.Leader != "" {
				leaders[info.Cluster.Leader] = true
			}
			if info.Delivered.Stream > 0 {
				t.Fatalf("%s has skipped %d of %d messages on %s", name, info.Delivered.Stream, messages, info.Cluster.Leader)
			}
			if len(leaders) > 1 {
				return nil
			}
			_, err = shop.Conn().Request("$JS.API.CONSUMER.LEADER.STEPDOWN.ORDERS."+name, nil, time.Second)
			return fmt.Errorf("only %v has led it: %w", leaders, err)
		})
	}
}

// A stream does not get a message again that was too large to keep the header of its source.
func TestLargeSourcedMessageIsNotRepeated(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := copySite{backupSite: startBackupSite(t, "shop"), t: t}
	shop := s.enter(t, 1, "shop")
	smallBefore := map[string]uint64{"ONLY": 0, "LAST": 2}
	for name, small := range smallBefore {
		fillStream(t, shop, jetstream.StreamConfig{Name: name, Replicas: 3}, int(small))
		_, err := shop.Publish(t.Context(), name+".large", make([]byte, shop.Conn().MaxPayload()-20))
		noError(t, err)
		fillStream(t, shop, jetstream.StreamConfig{Name: name + "_copy", Replicas: 3, Sources: []*jetstream.StreamSource{{Name: name}}}, 0)
		s.waitForLastSeq(shop, name+"_copy", small+1)
	}
	s.mustCreate(t, "large.backup")
	for name := range smallBefore {
		noError(t, shop.DeleteStream(t.Context(), name+"_copy"))
		noError(t, shop.DeleteStream(t.Context(), name))
	}
	s.want(t, 0, s.restore("large.backup", "--account", "shop"), "lack their header Nats-Stream-Source")
	for name, small := range smallBefore {
		s.publish(shop, name+".next")
		s.waitForLastSeq(shop, name+"_copy", small+2)
		m, err := s.stream(shop, name+"_copy").GetMsg(t.Context(), small+2)
		noError(t, err)
		if m.Subject != name+".next" {
			t.Errorf("after the large message comes %s", m.Subject)
		}
	}
}
