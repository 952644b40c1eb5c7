package accessplan

import (
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/control/ssorule"
)

// This file looks up and compares what the single sign-on groups give.

// ssoUsers returns the users of single sign-on, sorted.
func (p *planner) ssoUsers() (handles []bus.Handle) {
	for username, u := range p.existingUsers {
		if u.Kind().UsesSSO() {
			handles = append(handles, username)
		}
	}
	slices.Sort(handles)
	return handles
}

// groupPermissions returns the permissions in account that u's single sign-on groups give under settings. isGiven is
// false if they give none.
func groupPermissions(settings bus.SSOSettings, u bus.UserInfo, account bus.AppAccount) (_ bus.AccountRights, isGiven bool) {
	if u.Account == nil || !u.Account.BelongsTo(settings) { // u.Account is the user's single sign-on identity, which must be from this provider
		return bus.AccountRights{}, false
	}
	for _, granted := range ssorule.AccountsOf(settings, u.Account.Groups) {
		if granted.Account == account {
			return granted.For(u.Handle), true // fills in the username placeholder
		}
	}
	return bus.AccountRights{}, false
}

// describeGroupChanges returns a line for each thing that a single sign-on group loses when the settings change from
// have to want, and for each pattern that its grants gain or lose. It returns nil if the provider changes.
func (p *planner) describeGroupChanges(have, want bus.SSOSettings) (lines []string) {
	if have.Issuer != want.Issuer || have.Client != want.Client {
		return nil
	}
	for _, oldGroup := range have.Groups {
		index := slices.IndexFunc(want.Groups, func(g bus.SSOGroup) bool { return g.Group == oldGroup.Group })
		if index < 0 {
			lines = append(lines, fmt.Sprintf("group %s may no longer sign in", oldGroup.Group))
			continue
		}

		effect := p.diffGroups(oldGroup, want.Groups[index])
		lines = append(lines, describePermissionChanges("group "+oldGroup.Group, effect, "")...)
	}
	return lines
}

// diffGroups compares what a group gives before and after a change, as if the group were a user. It leaves out new rooms
// and accounts, because describeSSOGains reports those.
func (p *planner) diffGroups(before, after bus.SSOGroup) (effect Effect) {
	if before.Role == bus.Auditor && after.Role != bus.Auditor { // only an auditor group has a role to lose
		effect.Role = &RoleDiff{bus.Auditor, bus.Member}
	}

	rolesAfter := map[bus.RoomID]bus.RoomRole{}
	for _, r := range after.Rooms {
		rolesAfter[r.Room] = r.Role
	}
	for _, r := range before.Rooms {
		effect.addRoomDiff(bus.MembershipDiff{Room: r.Room, Before: bus.MembershipTerms{Role: r.Role}, After: bus.MembershipTerms{Role: rolesAfter[r.Room]}})
	}

	asGrants := func(g bus.SSOGroup) (grants []bus.GrantInfo) {
		for _, granted := range g.Accounts {
			grants = append(grants, bus.GrantInfo{AccountAccess: granted})
		}
		return grants
	}
	effect.Grants = slices.DeleteFunc(p.diffGrants(asGrants(before), asGrants(after)), func(d bus.GrantDiff) bool { return d.Before == nil })
	return effect
}
