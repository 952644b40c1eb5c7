package upgrades

import (
	"encoding/json"
	"path/filepath"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// This file checks the features that wait for `cluster rollout finish`, because a node of level 12 can't follow them.

// tryLevel13 checks, on upgraded nodes at level 12, that the servers still list the accounts for older services, and that the
// decision to keep a secret can't be stored. The returned function checks that both have changed once the upgrade is finished.
// old is the directory with the earlier release.
func tryLevel13(w team.GrantWorld, old string) (checkFinished func()) {
	w.T.Helper()
	leaver := offboardingWorld{w}
	token := leaver.runAs(w.RegisterViaAPI(w.T, "leaver", bus.Admin), "token create kept --account shop")
	w.Want(4, "user revoke leaver --yes")
	w.Want(1, "user secrets leaver --keep", "cluster rollout finish")
	wantAccountList(w, true /* isShown */)
	wantNoNewExports(w)
	wantRoutes(w, 2) // the linter of rc.8 rejects a route to the node itself
	checkRestoreSkips := tryRoomRestore(w.World)
	checkOwnersAudit := tryOwnersAudit(w, old)

	return func() {
		w.T.Helper()
		checkRestoreSkips()
		w.Want(0, "user secrets leaver --keep")
		w.Want(0, "user revoke leaver --yes")

		// These are the manual's steps for a cluster that was installed without SSH.
		for _, i := range w.Nodes() {
			mustRun(w.World, "config", "render", "--level", "13", "--inventory", w.Inventory(), "--secrets", w.Secrets(), "--pki", w.PKI(),
				"--node", w.Node(i), "--out", w.Etc(i), "--state", filepath.Join(w.NodeDir(i), "state"))
		}
		w.Want(0, "cluster reload --yes")
		wantAccountList(w, false /* isShown */)
		wantRoutes(w, 3)
		w.Want(0, "account list", "shop", "stats")

		cluster.WaitFor(w.T, time.Minute, "a login with the kept token", func() error {
			nc, err := w.Dial(1, nats.Token(token))
			if err == nil {
				nc.Close()
			}
			return err
		})
		wantEditAudited(w, token)
		checkOwnersAudit()
	}
}

// wantRoutes checks how many routes each server has loaded.
func wantRoutes(w team.GrantWorld, want int) {
	w.T.Helper()
	for _, i := range w.Nodes() {
		page, err := w.Monitor(w.T.Context(), i, "/varz")
		team.NoError(w.T, err)
		var varz struct{ Cluster struct{ URLs []string } }
		team.NoError(w.T, json.Unmarshal(page, &varz))

		if len(varz.Cluster.URLs) != want {
			w.T.Errorf("%s has the routes %v, want %d", w.Node(i), varz.Cluster.URLs, want)
		}
	}
}

// wantAccountList checks whether each server's metadata, which any account can read, names the account stats.
func wantAccountList(w team.GrantWorld, isShown bool) {
	w.T.Helper()
	for _, i := range w.Nodes() {
		page, err := w.Monitor(w.T.Context(), i, "/varz")
		team.NoError(w.T, err)
		var varz struct{ Metadata json.RawMessage }
		team.NoError(w.T, json.Unmarshal(page, &varz))

		if strings.Contains(string(varz.Metadata), "stats") != isShown {
			w.T.Errorf("the metadata of %s is %s. Should it list the accounts? %t", w.Node(i), varz.Metadata, isShown)
		}
	}
}
