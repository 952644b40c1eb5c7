package upstream

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
)

// Permissions can name queue groups. If this fails, a reader can take messages away from the
// recorder or from workers, or programs lose the queue groups that they use.
func TestQueuePermissions(t *testing.T) {
	s := start(t, 1, "")
	s.configure(t, 0, fmt.Sprintf(`server_name: s0
listen: %q
jetstream { store_dir: "%s/store0" }
accounts {
  SYS { users: [ { user: sys, password: sys } ] }
  BUS { jetstream: enabled, users: [ { user: reader, password: reader, permissions: { subscribe: {
    allow: ["room.free.>", "room.own.>", "room.own.> U", "room.own.> U.>"]
    deny: ["room.> _unibus.>", "room.free.> recorder"]
  } } } ] }
  SMALL { jetstream: { max_file: 12MB } }
}
system_account: SYS
`, s.address(0), s.dir))
	admin := s.connect(t, 0, "sys")
	if err := sys.Reload(t.Context(), admin, admin.ConnectedServerId()); err != nil {
		t.Fatal(err)
	}
	nc := s.connect(t, 0, "reader", nats.PermissionErrOnSubscribe(true), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
	for _, tt := range []struct {
		subject, queue string
		allowed        bool
	}{
		{"room.free.>", "", true},
		{"room.free.>", "workers", true},
		{"room.free.>", "recorder", false},
		{"room.free.*.job", "recorder", false},
		{"room.free.a.job", "_unibus.recorder", false},
		{"room.free.>", "_sys_", false}, // in which JetStream answers
		{"room.own.>", "", true},
		{"room.own.>", "U", true},
		{"room.own.*.job", "U.resize.large", true},
		{"room.own.>", "workers", false},
		{"room.own.a.job", "workers", false},
		{"room.own.>", "Ux", false},
		{"room.own.>", "*", false},
		{"room.own.>", ">", false},
	} {
		sub, err := nc.QueueSubscribeSync(tt.subject, tt.queue)
		if err != nil {
			t.Fatal(err)
		}
		if err := nc.Flush(); err != nil {
			t.Fatal(err)
		}
		if _, err = sub.NextMsg(time.Millisecond); errors.Is(err, nats.ErrPermissionViolation) == tt.allowed {
			t.Errorf("%s in queue group %q: %v, want allowed %t", tt.subject, tt.queue, err, tt.allowed)
		}
	}
}

// /varz shows every listener that bypasses the auth callout. If this fails, /healthz claims that
// access is enforced beside one.
func TestVarzShowsForeignListeners(t *testing.T) {
	port := func() string { return cluster.Loopback(cluster.FreePort(t)) }
	for kind, config := range map[string]string{
		"leafnode":  fmt.Sprintf("leafnodes { listen: %q }\n", port()),
		"websocket": fmt.Sprintf("websocket { listen: %q, no_tls: true }\n", port()),
		"mqtt":      fmt.Sprintf("mqtt { listen: %q }\n", port()),
		"gateway":   fmt.Sprintf("gateway { name: g, listen: %q }\n", port()),
		"remote":    fmt.Sprintf("leafnodes { remotes: [ { url: \"nats://%s\", account: BUS } ] }\n", port()),
		"none":      "",
	} {
		t.Run(kind, func(t *testing.T) {
			if kind == "gateway" { // with JetStream, a gateway needs a cluster
				config += fmt.Sprintf("cluster { name: g, listen: %q, routes: [\"nats://%s\"] }\n", port(), port())
			}
			admin := start(t, 1, config).connect(t, 0, "sys")
			varz, err := sys.RequestVarz(t.Context(), admin, admin.ConnectedServerId())
			if err != nil {
				t.Fatal(err)
			}
			for _, l := range varz.ForeignListeners() {
				if want := l.Kind == kind || (l.Kind == "leafnode" && kind == "remote"); l.Open != want {
					t.Errorf("%s is open: %t, want %t", l.Kind, l.Open, want)
				}
			}
		})
	}
}
