package team

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
)

// ConnectRoomsAccount connects to the account that stores the contents of rooms, with the membership service's credentials.
func ConnectRoomsAccount(t testing.TB, c *cluster.Cluster) *nats.Conn {
	t.Helper()
	nc, err := sys.Connect(sys.ConnectOptions{
		URL: c.URLs(c.NATSURL), SeedFile: c.Seed("membership-bus"), CAFile: c.CA(), Name: "test-rooms", Inbox: "_INBOX_membership", Timeout: 5 * time.Second,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	return nc
}

// EditStream applies change to the configuration of a stream in the control account, CTRL, as an operator could.
func EditStream(t *testing.T, ops *nats.Conn, stream string, change func(*jetstream.StreamConfig)) {
	t.Helper()
	js, err := jetstream.New(ops)
	if err != nil {
		t.Fatal(err)
	}
	s, err := js.Stream(t.Context(), stream)
	if err != nil {
		t.Fatal(err)
	}

	config := s.CachedInfo().Config
	change(&config)
	if _, err := js.UpdateStream(t.Context(), config); err != nil {
		t.Fatal(err)
	}
}

// SealStream seals a stream, so that it accepts no more writes.
func SealStream(c *jetstream.StreamConfig) { c.Sealed = true }
