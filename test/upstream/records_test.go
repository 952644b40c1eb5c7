package upstream

import (
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
)

// A last revision replaces a record and then expires, although nobody may delete anything.
// Without that, outdated keys of encrypted rooms stay until their bucket is full
// (internal/control/change/tombstones.go).
func TestALastRevisionExpires(t *testing.T) {
	t.Parallel()
	js, err := jetstream.New(start(t, 1, "").connect(t, 0, "bus"))
	if err != nil {
		t.Fatal(err)
	}
	s, err := js.CreateStream(t.Context(), jetstream.StreamConfig{
		Name: "KEYS", Subjects: []string{"keys.*"}, MaxMsgsPerSubject: 1, DenyDelete: true, DenyPurge: true, AllowMsgTTL: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	last := nats.NewMsg("keys.a")
	last.Header.Set("Nats-TTL", "1s")
	if _, err = js.Publish(t.Context(), "keys.a", []byte("record")); err == nil {
		_, err = js.PublishMsg(t.Context(), last)
	}
	if err != nil {
		t.Fatal(err)
	}
	cluster.WaitFor(t, 20*time.Second, "the record to be gone", func() error {
		if _, err := s.GetLastMsgForSubject(t.Context(), "keys.a"); !errors.Is(err, jetstream.ErrMsgNotFound) {
			return errors.Join(errors.New("it is there"), err)
		}
		return nil
	})
}

// A request to delete a consumer that does not exist says whether the stream exists.
// stream.Find relies on it: otherwise a lost stream is never called lost, or one that exists is.
func TestDeletingAbsentConsumerReportsMissingStream(t *testing.T) {
	t.Parallel()
	js, err := jetstream.New(start(t, 1, "").connect(t, 0, "bus"))
	if err == nil {
		_, err = js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "HERE", Subjects: []string{"here"}})
	}
	if err != nil {
		t.Fatal(err)
	}
	if err := js.DeleteConsumer(t.Context(), "HERE", "nobody"); !errors.Is(err, jetstream.ErrConsumerNotFound) {
		t.Errorf("of a stream that exists: %v", err)
	}
	if err := js.DeleteConsumer(t.Context(), "AWAY", "nobody"); !errors.Is(err, jetstream.ErrStreamNotFound) {
		t.Errorf("of a stream that does not exist: %v", err)
	}
}
