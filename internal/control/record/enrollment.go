package record

import (
	"time"

	"unibus.internal/bus"
)

// InviteActor is the name in User.CreatedBy and Membership.AddedBy of the records that a reusable invite creates.
const InviteActor = "invite"

// Enrollment is the part of a user's record that says which reusable invite enrolled them. It stays through key rotations.
type Enrollment struct {
	Invite string     `json:"invite"` // ID of the invite
	Handle bus.Handle `json:"handle"` // the handle that the invite created; an admin may have renamed the user since

	// ExpiredAt is when the host expired because it was absent. It applies only while it equals User.ExpiresAt. Until is the
	// expiry that the user had before then, or nil.
	ExpiredAt *time.Time `json:"expired_at,omitempty"`
	Until     *time.Time `json:"until,omitempty"`
}
