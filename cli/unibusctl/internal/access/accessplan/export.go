package accessplan

import (
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
)

// exportUserGrant returns the access file entry for a user's grant, including its connection limit and the grant that
// takes over when it expires.
func exportUserGrant(g bus.GrantInfo) accessfile.Grant {
	optionalLimit := func(l bus.ConnectionLimit) *int {
		if l == 0 {
			return nil
		}
		return new(int(l))
	}

	entry := accessfile.GrantOf(g.AccountRights, accessfile.FormatOptionalTime(g.ExpiresAt))
	entry.MaxConnections = optionalLimit(g.MaxConnections)

	if next := ownNextGrant(g); next != nil {
		then := accessfile.GrantOf(next.AccountRights, accessfile.FormatOptionalTime(next.ExpiresAt))
		entry.Then = &accessfile.LaterGrant{
			Access: then.Access, Publish: then.Publish, Subscribe: then.Subscribe, Presets: then.Presets, Responses: then.Responses,
			PrivateInbox: then.PrivateInbox, Expires: then.Expires, MaxConnections: optionalLimit(next.MaxConnections),
		}
	}
	return entry
}

// exportAccounts adds to f the account grants of the users in f, and those of all single sign-on groups. It omits
// delegated grants. If there are no grants, f keeps its version.
func exportAccounts(f *accessfile.File, s State) {
	for _, g := range s.Grants {
		if _, isInFile := f.Users[g.Handle]; isInFile && !g.Delegated {
			f.EnsureAccount(g.Account).Users[g.Handle] = exportUserGrant(g)
		}
	}
	for _, group := range s.SSO.Groups {
		for _, granted := range group.Accounts {
			f.EnsureAccount(granted.Account).Groups[group.Group] = accessfile.GrantOf(granted.AccountRights, "")
		}
	}

	if f.MentionsAccounts() {
		f.Version = accessfile.Version3
	}
}

// UnstatedGrants returns a warning for each part of a user's grant that the exported file f can't express.
func (s State) UnstatedGrants(f accessfile.File) (warnings []string) {
	for _, g := range s.Grants {
		if _, isInFile := f.Accounts[g.Account].Users[g.Handle]; !isInFile {
			continue
		}

		// A grant may be followed by another when it expires (Afterwards). A file entry can describe the current grant
		// and the next one, but not a third.
		exportedPermissions := []bus.AccountRights{g.AccountRights}
		next := ownNextGrant(g)
		if next != nil {
			exportedPermissions = append(exportedPermissions, next.AccountRights)
		}
		if next != nil && next.Afterwards != nil {
			warnings = append(warnings, fmt.Sprintf("the exported file cannot state what %s has in account %s from %s on. If you apply the file, the "+
				"user loses these scheduled permissions: %s",
				g.Handle, g.Account, accessfile.FormatOptionalTime(next.ExpiresAt), next.Afterwards))
		}

		// An entry can't set the prefix of a private inbox, which differs from the default if the user was renamed. For
		// returns the permissions with the default prefix for that username.
		if i := slices.IndexFunc(exportedPermissions, func(r bus.AccountRights) bool { return r.Inbox != r.For(g.Handle).Inbox }); i >= 0 {
			warnings = append(warnings, fmt.Sprintf("the exported file cannot state the inbox %s of %s in account %s. The user's existing grant "+
				"keeps that inbox prefix, but a new grant would get %s",
				exportedPermissions[i].Inbox, g.Handle, g.Account, exportedPermissions[i].For(g.Handle).Inbox))
		}
	}
	return warnings
}

// exportMembership formats a room member's role for an access file. Applying the result later or on another cluster
// must not turn an invitation or a temporary admission into a lasting membership.
func exportMembership(m bus.MemberInfo) string {
	entry := accessfile.MembershipOf(m)
	switch {
	case m.Status == bus.Invited:
		entry.Invited = true
	case m.Through != "" && m.Afterwards != "":
		// The user holds m.Role only while they are a member of the other room m.Through. Export just m.Afterwards, the
		// role that they keep in any case.
		entry = accessfile.Membership{Role: m.Afterwards, Topics: m.Topics}
	case m.Through != "":
		// The user has no role apart from that. Export the form "ROLE through ROOM", which grants nothing when applied.
		entry = accessfile.Membership{Role: m.Role, Through: m.Through, Topics: m.Topics}
	}
	return entry.String()
}

// Export returns the access file that describes a state. Applying it to the same state changes nothing.
func Export(s State) accessfile.File {
	if s.Account != "" {
		return exportAccountFile(s)
	}

	f := accessfile.File{Version: accessfile.Version2, SSO: exportSSO(s), Users: map[bus.Handle]accessfile.User{}, Rooms: map[bus.RoomID]accessfile.Room{}}
	f.Invites = s.exportInvites()
	exportUsers(&f, s)
	exportRooms(&f, s)
	exportHooks(&f, s)
	exportInvitedUsers(&f, s)
	exportAccounts(&f, s)
	exportIssuers(&f, s)
	exportWorkloadLogins(&f, s)

	// Version 2 is the default. Some features need version 3; exportAccounts has raised it for accounts.
	if f.MentionsQueuesOrInvites() || f.MentionsWorkloads() || f.MentionsAuditors() {
		f.Version = accessfile.Version3
	}
	return f
}

