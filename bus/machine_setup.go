package bus

import "time"

// MachineSetup describes the changes that give a machine user a key and its access. They are separate requests, and the
// first cannot be undone, so a client has them all checked beforehand.
type MachineSetup struct {
	Handle  Handle `json:"handle"`
	Replace bool   `json:"replace,omitempty" doc:"the machine exists, and gets a new key"`
	Role    Role   `json:"role,omitempty" doc:"if absent, unchanged, and member for a new machine"`

	Expires   bool       `json:"expires,omitempty" doc:"its expiry becomes expires_at"`
	ExpiresAt *time.Time `json:"expires_at,omitempty" doc:"if absent, never"`

	Rooms []MachineRoom `json:"rooms,omitempty"`

	Accounts []AppAccount   `json:"app_accounts,omitempty"`
	Rights   *AccountRights `json:"rights,omitempty" doc:"for each of the accounts, as in a grant"`
	Amend    bool           `json:"amend,omitempty" doc:"as in a grant"`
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
