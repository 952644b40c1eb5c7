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

// Credential is what a client claims with its CONNECT. Nothing in it is verified.
type Credential struct {
	NKey    string         // the key whose signature the client has sent
	Account bus.AppAccount // the account that it names beside that key, or ""
	Token   string         // a login token, in place of a key

	WorkloadToken string // a platform's token, in place of both
}

// ReadCredential finds the credential in f. If f has no credential, or an ambiguous one, reason is a short label
// for logs and metrics.
//
// Client libraries differ in the field into which they put the parts of a URL, so all three are searched. Text that has neither
// the form of a login token nor that of an account's name is ignored, as in the releases before login tokens and accounts. So
// is white space around a field: programs send the whole content of a file, with its final line feed.
func ReadCredential(f ConnectFields) (c Credential, reason string) {
	var keyInURL string
	for _, text := range []string{f.Token, f.Password, f.User} {
		text = strings.TrimSpace(text)
		_, isToken := bus.LoginTokenID(text)
		account, isAccount := bus.AppAccountOf(text)
		switch {
		case isToken && c.Token != "" && c.Token != text, isAccount && c.Account != "" && c.Account != account:
			return Credential{}, "ambiguous"
		case isToken:
			c.Token = text
		case isAccount:
			c.Account = account
		case strings.HasPrefix(text, bus.AppAccount("").NATSAccount()): // a mistyped name must not lead elsewhere
			return Credential{}, "no_grant"
		case len(text) == nkeyLength && text[0] == 'U':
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
	case f.NKey == "": // with a creds file, nats-server passes on the signature, but neither the JWT nor the key
		c.NKey = keyInURL
	default:
		c.NKey = f.NKey
	}
	if len(c.NKey) != nkeyLength {
		return Credential{}, "key"
	}
	return c, ""
}

// withWorkloadToken returns c with the platform's token that f contains. Call it only if f has no other credential: beside a key or
// a login token, such a token is ignored. It does not look in the user name, because nats-server logs that field after a refusal.
func withWorkloadToken(c Credential, f ConnectFields) (_ Credential, reason string) {
	for _, text := range []string{f.Token, f.Password} {
		switch text = strings.TrimSpace(text); {
		case !bus.IsWorkloadToken(text):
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
