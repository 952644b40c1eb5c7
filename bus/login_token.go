package bus

import (
	"regexp"
	"strings"
	"time"

	"unibus.internal/bus/wire/secrets"
)

// The limits of login tokens.
const (
	DefaultLoginTokenTTL = 90 * 24 * time.Hour
	MaxLoginTokenTTL     = 3660 * 24 * time.Hour
)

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

// LoginTokenID extracts the ID from a login token of the form ubt_<id>_<secret>. ok is false if the text has another
// form. It does not verify the token.
func LoginTokenID(secret string) (id string, ok bool) {
	if !strings.HasPrefix(secret, secrets.LoginTokenPrefix) { // spares most logins the regular expression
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
		return "", E(Invalid, "%s is not the ID of a login token, which has 16 hex digits", QuoteInput(s)).WithHint("unibusctl token list")
	}
	return s, nil
}

// NewLoginToken is the request to create a login token.
type NewLoginToken struct {
	Account   AppAccount    // empty: the user's rooms
	Name      string        // optional: what the token is for
	TTL       time.Duration // in whole seconds; 0 means DefaultLoginTokenTTL
	Permanent bool          // the token never expires
	Leaf      bool          // for a leaf node, which needs a machine user with full access
}

// Validate checks the name, lifetime and account of the requested token. An empty account requests a token for rooms.
func (n NewLoginToken) Validate() error {
	switch {
	case n.Name != "" && (!isHandle(n.Name) || resemblesSecret(n.Name)):
		return E(Invalid, "invalid token name %s: use 1 to 32 characters from a-z 0-9 _ - and start with a letter", QuoteInput(n.Name))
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
