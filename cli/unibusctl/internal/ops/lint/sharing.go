package lint

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/nats-io/nats-server/v2/conf"

	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/internal/wording"
)

// globalAccount is nats-server's name for the account that owns the mappings outside of any account block.
const globalAccount = "$G"

type accountRuleKind string

const (
	exportsKind  accountRuleKind = "exports"
	importsKind  accountRuleKind = "imports"
	mappingsKind accountRuleKind = "mappings"
)

// riskDescription explains the risk of an unexpected rule of this kind in an account.
func (k accountRuleKind) riskDescription() string {
	switch k {
	case exportsKind:
		return "its messages could reach users of another account"
	case importsKind:
		return "messages of another account could reach its users"
	default:
		return "permissions would be checked on another subject than a user sends"
	}
}

// accountRule is one export, import or subject mapping of an account.
type accountRule struct {
	account string
	kind    accountRuleKind
	text    string // all its settings, normalized by confValue.canonical
	pos     confPos
}

func (r accountRule) sameAs(other accountRule) bool {
	return r.account == other.account && r.kind == other.kind && r.text == other.text
}

// checkSharing looks for exports, imports and subject mappings that could leak messages between accounts. It generates
// the ones that this node should have, as `config render` would, and reports any others in the configuration.
func (l *linter) checkSharing() {
	// Generate and parse the expected accounts. That needs the declared shares, which are read from the account
	// lists. If that list is invalid, validateAndListShares reports it too.
	node, isNameValid := l.nodeName()
	accounts := slices.Sorted(maps.Keys(l.appAccounts()))
	parsed, err := conf.Parse(nodeconf.RenderAccounts(node, accounts, l.leafAccounts(), l.validateAndListShares()))
	if err != nil { // a quote in the server's name makes the generated text invalid
		l.addCritical(l.settingPos("server_name"), "exports, imports and mappings cannot be checked with this server_name", hintRenderAgain)
		return
	}

	// Bring the parsed text into the same form as the real configuration, and extract the rules from both. An empty
	// confFile will do for that.
	expected := accountRulesIn(new(confFile).toConfValue("" /* path */, "" /* key */, parsed))
	actual := slices.DeleteFunc(accountRulesIn(l.conf.root), accountRule.isAccountList)
	for _, rule := range actual {
		// Skip a rule that is expected, or whose line already has a critical finding. Also skip the mappings of the
		// account BUS if the node's name is wrong, because they contain that name.
		dependsOnName := rule.account == "BUS" && rule.kind == mappingsKind
		if slices.ContainsFunc(expected, rule.sameAs) || l.hasCriticalAt(rule.pos) || (dependsOnName && !isNameValid) {
			continue
		}
		l.addCritical(rule.pos, fmt.Sprintf("account %s has %s that unibus has not rendered: %s", displayAccountName(rule.account), rule.kind, rule.kind.riskDescription()),
			"remove them")
	}

	// Conversely, report missing rules, but only those that a declared share needs. Earlier releases generated fewer of
	// unibus's own.
	l.checkSharesComplete(expected, actual)
}

// displayAccountName returns an account's name for messages. It is quoted if it contains spaces or anything but
// printable ASCII.
func displayAccountName(name string) string {
	if strings.ContainsFunc(name, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return wording.Quote(name)
	}
	return name
}

// accountRulesIn returns the exports, imports and subject mappings of all accounts in a configuration.
func accountRulesIn(root *confValue) []accountRule {
	all := mappingsIn(globalAccount, root)
	for _, account := range accountsIn(root) {
		all = append(all, mappingsIn(account.key, account.value)...)
		for _, kind := range []accountRuleKind{exportsKind, importsKind} {
			for _, list := range account.value.lookupAll(string(kind)) {
				for _, item := range list.list() {
					// A value from an environment variable has no position of its own.
					all = append(all, accountRule{account.key, kind, item.canonical(), cmp.Or(item.pos, list.pos, account.value.pos)})
				}
			}
		}
	}
	return all
}

func mappingsIn(account string, block *confValue) (all []accountRule) {
	for _, mappings := range block.lookupAll(string(mappingsKind)) {
		for _, f := range mappings.fields {
			all = append(all, accountRule{account, mappingsKind, f.key + " " + f.value.canonical(), cmp.Or(f.value.pos, mappings.pos, block.pos)})
		}
	}
	return all
}
