package operate

import (
	"net/http"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
)

// refuseWorkloadAtLevel9 checks that no issuer is stored yet. The returned function checks that a job logs in at level 10.
func refuseWorkloadAtLevel9(t *testing.T, w *world) (check func()) {
	t.Helper()
	run := func(line string) cluster.Result {
		return team.RetryCommand(func() cluster.Result { return w.CLI(strings.Fields(line)...) })
	}
	issuer := external.StartIssuer(t)
	add := "issuer add ci " + issuer.URL + " --keys " + issuer.KeysFile
	if r := run(add); r.Code != 1 || !strings.Contains(r.Stderr, "level 10") {
		t.Errorf("an issuer at level 9: %+v", r)
	}
	return func() {
		t.Helper()
		must(t, run(add))
		must(t, run("credential create job --account shop"))
		r := run("workload create job main --issuer ci --account shop --claim repository_id=74")
		must(t, r)
		_, audience, _ := strings.Cut(strings.TrimSpace(r.Stdout), "Audience: ")
		cluster.WaitFor(t, cluster.Patience, "a job to log in", func() error {
			nc, err := nats.Connect(w.NATSURL(1), nats.RootCAs(w.CA()), nats.Token(issuer.Token(audience, external.GitHubClaims())))
			if err == nil {
				nc.Close()
			}
			return err
		})
	}
}

func issuerUnreachable(t *testing.T, m *monitored, _ *prometheus) func() {
	admin := m.API(1, m.Admin)
	admin.Want(t, http.StatusOK, "PUT", "/v1/issuers/away", dict{"url": "https://" + cluster.Loopback(cluster.FreePort(t))})
	return func() { admin.Want(t, http.StatusOK, "DELETE", "/v1/issuers/away", nil) }
}
