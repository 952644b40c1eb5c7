package bus

import "time"

// UpcomingExpiry describes a token, grant, certificate or the like that is in use, and will expire unless somebody
// renews it.
type UpcomingExpiry struct {
	Kind      ExpiryKind `json:"kind"`
	ExpiresAt time.Time  `json:"expires_at"`
	Soon      bool       `json:"soon" doc:"True if the expiry is close enough that you should renew now. Access that was given for less than two weeks is assumed to be temporary on purpose, and is never flagged."`
	What      string     `json:"what" doc:"A one-sentence description of what will expire."`
	Next      string     `json:"next" doc:"The command that renews or replaces the expiring item."`
	User      Handle     `json:"user,omitempty" doc:"The username of the user whose access or login token will expire. Omitted for other kinds of expiry."`
	Account   AppAccount `json:"app_account,omitempty" doc:"If a user's access to an application account, or a login token for one, will expire, that account's name."`
	Room      RoomID     `json:"room,omitempty" doc:"If a room membership, webhook or read token will expire, the ID of its room."`
}

// ExpiryKind says what expires. Later releases may add kinds.
type ExpiryKind string

// The kinds of things that expire.
const (
	ExpiryOfToken       ExpiryKind = "token" // a login token
	ExpiryOfUser        ExpiryKind = "user"
	ExpiryOfGrant       ExpiryKind = "grant"
	ExpiryOfMembership  ExpiryKind = "membership"
	ExpiryOfHook        ExpiryKind = "hook"   // also a read token
	ExpiryOfInvite      ExpiryKind = "invite" // a reusable one
	ExpiryOfCertificate ExpiryKind = "certificate"
)

// AttentionExpiring is the kind of attention item for access that expires soon. Expiring certificates have no such
// item, because they are reported as node warnings in [Cluster].
const AttentionExpiring AttentionKind = "expiring"
