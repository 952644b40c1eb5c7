package proxy

import (
	"cmp"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/url"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/sig"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/internal/control/record"
)

// Login says which nodes the proxy connects to, and as which user. Its files are read again for each connection.
type Login struct {
	Account        bus.AppAccount
	CredentialFile string   // a machine user's credential, or
	TokenFile      string   // a login token or a workload identity token
	URLs           []string // if empty, those of the credential
	CA             string   // if empty, that of the credential
}

// credential is the content of a Login's files at one moment.
type credential struct {
	account   bus.AppAccount
	key       *sig.Identity // nil with a token
	token     string
	addresses []string // of the nodes, as host:port
	roots     *x509.CertPool
}

// load reads the credential or token file and the CA. The addresses and CA in l override those in a credential.
func (l Login) load() (cred credential, err error) {
	path := cmp.Or(l.CredentialFile, l.TokenFile)
	text, err := userfile.ReadSecret(path)
	if err != nil {
		return cred, err
	}
	defer clear(text)

	var profile client.Profile
	if l.CredentialFile != "" {
		cred.key, profile, err = parseCredential(text)
	} else {
		cred.token, err = parseToken(text)
	}
	if err != nil {
		return cred, bus.E(bus.Invalid, "%s: %w", path, err).WithHint("unibusctl help sidecar")
	}

	if len(l.URLs) > 0 {
		profile.NATSURLs = l.URLs
	}
	if cred.addresses, err = parseNodeURLs(profile.NATSURLs); err != nil {
		return cred, err
	}

	cred.account = l.Account
	cred.roots, err = userfile.LoadRootCAs(cmp.Or(l.CA, profile.CA))
	return cred, err
}

// parseCredential returns the key and the connection settings in the text of a credential file. It gives a specific
// error if the file holds a token instead.
func parseCredential(text []byte) (*sig.Identity, client.Profile, error) {
	if _, err := parseToken(text); err == nil {
		return nil, client.Profile{}, errors.New("the file contains a token rather than a credential: pass it with --token-file")
	}
	parsed, err := client.ParseCredential(text)
	if err != nil {
		return nil, client.Profile{}, err
	}
	return parsed.Identity, parsed.Profile, nil
}

// parseToken returns the login token or workload identity token in text. It rejects anything else, so that no other
// secret is sent by mistake.
func parseToken(text []byte) (string, error) {
	token := strings.TrimSpace(string(text))
	_, isLoginToken := bus.LoginTokenID(token)

	switch {
	case token == "":
		return "", errors.New("the file is empty, but should contain a token")
	case bus.ContainsCredential(token):
		return "", errors.New("the file contains a credential rather than a token: pass it with --credential")
	case !isLoginToken && !record.IsWorkloadToken(token):
		return "", errors.New("the file contains neither a login token nor a platform's token (a JWT, such as from Kubernetes)")
	case len(token) > record.MaxWorkloadTokenSize:
		return "", fmt.Errorf("the token is %d bytes long, but at most %d are allowed", len(token), record.MaxWorkloadTokenSize)
	}
	return token, nil
}

// parseNodeURLs converts NATS URLs to host:port addresses. The scheme is optional, but there must be at least one URL.
func parseNodeURLs(urls []string) (addresses []string, err error) {
	for _, text := range urls {
		if !strings.Contains(text, "://") {
			text = "tls://" + text
		}
		u, err := url.Parse(text)
		isNATS := err == nil && (u.Scheme == "tls" || u.Scheme == "nats")
		if !isNATS || u.Hostname() == "" || u.Port() == "" {
			return nil, bus.E(bus.Invalid, "address %s is not the NATS port of a node", bus.RedactSecrets(text)).WithHint("--nats-url tls://HOST:4250,...")
		}
		addresses = append(addresses, net.JoinHostPort(u.Hostname(), u.Port()))
	}

	if len(addresses) == 0 {
		return nil, bus.E(bus.Invalid, "no node address was specified").WithHint("--nats-url tls://HOST:4250,...")
	}
	return addresses, nil
}

var errNoNonce = errors.New("the proxy refused to sign the server's login challenge, because the challenge is not a nonce in the " +
	"standard NATS format")

// loginFieldsFor returns the CONNECT fields that log in to a node: the token, or the key and its signature of the
// node's nonce.
func (c credential) loginFieldsFor(nonce string) (loginFields, error) {
	fields := loginFields{Account: c.account.NATSAccount(), Token: c.token}
	if c.key == nil {
		return fields, nil
	}

	// Sign only a real nonce. A signature of other text could authorize a request to the API.
	if !bus.IsServerNonce([]byte(nonce)) {
		return fields, errNoNonce
	}
	signature, err := c.key.Sign([]byte(nonce))
	fields.NKey = c.key.Key().NKey()
	fields.Signature = base64.RawURLEncoding.EncodeToString(signature)
	return fields, err
}

// explainRejection lists the likely reasons why the cluster rejected this credential. The nodes tell the real reason
// only to admins.
func (c credential) explainRejection(now time.Time) string {
	const advice = "An admin can find the cause with: unibusctl conn problems"
	if c.key != nil {
		return fmt.Sprintf("the key %s is revoked, expired or replaced, or has no grant for account %s. %s", c.key.Key().NKey(), c.account, advice)
	}
	if id, ok := bus.LoginTokenID(c.token); ok {
		return fmt.Sprintf("the login token %s has ended, or is not for account %s. %s", id, c.account, advice)
	}

	// What remains is a workload identity token, which is a JWT. Show the claims that the cluster checks.
	var claims struct {
		Audience json.RawMessage `json:"aud"`
		Subject  string          `json:"sub"`
		Issuer   string          `json:"iss"`
		Expiry   float64         `json:"exp"`
	}
	payload, _ := base64.RawURLEncoding.DecodeString(strings.Split(c.token, ".")[1])
	if json.Unmarshal(payload, &claims) != nil {
		return "the platform's token cannot be read"
	}

	if expiry := time.Unix(int64(claims.Expiry), 0); claims.Expiry > 0 && expiry.Before(now) {
		return fmt.Sprintf("the platform's token has expired at %s, and nothing has renewed its file", expiry.UTC().Format(time.RFC3339))
	}
	return fmt.Sprintf("no workload login for account %s accepts the platform's token with the audience %.200s, "+
		"sub %.200q and iss %.200q. An admin can find the cause with: unibusctl workload test FILE",
		c.account, string(claims.Audience), claims.Subject, claims.Issuer)
}
