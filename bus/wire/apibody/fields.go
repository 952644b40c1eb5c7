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

// Seconds is a duration that is sent as a whole number of seconds, rounded toward zero. Only the duration 0 counts as
// empty. A fraction of a second is therefore sent as 0 and rejected, instead of being omitted and meaning no limit.
type Seconds time.Duration

// MarshalJSON writes the number of seconds.
func (s Seconds) MarshalJSON() ([]byte, error) {
	return json.Marshal(int64(time.Duration(s) / time.Second))
}

// UnmarshalJSON reads a number of seconds. The field's maximum must keep it within the range of a time.Duration.
func (s *Seconds) UnmarshalJSON(b []byte) error {
	var n int64
	if err := json.Unmarshal(b, &n); err != nil {
		return err
	}
	*s = Seconds(time.Duration(n) * time.Second)
	return nil
}
