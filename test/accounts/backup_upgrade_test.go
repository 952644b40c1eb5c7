package accounts

import (
	"bytes"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// A cluster whose secrets predate backup logins gets those logins from the upgrade alone. A backup login is replaced together
// with the key from which it is derived.
func TestBackupLoginAfterUpgradeAndRotation(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startWorld(t, cluster.Options{Bin: cluster.Released(t, cluster.Release8), Long: true})
	s := &backupSite{World: w, dir: t.TempDir(), bot: w.AddUser("bot")}
	s.key = filepath.Join(s.dir, "backup.key")
	s.want(t, 0, []string{"backup", "key", "--out", s.key})
	s.want(t, 0, s.create("released.backup"))
	w.Convert()
	w.SetAccounts("shop")
	cluster.WaitReady(t, time.Minute, "the grant", func() error {
		if r := w.CLI("account", "grant", "shop", "bot"); r.Code != 0 {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	fillStream(t, s.enter(t, 1, "shop"), jetstream.StreamConfig{Name: "ORDERS", Replicas: 3}, 3)
	const contents = "1 streams of 1 accounts with 3 messages"
	wantOutput(t, s.runNightly(t), 0, contents)
	s.want(t, 0, s.read("drill", "released.backup", "--nats-server", filepath.Join(w.Bin, "nats-server")), "the restore worked")

	old := deriveBackupLogin(t, w.Seed("ops"))
	for _, stage := range []string{"trust", "issue", "retire"} {
		mustRun(t, w, "config", "rotate", "ops", "--stage", stage, "--secrets", w.Secrets(), "--pki", w.PKI(),
			"--inventory", w.Inventory(), "--local", w.Dir, "--yes")
		s.want(t, 0, s.create(stage+".backup"), contents) // the nodes do not know of this stage yet
		w.RestartWithCurrentConfig()
	}
	s.want(t, 0, s.create("rotated.backup"), contents)
	cluster.WaitFor(t, time.Minute, "the refusal of the old login", func() error {
		_, err := w.Dial(1, nats.Nkey(old.Key().NKey(), old.Sign), nats.Token("APP_shop"), nats.NoReconnect())
		if !errors.Is(err, nats.ErrAuthorization) {
			return fmt.Errorf("it is not refused: %w", err)
		}
		return nil
	})
}

// A backup of level 9 restores after a conversion. Its consumers begin at their start if their settings tell where that is, and
// otherwise the restore names them.
func TestConsumersInBackupOfLevel9(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	ctx := t.Context()
	s := startBackupSiteWith(t, cluster.Options{Bin: cluster.Released(t, cluster.Release9), Accounts: []string{"shop"}})
	shop := s.enter(t, 1, "shop")
	orders := fillNumbered(t, shop, jetstream.StreamConfig{Name: "ORDERS", Replicas: 3})
	from, err := orders.GetMsg(ctx, 90)
	noError(t, err)
	starts := map[uint64]jetstream.ConsumerConfig{
		80: {Durable: "sequence", DeliverPolicy: jetstream.DeliverByStartSequencePolicy, OptStartSeq: 80},
		90: {Durable: "time", DeliverPolicy: jetstream.DeliverByStartTimePolicy, OptStartTime: &from.Time},
		1:  {Durable: "last", DeliverPolicy: jetstream.DeliverLastPolicy},
	}
	for _, config := range starts {
		consumer, err := orders.CreateConsumer(ctx, config)
		noError(t, err)
		_, err = consumer.Next()
		noError(t, err)
	}
	changeStream(t, shop, fillNumbered(t, shop, jetstream.StreamConfig{Name: "SMALLER"}), func(c *jetstream.StreamConfig) { c.MaxMsgSize = 100 })
	smaller := dumpStream(t, shop, "SMALLER")
	s.mustCreate(t, "released.backup")

	s.Convert()
	shop = s.enter(t, 1, "shop")
	for _, name := range []string{"ORDERS", "SMALLER"} {
		noError(t, shop.DeleteStream(ctx, name))
	}
	s.want(t, 0, s.restore("released.backup", "--account", "shop"), "ORDERS: 100 messages, 3 consumers written, read back",
		"consumer last begins with the first message of the stream")
	for want, config := range starts {
		consumer, err := shop.Consumer(ctx, "ORDERS", config.Durable)
		noError(t, err)
		if m, err := consumer.Next(); err != nil || !bytes.Equal(m.Data(), numberedMessage(int(want))) {
			t.Errorf("consumer %s begins with %v, want message %d: %v", config.Durable, m, want, err)
		}
	}
	if now := dumpStream(t, shop, "SMALLER"); !slices.Equal(now, smaller) {
		t.Errorf("%q, want %q", now[0], smaller[0])
	}

	// The last release reads what this one writes.
	s.mustCreate(t, "today.backup")
	s.Bin = cluster.Released(t, cluster.Release12b)
	s.want(t, 0, s.read("verify", "today.backup"), "stream ORDERS: 100 messages, 3 consumers")
}

// Today's program restores the backup of each release.
func TestBackupsOfReleasesRestore(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	for commit, hasAccounts := range map[string]bool{
		cluster.Release6: false, cluster.Release7: false, cluster.Release8: false,
		cluster.Release9: true, cluster.Release10: true, cluster.Release10b: true, cluster.Release11: true,
		cluster.Release12: true, cluster.Release12b: true,
	} {
		t.Run(commit, func(t *testing.T) {
			options := cluster.Options{Bin: cluster.Released(t, commit)}
			want := []string{"the restore worked", "room log: 1 messages written, read back"}
			var s *backupSite
			if hasAccounts {
				options.Accounts = []string{"shop"}
				s = startBackupSiteWith(t, options)
				fillQuickly(t, s.enter(t, 1, "shop"), jetstream.StreamConfig{Name: "LOG", Replicas: 3})
				want = append(want, "stream LOG: 5000 messages, 1 consumers written, read back")
			} else {
				s = &backupSite{World: startWorld(t, options), dir: t.TempDir(), key: filepath.Join(t.TempDir(), "backup.key")}
				mustRun(t, s.World, "backup", "key", "--out", s.key)
			}
			mustRun(t, s.World, "room", "create", "log", "--durable")
			mustRun(t, s.World, "room", "pub", "log", "hello")
			s.mustCreate(t, "released.backup")
			for _, node := range s.Nodes() {
				s.Kill(node)
			}
			s.Bin = cluster.Binaries(t)
			s.want(t, 0, s.read("drill", "released.backup", "--nats-server", filepath.Join(s.Bin, "nats-server")), want...)
		})
	}
}
