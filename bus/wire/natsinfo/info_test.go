package natsinfo

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"
)

// serveGreeting accepts one connection and sends a text on it. Then it closes the connection,
// unless the text is empty.
func serveGreeting(t *testing.T, greeting string) (address string) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = listener.Close() })
	go func() {
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		_, _ = fmt.Fprint(conn, greeting)
		if greeting != "" {
			_ = conn.Close()
			return
		}
		_, _ = conn.Read(make([]byte, 1)) // until the client gives up
		_ = conn.Close()
	}()
	return listener.Addr().String()
}

// ReadInfo accepts only the INFO line of a nats-server. Another program on the port
// cannot make it wait beyond its deadline.
func TestReadInfo(t *testing.T) {
	good := `INFO {"server_id":"NA","server_name":"n1","version":"2.15.3","auth_required":true,"tls_required":true,"nonce":"x","ip":"::1"}` + "\r\n"
	got, err := ReadInfo(t.Context(), serveGreeting(t, good))
	if want := (Info{
		ID: "NA", Name: "n1", Version: "2.15.3", AuthRequired: true, TLSRequired: true,
		Nonce: "x",
	}); err != nil || got != want {
		t.Errorf("%+v, %v", got, err)
	}
	for name, greeting := range map[string]string{
		"another protocol": "220 ready\r\n", "JSON alone": "{}\r\n", "cut off": `INFO {"server_id":"NA"}`,
		"no JSON": "INFO \r\n", "no end": "INFO " + strings.Repeat(" ", maxInfoSize),
	} {
		if got, err := ReadInfo(t.Context(), serveGreeting(t, greeting)); err == nil {
			t.Errorf("%s: read as %+v", name, got)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	if _, err := ReadInfo(ctx, serveGreeting(t, "")); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("silence: %v", err)
	}
}
