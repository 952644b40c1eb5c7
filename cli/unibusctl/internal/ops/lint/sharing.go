package lint

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/nats-io/nats-server/v2/conf"

	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/wording"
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

// checkSharing reports each export, import and subject mapping in the configuration that `config render` wouldn't
// generate for this node, because it could leak messages between accounts. A missing export or import is reported only
// if a declared share needs it, because earlier releases generated fewer of unibus's own.
func (l *linter) checkSharing() {
	// Generate the expected accounts configuration, for comparison.
	node, isNameValid := l.nodeName()
	accounts := slices.Sorted(maps.Keys(l.appAccounts()))
	parsed, err := conf.Parse(nodeconf.RenderAccounts(node, accounts, l.leafAccounts(), l.checkSharesList()))
	if err != nil { // a quote in the server's name makes the generated text invalid
		l.addCritical(l.settingPos("server_name"), "exports, imports and mappings cannot be checked with this server_name", hintRenderAgain)
		return
	}

	rendered := accountRulesIn(new(confFile).convertValue("", parsed))
	present := accountRulesIn(l.conf.root)
	for _, rule := range present {
		// The mappings of the BUS account contain the node's name, so they can't be compared if that name is wrong. A
		// line that already has a critical finding isn't reported again.
		dependsOnName := rule.account == "BUS" && rule.kind == mappingsKind
		if slices.ContainsFunc(rendered, rule.sameAs) || l.hasCriticalAt(rule.pos) || (dependsOnName && !isNameValid) {
			continue
		}
		l.addCritical(rule.pos, fmt.Sprintf("account %s has %s that unibus has not rendered: %s", displayAccountName(rule.account), rule.kind, rule.kind.riskDescription()),
			"remove them")
	}

	l.checkSharesComplete(rendered, present) // reports the missing rules that shares need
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
	for _, mappings := range block.lookupAll(mappingsNames) {
		for _, f := range mappings.fields {
			all = append(all, accountRule{account, mappingsKind, f.key + " " + f.value.canonical(), cmp.Or(f.value.pos, mappings.pos, block.pos)})
		}
	}
	return all
}
