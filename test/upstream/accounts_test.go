package upstream

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/internal/natsd/appstream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
)

// addAccount gives server i the account APP_shop by a reload, with its events imported into BUS.
func (s *servers) addAccount(t *testing.T, i int) {
	t.Helper()
	s.reloadWith(t, i, strings.NewReplacer(
		"accounts {\n", "server_metadata { unibus_accounts: \"shop:12:1:1:2:1\" }\naccounts {\n"+
			"  APP_shop { jetstream: { max_file: 12MB }, users: [ { user: shop, password: shop } ] }\n",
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
		m, err := system.Request("$SYS.REQ.SERVER."+system.ConnectedServerId()+".STATSZ", nil, cluster.Patience)
		if err != nil {
			return err
		}
		var response struct {
			Server struct{ Metadata map[string]string }
		}
		if err := json.Unmarshal(m.Data, &response); err != nil || len(sys.AppAccountsIn(response.Server.Metadata)) != 1 {
			return fmt.Errorf("%s", m.Data)
		}
		return nil
	})
}

// A server discards the subscriptions of an account that it does not have, and does not ask for them when a reload adds it. So a
// grant waits for the last server, and a rollout warns of a late one (internal/control/admin/app_accounts.go, cli/unibusctl/internal/ops/rollout/accounts.go).
// If this fails, both can be relaxed.
func TestLateAccountMissesEarlierSubscriptions(t *testing.T) {
	t.Parallel()
	s := startJoined(t)
	s.addAccount(t, 0)
	subscriber := s.connect(t, 0, "shop")
	early, err := subscriber.SubscribeSync("early")
	if err := errors.Join(err, subscriber.Flush()); err != nil {
		t.Fatal(err)
	}
	cluster.WaitFor(t, 30*time.Second, "the other server to discard the subscription", func() error {
		log, err := os.ReadFile(filepath.Join(s.dir, "log1"))
		if err == nil && !strings.Contains(string(log), `Unknown account "APP_shop" for remote subject "early"`) {
			err = errors.New("its log does not say so")
		}
		return err
	})
	s.addAccount(t, 1)
	late, err := subscriber.SubscribeSync("late")
	if err != nil {
		t.Fatal(err)
	}
	publisher := s.connect(t, 1, "shop")
	cluster.WaitFor(t, 30*time.Second, "a message to the later subscription", func() error {
		err := errors.Join(publisher.Publish("early", nil), publisher.Publish("late", nil))
		if err == nil {
			_, err = late.NextMsg(time.Second)
		}
		return err
	})
	if pending, _, _ := early.Pending(); pending > 0 {
		t.Error("the earlier subscription gets messages too")
	}
}

// Without the configurations of streams, JSZ still tells which have one replica or are in memory. After a reload without their
// account, the health check names that account. Otherwise a refill could destroy the only copy of a stream unasked, and a lost
// account would go unnoticed (internal/natsd/sys/app_survey.go, health.go, internal/natsd/appstream).
func TestServersDescribeStreamsOfAccounts(t *testing.T) {
	t.Parallel()
	s := startJoined(t)
	without := s.configText(t, 0)
	for i := range 3 {
		s.addAccount(t, i)
	}
	js, err := jetstream.New(s.connect(t, 0, "shop"))
	if err != nil {
		t.Fatal(err)
	}
	createReplicatedStream(t, js, jetstream.StreamConfig{Name: "FILE3"})
	createReplicatedStream(t, js, jetstream.StreamConfig{Name: "MEMORY3", Storage: jetstream.MemoryStorage})
	for name, storage := range map[string]jetstream.StorageType{"FILE1": jetstream.FileStorage, "MEMORY1": jetstream.MemoryStorage} {
		cluster.WaitFor(t, 30*time.Second, name, func() error {
			_, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: name, Storage: storage})
			return err
		})
	}
	system := s.connect(t, 1, "sys")
	createReplicatedStream(t, js, jetstream.StreamConfig{Name: "SCALED"})
	cluster.WaitFor(t, 30*time.Second, "the group of a stream that was scaled down to have the name of a single one", func() error {
		_, err := js.UpdateStream(t.Context(), jetstream.StreamConfig{Name: "SCALED", Replicas: 1})
		held, _ := appstream.ReplicasByNode(t.Context(), sys.AppSurvey{Conn: system, IsSystem: true, Nodes: []string{"s0", "s1", "s2"}}, "shop")
		for _, replicas := range held {
			if slices.ContainsFunc(replicas, func(r appstream.Replica) bool { return r.Name == "SCALED" && r.SingleReplica }) {
				return nil
			}
		}
		return fmt.Errorf("%+v (%w)", held, err)
	})
	cluster.WaitFor(t, 30*time.Second, "the description of the streams", func() error {
		list, err := sys.AppSurvey{Conn: system, IsSystem: true, Nodes: []string{"s0", "s1", "s2"}}.Run(t.Context())
		got := ""
		for _, a := range list.Accounts {
			for _, s := range a.Streams {
				got += fmt.Sprintf("%s %t %t %d, ", s.Name, s.Memory, s.SingleReplica, len(s.Nodes))
			}
		}
		if want := "FILE1 false true 1, FILE3 false false 3, MEMORY1 true true 1, MEMORY3 true false 3, SCALED false true 1, "; got != want {
			return fmt.Errorf("%s (%w)", got, err)
		}
		return nil
	})
	s.reloadWith(t, 0, without)
	cluster.WaitFor(t, 30*time.Second, "the lost account in the health check", func() error {
		faults, err := sys.AppFaults(t.Context(), system, 3)
		if lost := faults["s0"]; len(lost) != 1 || lost[0].Kind != sys.FaultUnknownAccount || lost[0].Stream != "shop" {
			return fmt.Errorf("%+v (%w)", faults, err)
		}
		return nil
	})
}
