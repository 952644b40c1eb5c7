package upstream

import (
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// A mirror or source that reads a durable consumer goes on where that consumer is, and never asks for earlier messages that it lacks.
// So a backup reads a shared consumer before the stream that it feeds (account_shares.go).
func TestCopyGoesOnAtItsDurableConsumer(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	js, err := jetstream.New(start(t, 1, "").connect(t, 0, "bus"))
	if err != nil {
		t.Fatal(err)
	}
	origin, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "ORIGIN", Subjects: []string{"a"}})
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"MIRROR", "SOURCED"} {
		consumer := &jetstream.StreamConsumerSource{Name: name, DeliverSubject: "to." + name}
		_, err := origin.CreatePushConsumer(t.Context(), jetstream.ConsumerConfig{
			Durable: name, AckPolicy: jetstream.AckFlowControlPolicy, DeliverSubject: consumer.DeliverSubject,
		})
		if err != nil {
			t.Fatal(err)
		}
		config := jetstream.StreamConfig{Name: name, Mirror: &jetstream.StreamSource{Name: "ORIGIN", Consumer: consumer}}
		if name == "SOURCED" {
			config = jetstream.StreamConfig{Name: name, Sources: []*jetstream.StreamSource{config.Mirror}}
		}
		copyOneMore(t, js, config)
		if err := js.DeleteStream(t.Context(), name); err != nil {
			t.Fatal(err)
		}
		if held := copyOneMore(t, js, config); held != 1 {
			t.Errorf("the second %s has %d messages, want only the one that the first has not acknowledged", name, held)
		}
	}
}

// A mirror drops a message whose sequence number it already has. So it skips the first new messages of an origin that
// went back to an older state, unless the restore lets that continue after the mirror.
func TestMirrorSkipsReusedSequenceNumbers(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	js, err := jetstream.New(start(t, 1, "").connect(t, 0, "bus"))
	if err != nil {
		t.Fatal(err)
	}
	consumer := &jetstream.StreamConsumerSource{Name: "MIRROR", DeliverSubject: "to.MIRROR"}
	mirror, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "MIRROR", Mirror: &jetstream.StreamSource{Name: "ORIGIN", Consumer: consumer}})
	if err != nil {
		t.Fatal(err)
	}
	for _, messages := range [][]string{{"old"}, {"skipped", "new"}} {
		origin, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "ORIGIN", Subjects: []string{"a"}})
		if err != nil {
			t.Fatal(err)
		}
		_, err = origin.CreatePushConsumer(t.Context(), jetstream.ConsumerConfig{
			Durable: consumer.Name, AckPolicy: jetstream.AckFlowControlPolicy, DeliverSubject: consumer.DeliverSubject,
		})
		if err != nil {
			t.Fatal(err)
		}
		for _, text := range messages {
			if _, err := js.Publish(t.Context(), "a", []byte(text)); err != nil {
				t.Fatal(err)
			}
		}
		cluster.WaitFor(t, 2*time.Minute, "the last message in the mirror", func() error {
			_, err := mirror.GetMsg(t.Context(), uint64(len(messages)))
			return err
		})
		if err := js.DeleteStream(t.Context(), "ORIGIN"); err != nil {
			t.Fatal(err)
		}
	}
	for i, want := range []string{"old", "new"} {
		m, err := mirror.GetMsg(t.Context(), uint64(i+1))
		if err != nil {
			t.Fatal(err)
		}
		if string(m.Data) != want {
			t.Errorf("message %d of the mirror is %q, want %q", i+1, m.Data, want)
		}
	}
}

// copyOneMore publishes a message to ORIGIN and creates a stream that copies through the consumer of the same name. It returns how
// many messages that stream holds once it has acknowledged the new one.
func copyOneMore(t *testing.T, js jetstream.JetStream, config jetstream.StreamConfig) (held uint64) {
	t.Helper()
	ack, err := js.Publish(t.Context(), "a", nil)
	if err != nil {
		t.Fatal(err)
	}
	copied, err := js.CreateStream(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	cluster.WaitFor(t, time.Minute, "the acknowledgement of "+config.Name, func() error {
		consumer, err := js.PushConsumer(t.Context(), "ORIGIN", config.Name)
		if err == nil && consumer.CachedInfo().AckFloor.Stream != ack.Sequence {
			err = fmt.Errorf("the ack floor is %+v", consumer.CachedInfo().AckFloor)
		}
		return err
	})
	info, err := copied.Info(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return info.State.Msgs
}