// exportUsers adds the users to f. It leaves out revoked users, and those that something other than the file manages:
// services, single sign-on users, home users, and hosts that have only what their invite gave them.
func exportUsers(f *accessfile.File, s State) {
	omittedHosts := s.hostsToOmit()
	for _, u := range s.Users {
		if u.Status == bus.Revoked || isReservedForService(u.Handle) || u.Kind().UsesSSO() || u.Kind().HasHome() || omittedHosts[u.SignPub] {
			continue
		}

		entry := accessfile.User{
			Key: u.SignPub.NKey(), Role: accessfile.OmitDefault(u.Role, bus.Member),
			Status: accessfile.OmitDefault(u.Status, bus.Active), Expires: accessfile.FormatOptionalTime(u.ExpiresAt), DefaultAccount: u.DefaultAccount,
		}
		if !hasDefaultQuota(u) {
			entry.Budget = &u.Budget
		}
		if u.Machine {
			entry.Machine = &u.Machine
		}
		if u.KeyDisabled {
			entry.KeyDisabled = &u.KeyDisabled
		}
		f.Users[u.Handle] = entry
	}
}

// exportRooms adds the active rooms to f, except the test room of "unibusctl doctor". It includes only the members who
// are users in f.
func exportRooms(f *accessfile.File, s State) {
	for _, r := range s.Rooms {
		if r.Status != bus.RoomActive || s.isSelfTestRoom(r) {
			continue
		}

		entry := s.exportRoom(r.RoomInfo)
		for _, m := range r.Members {
			if _, isInFile := f.Users[m.Handle]; isInFile && m.UserStatus != bus.Revoked {
				entry.Members[m.Handle] = accessfile.Member(exportMembership(m))
			}
		}
		f.Rooms[r.Room] = entry
	}
}

// exportHooks adds the webhooks of f's rooms to f.
func exportHooks(f *accessfile.File, s State) {
	for _, hook := range s.Hooks {
		room, exists := f.Rooms[hook.Room]
		if !exists {
			continue
		}
		if room.Hooks == nil {
			room.Hooks = map[bus.HookName]accessfile.Hook{}
		}

		entry := accessfile.Hook{
			Topic: accessfile.OmitDefault(hook.Topic, string(hook.Name)), Template: accessfile.Text(hook.Template), Reads: hook.Reads,
			Expires: accessfile.FormatOptionalTime(hook.ExpiresAt),
		}
		if hook.Signed {
			entry.Signed = new(true)
		}
		if hook.ExpectSeconds > 0 {
			entry.Expect = accessfile.FormatSeconds(hook.ExpectSeconds)
		}

		room.Hooks[hook.Name] = entry
		f.Rooms[hook.Room] = room
	}
}

// exportInvitedUsers adds to f each user who hasn't joined yet but has a usable invite. The user gets an entry without
// a key, and is listed in the rooms and accounts that the invite grants.
func exportInvitedUsers(f *accessfile.File, s State) {
	for _, invite := range s.Invites {
		_, isInFile := f.Users[invite.Handle]
		if invite.Handle == "" || invite.Home != "" || isInFile || !s.isUsable(invite) {
			continue
		}

		entry := accessfile.User{Role: accessfile.OmitDefault(invite.Role, bus.Member), Expires: accessfile.FormatOptionalTime(invite.Until), DefaultAccount: invite.DefaultAccount}

		// The invite may limit the user's access to a number of seconds after they register.
		if invite.Access != 0 {
			entry.ExpiresAfter = accessfile.FormatSeconds(invite.Access)
		}
		f.Users[invite.Handle] = entry

		for _, granted := range invite.Accounts {
			f.EnsureAccount(granted.Account).Users[invite.Handle] = accessfile.GrantOf(granted.AccountRights, "")
		}
		for _, r := range invite.Rooms {
			if room, exists := f.Rooms[r.Room]; exists {
				room.Members[invite.Handle] = accessfile.Member(accessfile.Membership{Role: r.Role, Topics: r.Topics}.String())
			}
		}
	}
}

func exportIssuers(f *accessfile.File, s State) {
	for _, i := range s.Issuers {
		settings := i.Settings()
		f.Issuers = accessfile.Union(f.Issuers, map[bus.IssuerName]accessfile.Issuer{i.Name: {URL: settings.URL, CA: accessfile.Text(settings.CA), Keys: accessfile.Text(settings.Keys)}})
	}
}

// exportWorkloadLogins adds the active workload logins of the users in f.
func exportWorkloadLogins(f *accessfile.File, s State) {
	for _, w := range s.Workloads {
		u, isInFile := f.Users[w.Handle]
		if !isInFile || w.Ended != "" {
			continue
		}

		entry := accessfile.WorkloadLogin{Issuer: w.Issuer, Account: w.Account, Claims: map[string]string{}}
		for _, c := range w.RequiredClaims() {
			entry.Claims[c.Name] = c.Value
		}
		if w.MaxSessionSeconds != 0 {
			entry.MaxSession = accessfile.FormatSeconds(w.MaxSessionSeconds)
		}
		u.WorkloadLogins = accessfile.Union(u.WorkloadLogins, map[string]accessfile.WorkloadLogin{w.Name: entry})
		f.Users[w.Handle] = u
	}
}
