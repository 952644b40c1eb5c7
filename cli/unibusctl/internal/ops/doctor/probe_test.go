package doctor

import (
	"bufio"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
)

// refuseSubjects serves one client, and refuses the subjects that begin with "no.".
func refuseSubjects(listener net.Listener, pings *atomic.Int32) {
	conn, err := listener.Accept()
	if err != nil {
		return
	}
	defer func() { _ = conn.Close() }()
	_, _ = fmt.Fprint(conn, "INFO {\"max_payload\":1024}\r\n")
	for lines := bufio.NewScanner(conn); lines.Scan(); {
		switch words := strings.Fields(lines.Text()); {
		case words[0] == "PING":
			pings.Add(1)
			_, _ = fmt.Fprint(conn, "PONG\r\n")
		case len(words) > 1 && strings.HasPrefix(words[1], "no."):
			operation := map[string]string{"PUB": "Publish", "SUB": "Subscription"}[words[0]]
			_, _ = fmt.Fprintf(conn, "-ERR 'Permissions Violation for %s to %q'\r\n", operation, words[1])
		}
	}
}

// Any number of probes takes one round trip, and each wrong permission among them is named.
func TestPermissionsAreTriedAtOnce(t *testing.T) {
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = listener.Close() }()
	var pings atomic.Int32
	go refuseSubjects(listener, &pings)
	nc, err := nats.Connect(listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	open := []permissionProbe{publishProbe("a"), subscribeProbe("b")}
	closed := []permissionProbe{publishProbe("no.a"), subscribeProbe("no.b")}
	for _, tc := range []struct {
		allowed, forbidden []permissionProbe
		want               string
	}{
		{open, closed, "<nil>"},
		{nil, closed, "<nil>"},
		{nil, open, "ALLOWED to publish to a; ALLOWED to subscribe to b"},
		{closed, open[:1], "refused to publish to no.a; refused to subscribe to no.b; ALLOWED to publish to a"},
	} {
		pings.Store(0)
		got := fmt.Sprint(new(checker).tryPermissions(t.Context(), nc, tc.allowed, tc.forbidden))
		if got != tc.want || pings.Load() != 1 {
			t.Errorf("%q after %d round trips, want %q after one", got, pings.Load(), tc.want)
		}
	}
}

// doctor waits only for a young stream, and a wrong clock can't prolong that wait.
func TestOldLeasesLeft(t *testing.T) {
	for age, want := range map[time.Duration]time.Duration{
		2 * time.Second: 10 * time.Second, 12 * time.Second: 0, time.Hour: 0, -time.Hour: 12 * time.Second,
	} {
		if got := oldLeasesLeft(age); got != want {
			t.Errorf("at an age of %s, doctor waits for %s, want %s", age, got, want)
		}
	}
}
