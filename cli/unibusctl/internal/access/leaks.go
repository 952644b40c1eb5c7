package access

import (
	"fmt"
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/grantcheck"
)

// warnOfLeaks notes each pattern of the file that delivers more than it names, and each preset that a deny breaks. It also notes
// the grants that the cluster has already. These notes never make a check fail.
//
// Restricting only one direction is often intended, so that is noted only for new or changed permissions.
func (p *planner) warnOfLeaks() {
	present := p.presentRights()
	warn := func(g Grant, h grantHolder) {
		holder := fmt.Sprintf("account %s, %s %s", h.account, h.kind, h.name)
		rights, err := g.rights()
		if err != nil { // the step that plans this entry reports the error
			return
		}
		for _, warning := range rights.Warnings() {
			p.addNote("WARNING: %s: %s", holder, warning)
		}
		if h.kind == "user" {
			rights = rights.For(bus.Handle(h.name))
		}
		if direction, warning := grantcheck.OpenDirection(rights); direction != "" && !rights.Equal(present[h]) {
			p.addNote(`WARNING: %s: %s. If you intend that, add %s: {allow: [">"]}`, holder, warning, direction)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(p.file.Accounts)) {
		account := p.file.Accounts[name]
		for _, h := range slices.Sorted(maps.Keys(account.Users)) {
			warn(account.Users[h], grantHolder{name, "user", string(h)})
		}
		for _, group := range slices.Sorted(maps.Keys(account.Groups)) {
			warn(account.Groups[group], grantHolder{name, "group", group})
		}
	}
	for _, invite := range p.file.Invites {
		for _, name := range slices.Sorted(maps.Keys(invite.Accounts)) {
			warn(invite.Accounts[name], grantHolder{name, "invite for", invite.Handles})
		}
	}
}

// grantHolder is a user, group or reusable invite in one account.
type grantHolder struct {
	account    bus.AppAccount
	kind, name string
}

func (s State) presentRights() map[grantHolder]bus.AccountRights {
	present := map[grantHolder]bus.AccountRights{}
	add := func(kind, name string, granted ...bus.AccountAccess) {
		for _, a := range granted {
			present[grantHolder{a.Account, kind, name}] = a.AccountRights
		}
	}
	for _, g := range s.Grants {
		add("user", string(g.Handle), g.AccountAccess)
	}
	for _, g := range s.SSO.Groups {
		add("group", g.Group, g.Accounts...)
	}
	for _, i := range s.Invites {
		if i.Reusable != nil && i.Status == bus.InviteOpen {
			add("invite for", i.Reusable.Handles, i.Accounts...)
		} else if i.Handle != "" && i.Status == bus.InviteOpen {
			for _, given := range i.Accounts {
				key := grantHolder{given.Account, "user", string(i.Handle)}
				present[key] = given.For(i.Handle)
			}
		}
	}
	return present
}
