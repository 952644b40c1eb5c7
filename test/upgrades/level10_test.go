package upgrades

import (
	"fmt"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

func TestUpgradeFromLevel10(t *testing.T) {
	tier.Long(t, tier.Timed)
	testUpgradeFromLevel10(t, cluster.Release10)
}

func TestUpgradeFromLevel10b(t *testing.T) {
	tier.Long(t, tier.Timed)
	testUpgradeFromLevel10(t, cluster.Release10b)
}

// testUpgradeFromLevel10 takes a cluster of a release to this build, back and forward again, one whole node at a time, while a program
// works in an account. Nothing is refused, lost or doubled meanwhile, and what the release has stored works in every mix.
func testUpgradeFromLevel10(t *testing.T, release string) {
	t.Parallel()
	old, now := cluster.Released(t, release), cluster.Binaries(t)
	w := team.Start(t, cluster.Options{Bin: old, Long: true, Accounts: []string{"shop", "stats"}})
	grants := team.GrantWorld{World: w, T: t}
	w.WriteAdminSeed(w.Admin)
	useEverything(t, w)
	checks := []func(){useLevel7(t, w), useLevel8(t, w), useLevel9(t, w), useGrantsOfLevel10(grants), useWorkload(t, w), useShare(grants)}
	program := startShopProgram(t, w)
	checks = append(checks, program.checkProgress)
	sender := w.AddUser("sender")
	w.Join("counted", sender, bus.Writer)
	site := w.AddUser("site")
	grants.Want(0, "user set site --machine")
	grants.Want(0, "account grant shop site")
	before := readableState(t, w, old)

	rollThereAndBack(t, w, old, now, sender, checks...)
	wantLevel(t, w, stream.Level10)
	if err := createLeafToken(t, w, site); !strings.Contains(fmt.Sprint(err), "level 11") {
		t.Errorf("the token of a leaf node at level 10: %v", err)
	}

	grants.Want(0, "cluster rollout finish --yes")
	wantLevel(t, w, stream.NewestLevel)
	if after := readableState(t, w, old); after != before {
		t.Errorf("gone: %q\nnew: %q", linesMissingFrom(before, after), linesMissingFrom(after, before))
	}
	for _, check := range checks {
		check()
	}
	program.stopAndCheck()
	if err := createLeafToken(t, w, site); err != nil {
		t.Errorf("the token of a leaf node after the finish: %v", err)
	}
}

func createLeafToken(t *testing.T, w *team.World, site *team.Person) error {
	_, err := w.SDK(t, w.Admin).CreateLoginToken(t.Context(), site.Name, bus.NewLoginToken{Account: "shop", Leaf: true})
	return err
}

// useGrantsOfLevel10 stores a grant with a preset and a limit of connections. The returned function checks that it still holds.
func useGrantsOfLevel10(w team.GrantWorld) (check func()) {
	w.T.Helper()
	p := w.AddUser("with-preset")
	w.Want(0, "account grant shop with-preset --preset publish:orders.new --allow-publish payments.new --max-connections 7")
	return func() {
		w.T.Helper()
		w.Want(0, "user show with-preset --json", `"max_connections": 7`)
		w.WaitForRights(team.KeyOfPerson(p), "orders.new payments.new")
	}
}
