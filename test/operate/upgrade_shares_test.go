package operate

import (
	"strings"
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// refuseShareAtLevel9 checks that a reload stops at the first node that has a share. The returned function checks that level 10
// takes it.
func refuseShareAtLevel9(t *testing.T, w *world) (check func()) {
	t.Helper()
	reload := func(args ...string) cluster.Result {
		return team.RetryCommand(func() cluster.Result { return w.CLI(append([]string{"cluster", "reload", "--yes"}, args...)...) })
	}
	const share = "from=shop to=stats subjects=events.>"
	w.SetAccounts("shop", "stats")
	w.RenderShares(share)
	if r := reload(); r.Code != 1 || !strings.Contains(r.Stderr, "need level 10") || !strings.Contains(r.Stderr, "not reloaded: n2, n3") {
		t.Errorf("a share at level 9: %+v", r)
	}
	w.RenderShares()
	w.ReloadServer(1)
	return func() {
		t.Helper()
		w.RenderShares(share)
		if r := reload(); r.Code != 0 || !strings.Contains(r.Stderr, "works on all 3 nodes") {
			t.Errorf("a share at level 10: %+v", r)
		}
	}
}
