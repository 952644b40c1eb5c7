package leaves

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// A leaf listener with a password of its own bypasses the auth callout, and looks the same in the server's monitor.
func TestLeafListenerWithItsOwnLogins(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := start(t, cluster.Options{})
	check := "config check --dir " + w.Etc(1)
	wantMetric := func(value string) {
		t.Helper()
		_, page, err := cluster.Get(t.Context(), w.AdminURL(1, cluster.Membership)+"/metrics")
		if !strings.Contains(page, `unibus_nats_foreign_listener{kind="leafnode"} `+value) {
			t.Errorf("the metric of foreign listeners is not %s (%v)", value, err)
		}
	}
	restartWith := func(text string) {
		must(t, os.WriteFile(filepath.Join(w.Etc(1), "nats/conf.d/local.conf"), []byte(text), 0o600))
		w.Kill(1, cluster.NATS)
		w.StartNode(1, cluster.NATS)
	}
	w.Want(0, check)
	wantMetric("0")

	restartWith(fmt.Sprintf(`leafnodes {
		listen: %q
		tls { cert_file: "%s/tls/server.crt", key_file: "%[2]s/tls/server.key", timeout: 10 }
		compression: off
		authorization { user: leaf, password: open, account: APP_shop, timeout: 25 }
	}`, w.LeafAddress(1), w.Etc(1)))
	if r := w.CLI(strings.Fields(check)...); r.Code == 0 || !strings.Contains(r.Stdout+r.Stderr, "leafnodes is set") {
		t.Errorf("config check accepts the block: %+v", r)
	}
	cluster.WaitFor(t, patience, "n1 to leave service", func() error {
		return cluster.CheckUnavailable(t.Context(), w.Cluster, 1, "bypasses access control (leafnode)")
	})
	wantMetric("1")

	restartWith("")
	w.WaitHealthy(patience)
	wantMetric("0")
}
