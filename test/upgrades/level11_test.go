package upgrades

import (
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// A cluster of the release is upgraded, rolled back and upgraded again, one node at a time, while an application works in an account
// and a leaf node is linked to another. No stored message is lost or duplicated, and everything the release has stored works in every mix.
func TestUpgradeFromLevel11(t *testing.T) {
	tier.Long(t, tier.Timed)
	t.Parallel()
	old, now := cluster.Released(t, cluster.Release11), cluster.Binaries(t)
	w := team.Start(t, cluster.Options{Bin: old, Long: true, Accounts: []string{"shop", "stats", "edge leaves=on disk=64MB memory=8MB"}})
	grants := team.GrantWorld{World: w, T: t}
	w.WriteAdminSeed(w.Admin)
	useEverything(t, w)
	checks := []func(){useLevel7(t, w), useLevel8(t, w), useLevel9(t, w), useGrantsOfLevel10(grants), useWorkload(t, w), useShare(grants)}
	program := startShopProgram(t, w)
	checks = append(checks, program.checkProgress, useLeafNode(grants))
	sender := w.AddUser("sender")
	w.Join("counted", sender, bus.Writer)
	before := readableState(t, w, old)

	rollThereAndBack(t, w, old, now, sender, checks...)
	wantLevel(t, w, stream.Level11)
	if after := readableState(t, w, old); after != before {
		t.Errorf("gone: %q\nnew: %q", linesMissingFrom(before, after), linesMissingFrom(after, before))
	}
	checkDisabledKeys := refuseDisabledKeysAtLevel11(grants)

	grants.Want(0, "cluster rollout finish --yes")
	wantLevel(t, w, stream.NewestLevel)
	for _, check := range append(checks, checkDisabledKeys) {
		check()
	}
	program.stopAndCheck()
}

// refuseDisabledKeysAtLevel11 checks that token create still adds an ordinary machine, whose key can't be disabled yet. The returned
// function checks that both have changed after the upgrade is finished.
func refuseDisabledKeysAtLevel11(w team.GrantWorld) (check func()) {
	w.T.Helper()
	wantDisabled := func(name string, want bool) {
		w.T.Helper()
		if u, err := w.SDK(w.T, w.Admin).User(w.T.Context(), name); err != nil || u.KeyDisabled != want {
			w.T.Errorf("the key of %s is disabled: %t, want %t: %v", name, u.KeyDisabled, want, err)
		}
	}
	w.Want(0, "token create early --account shop")
	wantDisabled("early", false)
	for _, line := range []string{
		"user set early --no-key --yes", "user set early --no-key --dry-run",
		"apply --yes " + w.WriteFile("users: {late: {generate_key: true, machine: true, key_disabled: true}}"),
	} {
		w.Want(1, line, "level 12", "unibusctl cluster rollout finish")
	}
	if _, err := w.SDK(w.T, w.Admin).PatchUser(w.T.Context(), "early", bus.UserPatch{DisableKey: true}); bus.CodeOf(err) != bus.Conflict {
		w.T.Errorf("disabling a key through the API at level 11: %v", err)
	}
	return func() {
		w.T.Helper()
		waitForDisabledKeys(w)
		w.Want(0, "token create late --account shop")
		wantDisabled("late", true)
		w.Want(0, "user set early --no-key --yes")
		wantDisabled("early", true)
	}
}

// waitForDisabledKeys waits until every node has noticed that the upgrade is finished.
func waitForDisabledKeys(w team.GrantWorld) {
	w.T.Helper()
	for _, i := range w.Nodes() {
		cluster.WaitReady(w.T, time.Minute, "level 12 on "+w.Node(i), func() error {
			var status bus.Cluster
			w.API(i, w.Admin).Want(w.T, http.StatusOK, "GET", "/v1/cluster", nil).Decode(w.T, &status)
			if status.Level < int(stream.Level12) {
				return fmt.Errorf("it reports level %d", status.Level)
			}
			return nil
		})
	}
}

// useLeafNode links a stock nats-server to the account edge. The returned function checks that a request from the cluster reaches a
// service behind that leaf node, and that the reply comes back.
func useLeafNode(w team.GrantWorld) (check func()) {
	w.T.Helper()
	dir := filepath.Join(w.T.TempDir(), "site")
	w.Want(0, "token create site --account edge --leaf --out "+dir)
	token := strings.TrimSpace(w.Want(0, "token create head-office --account edge"))
	site := external.StartSite(w.T, filepath.Join(w.Bin, "nats-server"), dir)
	site.WaitForLink()
	if _, err := site.Connect().Subscribe("site.ping", func(m *nats.Msg) { _ = m.Respond(nil) }); err != nil {
		w.T.Fatal(err)
	}
	return func() {
		w.T.Helper()
		for _, i := range w.Nodes() {
			cluster.WaitFor(w.T, time.Minute, "the leaf node to answer a client of "+w.Node(i), func() error {
				nc, err := w.Dial(i, nats.Token(token))
				if err != nil {
					return err
				}
				defer nc.Close()
				_, err = nc.Request("site.ping", nil, 5*time.Second)
				return err
			})
		}
	}
}
