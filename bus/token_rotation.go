package bus

import (
	"strings"
	"time"

	"unibus.internal/bus/wire/secrets"
)

// A rotated token and its successor are linked by their IDs alone: the successor's ID begins with a hash of the old
// one. No field stores the link, so it also survives nodes and backups of releases that don't know rotation.

// DefaultTokenOverlap is how long a rotated login token keeps working, unless the request says otherwise.
const DefaultTokenOverlap = 24 * time.Hour

// TokenRotation is the request to replace a login token with a successor.
type TokenRotation struct {
	// Overlap is how long the old token keeps working, in whole seconds. nil means DefaultTokenOverlap, and 0 ends the old
	// token at once. It never extends the old token's life.
	Overlap *time.Duration

	TTL       time.Duration // the successor's lifetime, in whole seconds; 0 means the same as the old token's
	Permanent bool          // the successor never expires

	// Secret, if set, is the successor's secret, from NewSuccessorToken. A caller that saves it before the request can
	// repeat the request after any interruption, and gets the same successor.
	Secret string
}

// Validate checks the rotation of the token with the given ID.
func (r TokenRotation) Validate(id string) error {
	if _, err := ParseLoginTokenID(id); err != nil {
		return err
	}
	if r.Overlap != nil && (*r.Overlap < 0 || *r.Overlap > MaxLoginTokenTTL || *r.Overlap%time.Second != 0) {
		return E(Invalid, "the overlap of two login tokens must be 0s to 3660d, in whole seconds, not %s", *r.Overlap)
	}
	if r.Secret != "" && !IsSuccessorToken(r.Secret, id) {
		return E(Invalid, "the successor of token %s needs a secret of the form %s%s, followed by 8 random hex digits, an underscore and "+
			"32 random characters from a-z 2-7", id, secrets.LoginTokenPrefix, secrets.SuccessorPrefix(id))
	}
	return NewLoginToken{TTL: r.TTL, Permanent: r.Permanent}.Validate()
}

// RotatedToken is the result of a TokenRotation.
type RotatedToken struct {
	Token  LoginTokenCreated `json:"token" doc:"The successor, with its secret."`
	Old    LoginTokenInfo    `json:"old" doc:"The rotated token. Its connections are closed when it expires."`
	Change Change            `json:"change"`
}

// NewSuccessorToken returns a new random secret for the successor of the login token with the given ID.
func NewSuccessorToken(id string) string {
	return secrets.LoginTokenPrefix + secrets.SuccessorPrefix(id) + secrets.NewID()[secrets.SuccessorPrefixLength:] + "_" + secrets.New()
}

// IsSuccessorToken reports whether secret has the form of a result of NewSuccessorToken(id).
func IsSuccessorToken(secret, id string) bool {
	successorID, ok := LoginTokenID(secret)
	return ok && strings.HasPrefix(successorID, secrets.SuccessorPrefix(id))
}
