package callout

import (
	"strings"
	"testing"

	"github.com/nats-io/nkeys"

	"unibus.internal/internal/account/connreport"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/health/probe"
)

// A probe is refused like any client, but only one with a proof is left out of the log, the audit log and the reports.
func TestProbesAreNoRefusals(t *testing.T) {
	trusted, err := nkeys.CreateUser(nkeys.AlgEd25519)
	must(t, err)
	public, err := trusted.PublicKey()
	must(t, err)
	stranger, err := nkeys.CreateUser(nkeys.AlgEd25519)
	must(t, err)
	for name, c := range map[string]struct {
		clientName, result string
		traces             int
	}{
		"with a proof":       {probe.Name(ProbeName, trusted, testTime), "probe", 0},
		"the name alone":     {ProbeName, "deny", 1},
		"a stranger's proof": {probe.Name(ProbeName, stranger, testTime), "deny", 1},
	} {
		t.Run(name, func(t *testing.T) {
			g := newServiceFixture(t)
			recorder := &auditRecorder{}
			g.service.cfg.Audit = recorder
			g.service.cfg.Reports = &connreport.Reporter{}
			g.service.cfg.ProbeKeys = []string{public}
			g.lookup = func() (*access.Access, error) { return nil, nil }
			g.barrier = func() error { return nil }
			p := g.requestParts(t)
			p.natsClaim("connect_opts")["name"] = c.clientName
			g.handleAndWait(t, g.newJob(p.message(t)))

			if len(g.replies) != 1 {
				t.Fatalf("answered %d times", len(g.replies))
			}
			if _, user := g.decodeResponse(t, g.replies[0]); user != nil {
				t.Error("it is admitted")
			}
			g.wantCounted(t, c.result, reasonUnknown)
			logged := strings.Count(g.log.String(), "result=")
			reported := len(g.service.cfg.Reports.Take().Refusals)
			if logged != c.traces || reported != c.traces || len(recorder.entries) != c.traces {
				t.Errorf("logged %d, reported %d, audited %d; want %d of each", logged, reported, len(recorder.entries), c.traces)
			}
		})
	}
}

// A damaged token has a reason of its own, and is ascribed to its user if its ID is whole.
func TestDamagedTokens(t *testing.T) {
	secret, token := record.GenerateLoginToken()
	token.Account = "shop"
	holder := accesstest.User(accesstest.Key(t), "billing").WithLoginTokens([]record.LoginToken{token})
	records := accesstest.New(t)
	records.Put(1, holder.Key.Hex(), accesstest.Encode(t, holder))
	claimed := connreport.Login{User: holder.Key.NKey(), Account: "shop", Token: token.ID, Unverified: true}
	for text, want := range map[string]struct {
		reason string
		login  connreport.Login
	}{
		secret[:len(secret)-1]:  {reasonMalformedToken, claimed},
		`"` + secret + `"`:      {reasonMalformedToken, claimed},
		secret[1:]:              {reasonMalformedToken, claimed},
		secret[:8] + secret[9:]: {reasonMalformedToken, connreport.Login{}},
		"s3cr3t":                {"anonymous", connreport.Login{}},
		"":                      {"anonymous", connreport.Login{}},
	} {
		r := &authRequest{clientKind: "Client", clientType: "nats", password: text}
		if _, reason := r.credential(); reason != want.reason {
			t.Errorf("%q is refused as %q, want %q", text, reason, want.reason)
		}
		if got := r.findRejectedUser(records.State()); got != want.login {
			t.Errorf("%q is ascribed to %+v, want %+v", text, got, want.login)
		}
	}
}
