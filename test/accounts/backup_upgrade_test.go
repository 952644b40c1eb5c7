package accounts

import (
	"errors"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// A cluster whose secrets the last release has made gets its backup logins with the upgrade alone. One is replaced with its key.
func TestBackupLoginAfterUpgradeAndRotation(t *testing.T) {
	tier.Long(t, tier.Area("upgrades"))
	t.Parallel()
	w := startWorld(t, cluster.Options{Bin: cluster.Released(t, cluster.Release8), Long: true})
	s := &backupSite{World: w, dir: t.TempDir(), bot: w.AddUser("bot")}
	s.key = filepath.Join(s.dir, "backup.key")
	s.want(t, 0, []string{"backup", "key", "--out", s.key})
	s.want(t, 0, s.create("released.backup"))
	w.Bin = cluster.Binaries(t)
	w.RestartWithCurrentConfig()
	w.SetAccounts("shop")
	s.want(t, 0, s.create("level8.backup"))
	mustRun(t, w, "cluster", "rollout", "finish", "--yes")
	cluster.WaitFor(t, time.Minute, "level 9", func() error {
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
