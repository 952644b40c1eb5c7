package deploy

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
)

// An account is checked only if it is new to a cluster that has data. Here the cluster can't be asked, so a check fails.
func TestNewAccountsAreChecked(t *testing.T) {
	withCI := map[string][]byte{nodeconf.NodeConf: []byte("#"), nodeconf.AccountsConf: []byte("APP_ci {")}
	running := installation{installedFiles: withCI, level: 13}
	shop := []bus.AppAccount{"shop"}
	for name, c := range map[string]struct {
		node         installation
		wanted, kept []bus.AppAccount
		stored       []bus.AppStream
		isChecked    bool
	}{
		"a new account":            {node: running, wanted: shop, isChecked: true},
		"another one is kept":      {node: running, wanted: shop, kept: []bus.AppAccount{"stats"}, isChecked: true},
		"an installed account":     {node: running, wanted: []bus.AppAccount{"ci"}},
		"its access is kept":       {node: running, wanted: shop, kept: shop},
		"it still has streams":     {node: running, wanted: shop, stored: []bus.AppStream{{Account: "shop"}}},
		"an empty host":            {wanted: shop},
		"a node that has not run":  {node: installation{installedFiles: withCI}, wanted: shop},
		"a node without its files": {node: installation{level: 13}, wanted: shop},
	} {
		d := &deployment{allNodes: []*host{{installation: c.node}, {}}, options: Options{KeepsAccessOf: c.kept}}
		if err := d.checkNewAccounts(t.Context(), c.wanted, c.stored); (bus.CodeOf(err) == bus.Unavailable) != c.isChecked {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestRollbackChecksAReturningAccount(t *testing.T) {
	o, dir := setupThreeNodes(t)

	// Let the fake hosts serve their own directories as /etc/unibus.
	ssh, err := os.ReadFile(filepath.Join(dir, "bin", "ssh"))
	if err != nil {
		t.Fatal(err)
	}
	const redirected = `-e "s|/etc/unibus|$NODE|g" | sh -s | sed "s|^content $NODE|content /etc/unibus|"`
	writeIn(t, strings.Replace(string(ssh), "| sh -s", redirected, 1), dir, "bin", "ssh")

	node := filepath.Join(dir, "n3")
	writeIn(t, `JETSTREAM_DIR: "`+node+`/store"`+"\n", node, "nats", "node.conf")
	writeIn(t, `{"name":"KV_UNIBUS_users","metadata":{"unibus-layout":"13"}}`, node, "store", "jetstream", "CTRL", "streams", "KV_UNIBUS_users", "meta.inf")
	conf := filepath.Join(node, "nats", "conf.d", "accounts.conf")
	backup := filepath.Join(node, "backups", stagedBackupID)
	writeIn(t, "accounts {\n}\n", conf)
	writeIn(t, "kept "+filepath.Join(node, "file")+"\nkept "+conf+"\n", backup, "entries")
	writeIn(t, "accounts {\n  APP_shop {\n  }\n}\n", backup, "tree", conf)

	if err := Rollback(t.Context(), quietConsole(), o, "", false); err == nil || !strings.Contains(err.Error(), "cannot add account shop") {
		t.Errorf("the removed account has returned unchecked: %v", err)
	}
	assertFileContents(t, dir, "new", "new", "new")
}
