package accounts

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// With the keys of the cluster directory, restore finds the newest of the nodes' backups that has a stream. It says what it has
// passed over, and how to get back a consumer.
func TestRestoreChoosesItsBackup(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startBackupSite(t, "shop")
	secrets := filepath.Dir(s.Seed("ops"))
	key, err := os.ReadFile(s.key)
	noError(t, err)
	noError(t, os.WriteFile(filepath.Join(secrets, "backup.key"), key, 0o600))
	kept := t.TempDir()
	backUp := func(name string) []string {
		return []string{"backup", "create", "--membership-seed", s.Seed("membership-ctrl"), "--out", filepath.Join(kept, name), "--recipients-file", s.key + ".pub"}
	}
	restore := func(stream string, more ...string) []string {
		return append([]string{"restore", "--secrets", secrets, "--backups", kept, "--account", "shop", "--stream", stream, "--yes"}, more...)
	}
	shop := s.enter(t, 1, "shop")
	orders := fillStream(t, shop, jetstream.StreamConfig{Name: "ORDERS", Replicas: 3}, 10)
	scratch := fillStream(t, shop, jetstream.StreamConfig{Name: "SCRATCH"}, 1)
	billing, err := orders.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "billing"})
	noError(t, err)
	for range 4 {
		m, err := billing.Next()
		noError(t, err)
		noError(t, m.DoubleAck(t.Context()))
	}
	s.want(t, 0, backUp("first.backup"))
	first := filepath.Join(kept, "first.backup")
	s.want(t, 0, []string{"backup", "drill", first}, "the restore worked")
	if r := s.want(t, 0, s.restoreOwn(first), "there already"); strings.Contains(r.Stderr, "lacks") {
		t.Errorf("with its consumer: %s", r.Stderr)
	}

	noError(t, orders.DeleteConsumer(t.Context(), "billing"))
	r := s.want(t, 0, restore("ORDERS"), "lacks the consumer billing, whose next message was 5", "nats consumer add ORDERS")
	var config jetstream.ConsumerConfig
	noError(t, json.Unmarshal([]byte(strings.Split(r.Stdout, "'")[1]), &config))
	billing, err = orders.CreateConsumer(t.Context(), config)
	noError(t, err)
	if pending := billing.CachedInfo().NumPending; pending != 6 {
		t.Errorf("the new consumer has %d messages before it, want 6", pending)
	}

	noError(t, shop.DeleteStream(t.Context(), "ORDERS"))
	s.want(t, 0, backUp("second.backup"))
	s.want(t, 1, restore("ODRERS"), "all of that; did you mean ORDERS?", "check the spelling")
	s.want(t, 0, restore("ORDERS"), "second.backup of", "it has no stream ORDERS", "ORDERS with 10 messages and 1 consumer", "written, read back")

	_, err = shop.Publish(t.Context(), "ORDERS.new", nil)
	noError(t, err)
	lone := nodeOfStream(t, scratch)
	s.In(t).Kill(lone)
	cluster.WaitReady(t, 3*time.Minute, "a backup without SCRATCH", func() error {
		if r := s.In(t).CLI(backUp("third.backup")...); !strings.Contains(r.Stdout, "wrote") {
			return fmt.Errorf("exit %d: %s", r.Code, r.Stderr)
		}
		return nil
	})
	s.In(t).StartNode(lone)
	s.In(t).WaitHealthy(2 * time.Minute)
	s.want(t, 0, restore("ORDERS", "--dry-run"), "ORDERS with 11 messages")
	s.want(t, 0, restore("SCRATCH", "--dry-run"), "third.backup of", "it is incomplete, and lacks stream SCRATCH", "second.backup.")
	s.want(t, 0, []string{"backup", "drill", "--secrets", secrets, "--backups", kept}, "it is incomplete", "second.backup.", "the restore worked")

	s.want(t, 0, backUp("fourth.backup"))
	s.want(t, 0, backUp("fifth.backup"))
	for name, want := range map[string]int{"orders": 3, "INVOICES": 5} {
		if r := s.want(t, 1, restore(name)); strings.Count(r.Stderr, "passed over") != want {
			t.Errorf("the search for %s should end after %d backups: %s", name, want, r.Stderr)
		}
	}
}

func (s *backupSite) restoreOwn(file string) []string {
	return []string{"--direct", "restore", file, "--account", "shop", "--yes"}
}
