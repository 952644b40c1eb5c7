package apibody

import (
	"time"

	"unibus.internal/bus"
)

// CreateRoom is the body of POST /v1/rooms.
type CreateRoom struct {
	Room        bus.RoomID     `json:"room"`
	Durable     bool           `json:"durable,omitempty" doc:"If true, the room stores its messages. You can turn storage on later, but you can't turn it off."`
	Encrypted   bool           `json:"encrypted,omitempty" doc:"If true, the room is end-to-end encrypted. This can't be changed later."`
	Description string         `json:"description,omitempty" maxLength:"200"`
	Retention   *bus.Retention `json:"retention,omitempty" doc:"The storage limits for a durable room. You can change them later, except that state is fixed and jobs can't be turned off."`
	Owner       UserName       `json:"owner,omitempty" doc:"The room's first owner, if it isn't the caller. Only admins can set this."`

	RestrictQueues *bool `json:"restrict_queues,omitempty" doc:"By default, members with the reader role can only join NATS queue groups whose names start with their own nkey. Set to false to let them join the workers' group and take its messages."`
}

// PatchRoom is the body of PATCH /v1/rooms/{room}.
type PatchRoom struct {
	Description *string        `json:"description,omitempty" maxLength:"200"`
	Durable     bool           `json:"durable,omitempty" doc:"Set to true to make the room store its messages from now on. This can't be undone. Applications that are already running continue to treat the room as non-durable."`
	Retention   *bus.Retention `json:"retention,omitempty" doc:"New storage limits for a durable room. Lowering a limit immediately deletes the oldest messages."`
	GrantTo     *string        `json:"grant_to,omitempty" doc:"Another room that the caller belongs to. Access requests from its members are approved automatically. Send an empty string to turn this off."`

	RestrictQueues *bool `json:"restrict_queues,omitempty" doc:"If true, members with the reader role can only join NATS queue groups whose names start with their own nkey. This stops them from joining the workers' group and taking its messages. Turning this on closes their connections."`
}

// SetMember is the body of the routes that set or preview a membership of a room.
type SetMember struct {
	Role      bus.RoomRole `json:"role"`
	ExpiresAt *time.Time   `json:"expires_at,omitempty" doc:"When the role expires. The user then returns to their permanent role, or leaves the room if they have none. Without replace, the role must be higher than their permanent one."`
	Admission []byte       `json:"admission,omitempty" doc:"For an encrypted room, the caller's signed statement that the user may receive the room key. See docs/design/encryption.md."`
	Asked     bool         `json:"asked,omitempty" doc:"Set to true to approve the user's access request. They become a member immediately, with no more access than they requested."`

	Topics    *bus.TopicPermissions `json:"topics,omitempty" doc:"Restricts the member to these topics. If omitted, a current or former member keeps their existing restrictions."`
	AllTopics bool                  `json:"all_topics,omitempty" doc:"Set to true to remove the member's topic restrictions."`

	Replace    bool         `json:"replace,omitempty" doc:"Set to true to replace all of the member's roles, including a permanent role or one from a single sign-on group. Required to make a temporary or single sign-on membership permanent. Only supported by nodes that list the feature replace-member in GET /v1/cluster."`
	Afterwards bus.RoomRole `json:"afterwards,omitempty" doc:"The lower role that the member gets after expires_at. If omitted, they leave the room then. Requires replace."`
}

// RequestAccess is the body of POST /v1/requests.
type RequestAccess struct {
	Room    bus.RoomID   `json:"room"`
	Role    bus.RoomRole `json:"role" doc:"The requested role: reader or writer."`
	Seconds int64        `json:"seconds" minimum:"60" maximum:"2592000" doc:"How many seconds the access should last, starting when the request is approved."`
	Why     string       `json:"why,omitempty" maxLength:"200"`
}

// SetQueue is the body of the route that creates or configures a work queue.
type SetQueue struct {
	bus.QueueSettings
	FromNow bool `json:"from_now,omitempty" doc:"If true, a new queue ignores the jobs that are already stored in the room."`
}
