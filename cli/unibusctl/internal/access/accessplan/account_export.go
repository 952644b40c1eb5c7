package accessplan

import (
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
)

// exportAccountFile returns the account file that describes what the owners of s.Account control. It omits the grants
// that admins control, because two files that list the same grant would undo each other's changes.
func exportAccountFile(s State) accessfile.File {
	f := accessfile.File{Version: accessfile.Version3, Users: map[bus.Handle]accessfile.User{}}
	entries := f.EnsureAccount(s.Account).Users

	for _, g := range s.Grants {
		if isManagedByOwners(g) {
			entries[g.Handle] = exportUserGrant(g)
		}

		// The owners manage a home user's workload logins even if an admin has taken the grant back.
		switch {
		case g.Home && g.Machine:
			f.Users[g.Handle] = accessfile.User{GenerateKey: true, Machine: new(true)}
		case g.Home:
			f.Users[g.Handle] = accessfile.User{}
		}
	}

	for _, invite := range s.Invites {
		if _, isTaken := f.Users[invite.Handle]; isTaken || !s.isUsable(invite) {
			continue
		}
		f.Users[invite.Handle] = accessfile.User{}
		for _, granted := range invite.Accounts {
			entries[invite.Handle] = accessfile.GrantOf(granted.AccountRights, accessfile.FormatOptionalTime(latestAccessEnd(invite)))
		}
	}

	exportWorkloadLogins(&f, s)
	return f
}

// UsersManagedByAdmins returns the users of s.Account that the export of its account file omits.
func (s State) UsersManagedByAdmins() (usernames []string) {
	for _, g := range s.Grants {
		if !isManagedByOwners(g) {
			usernames = append(usernames, string(g.Handle))
		}
	}
	slices.Sort(usernames)
	return usernames
}
