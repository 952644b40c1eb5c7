package access

import (
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// ConnectFields are the fields of a client's CONNECT that can carry a credential.
type ConnectFields struct {
	NKey, Signature       string
	User, Password, Token string
}

// Credential holds the credentials that a client presents in its CONNECT message. Nothing in it has been verified.
type Credential struct {
	NKey    string         // the key whose signature the client has sent
	Account bus.AppAccount // the application account requested with that key, or ""
	Token   string         // a login token, used instead of a key

	WorkloadToken string // a token from a platform such as Kubernetes, used instead of a key or login token
}

// ReadCredential works out what a client is logging in with, from the fields of its CONNECT message. That is a login
// token, a workload token or an nkey, optionally with the name of the application account that the client wants.
//
// If there is no usable credential, reason is a short label for logs and metrics.
func ReadCredential(f ConnectFields) (c Credential, reason string) {
	var keyFromText string

	// A client can put a token, an account name or a public key into its URL. Client libraries pass the parts of a URL
	// on in different fields, so classify the text in all three by its form. Other text is ignored, because a client
	// with an nkey may also send a user name or password.
	for _, text := range []string{f.Token, f.Password, f.User} {
		text = strings.TrimSpace(text) // applications send the whole content of a file, with its final newline
		_, isToken := bus.LoginTokenID(text)
		account, isAccount := bus.AppAccountOf(text)
		switch {
		case isToken && c.Token != "" && c.Token != text, // two different tokens
			isAccount && c.Account != "" && c.Account != account: // two different accounts
			return Credential{}, "ambiguous"
		case isToken:
			c.Token = text
		case isAccount:
			c.Account = account
		// The text has the prefix that all account names share (the NATS name of an account with an empty name), but
		// the rest is malformed. Reject it, so that a typo doesn't connect the client somewhere else.
		case strings.HasPrefix(text, bus.AppAccount("").NATSAccount()):
			return Credential{}, "no_grant" // as for any other account that the user can't use
		case len(text) == nkeyLength && text[0] == 'U': // looks like a user's public nkey
			keyFromText = text
		}
	}

	// Decide which kind of credential the client is using.
	switch {
	case c.Token != "" && f.NKey != "": // both a token and a key
		return Credential{}, "ambiguous"
	case c.Token != "":
		return c, ""
	case f.NKey == "" && f.Signature == "": // neither, so only a workload token is left
		return withWorkloadToken(c, f)
	// There is a signature but no key. That happens with a creds file, for which nats-server passes on neither the JWT
	// nor the key. So use the key that the loop found.
	case f.NKey == "":
		c.NKey = keyFromText
	default:
		c.NKey = f.NKey
	}

	if len(c.NKey) != nkeyLength {
		return Credential{}, "key" // the key is missing or malformed
	}
	return c, ""
}

// withWorkloadToken returns c with the workload token in f, which is a token from a platform such as Kubernetes. If f
// contains no such token or two different ones, it returns a short label for logs and metrics instead.
//
// Call it only if f has no other credential, because a workload token is ignored next to a key or a login token.
func withWorkloadToken(c Credential, f ConnectFields) (_ Credential, reason string) {
	// The user name isn't searched, because nats-server logs that field when it rejects a client.
	for _, text := range []string{f.Token, f.Password} {
		switch text = strings.TrimSpace(text); {
		case !record.IsWorkloadToken(text): // ignore any other text
		case c.WorkloadToken != "" && c.WorkloadToken != text:
			return Credential{}, "ambiguous"
		default:
			c.WorkloadToken = text
		}
	}

	if c.WorkloadToken == "" {
		return Credential{}, "anonymous"
	}
	return c, ""
}

const nkeyLength = 56
