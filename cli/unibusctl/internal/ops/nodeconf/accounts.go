package nodeconf

import (
	"path"
	"regexp"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/internal/account/applimit"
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

// RenderAccounts renders the nats-server accounts file (AccountsConf) for a node, with all keys and limits left out.
// Callers use the result to recognize the exports, imports and mappings that unibus generates.
//
// accounts are the application accounts, leafAccounts those of them that accept leaf nodes, and shares what the
// accounts export to each other.
func RenderAccounts(node string, accounts, leafAccounts []bus.AppAccount, shares []bus.AppShare) string {
	config := nodeConfig{Mappings: Mappings(node), Shares: shares, Key: map[string]string{}, Both: map[string][]string{}}

	// The template looks up each of the cluster's nkeys by name, so give each an empty entry. Key holds the current
	// public key. Both holds all accepted public keys, of which there are two during a key rotation.
	for _, k := range Keys() {
		config.Key[k.Name] = ""
		config.Both[k.Name] = nil
	}

	for _, name := range accounts {
		config.Accounts = append(config.Accounts, inventory.Account{Name: name, AllowsLeaves: slices.Contains(leafAccounts, name)})
	}
	// The result must parse without other files.
	return strings.Replace(string(renderTemplate(AccountsConf, config)), `include "`+path.Base(ListsConf)+`"`, "", 1)
}

// limitSettings formats an account's declared limits for one block of its nats-server configuration. For the
// "jetstream" block, the result looks like "max_file: 1GB, max_mem: 32MB".
func limitSettings(block string, declared bus.AppAccountLimits) string {
	var settings []string

	// applimit.Of lists the kinds of limit (disk, memory and so on) that apply to this account.
	for _, limit := range applimit.Of(declared) {
		if limit.Block == block {
			// Get picks this limit's number out of declared. ServerValue raises that number if unibus enforces the
			// limit itself. Format adds the unit.
			settings = append(settings, limit.Setting+": "+limit.Format(limit.ServerValue(limit.Get(declared))))
		}
	}
	return strings.Join(settings, ", ")
}

// SingleReplicaAccounts returns the account list with the accounts that accept streams with one replica.
func (c nodeConfig) SingleReplicaAccounts() string {
	return joinNames((&inventory.Inventory{Accounts: c.Accounts}).SingleReplicaAccounts())
}

// joinNames separates account names with spaces.
func joinNames(accounts []bus.AppAccount) string {
	var names []string
	for _, name := range accounts {
		names = append(names, string(name))
	}
	return strings.Join(names, " ")
}

// CopiedCalls returns the JetStream calls from which the services audit stream edits and consumer deletions. There are
// none below storage format level 13, because the linter of rc.8 would reject their exports.
func (c nodeConfig) CopiedCalls() []string {
	if isBelowLevel13 := c.ShowsLists; isBelowLevel13 {
		return nil
	}
	return []string{
		"$JS.API.STREAM.UPDATE.*", "$JS.API.CONSUMER.DELETE.*.*", "$JS.API.STREAM.CREATE.*", "$JS.API.STREAM.RESTORE.*",
		"$JS.API.CONSUMER.CREATE.*.>", "$JS.API.CONSUMER.DURABLE.CREATE.*.*",
	}
}
