package bus

import "time"

// AccessPreview shows what a request would do to one user's access to an application account or a room. It assumes that
// the user stays in their single sign-on groups, and doesn't consider the user's own status and expiry.
type AccessPreview struct {
	Handle  Handle     `json:"handle" doc:"The username of the user whose access the previewed request would change."`
	Account AppAccount `json:"app_account,omitempty" doc:"The application account that the previewed request gives access to. Omitted if it is about a room."`
	Room    RoomID     `json:"room,omitempty" doc:"The ID of the room that the previewed request gives access to. Omitted if it is about an application account."`

	Before []AccessPeriod `json:"before" doc:"The user's access without the previewed change, as a list of periods from now on, in time order. Outside these periods they have no access."`
	After  []AccessPeriod `json:"after" doc:"The user's access with the previewed change, as a list of periods from now on, in time order."`
}

// AccessPeriod is a span of time in which a user's access to an application account or a room stays the same.
type AccessPeriod struct {
	From      *time.Time `json:"from,omitempty" doc:"When the period starts. Omitted if it has already started."`
	ExpiresAt *time.Time `json:"expires_at,omitempty" doc:"When the period ends. Omitted if it never ends."`
	ByGroup   bool       `json:"by_group,omitempty" doc:"True if the access comes from a single sign-on group, and ends when the user leaves that group."`

	Rights         *AccountRights  `json:"rights,omitempty" doc:"The user's permissions in the application account during this period. Omitted if the period is about a room."`
	MaxConnections ConnectionLimit `json:"max_connections,omitempty" doc:"The most connections that the user may open to the application account. If omitted, only the account's own limit applies."`

	Role    RoomRole          `json:"role,omitempty" doc:"The user's role in the room during this period. Omitted if the period is about an application account."`
	Topics  *TopicPermissions `json:"topics,omitempty" doc:"The topics (message labels, such as deploy.web) that the user is restricted to in the room. If omitted, they may use all topics."`
	Through RoomID            `json:"through,omitempty" doc:"Set if the user got this role automatically by being a member of another room. This is that room's ID, and leaving it ends the role."`
	Invited bool              `json:"invited,omitempty" doc:"True if the user must accept an invitation to the room before they get the role."`
}
