package accessfile

import (
	"cmp"

	"unibus.internal/bus"
)

// MentionsAuditors reports whether f gives the role auditor to anybody.
func (f File) MentionsAuditors() bool {
	for _, u := range f.Users {
		if u.Role == bus.Auditor {
			return true
		}
	}
	return f.SSO != nil && len(f.SSO.Auditors) > 0
}

// RoleOf returns the role that entry gives a user whose present role is have. In a file older than Version3, an entry
// without a role leaves an auditor unchanged, because older releases export auditors without a role.
func (f File) RoleOf(entry User, have bus.Role) bus.Role {
	if entry.Role == "" && have == bus.Auditor && f.Version < Version3 {
		return have
	}
	return cmp.Or(entry.Role, bus.Member)
}
