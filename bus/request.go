package bus

import "time"

// This file defines the requests about users, rooms, invites, connections and the audit log. The API, the SDK and the
// store share these types. A request names a user by handle, hex key or nkey. An empty field of a query selects
// everything.

// UserQuery selects a page of users, sorted by key.
type UserQuery struct {
	Status Status
	Role   Role
	Prefix string // the start of the username
	Invite string // the ID of the reusable invite with which the user joined
	After  string // cursor: the next value of the previous page
	Limit  int    // largest number of entries in the page, at most 500; 0 means 100

	SimilarTo string // selects the usernames that are one typo away from this name
}

// UserPatch contains changes of a user. A nil field changes nothing.
type UserPatch struct {
	Handle    *Handle    `json:"-"`
	Role      *Role      `json:"role,omitempty" doc:"The user's new role in the cluster."`
	Expires   bool       `json:"set_expiry,omitempty" doc:"Set to true to replace the expiry with expires_at."`                      // set the expiry to ExpiresAt
	ExpiresAt *time.Time `json:"expires_at,omitempty" doc:"With set_expiry, when the user's access expires. Omit it for no expiry."` // nil if the access never expires
	Budget    *int       `json:"budget,omitempty" doc:"The user's quota, as a multiple of the default limits for a member."`         // quota, as a multiple of the default member limits
	Machine   *bool      `json:"machine,omitempty" doc:"Whether the user is a machine user (a host or application)."`                // see User.Machine
	NoAccount bool       `json:"-"`                                                                                                  // unlink the single sign-on account, so that it no longer controls access
	Revision  uint64     `json:"-"`                                                                                                  // revision of the record that the caller has read: Conflict if it has changed since; 0 accepts any

	NoDefaultAccount bool `json:"no_default_app_account,omitempty" doc:"Set to true to clear the user's default account."` // clears the user's default account: see User.DefaultAccount

	// DisableKey permanently disables the key of a machine: see User.KeyDisabled. It closes the connections that use the key, and
	// ends the login tokens that were created with it.
	DisableKey bool `json:"disable_key,omitempty" doc:"Set to true to permanently disable a machine user's key."`

	// Home hands a machine user with a disabled key over to an account's owners. NoHome releases a user from their home, and
	// needs the user to be named by their public key.
	Home   AppAccount `json:"home,omitempty" doc:"Confines a machine user with a disabled key to this application account, and lets its owners manage the user's tokens and workload logins."`
	NoHome bool       `json:"no_home,omitempty" doc:"Set to true to release the user from their home account. The request must name the user by their public key."`
}

// Validate checks the patch's quota multiplier (Budget) and expiry.
//
// The expiry takes two fields: the flag Expires says that the patch changes it, and ExpiresAt is the new value, or nil
// for never. A new expiry must be after now. ExpiresAt must be before the year 10000 even if the flag isn't set.
func (p UserPatch) Validate(now time.Time) error {
	switch {
	case p.Budget != nil && (*p.Budget < 1 || *p.Budget > MaxQuotaMultiplier):
		return E(Invalid, "the quota multiplier must be 1 to %d", MaxQuotaMultiplier)
	case p.Home != "" && p.NoHome:
		return E(Invalid, "can't both set and remove the user's home account")
	case p.ExpiresAt == nil: // there is no time to check
		return nil
	case p.Expires && !p.ExpiresAt.After(now): // the patch would set an expiry in the past
		return E(Invalid, "check that an expiry is in the future: %s has already passed", p.ExpiresAt.UTC().Format(time.RFC3339)).
			WithHint("unibusctl user suspend takes access away now")
	case p.ExpiresAt.UTC().Year() > 9999: // JSON can't represent such a time
		return E(Invalid, "the expiry must be before the year 10000").WithHint("for access that never expires, leave out the expiry")
	}
	return nil
}

// RoomQuery selects a page of rooms, sorted by id. With All it selects every room,
// which only admins may do. Otherwise it selects the rooms of the caller.
type RoomQuery struct {
	All   bool
	After string // cursor: the next value of the previous page
	Limit int    // largest number of entries in the page, at most 500; 0 means 100
}

// NewRoom is the request to create a room.
type NewRoom struct {
	Room  RoomID
	Owner string // a user; empty for the caller
	RoomOptions
}

// RoomOptions are the properties of a new room. Encrypted never changes later.
type RoomOptions struct {
	Durable     bool
	Encrypted   bool
	Description string
	Retention   Retention // for a durable room

	// OpenQueues lets every member join any NATS queue group, and so take messages away from the room's workers. By
	// default, a new room has [Room.RestrictQueues].
	OpenQueues bool

	// Begun indicates that the durable room's stream already exists. Only the services and unibusctl --direct set it; the
	// API does not accept it.
	Begun bool
}

