package loadedconf

import (
	"maps"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/internal/condition"
)

// accountz lists the accounts that a server really has. Its metadata only declares them, in another file.
type accountz struct {
	Accounts []string `json:"accounts"`
}

// compareAccounts sets the mismatches of the last configuration. One counts from its second reading on, because a reload can fall
// between the two requests of a reading.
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
	isNew := func(mismatch string) bool { return !slices.Contains(r.seenMismatches, mismatch) }
	r.last.mismatches = slices.DeleteFunc(slices.Clone(mismatches), isNew)
	r.seenMismatches = mismatches
}

// CheckAccounts warns if the server has other accounts than it declares, as after an older accounts.conf was put back.
func (c Config) CheckAccounts() []bus.NodeFault {
	if len(c.mismatches) == 0 {
		return nil
	}
	what := "its server has other accounts than it declares: it " + strings.Join(limitDifferences(c.mismatches), ", ")
	return []bus.NodeFault{{Code: condition.ConfigDiffers, What: what, Next: applyCommand + "; if the warning stays: unibusctl cluster reload"}}
}
