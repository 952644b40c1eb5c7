package bus

import (
	"slices"
	"strings"
	"time"

	"unibus.internal/bus/wire/secrets"
)

// A rotated token and its successor are linked by their IDs alone: the successor's ID begins with a hash of the old
// one. No field stores the link, so it also survives nodes and backups of releases that don't know rotation.

// DefaultTokenOverlap is how long a rotated login token keeps working, unless the request says otherwise.
const DefaultTokenOverlap = 24 * time.Hour

// successorPrefixLength is the number of hex digits of a successor's ID that come from its predecessor's ID.
const successorPrefixLength = 8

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
			"32 random characters from a-z 2-7", id, loginTokenPrefix, successorPrefix(id))
	}
	return NewLoginToken{TTL: r.TTL, Permanent: r.Permanent}.Validate()
}

// RotatedToken is the result of a TokenRotation.
type RotatedToken struct {
	Token  LoginTokenCreated `json:"token" doc:"The successor, with its secret."`
	Old    LoginTokenInfo    `json:"old" doc:"The rotated token. Its connections are closed when it expires."`
	Change Change            `json:"change"`
}

func successorPrefix(id string) string { return hashLoginToken(id)[:successorPrefixLength] }

// NewSuccessorToken returns a new random secret for the successor of the login token with the given ID.
func NewSuccessorToken(id string) string {
	return loginTokenPrefix + successorPrefix(id) + secrets.NewID()[successorPrefixLength:] + "_" + secrets.New()
}

// IsSuccessorToken reports whether secret has the form of a result of NewSuccessorToken(id).
func IsSuccessorToken(secret, id string) bool {
	successorID, ok := LoginTokenID(secret)
	return ok && strings.HasPrefix(successorID, successorPrefix(id))
}

// LoginTokenFor returns a record with the ID and hash of secret, which must be a well-formed login token.
func LoginTokenFor(secret string) LoginToken {
	id, _ := LoginTokenID(secret)
	return LoginToken{ID: id, SHA256: hashLoginToken(secret)}
}

// tokenSuccessors returns the tokens that rotations of u's token t, and of its successors, have created, oldest first.
// Some may have ended.
func (u User) tokenSuccessors(t LoginToken) (successors []LoginToken) {
	tokens := u.LoginTokens()
	later := tokens[slices.IndexFunc(tokens, func(other LoginToken) bool { return other.ID == t.ID })+1:]
	if len(later) == 0 {
		return nil
	}

	prefixes := []string{successorPrefix(t.ID)}
	for _, candidate := range later {
		isLinked := slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(candidate.ID, prefix) })
		if isLinked && candidate.Account == t.Account {
			successors = append(successors, candidate)
			prefixes = append(prefixes, successorPrefix(candidate.ID))
		}
	}
	return successors
}

// NewestRotation returns the last successor of u's token t, even if that has ended, or t itself if it has none. A rotation
// shortens the old token's life, so only this token shows the lifetime that was chosen.
func (u User) NewestRotation(t LoginToken) LoginToken {
	if successors := u.tokenSuccessors(t); len(successors) > 0 {
		return successors[len(successors)-1]
	}
	return t
}

// WorkingSuccessor returns the ID of the newest successor of u's token t that works at now, or "" if there is none.
func (u User) WorkingSuccessor(t LoginToken, now time.Time) string {
	for _, successor := range slices.Backward(u.tokenSuccessors(t)) {
		if u.TokenEnd(successor, now) == "" {
			return successor.ID
		}
	}
	return ""
}
