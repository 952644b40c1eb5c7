package access

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/natsperm"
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

// request validates the entry, and returns the request that creates the reusable invite.
func (invite Invite) request() (req bus.NewInvite, err error) {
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
	if req.Until, err = parseExpiry(invite.Expires); err != nil {
		return req, fmt.Errorf("invalid `expires`, which sets when the hosts lose access (use `token_lasts` for how long they have to join): %w", err)
	}
	if req.Access, err = parseExpiresAfter(User{Expires: invite.Expires, ExpiresAfter: invite.ExpiresAfter}); err != nil {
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
		m, err := parseMembership(invite.Rooms[id])
		if err != nil {
			return nil, fmt.Errorf("room %.64s: %w", id, err)
		}
		if m.until != nil || m.permanentRole() == "" { // the role is temporary, or isn't a direct membership
			return nil, fmt.Errorf("room %.64s: an invite's room entry can set only a role and topics; to limit how long hosts have "+
				"access, set expires or expires_after on the invite", id)
		}
		rooms = append(rooms, bus.InvitedRoom{Room: id, Role: m.role, Topics: m.topics})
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

// reusableInvites returns the reusable invites that can still grant access, oldest first, including those whose token
// would have to be renewed. Their rooms and accounts are sorted. It removes archived rooms from each invite, because an
// access file may not list such a room.
func (s State) reusableInvites() (invites []bus.InviteInfo) {
	isArchived := func(granted bus.InvitedRoom) bool {
		return slices.ContainsFunc(s.Rooms, func(r bus.RoomDetail) bool { return r.Room == granted.Room && r.Status != bus.RoomActive })
	}

	for _, invite := range s.Invites {
		if hasEnded := invite.Until != nil && !invite.Until.After(s.Now); invite.Reusable == nil || hasEnded { // Until is when the hosts' access ends
			continue
		}

		hadRooms := len(invite.Rooms) > 0
		invite.Rooms = slices.DeleteFunc(slices.Clone(invite.Rooms), isArchived)
		if hadRooms && len(invite.Rooms)+len(invite.Accounts) == 0 {
			continue // nothing is left to grant
		}

		slices.SortFunc(invite.Rooms, func(a, b bus.InvitedRoom) int { return cmp.Compare(a.Room, b.Room) })
		invite.Accounts = sortedAccounts(invite.Accounts)
		invites = append(invites, invite)
	}

	slices.SortStableFunc(invites, func(a, b bus.InviteInfo) int { return a.CreatedAt.Compare(b.CreatedAt) })
	return invites
}

// grantsSameAccess reports whether an existing reusable invite gives the hosts that join with it the same access as the
// requested invite (want) would. The number of uses may differ. Both must have their rooms and accounts sorted.
func grantsSameAccess(existing bus.InviteInfo, want bus.NewInvite) bool {
	// Copy MaxUses from the existing invite, so that comparing the structs ignores that field.
	reuse := *want.Reusable
	reuse.MaxUses = existing.Reusable.MaxUses

	// Two sets of permissions are equal if each includes the other.
	isSameRoom := func(a, b bus.InvitedRoom) bool {
		return a.Room == b.Room && a.Role == b.Role && a.Topics.Includes(b.Topics) && b.Topics.Includes(a.Topics)
	}
	isSameAccount := func(a, b bus.AccountAccess) bool {
		return a.Account == b.Account && natsperm.Includes(a.AccountRights, b.AccountRights) && natsperm.Includes(b.AccountRights, a.AccountRights)
	}

	// Access is the duration of a host's access after it joins, and Until is a fixed end time.
	hasSameExpiry := existing.Access == int64(want.Access/time.Second) &&
		!expiresBefore(existing.Until, want.Until) && !expiresBefore(want.Until, existing.Until)
	return *existing.Reusable == reuse && hasSameExpiry && existing.DefaultAccount == want.DefaultAccount &&
		slices.EqualFunc(existing.Rooms, want.Rooms, isSameRoom) && slices.EqualFunc(existing.Accounts, want.Accounts, isSameAccount)
}

// exportInvites returns the entries of the reusable invites that are not withdrawn. Their order depends on nothing but their
// content, so that the exports of two clusters can be compared.
func (s State) exportInvites() (entries []Invite) {
	for _, i := range s.reusableInvites() {
		if i.Status == bus.InviteOpen {
			entries = append(entries, exportInvite(i))
		}
	}

	asYAML := func(e Invite) string {
		b, _ := File{Invites: []Invite{e}}.Bytes() // the export as a whole reports an error
		return string(b)
	}
	slices.SortFunc(entries, func(a, b Invite) int {
		if a.Handles != b.Handles {
			return strings.Compare(a.Handles, b.Handles)
		}
		return strings.Compare(asYAML(a), asYAML(b))
	})
	return entries
}

// exportInvite returns the access file entry for a reusable invite.
func exportInvite(invite bus.InviteInfo) Invite {
	optionalDuration := func(seconds int64) string {
		if seconds == 0 {
			return ""
		}
		return formatSeconds(seconds)
	}

	entry := Invite{
		Handles: invite.Reusable.Handles, Uses: invite.Reusable.MaxUses, DefaultAccount: invite.DefaultAccount,
		ReclaimAfter: optionalDuration(invite.Reusable.ReclaimAfter), ExpireAbsent: optionalDuration(invite.Reusable.ExpireAbsent),
		Expires: formatOptionalTime(invite.Until), ExpiresAfter: optionalDuration(invite.Access),
		Rooms: map[bus.RoomID]Member{}, Accounts: map[bus.AppAccount]Grant{},
	}

	for _, r := range invite.Rooms {
		entry.Rooms[r.Room] = Member(membership{role: r.Role, topics: r.Topics}.String())
	}
	for _, a := range invite.Accounts {
		entry.Accounts[a.Account] = exportGrant(a.AccountRights, "")
	}
	return entry
}
