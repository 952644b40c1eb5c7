// Package watermill runs the conformance suite of Watermill on its JetStream transport. NATS_URL, NATS_CA and NATS_TOKEN say
// where to log in.
package watermill

import (
	"os"
	"testing"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	transport "github.com/ThreeDotsLabs/watermill-nats/v2/pkg/nats"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/pubsub/tests"
	"github.com/nats-io/nats.go"
)

func TestConformance(t *testing.T) {
	features := tests.Features{
		ConsumerGroups:                      true,
		GuaranteedOrder:                     true,
		GuaranteedOrderWithSingleSubscriber: true,
		Persistent:                          true,
		NewSubscriberReceivesOldMessages:    true,
	}
	connectAlone := func(t *testing.T) (message.Publisher, message.Subscriber) { return connectInGroup(t, "") }
	tests.TestPubSub(t, features, connectAlone, connectInGroup)
}

func connectInGroup(t *testing.T, group string) (message.Publisher, message.Subscriber) {
	url := os.Getenv("NATS_URL")
	login := []nats.Option{
		nats.RootCAs(os.Getenv("NATS_CA")),
		nats.Token(os.Getenv("NATS_TOKEN")),
		nats.Timeout(20 * time.Second), // the suite opens dozens of connections at once
	}
	jetStream := transport.JetStreamConfig{
		SubscribeOptions: []nats.SubOpt{nats.DeliverAll(), nats.AckExplicit()},
		DurablePrefix:    group,
	}
	publisher, err := transport.NewPublisher(transport.PublisherConfig{
		URL:         url,
		NatsOptions: login,
		JetStream:   jetStream,
	}, watermill.NopLogger{})
	if err != nil {
		t.Fatal(err)
	}
	subscriber, err := transport.NewSubscriber(transport.SubscriberConfig{
		URL:              url,
		NatsOptions:      login,
		JetStream:        jetStream,
		QueueGroupPrefix: group,
	}, watermill.NopLogger{})
	if err != nil {
		t.Fatal(err)
	}
	return publisher, subscriber
}
