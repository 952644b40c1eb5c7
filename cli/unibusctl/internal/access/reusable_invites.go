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

// request returns the invite that the entry describes.
func (invite Invite) request() (i bus.NewInvite, err error) {
	if invite.Handles == "" || invite.Uses == 0 {
		return i, errors.New("the entry needs `handles` (a username pattern such as web-*) and `uses` (the number of hosts)")
	}
	i = bus.NewInvite{Role: bus.Member, Reusable: &bus.InviteReuse{MaxUses: invite.Uses, Handles: invite.Handles}, DefaultAccount: invite.DefaultAccount}
	if i.Reusable.ReclaimAfter, err = parseAbsence(invite.ReclaimAfter); err != nil {
		return i, fmt.Errorf("reclaim_after: %w", err)
	}
	if i.Reusable.ExpireAbsent, err = parseAbsence(invite.ExpireAbsent); err != nil {
		return i, fmt.Errorf("expire_absent: %w", err)
	}
	if i.Until, err = parseExpiry(invite.Expires); err != nil {
		return i, fmt.Errorf("invalid `expires`, which sets when the hosts lose access (use `token_lasts` for how long they have to join): %w", err)
	}
	if i.Access, err = accessAfterJoin(User{Expires: invite.Expires, ExpiresAfter: invite.ExpiresAfter}); err != nil {
		return i, err
	}
	if invite.TokenLasts != "" {
		if i.TTL, err = bus.ParseSeconds(invite.TokenLasts); err != nil {
			return i, fmt.Errorf("token_lasts: %w", err)
		}
	}
	if i.Rooms, err = invite.rooms(); err != nil {
		return i, err
	}
	if i.Accounts, err = invite.accounts(); err != nil {
		return i, err
	}
	return i, i.Validate()
}

func parseAbsence(s string) (seconds int64, err error) {
	if s == "" || s == "never" {
		return 0, nil
	}
	return parseSeconds(s)
}

func (invite Invite) rooms() (rooms []bus.InvitedRoom, err error) {
	for _, id := range slices.Sorted(maps.Keys(invite.Rooms)) {
		m, err := parseMembership(invite.Rooms[id])
		if err == nil && (m.until != nil || m.permanentRole() == "") {
			err = errors.New("an invite's room entry can set only a role and topics; to limit how long hosts have access, set expires or " +
				"expires_after on the invite")
		}
		if err != nil {
			return nil, fmt.Errorf("room %.64s: %w", id, err)
		}
		rooms = append(rooms, bus.InvitedRoom{Room: id, Role: m.role, Topics: m.topics})
	}
	return rooms, nil
}

func (invite Invite) accounts() (accounts []bus.AccountAccess, err error) {
	for _, name := range slices.Sorted(maps.Keys(invite.Accounts)) {
		rights, err := invite.Accounts[name].rights()
		if err == nil && (invite.Accounts[name].Expires != "" || invite.Accounts[name].Then != nil) {
			err = errors.New("an invite's grant cannot have its own expiry")
		}
		if err == nil && invite.Accounts[name].MaxConnections != nil {
			err = errors.New("an invite's grant cannot have max_connections")
		}
		if err != nil {
			return nil, fmt.Errorf("account %.64s: %w", name, err)
		}
		accounts = append(accounts, bus.AccountAccess{Account: name, AccountRights: rights})
	}
	return accounts, nil
}

// reusableInvites returns the reusable invites that could still admit a host, at least after a renewal, oldest first. It removes
// archived rooms from each invite, because no file may name such a room.
func (s State) reusableInvites() (all []bus.InviteInfo) {
	isArchived := func(given bus.InvitedRoom) bool {
		return slices.ContainsFunc(s.Rooms, func(r bus.RoomDetail) bool { return r.Room == given.Room && r.Status != bus.RoomActive })
	}
	for _, i := range s.Invites {
		if hasEnded := i.Until != nil && !i.Until.After(s.Now); i.Reusable == nil || hasEnded {
			continue
		}
		hadRooms := len(i.Rooms) > 0
		i.Rooms = slices.DeleteFunc(slices.Clone(i.Rooms), isArchived)
		if hadRooms && len(i.Rooms)+len(i.Accounts) == 0 {
			continue
		}
		slices.SortFunc(i.Rooms, func(a, b bus.InvitedRoom) int { return cmp.Compare(a.Room, b.Room) })
		i.Accounts = sortedAccounts(i.Accounts)
		all = append(all, i)
	}
	slices.SortStableFunc(all, func(a, b bus.InviteInfo) int { return a.CreatedAt.Compare(b.CreatedAt) })
	return all
}

// givesSame reports whether have, one of reusableInvites, gives its hosts what want would. The number of uses may differ.
func givesSame(have bus.InviteInfo, want bus.NewInvite) bool {
	reuse := *want.Reusable
	reuse.MaxUses = have.Reusable.MaxUses
	isSameRoom := func(a, b bus.InvitedRoom) bool {
		return a.Room == b.Room && a.Role == b.Role && a.Topics.Includes(b.Topics) && b.Topics.Includes(a.Topics)
	}
	isSameAccount := func(a, b bus.AccountAccess) bool {
		return a.Account == b.Account && a.Includes(b.AccountRights) && b.Includes(a.AccountRights)
	}
	hasSameEnd := have.Access == int64(want.Access/time.Second) && !endsBefore(have.Until, want.Until) && !endsBefore(want.Until, have.Until)
	return *have.Reusable == reuse && hasSameEnd && have.DefaultAccount == want.DefaultAccount &&
		slices.EqualFunc(have.Rooms, want.Rooms, isSameRoom) && slices.EqualFunc(have.Accounts, want.Accounts, isSameAccount)
}

// exportInvites returns the entries of the reusable invites that are not withdrawn. Their order depends on nothing but their
// content, so that the exports of two clusters can be compared.
func (s State) exportInvites() (entries []Invite) {
	for _, i := range s.reusableInvites() {
		if i.Status == bus.InviteOpen {
			entries = append(entries, exportInvite(i))
		}
	}
	text := func(e Invite) string {
		b, _ := File{Invites: []Invite{e}}.Bytes() // the export as a whole reports an error
		return string(b)
	}
	slices.SortFunc(entries, func(a, b Invite) int {
		if a.Handles != b.Handles {
			return strings.Compare(a.Handles, b.Handles)
		}
		return strings.Compare(text(a), text(b))
	})
	return entries
}

func exportInvite(i bus.InviteInfo) Invite {
	optional := func(seconds int64) string {
		if seconds == 0 {
			return ""
		}
		return formatSeconds(seconds)
	}
	e := Invite{
		Handles: i.Reusable.Handles, Uses: i.Reusable.MaxUses, DefaultAccount: i.DefaultAccount,
		ReclaimAfter: optional(i.Reusable.ReclaimAfter), ExpireAbsent: optional(i.Reusable.ExpireAbsent),
		Expires: formatOptionalTime(i.Until), ExpiresAfter: optional(i.Access),
		Rooms: map[bus.RoomID]Member{}, Accounts: map[bus.AppAccount]Grant{},
	}
	for _, r := range i.Rooms {
		e.Rooms[r.Room] = Member(membership{role: r.Role, topics: r.Topics}.String())
	}
	for _, a := range i.Accounts {
		e.Accounts[a.Account] = exportGrant(a.AccountRights, "")
	}
	return e
}
