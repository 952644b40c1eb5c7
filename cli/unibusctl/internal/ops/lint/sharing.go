package lint

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/nats-io/nats-server/v2/conf"

	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/term"
)

// globalAccount is the server's name for the account whose mappings stand outside of any block.
const globalAccount = "$G"

type shareKind string

const (
	exportsKind  shareKind = "exports"
	importsKind  shareKind = "imports"
	mappingsKind shareKind = "mappings"
)

func (k shareKind) danger() string {
	switch k {
	case exportsKind:
		return "its messages could reach users of another account"
	case importsKind:
		return "messages of another account could reach its users"
	default:
		return "permissions would be checked on another subject than a user sends"
	}
}

// share is one export, import or subject mapping of an account.
type share struct {
	account string
	kind    shareKind
	text    string // all its settings: see confValue.canonical
	pos     confPos
}

func (s share) sameAs(other share) bool {
	return s.account == other.account && s.kind == other.kind && s.text == other.text
}

// checkSharing reports each export, import and mapping that `config render` would not write for this
// node, its accounts and their shares. A missing export or import is reported only if a share needs it,
// because earlier releases have rendered fewer of unibus's own.
func (l *linter) checkSharing() {
	node, isNameRight := l.nodeName()
	accounts := slices.Sorted(maps.Keys(l.appAccounts()))
	parsed, err := conf.Parse(nodeconf.RenderAccounts(node, accounts, l.leafAccounts(), l.checkSharesList()))
	if err != nil { // a quote in the name breaks the text
		l.addCritical(l.settingPos("server_name"), "exports, imports and mappings cannot be checked with this server_name", hintRenderAgain)
		return
	}
	rendered := sharesIn(new(confFile).convertValue("", parsed))
	present := sharesIn(l.conf.root)
	for _, s := range present {
		dependsOnName := s.account == "BUS" && s.kind == mappingsKind
		if slices.ContainsFunc(rendered, s.sameAs) || l.hasCriticalAt(s.pos) || (dependsOnName && !isNameRight) {
			continue
		}
		l.addCritical(s.pos, fmt.Sprintf("account %s has %s that unibus has not rendered: %s", plainName(s.account), s.kind, s.kind.danger()),
			"remove them")
	}
	l.checkSharesComplete(rendered, present)
}

// plainName quotes the name of an account unless it is one plain word.
func plainName(name string) string {
	if strings.ContainsFunc(name, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return term.Quote(name)
	}
	return name
}

// sharesIn returns the shares of all accounts of a configuration.
func sharesIn(root *confValue) []share {
	all := mappingsIn(globalAccount, root)
	for _, account := range accountsIn(root) {
		all = append(all, mappingsIn(account.key, account.value)...)
		for _, kind := range []shareKind{exportsKind, importsKind} {
			for _, list := range account.value.lookupAll(string(kind)) {
				for _, item := range list.list() {
					// What comes from an environment variable has no position of its own.
					all = append(all, share{account.key, kind, item.canonical(), cmp.Or(item.pos, list.pos, account.value.pos)})
				}
			}
		}
	}
	return all
}

func mappingsIn(account string, block *confValue) (all []share) {
	for _, mappings := range block.lookupAll(mappingsNames) {
		for _, f := range mappings.fields {
			all = append(all, share{account, mappingsKind, f.key + " " + f.value.canonical(), cmp.Or(f.value.pos, mappings.pos, block.pos)})
		}
	}
	return all
}
