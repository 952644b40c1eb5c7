package accessplan

import (
	"fmt"
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/cli/unibusctl/internal/access/grantcheck"
)

// warnOfRiskyPermissions adds a warning to the plan for each grant in the access file that may not do what its author
// expects. It checks the grants of users, groups and invites. These warnings never make --check fail.
func (p *planner) warnOfRiskyPermissions() {
	currentPermissions := p.permissionsByHolder() // the permissions that the cluster has now
	checkGrant := func(g accessfile.Grant, holder grantHolder) {
		label := fmt.Sprintf("account %s, %s %s", holder.account, holder.kind, holder.name)
		permissions, err := g.Permissions()
		if err != nil { // the step that plans this entry reports the error
			return
		}

		// First, likely typing mistakes, patterns that deliver more than they seem to, and deny rules that break a preset.
		// These are reported even if the cluster has the grant already.
		for _, warning := range grantcheck.Warnings(permissions) {
			p.addNote("WARNING: %s: %s", label, warning)
		}

		// Second, a grant that restricts publishing but leaves subscribing wide open, or the reverse. That is often
		// intended, so it is reported only if the grant is new or changed. For that comparison, fill in a user's name,
		// as it is in the stored permissions.
		if holder.kind == "user" {
			permissions = permissions.For(bus.Handle(holder.name))
		}
		if unrestrictedDirection, warning := grantcheck.OpenDirection(permissions); unrestrictedDirection != "" && !permissions.Equal(currentPermissions[holder]) {
			p.addNote(`WARNING: %s: %s. If you intend that, add %s: {allow: [">"]}`, label, warning, unrestrictedDirection)
		}
	}

	for _, name := range slices.Sorted(maps.Keys(p.file.Accounts)) {
		account := p.file.Accounts[name]
		for _, username := range slices.Sorted(maps.Keys(account.Users)) {
			checkGrant(account.Users[username], grantHolder{name, "user", string(username)})
		}
		for _, group := range slices.Sorted(maps.Keys(account.Groups)) {
			checkGrant(account.Groups[group], grantHolder{name, "group", group})
		}
	}
	for _, invite := range p.file.Invites {
		for _, name := range slices.Sorted(maps.Keys(invite.Accounts)) {
			checkGrant(invite.Accounts[name], grantHolder{name, "invite for", invite.Handles}) // a reusable invite is identified by its pattern of usernames
		}
	}
}

// grantHolder is a user, group or reusable invite in one account.
type grantHolder struct {
	account    bus.AppAccount
	kind, name string
}

// permissionsByHolder returns the account permissions that each user, single sign-on group and open invite has now. A
// personal invite is listed as the user that it is for.
func (s State) permissionsByHolder() map[grantHolder]bus.AccountRights {
	permissions := map[grantHolder]bus.AccountRights{}
	add := func(kind, name string, granted ...bus.AccountAccess) {
		for _, a := range granted {
			permissions[grantHolder{a.Account, kind, name}] = a.AccountRights
		}
	}

	for _, g := range s.Grants {
		add("user", string(g.Handle), g.AccountAccess)
	}
	for _, g := range s.SSO.Groups {
		add("group", g.Group, g.Accounts...)
	}
	for _, invite := range s.Invites {
		if invite.Reusable != nil && invite.Status == bus.InviteOpen {
			add("invite for", invite.Reusable.Handles, invite.Accounts...)
		} else if invite.Handle != "" && invite.Status == bus.InviteOpen {
			for _, granted := range invite.Accounts {
				key := grantHolder{granted.Account, "user", string(invite.Handle)}
				permissions[key] = granted.For(invite.Handle)
			}
		}
	}
	return permissions
}
