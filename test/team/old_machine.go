package team

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// AddOldMachine adds a machine user with full access to account, and returns the secret of its login token. The token
// is backdated so that only remaining is left of its 90 days. The records are written directly, because no command can
// create anything in the past.
func (w *World) AddOldMachine(name string, account bus.AppAccount, remaining time.Duration) (secret string) {
	w.T.Helper()
	expiresAt := time.Now().UTC().Truncate(time.Second).Add(remaining)
	createdAt := expiresAt.Add(-bus.DefaultLoginTokenTTL)

	secret, token := record.GenerateLoginToken()
	token.Account = account
	token.CreatedAt, token.CreatedBy = createdAt, "direct"
	token.ExpiresAt = &expiresAt

	grant := record.AccountGrant{
		GrantedAt: createdAt, GrantedBy: "direct",
		Account: account,
		Mode:    bus.AccountFull,
	}
	machine := record.User{
		V: record.UserVersion, Key: NewPerson(w.T, name).Key(), Handle: bus.Handle(name),
		Role: bus.Member, Status: bus.Active, Machine: true, CreatedAt: createdAt,
	}.WithAccountGrants([]record.AccountGrant{grant}).WithLoginTokens([]record.LoginToken{token})

	w.BulkLoad(func(put Put) {
		put(stream.Handles, name, map[string]any{"v": 1, "user": machine.Key.Hex(), "handle": name})
		put(stream.Users, machine.Key.Hex(), machine)
	})
	return secret
}
