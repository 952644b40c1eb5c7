package accounts

import (
	"errors"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// When "issuer set" succeeds, a withdrawn key no longer logs in on any node, and its connections are closed. Other
// connections stay open.
func TestWithdrawnSigningKey(t *testing.T) {
	tier.Quick(t)
	t.Parallel()
	w := newCIWorld(startLoginWorld(t, cluster.Options{}))
	j := w.newJob("deploy")
	leaked := tokenOf(j.token())
	conns := w.loginEverywhere(leaked)

	// The same machine also logs in with another issuer, whose keys are supplied by hand.
	other := external.StartIssuer(t)
	w.run(0, "issuer add other "+other.URL+" --keys "+other.KeysFile)
	audience := w.createWorkload("deploy", "second", "--issuer other --claim repository_id=74")
	otherToken := tokenOf(other.Token(audience, external.GitHubClaims()))
	bystander := w.login(2, otherToken)

	// Each command causes a fetch, with the issuer's CA. If the keys are the same, no connection is closed.
	fetches := w.issuer.Fetches.Load()
	w.run(0, "issuer set ci --fetch", "found no change", "closed 0")
	if w.issuer.Fetches.Load() == fetches {
		t.Error("the issuer got no request")
	}

	w.issuer.ReplaceKey(t)
	w.run(0, "issuer set ci --fetch", "1 withdrawn", "closed 3")
	team.WantClosed(t, conns...)
	for _, node := range w.Nodes() {
		w.wantLoginClosed(node, leaked)
	}
	noError(t, bystander.Flush())
	w.loginEverywhere(tokenOf(j.token()))

	other.ReplaceKey(t)
	w.run(0, "issuer set other --yes --keys "+other.KeysFile, "closed 1")
	team.WantClosed(t, bystander)
	w.wantLoginClosed(1, otherToken)

	// An earlier fetch doesn't count as success.
	w.run(3, "--direct issuer set ci --fetch", "earlier keys may still work")
	w.run(3, "issuer set ci --fetch --issuer-ca system", "earlier keys may still work", "certificate")
}

// testReplacedKey has an issuer replace its key without changing the key's ID, while no admin does anything. A client
// that gives up after two rejections gets back in, and the connections of the old key are closed.
func (w ciWorld) testReplacedKey() {
	j := w.newJob("rekeyed")
	program := w.startStockProgram(nats.TokenHandler(func() string { return j.token() }))
	w.admin("credential", "create", "intruded", "--account", "shop")
	intruder := w.login(1, tokenOf(job{w, w.createWorkload("intruded", "main", jobRule)}.token()))
	intruder.KeepAlive()

	w.issuer.ReplaceKey(w.t)
	w.run(0, "conn kick rekeyed --yes")
	program.wantBack(w.t)
	team.WantClosedSoon(w.t, intruder)
}

// A node of rc.8 can't fetch keys on request, which the command reports. Until the upgrade is finished, connections don't
// record their key, so the command closes all those of the issuer.
func TestWithdrawnSigningKeyDuringUpgrade(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	world := startLoginWorld(t, cluster.Options{Bin: cluster.Released(t, cluster.Release12b), Long: true})
	w := ciWorld{world, external.StartIssuer(t)}
	w.run(0, "issuer add ci "+w.issuer.URL+" --issuer-ca "+w.issuer.CAFile)
	j := w.newJob("deploy")

	w.Bin = cluster.Binaries(t)
	w.run(3, "issuer set ci --fetch", "older release")

	w.RestartWithCurrentConfig()
	leaked := tokenOf(j.token())
	conns := w.loginEverywhere(leaked)
	w.issuer.ReplaceKey(t)
	w.run(0, "issuer set ci --fetch", "closed 3")
	team.WantClosed(t, conns...)
	w.wantLoginClosed(1, leaked)

	// A node that can't be checked is named, and the others still close their connections.
	leaked = tokenOf(j.token())
	conns = w.loginEverywhere(leaked)
	w.Kill(3)
	w.issuer.ReplaceKey(t)
	cluster.WaitFor(t, patience, "a change that n3 hasn't confirmed", func() error {
		r := w.CLI("issuer", "set", "ci", "--fetch")
		if r.Code == 0 {
			t.Fatalf("success without n3: %s", r.Stdout)
		}
		if r.Code != 3 || !strings.Contains(r.Stderr, " on n3") {
			return errors.New(r.Stderr)
		}
		return nil
	})
	team.WantClosed(t, conns[:2]...)
	w.wantLoginClosed(2, leaked)
}
