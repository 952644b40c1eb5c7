package lint

import (
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
)

const leafAccountsPath = "server_metadata." + sys.LeafAccountsKey

// leafAccounts returns the accounts that allow leaf nodes according to the server's metadata.
func (l *linter) leafAccounts() []bus.AppAccount {
	return sys.LeafAccountsIn(map[string]string{sys.LeafAccountsKey: l.setting(leafAccountsPath).string()})
}

// checkLeaves accepts only the leafnodes block that unibus has rendered. Any other could have users who bypass the auth callout.
func (l *linter) checkLeaves() {
	for _, block := range l.conf.root.lookupAll("leafnodes|leaf") {
		if !isOff(block) && !l.isRenderedIn(mainConf, block) {
			l.addCritical(block.pos, "leafnodes is set: "+unguarded, "remove it")
		}
	}
	allowed := l.leafAccounts()
	at := l.settingPos(leafAccountsPath)
	if l.inventory != nil && !slices.Equal(allowed, l.inventory.LeafAccounts()) {
		l.addCritical(at, fmt.Sprintf("the accounts that allow leaf nodes are %q, and %s says %q",
			allowed, l.inventory.Path, l.inventory.LeafAccounts()), hintRenderAgain)
	}
	if len(allowed) == 0 {
		return
	}
	if !l.isRenderedIn(nodeconf.NodeConf, l.setting(leafAccountsPath)) {
		l.addCritical(at, leafAccountsPath+" is not as unibus has rendered it", "write leaves=on into the account's row in nodes.env; "+hintRenderAgain)
	}
	if domain := l.setting("jetstream.domain"); domain != nil {
		l.addCritical(domain.pos, "jetstream.domain is set: leaf nodes would get mappings that unibus has not rendered", "remove it")
	}
	for _, account := range l.accountFields() {
		name, isApp := bus.AppAccountOf(account.key)
		limit, isSet := account.value.lookup("limits.max_leafnodes|max_leafs").number()
		isAllowed := isApp && slices.Contains(allowed, name)
		if !isAllowed && (!isSet || limit != 0) {
			l.addCritical(account.value.pos, fmt.Sprintf("account %s lacks max_leafnodes: 0, so leaf nodes could log in there", plainName(account.key)),
				hintRenderAgain)
		}
	}
}

// isRenderedIn reports whether a value stands in the generated file with this name, and nobody has edited that file.
func (l *linter) isRenderedIn(name string, v *confValue) bool {
	text, _ := bus.ReadFile(l.path(name), bus.MaxFileSize) // an unreadable file is not a rendered one
	edited, rendered := nodeconf.Edited(text)
	return rendered && !edited && sameFile(v.pos.file, l.path(name))
}
