package bus

import "time"

// MachineSetup describes the changes that give a machine user a key and its access. They are separate requests, and the
// first cannot be undone, so a client has them all checked beforehand.
type MachineSetup struct {
	Handle  Handle `json:"handle"`
	Replace bool   `json:"replace,omitempty" doc:"Set to true if the machine user already exists and is getting a new key."`
	Role    Role   `json:"role,omitempty" doc:"The machine user's role. If omitted, an existing user keeps their role, and a new one becomes a member."`

	Expires   bool       `json:"expires,omitempty" doc:"Set to true to change the machine user's expiry time to expires_at."`
	ExpiresAt *time.Time `json:"expires_at,omitempty" doc:"When the machine user's access expires. If omitted, it never expires."`

	Rooms []MachineRoom `json:"rooms,omitempty"`

	Accounts []AppAccount   `json:"app_accounts,omitempty"`
	Rights   *AccountRights `json:"rights,omitempty" doc:"The permissions to grant in each of the accounts in app_accounts."`
	Amend    bool           `json:"amend,omitempty" doc:"Set to true to merge rights into the existing permissions: an allow list replaces the current one, and deny patterns are added."`
}

// MachineRoom is a membership of a MachineSetup.
type MachineRoom struct {
	InvitedRoom
	ExpiresAt *time.Time `json:"expires_at,omitempty"`
}

// Grant returns the request that gives the membership.
func (r MachineRoom) Grant() MemberGrant {
	return MemberGrant{Role: r.Role, Topics: r.Topics, ExpiresAt: r.ExpiresAt}
}
