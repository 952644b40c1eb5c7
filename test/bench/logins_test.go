package bench

import (
	"context"
	"fmt"
	"os"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/wire"
)

// BenchmarkLogins compares logins to an application account, by nkey and by token, with those to rooms, and these with olderRelease.
// It runs once, regardless of b.N.
func BenchmarkLogins(b *testing.B) {
	rounds := sized(11, 2)
	users := sized(1000, 100)
	accounts := []string{fmt.Sprintf("shop connections=%d", 2*users)}
	ours := seededBench(b, cluster.Options{Accounts: accounts}, users)
	older := seededBench(b, cluster.Options{Accounts: accounts, Bin: cluster.Released(b, olderRelease)}, users)
	tokens := ours.grantShop()
	older.grantShop() // so that both have the same records
	byKey := func(p *team.Person, nonce string) dict {
		fields := wire.AuthFields(p.Pair, nonce)
		fields["auth_token"] = "APP_shop"
		return fields
	}
	byToken := func(p *team.Person, _ string) dict { return dict{"auth_token": tokens[p]} }
	side := func(w *bench, with loginFields) func() stormResult {
		return func() stormResult { return w.connectAllWith(with, w.users, benchConcurrency, nil) }
	}
	sides := []func() stormResult{side(ours, toRooms), side(older, toRooms), side(ours, byKey), side(ours, byToken)}
	alternate(1, sides...) // warms up
	results := alternate(rounds, sides...)

	out := table{os.Stdout}
	out.head("%d alternating rounds of %d users in %d rooms each, %d at a time.", rounds, users, roomsPerUser, benchConcurrency)
	rate := func(s stormResult) float64 { return s.rate }
	callouts := func(s stormResult) float64 { return s.callouts }
	out.ratioRow("logins/s to rooms: this build / "+olderRelease, "1 within the range", figures(results[0], rate), figures(results[1], rate))
	out.ratioRow("logins/s to an account by nkey / to rooms", "", figures(results[2], rate), figures(results[0], rate))
	out.ratioRow("logins/s to an account by token / to rooms", "", figures(results[3], rate), figures(results[0], rate))
	for i, name := range []string{"rooms", "rooms, " + olderRelease, "account by nkey", "account by token"} {
		out.row("  a second; authcallout CPU each: "+name, "", "%s; %s ms", spread(results[i], rate, "%.0f"), spread(results[i], callouts, "%.2f"))
	}
}

// grantShop gives each user the account shop, and returns a login token of each for it.
func (b *bench) grantShop() map[*team.Person]string {
	b.T.Helper()
	tokens := map[*team.Person]string{}
	now := time.Now().UTC()
	grant := record.AccountGrant{
		Account: "shop", Mode: bus.AccountFull,
		GrantedAt: now, GrantedBy: b.Admin.Key().NKey(),
	}
	b.BulkLoad(func(put team.Put) {
		for _, p := range b.users {
			secret, token := record.GenerateLoginToken()
			token.Account, token.CreatedAt, token.CreatedBy = "shop", now, p.Key().NKey()
			tokens[p] = secret
			user := record.User{V: record.UserVersion, Key: p.Key(), Handle: bus.Handle(p.Name), Role: bus.Member, Status: bus.Active, CreatedAt: now}
			put(stream.Users, p.Key().Hex(), user.WithAccountGrants([]record.AccountGrant{grant}).WithLoginTokens([]record.LoginToken{token}))
		}
	})
	b.RetryChange("load the grants", func(ctx context.Context) (change.Result, error) { // confirms all earlier records too
		return b.Store.SetMember(ctx, benchRoom(1), b.Admin.Key(), bus.Writer)
	})
	return tokens
}
