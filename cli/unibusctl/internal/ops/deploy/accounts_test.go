package deploy

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

func writeIn(t *testing.T, text string, path ...string) {
	t.Helper()
	file := filepath.Join(path...)
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// storeStream gives a node of setupThreeNodes the stream ORDERS of the account shop.
func storeStream(t *testing.T, node string) {
	t.Helper()
	writeIn(t, `JETSTREAM_DIR: "`+node+`/store"`+"\n", node, "nats", "node.conf")
	writeIn(t, "", node, "store", "jetstream", "APP_shop", "streams", "ORDERS", "meta.inf")
	writeIn(t, "", node, "store", "jetstream", "BUS", "streams", "ROOM_ops", "meta.inf")
}

const wantKept = "account shop cannot be removed while it has streams: shop/ORDERS"

func TestStageKeepsAccountsWithStreams(t *testing.T) {
	o, dir := setupThreeNodes(t)
	storeStream(t, filepath.Join(dir, "n2"))
	o.Only = []string{"n2"}
	d, err := newDeployment(quietConsole(), o)
	if err != nil {
		t.Fatal(err)
	}
	h := d.selected[0]
	if h.probe, err = h.Probe(t.Context(), nil); err != nil {
		t.Fatal(err)
	}
	d.arch = h.probe.Arch
	h.probe.MissingPrograms = nil
	if err := d.preflight(); err == nil || !strings.HasSuffix(err.Error(), wantKept) {
		t.Errorf("without the account: %v", err)
	}
	d.inventory.Accounts = []inventory.Account{{Name: "shop"}}
	if err := d.preflight(); err != nil {
		t.Errorf("with the account: %v", err)
	}
}

func TestRollbackKeepsAccountsWithStreams(t *testing.T) {
	o, dir := setupThreeNodes(t)
	node := filepath.Join(dir, "n3")
	storeStream(t, node)
	conf := filepath.Join(node, "nats", "conf.d", "accounts.conf")
	backup := filepath.Join(node, "backups", stagedBackupID)
	writeIn(t, "accounts {\n  APP_shop {\n  }\n}\n", conf)
	writeIn(t, "kept "+filepath.Join(node, "file")+"\nkept "+conf+"\n", backup, "entries")

	writeIn(t, "accounts {\n  # APP_shop {\n  APP_shop-2 {\n  }\n}\n", backup, "tree", conf)
	if err := Rollback(t.Context(), quietConsole(), o, "", false); bus.CodeOf(err) != bus.Conflict || !strings.HasSuffix(err.Error(), wantKept) {
		t.Errorf("to a configuration without the account: %v", err)
	}
	assertFileContents(t, dir, "new", "new", "new")

	writeIn(t, "accounts {\n  APP_shop {\n  }\n}\n", backup, "tree", conf)
	if err := Rollback(t.Context(), quietConsole(), o, "", false); err != nil {
		t.Errorf("to a configuration with the account: %v", err)
	}
	assertFileContents(t, dir, "old", "old", "old")
}
