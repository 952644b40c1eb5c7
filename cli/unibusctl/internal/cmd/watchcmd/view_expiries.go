package watchcmd

import (
	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

// expiriesOf returns the upcoming expiries in attention, or nil if no node has sent them. attention may be nil.
func expiriesOf(attention *bus.Attention) []bus.UpcomingExpiry {
	if attention == nil {
		return nil
	}
	return attention.Expiries
}

// noteAllExpiries prints all upcoming expiries on stderr. attention may be nil.
func noteAllExpiries(a *cmdutil.App, attention *bus.Attention) {
	expiries := expiriesOf(attention)
	if len(expiries) == 0 {
		return
	}
	a.Infof("Upcoming expiries:")
	for _, e := range expiries {
		a.Infof("- %s", e.What)
	}
	if more := attention.ExpiryTotal - len(expiries); more > 0 {
		a.Infof("And %d more.", more)
	}
}

// noteDoctorExpiries prints what must be renewed soon and, except in the short terminal format, all upcoming expiries.
// An expiry doesn't count as a failed check, because scripts take doctor's exit code for the health of the cluster.
// attention may be nil.
func noteDoctorExpiries(a *cmdutil.App, attention *bus.Attention) {
	if expiriesOf(attention) == nil {
		a.Infof("Not checked: what will expire soon. This check needs your profile, and a ready node.")
		return
	}

	if !a.IsBrief() {
		noteAllExpiries(a, attention)
	}

	var due bus.Attention
	for _, item := range attention.Items {
		if item.Kind == bus.AttentionExpiring {
			due.Items = append(due.Items, item)
			due.Total++
		}
	}
	noteAttention(a, &due)
}
