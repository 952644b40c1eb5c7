package upgrades

import (
	"testing"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// A cluster of the release is upgraded, rolled back and upgraded again, one node at a time, while an application works in an account
// and a leaf node is linked to another. No stored message is lost or duplicated, and everything the release has stored works in every mix.
func TestUpgradeFromLevel12(t *testing.T) {
	tier.Slow(t, tier.Timed)
	t.Parallel()
	old, now := cluster.Released(t, cluster.Release12), cluster.Binaries(t)
	w := team.Start(t, cluster.Options{Bin: old, Long: true, Accounts: []string{"shop", "stats", "edge leaves=on disk=64MB memory=8MB"}})
	grants := team.GrantWorld{World: w, T: t}
	w.WriteAdminSeed(w.Admin)

	useEverything(t, w)
	checks := []func(){useLevel7(t, w), useLevel8(t, w), useLevel9(t, w), useGrantsOfLevel10(grants), useWorkload(t, w), useShare(grants)}
	program := startShopProgram(t, w)
	checks = append(checks, program.checkProgress, useLeafNode(grants), useLevel12(grants))
	sender := w.AddUser("sender")
	w.Join("counted", sender, bus.Writer)
	before := readableState(t, w, old)

	rollThereAndBack(t, w, old, now, sender, checks...)
	wantLevel(t, w, stream.Level12)
	if after := readableState(t, w, old); after != before {
		t.Errorf("gone: %q\nnew: %q", linesMissingFrom(before, after), linesMissingFrom(after, before))
	}

	grants.Want(0, "cluster rollout finish --yes")
	wantLevel(t, w, stream.NewestLevel)
	for _, check := range checks {
		check()
	}
	program.stopAndCheck()
}

// useLevel12 stores a disabled key, a read-only grant and a personal invite with an account. The returned function checks that
// the key is still rejected, that the reader can log in but not publish, and that the invite has kept its permissions.
func useLevel12(w team.GrantWorld) (check func()) {
	w.T.Helper()
	keyless, reader := w.AddUser("keyless"), w.AddUser("read-only")
	w.Want(0, "user set keyless --machine")
	w.Want(0, "account grant shop keyless")
	w.WaitForRights(team.KeyOfPerson(keyless), team.ShopSubjects)
	w.Want(0, "user set keyless --no-key --yes")
	w.Want(0, "account grant shop read-only --read-only")
	w.Want(0, "invite create invited --account shop --allow-publish invited.only")

	return func() {
		w.T.Helper()
		w.WaitForRights(team.KeyOfPerson(keyless), "refused")
		w.WaitForRights(team.KeyOfPerson(reader), "")
		w.Want(0, "invite list --json", `"invited.only"`)
	}
}
