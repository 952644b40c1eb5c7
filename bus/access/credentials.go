package access

import (
	"strings"

	"unibus.internal/bus"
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

// ReadCredential extracts the credential from the fields of a client's CONNECT message. If there is no usable
// credential, or an ambiguous one, reason is a short label for logs and metrics.
//
// Text that looks like neither a login token nor an account name is ignored, for compatibility with releases that had
// neither.
func ReadCredential(f ConnectFields) (c Credential, reason string) {
	var keyInURL string

	// Client libraries put the parts of a URL into different fields, so search all three.
	for _, text := range []string{f.Token, f.Password, f.User} {
		text = strings.TrimSpace(text) // applications send the whole content of a file, with its final newline
		_, isToken := bus.LoginTokenID(text)
		account, isAccount := bus.AppAccountOf(text)
		switch {
		case isToken && c.Token != "" && c.Token != text, isAccount && c.Account != "" && c.Account != account:
			return Credential{}, "ambiguous"
		case isToken:
			c.Token = text
		case isAccount:
			c.Account = account
		// The text has the prefix of an account name, but is malformed. Reject it, so that a typo doesn't connect the
		// client somewhere else.
		case strings.HasPrefix(text, bus.AppAccount("").NATSAccount()):
			return Credential{}, "no_grant"
		case len(text) == nkeyLength && text[0] == 'U': // looks like a user's public nkey
			keyInURL = text
		}
	}

	switch {
	case c.Token != "" && f.NKey != "":
		return Credential{}, "ambiguous"
	case c.Token != "":
		return c, ""
	case f.NKey == "" && f.Signature == "":
		return withWorkloadToken(c, f)
	// With a creds file, nats-server passes on the signature, but neither the JWT nor the key. So take the key from the
	// fields searched above.
	case f.NKey == "":
		c.NKey = keyInURL
	default:
		c.NKey = f.NKey
	}

	if len(c.NKey) != nkeyLength {
		return Credential{}, "key"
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
		case !bus.IsWorkloadToken(text): // ignore any other text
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
