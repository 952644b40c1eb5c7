package bus

import "strings"

// AppAccount is the name of an application account: an ordinary NATS account for applications that choose their own
// subjects and streams.
type AppAccount string

// appAccountPrefix begins the name by which nats-server knows an application account. nats-server lets the auth service admit a
// client to any account, so this prefix is what keeps a grant from naming SYS, CTRL, AUTH or BUS.
const appAccountPrefix = "APP_"

// ParseAppAccount validates the name of an application account. The rules are the same as for usernames.
func ParseAppAccount(s string) (AppAccount, error) {
	if !isHandle(s) {
		return "", E(Invalid, "invalid account name %s: use 1 to 32 characters from a-z 0-9 _ - and start with a letter%s",
			QuoteInput(s), suggestionSuffix(suggestName(s, maxNameLength, isHandle)))
	}
	return AppAccount(s), nil
}

// NATSAccount returns the name by which nats-server knows the account.
func (a AppAccount) NATSAccount() string { return appAccountPrefix + string(a) }

// AppAccountOf returns the application account that nats-server calls natsAccount. It reports false for any other account.
func AppAccountOf(natsAccount string) (AppAccount, bool) {
	name, hasPrefix := strings.CutPrefix(natsAccount, appAccountPrefix)
	if !hasPrefix || !isHandle(name) {
		return "", false
	}
	return AppAccount(name), true
}
