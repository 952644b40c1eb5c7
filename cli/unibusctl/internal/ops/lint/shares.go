package lint

import (
	"fmt"
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/internal/natsd/shareset"
	"unibus.internal/internal/natsd/sys"
)

// listedShares returns the shares in the account lists.
func (l *linter) listedShares() []bus.AppShare { return sys.AppSharesIn(l.accountLists()) }

// validateAndListShares validates the list of shares (exports between accounts), and returns the
// shares that the configuration may contain. Admins and the audit log see only this list, so it must be the one that
// unibus generated. If it is missing, edited or invalid, no shares are allowed.
func (l *linter) validateAndListShares() []bus.AppShare {
	shares := l.listedShares()
	list := l.accountList(sys.AppSharesKey)
	at := l.settingPos(list.path)
	if l.inventory != nil && !slices.Equal(shares, l.inventory.Shares) {
		l.addCritical(at, fmt.Sprintf("the shares are %q, and %s says %q", shares, l.inventory.Path, l.inventory.Shares), hintRenderAgain)
	}
	if l.setting(list.path) == nil {
		return nil
	}

	if !l.isRenderedIn(list.file, l.setting(list.path)) {
		l.addCritical(at, sys.AppSharesKey+" is not as unibus has rendered it: a share by hand would bypass the grants",
			"give each share a row in nodes.env; "+hintRenderAgain)
		return nil
	}

	if err := shareset.ValidateShares(shares, slices.Collect(maps.Keys(l.appAccounts()))); err != nil {
		l.addCritical(at, err.Error(), hintRenderAgain)
		return nil
	}
	return shares
}

// checkSharesComplete checks that the application accounts have every export and import that their shares need. A share
// makes one account's subjects available in another. rendered holds the exports and imports that unibus would generate,
// and present holds those that the configuration really has.
func (l *linter) checkSharesComplete(rendered, present []accountRule) {
	for _, rule := range rendered {
		if _, isApp := bus.AppAccountOf(rule.account); isApp && !slices.ContainsFunc(present, rule.sameAs) {
			l.addCritical(l.settingPos("accounts."+rule.account),
				fmt.Sprintf("account %s lacks %s of its shares: those would be listed, and carry nothing", rule.account, rule.kind), hintRenderAgain)
		}
	}
}

// checkShareOrder reports a share that a reload would add together with one of its accounts, which would lose messages.
func (l *linter) checkShareOrder() {
	running := l.running.appAccounts()
	err := inventory.CheckShareOrder(l.listedShares(), func(name bus.AppAccount) bool { return running[name] != nil })
	if err != nil {
		at := l.settingPos(l.accountList(sys.AppSharesKey).path)
		l.addCritical(at, err.Error(), "roll out the account without its SHARE rows first, and then add them")
	}
}

// isShareText reports whether a value under this key can be the subject of a share. Applications choose these subjects,
// so a valid subject may look like a placeholder. checkSharing checks them instead.
func isShareText(key string) bool {
	return slices.Contains([]string{sys.AppSharesKey, sys.LeafAccountsKey, "stream", "service", "subject", "to"}, key)
}
