package loadedconf

import (
	"maps"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/natsd/sys"
)

// accountz lists the accounts that a server has actually loaded. Its account lists, which come from another file,
// only declare them.
type accountz struct {
	Accounts []string `json:"accounts"`
}

// compareAccounts stores in r.last the differences between the application accounts that the server's account lists declare
// and those that it has loaded.
func (r *Reader) compareAccounts(declared sys.AppAccounts, loaded accountz) {
	var mismatches []string
	for _, name := range slices.Sorted(maps.Keys(declared)) {
		if !slices.Contains(loaded.Accounts, name.NATSAccount()) {
			mismatches = append(mismatches, "lacks account "+string(name))
		}
	}
	for _, account := range slices.Sorted(slices.Values(loaded.Accounts)) {
		name, isApp := bus.AppAccountOf(account)
		if _, isDeclared := declared[name]; isApp && !isDeclared {
			mismatches = append(mismatches, "also has account "+string(name))
		}
	}

	// Report a mismatch only from its second poll on, because a reload can happen between a poll's two requests.
	isNew := func(mismatch string) bool { return !slices.Contains(r.seenMismatches, mismatch) }
	r.last.mismatches = slices.DeleteFunc(slices.Clone(mismatches), isNew)
	r.seenMismatches = mismatches
}

// CheckAccounts returns a warning if the server's loaded accounts differ from those it declares, as happens after an
// older accounts.conf is restored. It also warns if a finished upgrade has left the account lists public.
func (c Config) CheckAccounts() (warnings []bus.NodeFault) {
	if len(c.mismatches) > 0 {
		what := "its server has other accounts than it declares: it " + strings.Join(limitDifferences(c.mismatches), ", ")
		next := applyCommand + "; if the warning stays: unibusctl cluster reload"
		warnings = append(warnings, bus.NodeFault{Code: condition.ConfigDiffers, What: what, Next: next})
	}
	if c.showsListsNeedlessly {
		warnings = append(warnings, bus.NodeFault{
			Code: condition.ConfigDiffers, Next: "unibusctl cluster rollout finish --yes",
			What: "its configuration is from before the upgrade was finished, and shows each account the names and limits of the others",
		})
	}
	return warnings
}
