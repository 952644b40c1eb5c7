package inventory

import (
	"maps"
	"regexp"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/internal/natsd/shareset"
)

var shareKeyPattern = regexp.MustCompile(`^SHARE_([1-9][0-9]{0,8})$`)

// finishShares parses and validates the collected SHARE_ lines (exports between accounts) into p.inv.Shares. The
// accounts must already have been parsed.
func (p *inventoryParser) finishShares() error {
	for _, number := range slices.Sorted(maps.Keys(p.shareRows)) {
		row := p.shareRows[number]
		s, err := p.inv.parseNewShare(row.value)
		if err != nil {
			return p.errorf(row.line, "%s: %w", row.key, err)
		}
		p.inv.Shares = append(p.inv.Shares, s)
	}
	// Sort, so that the order of the lines doesn't affect the generated configuration.
	slices.SortFunc(p.inv.Shares, bus.AppShare.Compare)
	return nil
}

// parseNewShare parses a share, and checks that it fits the accounts and shares that inv has so far.
func (inv *Inventory) parseNewShare(text string) (bus.AppShare, error) {
	s, err := bus.ParseShare(text)
	if err != nil {
		return s, err
	}
	if err := shareset.ValidateAmong(s, inv.Shares, inv.AccountNames()); err != nil {
		return s, err
	}
	return s, CheckLeafShares(inv.LeafAccounts(), []bus.AppShare{s})
}

// SharesNotIn returns the elements of shares that are not in others.
func SharesNotIn(others, shares []bus.AppShare) []bus.AppShare {
	return slices.DeleteFunc(slices.Clone(shares), func(s bus.AppShare) bool { return slices.Contains(others, s) })
}

// WarnOfIndirectShares prints a warning for each pair of shares that would let one account's messages reach a third
// account (see [shareset.IndirectShare]), if the pair involves a newly added share. It reports whether it printed any.
func WarnOfIndirectShares(c dialog.Reporter, present, added []bus.AppShare) (hasWarned bool) {
	added = SharesNotIn(present, added) // ignore shares that exist already
	for _, pair := range shareset.IndirectShares(slices.Concat(present, added)) {
		if slices.ContainsFunc(added, pair.Includes) {
			c.WarnAlways("%s", pair)
			hasWarned = true
		}
	}
	return hasWarned
}

// CheckShareOrder returns a bus.Conflict error if an added share (an export between accounts) involves an account that
// some running server doesn't have yet. isOnAllServers reports whether every running server has an account.
//
// A server discards the subscriptions that its peers announce for an unknown account, and a share announces the
// importer's subscriptions immediately. Messages published on that server would be silently lost until it restarts.
func CheckShareOrder(added []bus.AppShare, isOnAllServers func(bus.AppAccount) bool) error {
	for _, s := range added {
		for _, account := range []bus.AppAccount{s.From, s.To} {
			if !isOnAllServers(account) {
				return bus.E(bus.Conflict, "the share %q (an export between accounts) would lose messages if added now, "+
					"because not every server has the account %s yet", s, account)
			}
		}
	}
	return nil
}
