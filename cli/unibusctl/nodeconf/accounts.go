package nodeconf

import (
	"regexp"

	"unibus.internal/bus"
)

// AccountsConf is the file with the accounts of nats-server.
const AccountsConf = "nats/conf.d/accounts.conf"

var accountBlockPattern = regexp.MustCompile(`(?m)^\s*"?(\w[\w-]*)"?\s*[:=]?\s*\{`)

// DeclaredAccounts returns the application accounts in the text of a rendered AccountsConf.
func DeclaredAccounts(text []byte) (names []bus.AppAccount) {
	for _, m := range accountBlockPattern.FindAllSubmatch(text, -1) {
		if name, isApp := bus.AppAccountOf(string(m[1])); isApp {
			names = append(names, name)
		}
	}
	return names
}
