package upgrades

import (
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
)

// refuseWorkloadAtLevel9 checks that no issuer is stored yet. The returned function checks that a job logs in at level 10.
func refuseWorkloadAtLevel9(t *testing.T, w *team.World) (check func()) {
	t.Helper()
	issuer := external.StartIssuer(t)
	team.GrantWorld{World: w, T: t}.Want(1, "issuer add ci "+issuer.URL+" --keys "+issuer.KeysFile, "level 10")
	return func() { useWorkload(t, w)() }
}

// useWorkload stores an issuer and a workload login. The returned function checks that a job logs in on each node.
func useWorkload(t *testing.T, w *team.World) (check func()) {
	t.Helper()
	run := func(line string) string {
		return team.MustSucceed(t, team.RetryCommand(func() cluster.Result { return w.CLI(strings.Fields(line)...) }))
	}
	issuer := external.StartIssuer(t)
	run("issuer add ci " + issuer.URL + " --keys " + issuer.KeysFile)
	run("credential create job --account shop")
	created := run("workload create job main --issuer ci --account shop --claim repository_id=74")
	_, audience, _ := strings.Cut(strings.TrimSpace(created), "Audience: ")
	return func() {
		t.Helper()
		for _, i := range w.Nodes() {
			cluster.WaitFor(t, cluster.Patience, "a job to log in", func() error {
				nc, err := nats.Connect(w.NATSURL(i), nats.RootCAs(w.CA()), nats.Token(issuer.Token(audience, external.GitHubClaims())))
				if err == nil {
					nc.Close()
				}
				return err
			})
		}
	}
}