// Validate checks the description and the retention, and that the options can be combined. Only a durable room can have
// retention settings, and state rooms and job rooms can't be encrypted.
func (o RoomOptions) Validate() error {
	if _, err := ParseDescription(o.Description); err != nil {
		return err
	}
	if err := o.Retention.Validate(); err != nil {
		return err
	}

	if !o.Durable && o.Retention != (Retention{}) {
		return errNotDurable
	}
	if o.Encrypted && o.Retention.State {
		return E(Invalid,
			"a state room cannot be encrypted, because members couldn't tell whether a message was replaced or withheld by the servers")
	}
	if o.Encrypted && o.Retention.Jobs {
		return errEncryptedJobRoom
	}
	return nil
}

var errNotDurable = E(Invalid, "the room is not durable (it stores no messages), so retention settings don't apply").
	WithReason(ReasonNotDurable).WithHint("unibusctl room set ROOM --durable")

// RoomPatch contains changes of a room. A nil field changes nothing.
type RoomPatch struct {
	Description *string
	Durable     bool       // make a plain room durable; this cannot be undone
	Retention   *Retention // for a durable room; a lower limit deletes the oldest messages at once
	GrantTo     *RoomID    // access requests from members of this room are approved automatically; empty: off
	Revision    uint64     // revision of the record that the caller has read: Conflict if it has changed since; 0 accepts any

	RestrictQueues *bool // see Room.RestrictQueues; true closes the connections of the room's readers
}

// Apply returns a copy of r with the patch applied. It returns an Invalid or Conflict error if the room does not allow the
// changes.
func (p RoomPatch) Apply(r Room) (Room, error) {
	if p.Description != nil {
		description, err := ParseDescription(*p.Description)
		if err != nil {
			return r, err
		}
		r.Description = description
	}

	if p.Durable && r.Encrypted && !r.Durable {
		return r, E(Conflict, "room %s is encrypted, and cannot be made durable", r.ID).
			WithHint("move its members to a new room: unibusctl room move %s NEW", r.ID)
	}

	// A room that isn't durable yet has stored nothing, so it may start with any size. Set the size first, so that
	// withRetention doesn't reject it as shrinking.
	if !r.Durable && p.Retention != nil {
		r.Retention.MaxBytes = p.Retention.MaxBytes
	}
	r.Durable = r.Durable || p.Durable

	if p.Retention != nil {
		if err := p.Retention.Validate(); err != nil {
			return r, err
		}
		if !r.Durable {
			return r, errNotDurable
		}
		var err error
		if r, err = r.withRetention(*p.Retention); err != nil {
			return r, err
		}
	}

	if p.GrantTo != nil {
		if r.Encrypted && *p.GrantTo != "" {
			return r, E(Invalid, "room %s is encrypted, so access can't be approved automatically: an owner must share the room key", r.ID)
		}
		r.GrantTo = *p.GrantTo
	}

	if p.RestrictQueues != nil {
		r.RestrictQueues = *p.RestrictQueues
	}
	return r, nil
}

// MemberGrant is the request to add a user to a room, or to change their role.
type MemberGrant struct {
	Role RoomRole `json:"role"`
	// ExpiresAt makes the role temporary. When it expires, the user returns to their permanent role, or leaves the
	// room. Nil means that the role is permanent.
	//
	// Without Replace, a grant fails with a Conflict error if it would make a temporary or single sign-on membership
	// permanent, or if it has an expiry and the member's permanent role is at least as high.
	ExpiresAt *time.Time `json:"expires_at,omitempty" doc:"When the role expires. Omit it for a permanent role."`
	Admission []byte     `json:"-"` // for an encrypted room: an owner's signed consent that the user gets the room's key (package seal)
	// Asked makes the grant the approval of the user's access request. The user need not accept an invitation, and gets
	// no more than they requested. If no request is pending, the grant fails with a NotFound error.
	Asked bool `json:"-"`

	// Topics limits the member to some topics. If it is nil, a present or former member keeps the limits that they last
	// had, unless AllTopics is set, and anybody else gets the whole room. To change only the topics, repeat the member's
	// Role and ExpiresAt: a membership that ends with a single sign-on group or with another room then keeps that end.
	Topics    *TopicPermissions `json:"topics,omitempty" doc:"Restricts the member to these topics."`
	AllTopics bool              `json:"all_topics,omitempty" doc:"Set to true to remove the member's topic restrictions."`

	// Replace makes the grant replace all of a member's roles in one write. At ExpiresAt, the member then gets the role
	// Afterwards, or leaves the room if that is empty. The membership no longer depends on a single sign-on group.
	// If it ends a permanent role that no group gave, no group or reusable invite adds the user again. Only nodes with
	// ReplaceMemberFeature accept these two fields.
	Replace    bool     `json:"replace,omitempty" doc:"Set to true to replace all of the member's roles."`
	Afterwards RoomRole `json:"afterwards,omitempty" doc:"With replace, the lower role that the member gets after expires_at."`
}

