package record

import (
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/secrets"
)

// LoginTokenFor returns a record with the ID and hash of secret, which must be a well-formed login token.
func LoginTokenFor(secret string) LoginToken {
	id, _ := bus.LoginTokenID(secret)
	return LoginToken{ID: id, SHA256: secrets.HashLoginToken(secret)}
}

// tokenSuccessors returns the tokens that rotations of u's token t, and of its successors, have created, oldest first.
// Some may have ended.
func (u User) tokenSuccessors(t LoginToken) (successors []LoginToken) {
	tokens := u.LoginTokens()
	later := tokens[slices.IndexFunc(tokens, func(other LoginToken) bool { return other.ID == t.ID })+1:]
	if len(later) == 0 {
		return nil
	}

	prefixes := []string{secrets.SuccessorPrefix(t.ID)}
	for _, candidate := range later {
		isLinked := slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(candidate.ID, prefix) })
		if isLinked && candidate.Account == t.Account {
			successors = append(successors, candidate)
			prefixes = append(prefixes, secrets.SuccessorPrefix(candidate.ID))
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
