package nodeconf

import (
	"regexp"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/internal/applimit"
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

// RenderAccounts renders AccountsConf for a node with the given application accounts and shares, leaving out keys and
// limits. Callers use the result to recognize the exports, imports and mappings that unibus generates.
func RenderAccounts(node string, accounts, leafAccounts []bus.AppAccount, shares []bus.AppShare) string {
	c := nodeConfig{Mappings: Mappings(node), Shares: shares, Key: map[string]string{}, Both: map[string][]string{}}
	for _, k := range Keys() { // the template requires an entry for each key
		c.Key[k.Name] = ""
		c.Both[k.Name] = nil
	}
	for _, name := range accounts {
		c.Accounts = append(c.Accounts, inventory.Account{Name: name, AllowsLeaves: slices.Contains(leafAccounts, name)})
	}
	return string(renderTemplate(AccountsConf, c))
}

// limitSettings formats the limits that belong in the named block of an account's NATS configuration, such as
// "max_file: 1GB, max_mem: 32MB".
func limitSettings(block string, limits bus.AppAccountLimits) string {
	var settings []string
	for _, limit := range applimit.Of(limits) {
		if limit.Block == block {
			settings = append(settings, limit.Setting+": "+limit.Format(limit.ServerValue(limit.Get(limits))))
		}
	}
	return strings.Join(settings, ", ")
}
