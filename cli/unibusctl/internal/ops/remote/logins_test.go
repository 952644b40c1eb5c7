package remote

import (
	"testing"

	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// Bob has saved a login for n1. The machines admit only him, except for one that admits only deploy.
func TestOwnLoginsOutlastTheInventory(t *testing.T) {
	hostWithFakeSSH(t, `case "$*" in *@alias*) exit 255 ;; *deploy@shared*) ;; *@shared*) exit 255 ;; *bob@*) ;; *) exit 255 ;; esac`)
	first := inventory.Node{Name: "n1", SSH: "alice@pulled", Public: "bus1"}
	dir := t.TempDir()
	ctx := WithOwnLogins(t.Context(), dir)
	UseLogin(ctx, first, "bob@jump")
	if err := SaveLogins(ctx); err != nil {
		t.Fatal(err)
	}
	for want, rows := range map[string][]inventory.Node{
		"bob@jump":      {first},
		"bob@bus2":      {{Name: "n2", SSH: "alice@bus2", Public: "public2"}, first},
		"bob@public2":   {{Name: "n2", SSH: "alias", Public: "public2"}, first},
		"deploy@shared": {{Name: "n2", SSH: "deploy@shared", Public: "shared"}, first},
		"root@staging1": {{Name: "n1", SSH: "root@staging1", Public: "staging1"}},
	} {
		hosts, err := Hosts(&inventory.Inventory{Nodes: rows}, Access{})
		if err != nil {
			t.Fatal(err)
		}
		ctx := WithOwnLogins(t.Context(), dir)
		if got := hosts[0].Login(ctx); got != want {
			t.Errorf("%s, want %s", got, want)
		}
		if got := hosts[0].At("typed").Login(ctx); got != "typed" {
			t.Errorf("%s replaces a typed login", got)
		}
	}
}