// Validate checks the grant's role, topics and expiry. An expiry must be after now, and no later than the year 9999.
func (g MemberGrant) Validate(now time.Time) error {
	if _, err := ParseRoomRole(string(g.Role)); err != nil {
		return err
	}

	if g.Topics != nil && g.AllTopics {
		return E(Invalid, "a membership cannot have both topic patterns and all topics")
	}
	if err := g.Topics.Validate(g.Role); err != nil {
		return err
	}

	if g.Asked && g.ExpiresAt == nil { // Asked: the grant approves an access request
		return E(Invalid, "the approval of an access request needs an expiry")
	}
	if g.Asked && g.Replace {
		return E(Invalid, "the approval of an access request cannot replace a membership")
	}
	if err := g.validateAfterwards(); err != nil {
		return err
	}

	// A membership's expiry has the same bounds as a user's, so reuse that check.
	return UserPatch{Expires: true, ExpiresAt: g.ExpiresAt}.Validate(now)
}

// validateAfterwards checks the role that follows the grant's expiry, if it has one.
func (g MemberGrant) validateAfterwards() error {
	if g.Afterwards == "" {
		return nil
	}
	if _, err := ParseRoomRole(string(g.Afterwards)); err != nil {
		return err
	}

	switch {
	case !g.Replace || g.ExpiresAt == nil:
		return E(Invalid, "afterwards can only be used together with replace and an expiry")
	case g.Afterwards.Rank() >= g.Role.Rank():
		return E(Invalid, "the role after the expiry must be lower than %s", g.Role)
	}

	// The same topics apply after the expiry, so they must be valid for that role too. For example, a reader's record
	// with publish patterns would be unreadable.
	return g.Topics.Validate(g.Afterwards)
}

// NewInvite is the request to create an invite.
type NewInvite struct {
	Role   Role
	Handle Handle        // empty if the new user chooses it
	Rooms  []InvitedRoom // the rooms that the new user joins, with the role in each
	TTL    time.Duration // lifetime of the invite in whole seconds; 0 means DefaultInviteTTL
	Access time.Duration // duration of the new user's access after registration, in whole seconds; 0: no expiry
	Until  *time.Time    // alternative to Access: the end of that access; the invite expires then, if not earlier

	Reusable *InviteReuse // nil for an invite that works once

	// Accounts are granted to each user who joins. DefaultAccount is empty or one of them: see User.DefaultAccount.
	Accounts       []AccountAccess
	DefaultAccount AppAccount

	// Home confines the new user to this account, which must be the only one in Accounts. An owner's invite always has a
	// home, even if the request omits it.
	Home AppAccount
}

// The limits of invites. DefaultInviteTTL, MinInviteTTL and MaxInviteTTL are times after which
// an unused invite expires.
const (
	DefaultInviteTTL = 24 * time.Hour
	MinInviteTTL     = time.Minute
	MaxInviteTTL     = 30 * 24 * time.Hour

	MaxInvitedRooms = 50

	maxInviteAccess = 36500 * 24 * time.Hour
)

// Validate checks the invite's lifetime, and the accounts, duration of access, rooms and topic permissions that it
// grants. Reusable invites have stricter rules.
func (i NewInvite) Validate() error {
	if i.Reusable != nil {
		if err := i.validateReusable(); err != nil {
			return err
		}
	} else if i.TTL != 0 && (i.TTL < MinInviteTTL || i.TTL > MaxInviteTTL) {
		return E(Invalid, "an invite must be valid for 1m to 720h, not %s", i.TTL)
	}
	if err := i.validateAccounts(); err != nil {
		return err
	}
	if err := i.validateHome(); err != nil {
		return err
	}

	if i.Access != 0 && (i.Access < MinInviteTTL || i.Access > maxInviteAccess) {
		return E(Invalid, "a new user's access must last 1m to 36500d, or have no expiry")
	}
	if i.Access != 0 && i.Until != nil {
		return E(Invalid, "a new user's access cannot have both a duration and an end date")
	}

	if len(i.Rooms) > MaxInvitedRooms {
		return E(Invalid, "an invite may have at most %d rooms", MaxInvitedRooms)
	}

	patternCount := 0
	for _, r := range i.Rooms {
		if err := r.Topics.Validate(r.Role); err != nil {
			return err
		}
		if r.Topics != nil {
			patternCount += len(r.Topics.Subscribe) + len(r.Topics.Publish)
		}
	}
	if patternCount > MaxTopicPatternsPerUser {
		return E(Invalid, "an invite may have at most %d topic patterns in all its rooms", MaxTopicPatternsPerUser)
	}
	return nil
}

