package rescue

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
)

// leaderlessServer is an in-memory NATS server whose control-plane streams exist, but never get a leader.
type leaderlessServer struct{}

func (s leaderlessServer) InProcessConn() (net.Conn, error) {
	client, server := net.Pipe()
	go s.serve(server)
	return client, nil
}

// serve answers pings and stream info requests until conn is closed.
func (leaderlessServer) serve(conn net.Conn) {
	fmt.Fprint(conn, `INFO {"max_payload":1048576,"headers":true}`+"\r\n")

	var inboxID string
	for lines := bufio.NewScanner(conn); lines.Scan(); {
		switch fields := strings.Fields(lines.Text()); {
		case len(fields) == 0: // an empty payload
		case fields[0] == "PING":
			fmt.Fprint(conn, "PONG\r\n")
		case fields[0] == "SUB":
			inboxID = fields[len(fields)-1]
		case fields[0] == "PUB":
			name := strings.TrimPrefix(fields[1], "$JS.API.STREAM.INFO.")
			info, _ := json.Marshal(jetstream.StreamInfo{Config: stream.Definition(name)})
			fmt.Fprintf(conn, "MSG %s %s %d\r\n%s\r\n", fields[2], inboxID, len(info), info)
		}
	}
}

func TestRaiseReplicasTimeoutHintIsAboutReplicas(t *testing.T) {
	nc, err := nats.Connect("", nats.InProcessServer(leaderlessServer{}))
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()

	_, err = RaiseReplicas(ctx, nc, func(string) {})

	var busErr *bus.Error
	if !errors.As(err, &busErr) || !strings.Contains(busErr.Msg, "not confirmed in time") {
		t.Fatalf("got %v, want a timeout", err)
	}
	if !strings.Contains(busErr.Hint, "replicas") {
		t.Errorf("the hint is %q", busErr.Hint)
	}
}
