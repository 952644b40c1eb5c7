package bus

import (
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"regexp"
	"strings"
	"time"

	"unibus.internal/bus/wire/secrets"
)

// The limits of login tokens.
const (
	DefaultLoginTokenTTL = 90 * 24 * time.Hour
	MaxLoginTokenTTL     = 3660 * 24 * time.Hour
	// MaxLoginTokens is the number of valid tokens that a user may have.
	MaxLoginTokens = 20
)

// A login token is ubt_<id>_<secret>, and needs no escaping in a URL. The ID is public.
const loginTokenPrefix = "ubt_"

var (
	loginTokenPattern   = regexp.MustCompile(`^ubt_([0-9a-f]{16})_[a-z2-7]{32}$`)
	loginTokenIDPattern = regexp.MustCompile(`^[0-9a-f]{16}$`)
)

// TokenEnd says why a login token no longer works. Readers must accept unknown values.
type TokenEnd string

// The ways in which a login token ends.
const (
	TokenRevoked     TokenEnd = "revoked"
	TokenExpired     TokenEnd = "expired"
	TokenInterrupted TokenEnd = "access interrupted" // its user was suspended, revoked or expired, or has a new key
	TokenGrantEnded  TokenEnd = "grant ended"        // its user lost the account
	TokenNoMachine   TokenEnd = "no machine"         // an admin created it for a machine, and its user is no longer a machine
	TokenKeyDisabled TokenEnd = "key disabled"       // the machine created it with its own key, which is now disabled
	TokenRestored    TokenEnd = "restored"           // it comes from a backup, and the operator has not revived it
)

// LoginToken is the part of a user's record that describes one login token: a secret with which an application connects
// to one application account, or to the user's rooms. The secret itself is not stored.
type LoginToken struct {
	ID        string     `json:"id"`
	Name      string     `json:"name,omitempty"`
	Account   AppAccount `json:"app_account,omitempty"` // empty: the rooms
	SHA256    string     `json:"sha256"`
	CreatedAt time.Time  `json:"created_at"`
	CreatedBy string     `json:"created_by"` // nkey of the user or of an admin, or "direct"
	ExpiresAt *time.Time `json:"expires_at"`
	Ended     TokenEnd   `json:"ended,omitempty"`
	Leaf      bool       `json:"leaf_node,omitempty"` // it admits a leaf node, and no client
}

func (t LoginToken) validate() error {
	if t.Account != "" {
		if _, err := ParseAppAccount(string(t.Account)); err != nil {
			return err
		}
	}
	_, err := ParseLoginTokenID(t.ID)
	return err
}

// Matches reports whether secret is this token, in constant time.
func (t LoginToken) Matches(secret string) bool {
	return subtle.ConstantTimeCompare([]byte(t.SHA256), []byte(hashLoginToken(secret))) == 1
}

// GenerateLoginToken returns a new secret with 160 random bits, and a record with its ID and hash.
func GenerateLoginToken() (secret string, t LoginToken) {
	secret = loginTokenPrefix + secrets.NewID() + "_" + secrets.New()
	return secret, LoginTokenFor(secret)
}

// hashLoginToken returns the SHA-256 of secret. It needs no salt or stretching, because the secret is random.
func hashLoginToken(secret string) string {
	sum := sha256.Sum256([]byte(secret))
	return hex.EncodeToString(sum[:])
}

// LoginTokenID extracts the ID from a login token of the form ubt_<id>_<secret>. ok is false if the text has another
// form. It does not verify the token.
func LoginTokenID(secret string) (id string, ok bool) {
	if !strings.HasPrefix(secret, loginTokenPrefix) { // spares most logins the regular expression
		return "", false
	}
	match := loginTokenPattern.FindStringSubmatch(secret)
	if match == nil {
		return "", false
	}
	return match[1], true
}

