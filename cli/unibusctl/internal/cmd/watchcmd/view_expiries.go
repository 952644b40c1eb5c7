package watchcmd

import (
	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

// expiriesOf returns nil if no node has sent the list. attention may be nil.
func expiriesOf(attention *bus.Attention) []bus.UpcomingExpiry {
	if attention == nil {
		return nil
	}
	return attention.Expiries
}

// noteAllExpiries prints the whole list on stderr. attention may be nil.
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

// noteDoctorExpiries prints what must be renewed, and the whole list wherever the passed checks are printed too. An expiry is no
// failed check, because scripts take doctor's exit code for the health of the cluster. attention may be nil.
func noteDoctorExpiries(a *cmdutil.App, attention *bus.Attention) {
	if expiriesOf(attention) == nil {
		a.Infof("Not checked: what will expire soon. This check needs your profile, and a ready node that runs this release.")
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