// NewHook is the request to create a hook.
type NewHook struct {
	Name     HookName
	Topic    string        // default topic of its messages; empty for the hook's name
	Template string        // empty means the default template of package hook
	TTL      time.Duration // lifetime of the hook in whole seconds; 0 if it never expires
	Signed   bool          // programs can sign their messages: see Hook.Signed
	Reads    bool          // create a read token, which cannot post: see Hook.Reads
	Expect   time.Duration // in whole seconds; 0 if silence raises no alert: see Hook.ExpectSeconds
}

// maxHookTTL is the longest time after which a hook may expire.
const maxHookTTL = 3660 * 24 * time.Hour

// The bounds of NewHook.Expect. The nodes look for silent hooks every ten seconds.
const minHookExpect, maxHookExpect = 10 * time.Second, 366 * 24 * time.Hour

// Validate checks the name, template, topic, expected message interval and lifetime of a new webhook. A read token
// (Reads) can't post, so it must not have any of the settings for posting.
func (h NewHook) Validate() error {
	if _, err := ParseHookName(string(h.Name)); err != nil {
		return err
	}
	if len(h.Template) > MaxHookTemplate {
		return E(Invalid, "a template may have at most %d bytes, and this one has %d", MaxHookTemplate, len(h.Template))
	}

	if h.Reads && (h.Topic != "" || h.Template != "" || h.Signed) {
		return E(Invalid, "a read token cannot have a topic, a template or a signature")
	}
	if h.Reads && h.Expect != 0 {
		return E(Invalid, "a read token can't publish, so you can't set an interval at which to expect messages from it")
	}

	if h.Expect != 0 && (h.Expect < minHookExpect || h.Expect > maxHookExpect || h.Expect%time.Second != 0) {
		return E(Invalid, "the interval at which a webhook expects messages must be 10s to 366d, in whole seconds, not %s", h.Expect)
	}
	if h.Topic != "" {
		if _, err := ParseTopic(h.Topic); err != nil {
			return err
		}
	}
	return CheckHookTTL(h.TTL)
}

// CheckHookTTL returns an error if ttl is not a valid lifetime for a webhook. 0 means that the hook never expires.
func CheckHookTTL(ttl time.Duration) error {
	if ttl < 0 || ttl > maxHookTTL || ttl%time.Second != 0 {
		return E(Invalid, "a webhook's lifetime must be 1s to 3660d, in whole seconds, not %s", ttl)
	}
	return nil
}

// HookQuery selects hooks. An empty Room selects the hooks of all rooms that the
// caller may see.
type HookQuery struct {
	Room   RoomID
	SeenBy string // select only hooks of which this user has seen a valid secret
}

// ConnectionQuery selects open connections of users.
type ConnectionQuery struct {
	User   string
	Room   RoomID // select only connections of this room's members
	Server string // name of a node

	Account AppAccount // select only connections to this application account
	// Subject selects only connections with a subscription that matches it. It may contain wildcards, and requires Account.
	Subject string
}

// AuditQuery selects a page of audit entries, oldest first.
//
// In User and Actor, a handle (user name) matches every key that the person has had. A key matches only that key.
type AuditQuery struct {
	User   string // the affected user
	Actor  string // the user who made the request, or "direct"
	Action string // one action, or with a star at the end all actions with that prefix: user.*
	Kind   AuditKind
	Result string // one of AuditResults
	Room   RoomID
	Since  time.Time
	Until  time.Time // exclusive; zero means no end
	After  string    // cursor: the next value of the previous page
	Limit  int       // largest number of entries in the page, at most 500; 0 means 100

	// Newest selects the newest entries, and pages go backwards. Each page still has its oldest entry first.
	Newest bool

	// Access queries the audit log's second stream, which has a longer retention and contains only the access changes that
	// took effect.
	Access bool

	// Account selects the entries about an application account: see AuditEntry.IsAboutAccount.
	Account AppAccount
}
