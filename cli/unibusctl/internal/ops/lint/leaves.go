package lint

import (
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/internal/natsd/sys"
)

// leafAccounts returns the accounts that allow leaf nodes according to the account lists.
func (l *linter) leafAccounts() []bus.AppAccount { return sys.LeafAccountsIn(l.accountLists()) }

// checkLeafNodes checks the settings for NATS leaf nodes. It accepts only the leafnodes block that unibus generated,
// because any other could define users who bypass the auth callout. If leaf nodes are enabled, it also checks that they
// can log in only to the accounts that allow them.
func (l *linter) checkLeafNodes() {
	for _, block := range l.conf.root.lookupAll("leafnodes") {
		if !isOff(block) && !l.isRenderedIn(mainConf, block) {
			l.addCritical(block.pos, "leafnodes is set: "+reasonUnexpectedListener, "remove it")
		}
	}

	leafAccounts := l.leafAccounts()
	list := l.accountList(sys.LeafAccountsKey)
	at := l.settingPos(list.path)
	if l.inventory != nil && !slices.Equal(leafAccounts, l.inventory.LeafAccounts()) {
		l.addCritical(at, fmt.Sprintf("the accounts that allow leaf nodes are %q, and %s says %q",
			leafAccounts, l.inventory.Path, l.inventory.LeafAccounts()), hintRenderAgain)
	}
	if len(leafAccounts) == 0 {
		return
	}

	if !l.isRenderedIn(list.file, l.setting(list.path)) {
		l.addCritical(at, sys.LeafAccountsKey+" is not as unibus has rendered it",
			"write leaves=on into the account's row in nodes.env; "+hintRenderAgain)
	}
	if domain := l.setting("jetstream.domain"); domain != nil {
		l.addCritical(domain.pos, "jetstream.domain is set: leaf nodes would get mappings that unibus has not rendered", "remove it")
	}

	// Every account that doesn't allow leaf nodes must set its limit for them to 0.
	for _, account := range l.accountBlocks() {
		name, isApp := bus.AppAccountOf(account.key)
		limit, isSet := account.value.lookup("limits.max_leafnodes").number()
		isAllowed := isApp && slices.Contains(leafAccounts, name)
		if !isAllowed && (!isSet || limit != 0) {
			l.addCritical(account.value.pos, fmt.Sprintf("account %s lacks max_leafnodes: 0, so leaf nodes could log in there", displayAccountName(account.key)),
				hintRenderAgain)
		}
	}
}

// isRenderedIn reports whether v is defined in the generated file with the given name, and nobody has edited that file.
func (l *linter) isRenderedIn(name string, v *confValue) bool {
	text, _ := userfile.ReadFile(l.path(name), userfile.MaxFileSize) // an unreadable file counts as not generated
	edited, rendered := nodeconf.Edited(text)
	return rendered && !edited && sameFile(v.pos.file, l.path(name))
}
