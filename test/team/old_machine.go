package team

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// AddOldMachine adds a machine with an account, and returns its login token, which has only left of its 90 days. It writes the
// records itself, because no command creates anything in the past.
func (w *World) AddOldMachine(name string, account bus.AppAccount, left time.Duration) (secret string) {
	w.T.Helper()
	end := time.Now().UTC().Truncate(time.Second).Add(left)
	start := end.Add(-bus.DefaultLoginTokenTTL)
	secret, token := bus.GenerateLoginToken()
	token.Account = account
	token.CreatedAt, token.CreatedBy = start, "direct"
	token.ExpiresAt = &end
	grant := bus.AccountGrant{GrantedAt: start, GrantedBy: "direct"}
	grant.Account = account
	grant.Mode = bus.AccountFull
	machine := bus.User{
		V: bus.UserVersion, Key: NewPerson(w.T, name).Key(), Handle: bus.Handle(name),
		Role: bus.Member, Status: bus.Active, Machine: true, CreatedAt: start,
	}.WithAccountGrants([]bus.AccountGrant{grant}).WithLoginTokens([]bus.LoginToken{token})
	w.BulkLoad(func(put Put) {
		put(stream.Handles, name, map[string]any{"v": 1, "user": machine.Key.Hex(), "handle": name})
		put(stream.Users, machine.Key.Hex(), machine)
	})
	return secret
}
