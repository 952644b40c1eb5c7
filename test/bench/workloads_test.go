package bench

import (
	"context"
	"fmt"
	"os"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
)

// BenchmarkWorkloads compares a login with a platform's token to one with a login token. It runs once, regardless of b.N.
func BenchmarkWorkloads(b *testing.B) {
	rounds := sized(11, 2)
	users := sized(300, 40)
	w := seededBench(b, cluster.Options{Accounts: []string{fmt.Sprintf("shop connections=%d", 4*users)}}, users)
	loginTokens := w.grantShop()
	platformTokens := w.addWorkloadLogins(external.StartIssuer(b))
	side := func(tokens map[*team.Person]string, atATime int) func() stormResult {
		with := func(p *team.Person, _ string) dict { return dict{"auth_token": tokens[p]} }
		return func() stormResult { return w.connectAllWith(with, w.users, atATime, nil) }
	}
	sides := []func() stormResult{
		side(platformTokens, 1), side(loginTokens, 1), side(platformTokens, benchConcurrency), side(loginTokens, benchConcurrency),
	}
	alternate(1, sides[2:]...) // warms up
	results := alternate(rounds, sides...)

	out := table{os.Stdout}
	out.head("%d alternating rounds of %d machines. Each platform's token has GitHub's claims, RS256 and %d bytes.",
		rounds, users, len(platformTokens[w.users[0]]))
	took := func(s stormResult) float64 { return s.p50.Seconds() * 1000 }
	rate := func(s stormResult) float64 { return s.rate }
	callouts := func(s stormResult) float64 { return s.callouts }
	out.ratioRow("time of one login: platform's token / login token", "at most 1.2", figures(results[0], took), figures(results[1], took))
	out.ratioRow(fmt.Sprintf("logins/s, %d at a time: platform's token / login token", benchConcurrency), "",
		figures(results[2], rate), figures(results[3], rate))
	for i, name := range []string{"platform's token", "login token"} {
		out.row("  one login; authcallout CPU each: "+name, "", "%s ms; %s ms", spread(results[i], took, "%.2f"), spread(results[i+2], callouts, "%.2f"))
	}
}

// addWorkloadLogins makes each user a machine with a workload login for shop, and returns a token of the issuer for each.
func (b *bench) addWorkloadLogins(issuer *external.Issuer) map[*team.Person]string {
	b.T.Helper()
	keys, err := os.ReadFile(issuer.KeysFile)
	if err != nil {
		b.T.Fatal(err)
	}
	addIssuer := func(ctx context.Context) (change.Result, error) {
		return b.Store.SetIssuer(ctx, "ci", bus.IssuerSettings{URL: issuer.URL, Keys: string(keys)}, false)
	}
	b.RetryChange("add the issuer", addIssuer)
	state := b.CurrentView().State()
	stored, _ := state.Issuer("ci")
	tokens := map[*team.Person]string{}
	b.BulkLoad(func(put team.Put) {
		for n, p := range b.users {
			u, _, _ := state.User(p.Key())
			u.Machine = true
			login := bus.WorkloadLogin{
				ID: fmt.Sprintf("%016x", n), Name: "main", Audience: stored.Audience(u.Handle, "main"), NotBefore: time.Now().Add(-time.Minute),
				Issuer: "ci", Account: "shop", Claims: []bus.Claim{{Name: "repository_id", Value: "74"}},
			}
			tokens[p] = issuer.Token(login.Audience, external.GitHubClaims())
			put(stream.Users, p.Key().Hex(), u.WithWorkloadLogins([]bus.WorkloadLogin{login}))
		}
	})
	b.RetryChange("load the logins", addIssuer) // confirms all earlier records too
	return tokens
}
