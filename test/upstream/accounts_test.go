package upstream

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus/sys"
	"unibus.internal/test/cluster"
)

// addAccount gives server i the account APP_shop by a reload, with its events imported into BUS.
func (s *servers) addAccount(t *testing.T, i int) {
	t.Helper()
	s.reloadWith(t, i, strings.NewReplacer(
		"accounts {\n", "server_metadata { has: shop }\naccounts {\n"+
			"  APP_shop { jetstream: { max_file: 12MB, max_consumers: 2 }, users: [ { user: shop, password: shop } ] }\n",
		"SYS { ", `SYS { exports: [ { stream: "$SYS.ACCOUNT.APP_shop.*", accounts: [BUS] } ], `,
		"BUS { ", `BUS { imports: [ { stream: { account: SYS, subject: "$SYS.ACCOUNT.APP_shop.*" }, to: "sys.app.shop.*" } ], `,
	).Replace(s.configText(t, i)))
}

func (s *servers) configText(t *testing.T, i int) string {
	t.Helper()
	text, err := os.ReadFile(s.config(i))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func (s *servers) reloadWith(t *testing.T, i int, text string) {
	t.Helper()
	s.configure(t, i, text)
	nc := s.connect(t, i, "sys")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := sys.Reload(ctx, nc, nc.ConnectedServerId()); err != nil {
		t.Fatal(err)
	}
}

// startJoined starts three servers, and waits until JetStream works on all of them.
func startJoined(t *testing.T) *servers {
	t.Helper()
	s := start(t, 3, "")
	js, err := jetstream.New(s.connect(t, 0, "bus"))
	if err != nil {
		t.Fatal(err)
	}
	createReplicatedStream(t, js, jetstream.StreamConfig{Name: "JOINED"})
	return s
}

// A subscription with wildcards gets the events of an account that a later reload has added, under the subject of the import, and
// a server's responses show its new metadata. Otherwise the services would need a restart to learn of a new application account,
// and of its connections.
func TestReloadAddsAccountWithItsEvents(t *testing.T) {
	t.Parallel()
	s := startJoined(t)
	watcher := s.connect(t, 0, "bus", nats.NoReconnect())
	events, err := watcher.SubscribeSync("sys.app.*.*")
	if err := errors.Join(err, watcher.Flush()); err != nil {
		t.Fatal(err)
	}
	for i := range 3 {
		s.addAccount(t, i)
	}
	cluster.WaitFor(t, 30*time.Second, "the event of a connection to another server", func() error {
		s.connect(t, 2, "shop")
		m, err := events.NextMsg(time.Second)
		if err == nil && m.Subject != "sys.app.shop.CONNECT" {
			err = fmt.Errorf("its subject is %s", m.Subject)
		}
		return err
	})
	system := s.connect(t, 1, "sys")
	cluster.WaitFor(t, 30*time.Second, "the new metadata", func() error {
		m, err := system.Request("$SYS.REQ.SERVER."+system.ConnectedServerId()+".STATSZ", nil, 5*time.Second)
		if err != nil {
			return err
		}
		var response struct {
			Server struct{ Metadata map[string]string }
		}
		if err := json.Unmarshal(m.Data, &response); err != nil || response.Server.Metadata["has"] != "shop" {
			return fmt.Errorf("%s", m.Data)
		}
		return nil
	})
}
