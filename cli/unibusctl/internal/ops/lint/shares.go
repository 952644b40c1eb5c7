package lint

import (
	"fmt"
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
)

const sharesListPath = "server_metadata." + sys.AppSharesKey

// listedShares returns the shares in the server's metadata.
func (l *linter) listedShares() []bus.AppShare {
	return sys.AppSharesIn(map[string]string{sys.AppSharesKey: l.setting(sharesListPath).string()})
}

// checkSharesList validates the list of shares (exports between accounts) in the server's metadata, and returns the
// shares that the configuration may contain. It returns none unless unibus generated that list, because admins and the
// audit log see only the list.
func (l *linter) checkSharesList() []bus.AppShare {
	shares := l.listedShares()
	at := l.settingPos(sharesListPath)
	if l.inventory != nil && !slices.Equal(shares, l.inventory.Shares) {
		l.addCritical(at, fmt.Sprintf("the shares are %q, and %s says %q", shares, l.inventory.Path, l.inventory.Shares), hintRenderAgain)
	}
	if l.setting(sharesListPath) == nil {
		return nil
	}

	text, _ := bus.ReadFile(l.path(nodeconf.NodeConf), bus.MaxFileSize) // an unreadable file counts as not generated
	if edited, rendered := nodeconf.Edited(text); edited || !rendered || !slices.Equal(shares, nodeconf.DeclaredShares(text)) {
		l.addCritical(at, sharesListPath+" is not as unibus has rendered it: a share by hand would bypass the grants",
			"give each share a row in nodes.env; "+hintRenderAgain)
		return nil
	}

	if err := bus.ValidateShares(shares, slices.Collect(maps.Keys(l.appAccounts()))); err != nil {
		l.addCritical(at, err.Error(), hintRenderAgain)
		return nil
	}
	return shares
}

// checkSharesComplete checks that the application accounts have every export and import that their shares need.
// rendered holds those that unibus would generate, and present those in the configuration.
func (l *linter) checkSharesComplete(rendered, present []accountRule) {
	for _, s := range rendered {
		if _, isApp := bus.AppAccountOf(s.account); isApp && !slices.ContainsFunc(present, s.sameAs) {
			l.addCritical(l.settingPos("accounts."+s.account),
				fmt.Sprintf("account %s lacks %s of its shares: those would be listed, and carry nothing", s.account, s.kind), hintRenderAgain)
		}
	}
}

// checkShareOrder reports a share that a reload would add together with one of its accounts, which would lose messages.
func (l *linter) checkShareOrder() {
	running := l.running.appAccounts()
	err := inventory.CheckShareOrder(l.listedShares(), func(name bus.AppAccount) bool { return running[name] != nil })
	if err != nil {
		l.addCritical(l.settingPos(sharesListPath), err.Error(), "roll out the account without its SHARE rows first, and then add them")
	}
}

// isShareText reports whether a value under this key can be the subject of a share. Applications choose these subjects,
// so a valid subject may look like a placeholder. checkSharing checks them instead.
func isShareText(key string) bool {
	return slices.Contains([]string{sys.AppSharesKey, sys.LeafAccountsKey, "stream", "service", "subject", "to"}, key)
}
