package apibody

import (
	"encoding/json"
	"time"
)

// UserName names a user in a request: a username, or a key as hex or nkey.
type UserName string

// PublicKey is a key in a request, as hex or nkey. It may belong to no user.
type PublicKey string

// PatchTime is a time field in a PATCH request. It distinguishes an absent field from an explicit null.
type PatchTime struct {
	Set   bool       // the request has the field
	Value *time.Time // nil for null
}

// IsZero reports whether the field is absent, which makes the option omitzero leave it out.
func (p PatchTime) IsZero() bool { return !p.Set }

// MarshalJSON writes the time, or null.
func (p PatchTime) MarshalJSON() ([]byte, error) { return json.Marshal(p.Value) }

// UnmarshalJSON reads a time or null, and records that the field is present.
func (p *PatchTime) UnmarshalJSON(b []byte) error {
	p.Set = true
	return json.Unmarshal(b, &p.Value)
}

// InviteToken is the secret of an invite. Only the response that creates the invite contains it.
type InviteToken string
