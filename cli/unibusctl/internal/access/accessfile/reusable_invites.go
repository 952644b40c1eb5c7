package accessfile

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"unibus.internal/bus"
)

// Invite is one reusable invite's entry in an access file. An entry has no name: it matches the invite that gives the same access.
// The invite's current token and that token's expiry are not part of the configuration.
type Invite struct {
	Handles      string `yaml:"handles" json:"handles"`
	Uses         int    `yaml:"uses" json:"uses"`
	ReclaimAfter string `yaml:"reclaim_after,omitempty" json:"reclaim_after,omitempty"`
	ExpireAbsent string `yaml:"expire_absent,omitempty" json:"expire_absent,omitempty"`

	// Expires and ExpiresAfter limit the access of its hosts, as for a User.
	Expires      string `yaml:"expires,omitempty" json:"expires,omitempty"`
	ExpiresAfter string `yaml:"expires_after,omitempty" json:"expires_after,omitempty"`

	Rooms          map[bus.RoomID]Member    `yaml:"rooms,omitempty" json:"rooms,omitempty"`
	Accounts       map[bus.AppAccount]Grant `yaml:"accounts,omitempty" json:"accounts,omitempty"`
	DefaultAccount bus.AppAccount           `yaml:"default_account,omitempty" json:"default_account,omitempty"`

	// TokenLasts is how long a token that apply makes is valid.
	TokenLasts string `yaml:"token_lasts,omitempty" json:"token_lasts,omitempty"`
}

// Request validates the entry, and returns the request that creates the reusable invite.
func (invite Invite) Request() (req bus.NewInvite, err error) {
	if invite.Handles == "" || invite.Uses == 0 {
		return req, errors.New("the entry needs `handles` (a username pattern such as web-*) and `uses` (the number of hosts)")
	}

	// ReclaimAfter is how long a host must be absent before a new key may take its username, and ExpireAbsent is how
	// long before an absent host expires.
	req = bus.NewInvite{Role: bus.Member, Reusable: &bus.InviteReuse{MaxUses: invite.Uses, Handles: invite.Handles}, DefaultAccount: invite.DefaultAccount}
	if req.Reusable.ReclaimAfter, err = parseAbsence(invite.ReclaimAfter); err != nil {
		return req, fmt.Errorf("reclaim_after: %w", err)
	}
	if req.Reusable.ExpireAbsent, err = parseAbsence(invite.ExpireAbsent); err != nil {
		return req, fmt.Errorf("expire_absent: %w", err)
	}

	// The hosts' access can end at a fixed time (Until), or some time after each host joins (Access). TTL limits how
	// long the invite's token is valid.
	if req.Until, err = ParseExpiry(invite.Expires); err != nil {
		return req, fmt.Errorf("invalid `expires`, which sets when the hosts lose access (use `token_lasts` for how long they have to join): %w", err)
	}
	if req.Access, err = ParseExpiresAfter(User{Expires: invite.Expires, ExpiresAfter: invite.ExpiresAfter}); err != nil {
		return req, err
	}
	if invite.TokenLasts != "" {
		if req.TTL, err = bus.ParseSeconds(invite.TokenLasts); err != nil {
			return req, fmt.Errorf("token_lasts: %w", err)
		}
	}

	if req.Rooms, err = invite.rooms(); err != nil {
		return req, err
	}
	if req.Accounts, err = invite.accounts(); err != nil {
		return req, err
	}
	return req, req.Validate()
}

func parseAbsence(s string) (seconds int64, err error) {
	if s == "" || s == "never" {
		return 0, nil
	}
	return parseSeconds(s)
}

// rooms parses the rooms that the invite grants, sorted by ID. It rejects an entry that sets more than a role and
// topics, such as an expiry.
func (invite Invite) rooms() (rooms []bus.InvitedRoom, err error) {
	for _, id := range slices.Sorted(maps.Keys(invite.Rooms)) {
		m, err := ParseMembership(invite.Rooms[id])
		if err != nil {
			return nil, fmt.Errorf("room %.64s: %w", id, err)
		}
		if m.Until != nil || m.PermanentRole() == "" { // the role is temporary, or isn't a direct membership
			return nil, fmt.Errorf("room %.64s: an invite's room entry can set only a role and topics; to limit how long hosts have "+
				"access, set expires or expires_after on the invite", id)
		}
		rooms = append(rooms, bus.InvitedRoom{Room: id, Role: m.Role, Topics: m.Topics})
	}
	return rooms, nil
}

// accounts parses the account grants that the invite gives, sorted by account.
func (invite Invite) accounts() (accounts []bus.AccountAccess, err error) {
	for _, name := range slices.Sorted(maps.Keys(invite.Accounts)) {
		permissions, err := invite.Accounts[name].sharedPermissions("an invite's grant")
		if err != nil {
			return nil, fmt.Errorf("account %.64s: %w", name, err)
		}
		accounts = append(accounts, bus.AccountAccess{Account: name, AccountRights: permissions})
	}
	return accounts, nil
}
