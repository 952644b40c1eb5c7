package bus

// UserKind says what a user is, and so what they may do whatever their roles are. It is derived from the user's record, and
// never stored. The zero value is a person with a key of their own.
type UserKind struct {
	origin    userOrigin
	isMachine bool
}

// userOrigin is how a user got their access.
type userOrigin int

const (
	originKey  userOrigin = iota // a key that an admin or an invite has registered
	originSSO                    // a key whose access an identity provider renews
	originHost                   // a key that a reusable invite has enrolled
	originHook                   // a secret that posts to one room, or reads it
	originHome                   // a user who is confined to one application account, and managed by its owners
)

// userAbilities lists what users of one origin can do, and what can be done to them. See the May methods of UserKind.
type userAbilities struct {
	connect     bool
	joinRooms   bool
	changeable  bool
	reclaimable bool
	prunable    bool
}

// abilities returns what users of this kind can do, and what can be done to them, which depends on how they got their
// access. Hooks (webhook secrets) and unknown origins have no abilities.
//
// A changeable user can be renamed, suspended or given a new key. A prunable user may be suspended by an access file
// that omits them. A reclaimable user may expire or lose their username while absent, if their invite says so.
func (k UserKind) abilities() userAbilities {
	switch k.origin {
	case originKey: // an ordinary user with their own key
		return userAbilities{connect: true, joinRooms: true, changeable: true, prunable: true}
	case originSSO:
		return userAbilities{connect: true, joinRooms: true, changeable: true}
	case originHost: // enrolled with a reusable invite
		return userAbilities{connect: true, joinRooms: true, changeable: true, reclaimable: true}
	case originHome:
		return userAbilities{connect: true, changeable: true}
	}
	return userAbilities{}
}

// UserTraits is the part of a user's record on which their kind depends.
type UserTraits struct {
	IsHook, HasHome, UsesSSO, IsEnrolled, IsMachine bool

	Role Role
}

// Kind derives a user's kind from their traits. No other code makes this decision. If no case applies, the origin keeps
// its zero value, originKey: an ordinary user with their own key.
func (t UserTraits) Kind() UserKind {
	k := UserKind{isMachine: t.IsMachine}
	switch {
	case t.IsHook:
		return UserKind{origin: originHook}
	case t.HasHome:
		k.origin = originHome
	case t.UsesSSO:
		k.origin = originSSO
	case t.IsEnrolled && t.Role == Member:
		// A user who enrolled with a reusable invite counts as a host, whose username can be reclaimed by enrolling
		// again. That ends once they become an admin or use single sign-on. Otherwise anyone with the invite's token
		// could take over that access.
		k.origin = originHost
	}
	return k
}

// Kind returns the user's kind. Only admins and the user see whether they use single sign-on.
func (u UserInfo) Kind() UserKind {
	return UserTraits{
		IsHook: u.Hook != "", HasHome: u.Home != "", UsesSSO: u.Account != nil, IsEnrolled: u.Invite != "", IsMachine: u.Machine, Role: u.Role,
	}.Kind()
}

// Kind returns the member's kind as far as a room shows it: a person, a machine or a hook. It does not show hosts and users of
// single sign-on as such.
func (m MemberInfo) Kind() UserKind {
	return UserTraits{IsHook: m.Hook != "", IsMachine: m.Machine}.Kind()
}

// IsHook reports whether the user is a webhook or a read token.
func (k UserKind) IsHook() bool { return k.origin == originHook }

// IsHost reports whether a reusable invite has enrolled the user, who has since neither become an admin nor signed in.
func (k UserKind) IsHost() bool { return k.origin == originHost }

// HasHome reports whether the user is confined to one application account, whose owners manage them.
func (k UserKind) HasHome() bool { return k.origin == originHome }

// UsesSSO reports whether an identity provider renews the user's access.
func (k UserKind) UsesSSO() bool { return k.origin == originSSO }

// IsMachine reports whether the user is marked as a host or application. Hooks are never machines.
func (k UserKind) IsMachine() bool { return k.isMachine }

// MayConnect reports whether the user's key may connect to NATS and sign API requests.
func (k UserKind) MayConnect() bool { return k.abilities().connect }

// MayJoinRooms reports whether the user can have memberships.
func (k UserKind) MayJoinRooms() bool { return k.abilities().joinRooms }

// MayBeChanged reports whether the commands for users apply, such as to rename, suspend or rotate.
func (k UserKind) MayBeChanged() bool { return k.abilities().changeable }

// MayBeReclaimed reports whether the user's invite, if it says so, lets them expire or lose their handle when they are absent.
func (k UserKind) MayBeReclaimed() bool { return k.abilities().reclaimable }

// MayBePruned reports whether an access file that omits the user may suspend them. An identity provider, a reusable invite,
// a room or an account's owners manage all other users.
func (k UserKind) MayBePruned() bool { return k.abilities().prunable }

// MayBePaged reports whether the user is a person, whom a pager can reach.
func (k UserKind) MayBePaged() bool { return k.MayConnect() && !k.isMachine }

// MustRespond reports whether a request to all machines of a room expects a response from the user.
func (k UserKind) MustRespond() bool { return k.MayConnect() && k.isMachine }
