package inventory

import (
	"cmp"
	"maps"
	"regexp"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

var shareKeyPattern = regexp.MustCompile(`^SHARE_([1-9][0-9]{0,8})$`)

// finishShares parses the rows of the shares, once the accounts are known.
func (p *inventoryParser) finishShares() error {
	for _, number := range slices.Sorted(maps.Keys(p.shareRows)) {
		row := p.shareRows[number]
		s, err := bus.ParseShare(row.value)
		if err == nil {
			err = cmp.Or(s.ValidateAmong(p.inv.Shares, p.inv.AccountNames()), CheckLeafShares(p.inv.LeafAccounts(), []bus.AppShare{s}))
		}
		if err != nil {
			return p.errorf(row.line, "%s: %w", row.key, err)
		}
		p.inv.Shares = append(p.inv.Shares, s)
	}
	// The order of the rows must not change the rendered files.
	slices.SortFunc(p.inv.Shares, bus.AppShare.Compare)
	return nil
}

// SharesNotIn returns the elements of shares that are not in others.
func SharesNotIn(others, shares []bus.AppShare) []bus.AppShare {
	return slices.DeleteFunc(slices.Clone(shares), func(s bus.AppShare) bool { return slices.Contains(others, s) })
}

// WarnOfIndirectShares names each [bus.IndirectShare] that arises when added joins the present shares, and reports whether there is one.
func WarnOfIndirectShares(c *term.Console, present, added []bus.AppShare) (hasWarned bool) {
	added = SharesNotIn(present, added)
	for _, pair := range bus.IndirectShares(slices.Concat(present, added)) {
		if slices.ContainsFunc(added, pair.Includes) {
			c.WarnAlways("%s", pair)
			hasWarned = true
		}
	}
	return hasWarned
}

// CheckShareOrder returns a bus.Conflict error if a reload would bring a share together with one of its accounts. isEverywhere
// reports whether every running server has an account.
//
// A server discards the subscriptions that the others announce for an account that it does not have yet, and a share announces
// the importer's subscriptions at once. Messages published on that server would be lost without an error, until it restarts.
func CheckShareOrder(added []bus.AppShare, isEverywhere func(bus.AppAccount) bool) error {
	for _, s := range added {
		for _, side := range []bus.AppAccount{s.From, s.To} {
			if !isEverywhere(side) {
				return bus.E(bus.Conflict, "the share %q (an export between accounts) would lose messages if added now, "+
					"because not every server has the account %s yet", s, side)
			}
		}
	}
	return nil
}
