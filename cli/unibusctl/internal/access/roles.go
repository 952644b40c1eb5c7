package access

import (
	"cmp"
	"fmt"

	"unibus.internal/bus"
)

// mentionsAuditors reports whether f gives the role auditor to anybody.
func (f File) mentionsAuditors() bool {
	for _, u := range f.Users {
		if u.Role == bus.Auditor {
			return true
		}
	}
	return f.SSO != nil && len(f.SSO.Auditors) > 0
}

// roleOf returns the role that entry gives a user whose present role is have. In a file older than fileVersion3, an entry
// without a role leaves an auditor unchanged, because older releases export auditors without a role.
func (f File) roleOf(entry User, have bus.Role) bus.Role {
	if entry.Role == "" && have == bus.Auditor && f.Version < fileVersion3 {
		return have
	}
	return cmp.Or(entry.Role, bus.Member)
}

// wantedRole is like File.roleOf, and also adds a note if a user stays an auditor although the file doesn't say so.
func (p *planner) wantedRole(username bus.Handle, entry User, have bus.Role) bus.Role {
	role := p.file.roleOf(entry, have)
	if role == bus.Auditor && entry.Role == "" {
		p.addNote("%s is an auditor, and stays so unless the file says role: member, or version: %d", username, fileVersion3)
	}
	return role
}

// ownRole returns the role in the user's own record, ignoring a role that a single sign-on group gives them.
func ownRole(u bus.UserInfo) bus.Role {
	if u.RoleGroup != "" {
		return bus.Member
	}
	return u.Role
}

// describeRoleChange returns the description of the step that gives a user a role.
func describeRoleChange(username bus.Handle, role bus.Role) string {
	switch role {
	case bus.Auditor:
		return fmt.Sprintf("make %s an auditor", username)
	case bus.Admin:
		return fmt.Sprintf("make %s an admin", username)
	default:
		return fmt.Sprintf("make %s a %s", username, role)
	}
}
