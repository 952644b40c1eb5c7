package sys

import (
	"errors"
	"net"
	"testing"

	"github.com/nats-io/nats.go"
)

// failingDialer keeps a connection in the reconnecting state.
type failingDialer struct{}

func (failingDialer) Dial(string, string) (net.Conn, error) { return nil, errors.New("no server") }

func TestAskUnsubscribesIfSendingFails(t *testing.T) {
	// Without a reconnect buffer, subscribing succeeds and publishing fails.
	nc, err := nats.Connect("nats://127.0.0.1", nats.SetCustomDialer(failingDialer{}), nats.RetryOnFailedConnect(true),
		nats.ReconnectBufSize(-1))
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()

	_, err = Ask(nc, Request{Subject: "ping"})
	if !errors.Is(err, nats.ErrReconnectBufExceeded) {
		t.Fatalf("got %v, want a failure to publish", err)
	}
	if n := nc.NumSubscriptions(); n != 0 {
		t.Errorf("%d subscriptions are left", n)
	}
}
