package bus

import "time"

// AccessPreview shows what a request would do to one user's access to an application account or a room. It assumes that
// the user stays in their single sign-on groups, and doesn't consider the user's own status and expiry.
type AccessPreview struct {
	Handle  Handle     `json:"handle"`
	Account AppAccount `json:"app_account,omitempty"`
	Room    RoomID     `json:"room,omitempty"`

	Before []AccessPeriod `json:"before" doc:"the user's present and future access, in order; at other times they have none"`
	After  []AccessPeriod `json:"after" doc:"the same, if the request is made"`

	Implied []ImpliedAccess `json:"implied" doc:"what the user would gain although the request does not name it"`
}

// AccessPeriod is a span of time in which a user's access to an application account or a room stays the same.
type AccessPeriod struct {
	From      *time.Time `json:"from,omitempty" doc:"if absent, now"`
	ExpiresAt *time.Time `json:"expires_at,omitempty" doc:"if absent, never"`
	ByGroup   bool       `json:"by_group,omitempty" doc:"the access ends when the user leaves their single sign-on group"`

	Rights         *AccountRights  `json:"rights,omitempty" doc:"only for an account"`
	MaxConnections ConnectionLimit `json:"max_connections,omitempty" doc:"only for an account; if absent, only the account's limit applies"`

	Role    RoomRole          `json:"role,omitempty" doc:"only for a room"`
	Topics  *TopicPermissions `json:"topics,omitempty" doc:"only for a room; if absent, all topics"`
	Through RoomID            `json:"through,omitempty" doc:"the role ends when the user leaves this other room"`
	Invited bool              `json:"invited,omitempty" doc:"the user has the role only once they accept an invitation to the room"`
}

// ImpliedAccess is something that a request gives without naming it, because a default fills in what it omits.
type ImpliedAccess struct {
	Kind ImpliedKind `json:"kind" doc:"permissions, outlasts_group, permanent or role; later releases may add more"`
	Text string      `json:"text" doc:"completes the sentence: the user will ..."`
}

// ImpliedKind classifies an [ImpliedAccess]. Later releases may add more kinds.
type ImpliedKind string

// The kinds of implied access.
const (
	ImpliedPermissions   ImpliedKind = "permissions"    // subjects of an application account
	ImpliedOutlastsGroup ImpliedKind = "outlasts_group" // the access no longer ends with a single sign-on group
	ImpliedPermanent     ImpliedKind = "permanent"      // a temporary role in a room gives way to a permanent one

	// ImpliedRole is a promotion to the default role. Every request has a role, so only a client that has filled in the
	// default can report this kind.
	ImpliedRole ImpliedKind = "role"
)
