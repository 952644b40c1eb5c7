package record

import (
	"crypto/subtle"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/secrets"
)

// MaxLoginTokens is the number of valid tokens that a user may have.
const MaxLoginTokens = 20

// LoginToken is the part of a user's record that describes one login token: a secret with which an application connects
// to one application account, or to the user's rooms. The secret itself is not stored.
type LoginToken struct {
	ID        string         `json:"id"`
	Name      string         `json:"name,omitempty"`
	Account   bus.AppAccount `json:"app_account,omitempty"` // empty: the rooms
	SHA256    string         `json:"sha256"`
	CreatedAt time.Time      `json:"created_at"`
	CreatedBy string         `json:"created_by"` // nkey of the user or of an admin, or "direct"
	ExpiresAt *time.Time     `json:"expires_at"`
	Ended     bus.TokenEnd   `json:"ended,omitempty"`
	Leaf      bool           `json:"leaf_node,omitempty"` // it admits a leaf node, and no client
}

func (t LoginToken) validate() error {
	if t.Account != "" {
		if _, err := bus.ParseAppAccount(string(t.Account)); err != nil {
			return err
		}
	}
	_, err := bus.ParseLoginTokenID(t.ID)
	return err
}

// Matches reports whether secret is this token, in constant time.
func (t LoginToken) Matches(secret string) bool {
	return subtle.ConstantTimeCompare([]byte(t.SHA256), []byte(secrets.HashLoginToken(secret))) == 1
}

// GenerateLoginToken returns a new secret with 160 random bits, and a record with its ID and hash.
func GenerateLoginToken() (secret string, t LoginToken) {
	secret = secrets.LoginTokenPrefix + secrets.NewID() + "_" + secrets.New()
	return secret, LoginTokenFor(secret)
}

// LoginTokens returns the tokens in the user's record, including those that have ended, oldest first. The caller must
// not modify the list.
func (u User) LoginTokens() []LoginToken {
	if u.Tokens == nil {
		return nil
	}
	return *u.Tokens
}

// WithLoginTokens returns u with these tokens in place of the former ones.
func (u User) WithLoginTokens(tokens []LoginToken) User {
	u.Tokens = nil
	if len(tokens) > 0 {
		u.Tokens = &tokens
	}
	return u
}

// LoginToken returns the user's token with this ID, which may have ended.
func (u User) LoginToken(id string) (LoginToken, bool) {
	for _, t := range u.LoginTokens() {
		if t.ID == id {
			return t, true
		}
	}
	return LoginToken{}, false
}

// TokenEnd returns the reason why u's login token t does not work at now, or "" if it works.
func (u User) TokenEnd(t LoginToken, now time.Time) bus.TokenEnd {
	// A suspension or another gap in access permanently invalidates older tokens.
	wasInterrupted := u.InterruptedAt != nil && u.InterruptedAt.After(t.CreatedAt)
	_, hasGrant := u.GrantFor(t.Account, now)

	switch {
	case t.Ended != "":
		return t.Ended
	case t.ExpiresAt != nil && !now.Before(*t.ExpiresAt):
		return bus.TokenExpired
	case !u.ActiveAt(now) || wasInterrupted:
		return bus.TokenInterrupted
	case t.Account != "" && !hasGrant:
		return bus.TokenGrantEnded
	case !u.Kind().IsMachine() && t.CreatedBy != u.Key.NKey():
		// A token that an admin created for the user works only while the user is a machine.
		return bus.TokenNoMachine
	case u.KeyDisabled && t.CreatedBy == u.Key.NKey():
		// Disabling a machine's key also invalidates the tokens that were created with it.
		return bus.TokenKeyDisabled
	}
	return ""
}
