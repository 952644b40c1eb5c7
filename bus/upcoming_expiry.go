package bus

import "time"

// UpcomingExpiry is something in use that will end unless somebody renews it.
type UpcomingExpiry struct {
	Kind      ExpiryKind `json:"kind"`
	ExpiresAt time.Time  `json:"expires_at"`
	Soon      bool       `json:"soon" doc:"it is time to renew it; never true of access that was given for less than two weeks"`
	What      string     `json:"what" doc:"one sentence"`
	Next      string     `json:"next" doc:"the command that renews or replaces it"`
	User      Handle     `json:"user,omitempty"`
	Account   AppAccount `json:"app_account,omitempty"`
	Room      RoomID     `json:"room,omitempty"`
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

// AttentionExpiring is the kind of the item about access that expires soon. A certificate has none, because it is a warning of its
// node in [Cluster].
const AttentionExpiring AttentionKind = "expiring"
