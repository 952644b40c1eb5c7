package monitoring

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// The loss of all auth services is critical, because nobody can connect. The loss of two is a warning, because the third serves
// every node. The API works throughout, so /healthz stays at 200.
func TestLossOfAllAuthServicesIsCritical(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := team.Start(t, cluster.Options{Lease: cluster.ShortLease})
	w.WriteAdminSeed(w.Admin)
	expect := func(code int, words string, args ...string) {
		t.Helper()
		cluster.WaitFor(t, time.Minute, strings.Join(args, " ")+" to say "+words, func() error {
			if r := w.CLI(args...); r.Code != code || !strings.Contains(r.Stdout+r.Stderr, words) {
				return fmt.Errorf("exit %d, want %d: %s%s", r.Code, code, r.Stdout, r.Stderr)
			}
			return nil
		})
	}
	w.Kill(1, cluster.Authcallout)
	w.Kill(2, cluster.Authcallout)
	expect(1, "n2: its auth service holds no lease", "cluster", "check")
	expect(0, "", "status")
	w.WaitForLogin(w.Admin, 1)

	w.Kill(3, cluster.Authcallout)
	expect(2, "CRITICAL: no auth service works", "cluster", "check")
	expect(3, "nobody can connect", "status")
	cluster.WaitReady(t, time.Minute, "/healthz to be 200", func() error { return w.Healthy(t.Context(), 1) })

	w.StartNode(2, cluster.Authcallout)
	expect(1, "n1: its auth service holds no lease", "cluster", "check")
	expect(0, "", "status")
}