// ParseLoginTokenID accepts the ID of a login token.
func ParseLoginTokenID(s string) (string, error) {
	if !loginTokenIDPattern.MatchString(s) {
		return "", E(Invalid, "%s is not the ID of a login token, which has 16 hex digits", quoteInput(s)).WithHint("unibusctl token list")
	}
	return s, nil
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
func (u User) TokenEnd(t LoginToken, now time.Time) TokenEnd {
	// A suspension or another gap in access permanently invalidates older tokens.
	wasInterrupted := u.InterruptedAt != nil && u.InterruptedAt.After(t.CreatedAt)
	_, hasGrant := u.GrantFor(t.Account, now)

	switch {
	case t.Ended != "":
		return t.Ended
	case t.ExpiresAt != nil && !now.Before(*t.ExpiresAt):
		return TokenExpired
	case !u.ActiveAt(now) || wasInterrupted:
		return TokenInterrupted
	case t.Account != "" && !hasGrant:
		return TokenGrantEnded
	case !u.Kind().IsMachine() && t.CreatedBy != u.Key.NKey():
		// A token that an admin created for the user works only while the user is a machine.
		return TokenNoMachine
	case u.KeyDisabled && t.CreatedBy == u.Key.NKey():
		// Disabling a machine's key also invalidates the tokens that were created with it.
		return TokenKeyDisabled
	}
	return ""
}

// NewLoginToken is the request to create a login token.
type NewLoginToken struct {
	Account   AppAccount    // empty: the user's rooms
	Name      string        // optional: what the token is for
	TTL       time.Duration // in whole seconds; 0 means DefaultLoginTokenTTL
	Permanent bool          // the token never expires
	Leaf      bool          // for a leaf node: see [User.MayBeLeaf]
}

// Validate checks the name, lifetime and account of the requested token. An empty account requests a token for rooms.
func (n NewLoginToken) Validate() error {
	switch {
	case n.Name != "" && (!isHandle(n.Name) || resemblesSecret(n.Name)):
		return E(Invalid, "invalid token name %s: use 1 to 32 characters from a-z 0-9 _ - and start with a letter", quoteInput(n.Name))
	case n.TTL < 0 || n.TTL > MaxLoginTokenTTL || n.TTL%time.Second != 0:
		return E(Invalid, "a login token's lifetime must be 1s to 3660d, in whole seconds, not %s", n.TTL)
	case n.Permanent && n.TTL != 0:
		return E(Invalid, "a login token cannot have both a lifetime and no expiry")
	case n.Leaf && n.Account == "":
		return E(Invalid, "a leaf node needs an application account, and cannot use rooms")
	case n.Account == "":
		return nil
	}
	_, err := ParseAppAccount(string(n.Account))
	return err
}

// LoginTokenInfo is one login token, without its secret.
type LoginTokenInfo struct {
	ID        string     `json:"id"`
	Name      string     `json:"name,omitempty"`
	NKey      string     `json:"nkey" doc:"The public nkey of the user that a client logs in as with this token."` // of its user
	Handle    Handle     `json:"handle" doc:"The username that a client logs in as with this token."`
	Account   AppAccount `json:"app_account,omitempty" doc:"The application account that the token logs in to. Omitted for a token that accesses rooms."`
	CreatedAt time.Time  `json:"created_at"`
	CreatedBy string     `json:"created_by" doc:"The public nkey of the user or admin who created the token, or 'direct' if an operator bypassed this API with the cluster's emergency key."` // nkey of the user or of an admin, or "direct"
	ExpiresAt *time.Time `json:"expires_at"`
	Ended     TokenEnd   `json:"ended,omitempty" doc:"Why the token no longer works. Omitted while it works."`
	Leaf      bool       `json:"leaf_node,omitempty" doc:"True if the token is for a NATS leaf node connection. Ordinary clients can't use such a token."`

	InboxPrefix string `json:"inbox_prefix,omitempty" doc:"The inbox prefix that a client must set to receive replies. Only present if the user has a private inbox in the account."`

	Successor string `json:"successor,omitempty" doc:"If the token has been rotated, the ID of the working token that replaces it."`

	// EndsAt is set if the token works, but will end before its own expiry, because its grant or its user expires.
	// EndsWith says which of the two. See End.
	EndsAt   *time.Time `json:"ends_at,omitempty" doc:"Set if the token will stop working before its own expiry time, because its user, or their access to the account, expires first. This is that earlier time."`
	EndsWith TokenBound `json:"ends_with,omitempty" doc:"Why the token will stop working before its own expiry time: user (its user expires first) or grant (the user's access to the account does)."`

	// LastUsed is roughly when a connection last had the token. It is null if the nodes know of none, and with --direct.
	LastUsed *time.Time `json:"last_used" doc:"When the token was last used, which can be five minutes out of date. It is null if no use is known. Only the API tracks this, so it is also null when a command is run with --direct."`
}

// LoginTokenCreated is a new login token with its secret, which is returned only once.
type LoginTokenCreated struct {
	LoginTokenInfo
	Token string `json:"token" doc:"The token's secret, which a NATS client sends to log in."`
}
