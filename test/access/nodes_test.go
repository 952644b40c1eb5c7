package access

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// TestFourthNodeCountsInProofs: n4 has no replica, and no barrier of it is in the stream, as five
// minutes after it was cut off. While n4 does not respond, a revoke stays unconfirmed until the node is
// removed.
func TestFourthNodeCountsInProofs(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := &world{team.Open(t, cluster.Start(t, cluster.Options{Nodes: 4, Start: []int{1, 2, 3}, Authcallout: true, Membership: true}))}
	w.Admin = team.NewPerson(t, "admin")
	w.WriteAdminSeed(w.Admin)
	w.wantCLI(0, "", "--direct", "bootstrap", "--handle", "admin", "--sign-pub", w.Admin.Key().NKey())
	alice := w.AddUser("alice")
	w.StartNode(4, cluster.NATS) // the auth services of the others answer for it
	cluster.WaitReady(t, time.Minute, "n4 to join", func() error { return w.NATSHealthy(t.Context(), 4) })
	w.WaitForLogin(alice, 4)
	there := w.ConnectRaw(4, alice)
	w.Pause(4, cluster.NATS)
	revoke := func(code int, words string, how ...string) {
		t.Helper()
		cluster.WaitFor(t, time.Minute, "a revoke that says "+words, func() error {
			r := w.CLIEnvironment(w.envForNodes(1, 2, 3), nil, append(how, "user", "revoke", "alice", "--yes")...)
			if r.Code == 0 && code != 0 && len(how) > 0 {
				t.Fatalf("a revoke calls itself proven while n4 is silent: %s", r.Stdout)
			}
			if r.Code != code || !strings.Contains(r.Stdout+r.Stderr, words) {
				return fmt.Errorf("exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
			}
			return nil
		})
	}
	revoke(3, "not confirmed on n4", "--direct")
	revoke(3, "not confirmed on n4")
	w.Resume(4, cluster.NATS)
	revoke(0, "servers 4/4")
	team.WantClosed(t, there)
	if r := w.CLI("cluster", "status"); !strings.Contains(r.Stderr, "more than three add neither safety nor space") {
		t.Errorf("cluster status does not say what a fourth node is good for:\n%s", r.Stderr)
	}

	w.Kill(4, cluster.NATS)
	revoke(3, "not confirmed on n4", "--direct")
	w.wantCLI(0, "forgot n4", "cluster", "forget", "n4", "--yes")
	revoke(0, "servers 3/3")
}
