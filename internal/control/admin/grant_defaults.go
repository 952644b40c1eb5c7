package admin

import (
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
)

// This file completes requests for access to an application account: see bus.AccountRights.WithDefaults. The Store
// takes permissions as they are.

// withGroupDefaults returns settings with the defaults for each single sign-on group.
func (l *Live) withGroupDefaults(settings bus.SSOSettings) bus.SSOSettings {
	stored, _ := access.SSO(l.View.State())
	held := map[string][]bus.AccountAccess{}
	for _, g := range stored.Groups {
		held[g.Group] = g.Accounts
	}

	settings.Groups = slices.Clone(settings.Groups)
	for i, g := range settings.Groups {
		settings.Groups[i].Accounts = bus.AccountsWithDefaults(g.Accounts, held[g.Group]...)
	}
	return settings
}
