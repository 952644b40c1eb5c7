// Package oldcluster connects to the existing NATS installation that a team is migrating to unibus. Its error messages
// never contain secrets.
package oldcluster

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

// ConnectionName is the name of these connections, by which they differ from those of the old cluster's programs.
const ConnectionName = "unibusctl migrate"

const connectTimeout = 10 * time.Second

// Source is how a command line names a login.
type Source struct {
	From  string // a URL, which may have a password or token, or the name of a context of the nats CLI
	Creds string // a creds file, or a file with an nkey's seed; it overrides that of a context
	CA    string // overrides the CA of a context
}

// Login is the address of the old cluster, with a credential for one of its accounts.
type Login struct {
	settings settings
}

// settings are those fields of a context of the nats CLI that a login needs.
type settings struct {
	URL         string `json:"url"`
	User        string `json:"user"`
	Password    string `json:"password"`
	Token       string `json:"token"`
	Creds       string `json:"creds"`
	NKey        string `json:"nkey"`
	Cert        string `json:"cert"`
	Key         string `json:"key"`
	CA          string `json:"ca"`
	TLSFirst    bool   `json:"tls_first"`
	InboxPrefix string `json:"inbox_prefix"`
	SocksProxy  string `json:"socks_proxy"`
	NSC         string `json:"nsc"`
}

var contextNamePattern = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_.-]{0,63}$`)

// Resolve returns the login that s names. contexts is the directory of the nats CLI's contexts. Unlike that CLI it ignores
// NATS_URL and the like, which often point to unibus during a move.
func (s Source) Resolve(contexts string) (l Login, err error) {
	if contextNamePattern.MatchString(s.From) {
		l.settings, err = readContext(contexts, s.From)
	} else {
		l.settings.URL = s.From
	}
	if err != nil {
		return l, err
	}
	if s.Creds != "" {
		l.settings.Creds = s.Creds
		l.settings.NKey = ""
	}
	l.settings.CA = cmp.Or(s.CA, l.settings.CA)
	if len(l.servers()) == 0 {
		return l, term.Usagef("--from needs a URL such as USER:PASSWORD@HOST:4222, or a nats CLI context. " +
			"Percent-encode special characters in the password: '/' as %%2F, '?' as %%3F, '#' as %%23, '%%' as %%25 and ',' as %%2C")
	}
	return l, nil
}

func readContext(dir, name string) (s settings, err error) {
	text, err := bus.ReadText(filepath.Join(dir, name+".json"))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return s, bus.E(bus.NotFound, "the nats CLI has no context %s. If you meant a URL, start it with nats:// or tls://",
			term.Quote(name)).
			WithHint("nats context list")
	case err != nil:
		return s, bus.E(bus.Invalid, "%w", err)
	case json.Unmarshal(text, &s) != nil: // its error could quote a password
		return s, bus.E(bus.Invalid, "the nats CLI context %s in directory %s is not valid JSON", name, dir)
	case s.SocksProxy != "" || s.NSC != "":
		return s, bus.E(bus.Invalid, "the nats CLI context %s uses a SOCKS proxy or nsc, which this command doesn't support", name).
			WithHint("the same command with --from URL --from-creds FILE")
	}
	s.URL = cmp.Or(s.URL, nats.DefaultURL)
	for _, path := range []*string{&s.Creds, &s.NKey, &s.Cert, &s.Key, &s.CA} {
		if rest, ok := strings.CutPrefix(*path, "~/"); ok {
			home, _ := os.UserHomeDir() // without one, the file is reported as missing
			*path = filepath.Join(home, rest)
		}
	}
	return s, nil
}

// servers returns the parsed URLs, or nil if one is invalid.
func (l Login) servers() (servers []*url.URL) {
	for text := range strings.SplitSeq(l.settings.URL, ",") {
		if text = strings.TrimSpace(text); !strings.Contains(text, "://") {
			if len(servers) > 0 && strings.Contains(text, "@") { // the comma is part of a secret
				return nil
			}
			text = "nats://" + text
		}
		server, err := url.Parse(text)
		if err != nil || server.Hostname() == "" || strings.Contains(server.Path+server.RawQuery+server.Fragment, "@") {
			return nil
		}
		servers = append(servers, server)
	}
	return servers
}

// String returns the addresses without their passwords and tokens.
func (l Login) String() string {
	var addresses []string
	for _, server := range l.servers() {
		addresses = append(addresses, server.Scheme+"://"+server.Host)
	}
	return strings.Join(addresses, ",")
}

// user returns the public key or the name of the login's user, if it has either.
func (l Login) user() string {
	text, _ := bus.ReadFile(cmp.Or(l.settings.Creds, l.settings.NKey), bus.MaxFileSize) // Connect reports an unreadable file
	if pair, err := nkeys.ParseDecoratedUserNKey(text); err == nil {
		public, _ := pair.PublicKey() // a seed has one
		return public
	}
	return cmp.Or(l.settings.User, l.servers()[0].User.Username())
}

// Connect logs in. The caller closes the connection. Options in more override those of the login.
func (l Login) Connect(ctx context.Context, more ...nats.Option) (*nats.Conn, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	options, err := l.options()
	if err != nil {
		return nil, err
	}
	nc, err := nats.Connect(l.settings.URL, append(options, more...)...)
	switch {
	case err == nil:
		return nc, nil
	case errors.Is(err, nats.ErrAuthorization), strings.Contains(strings.ToLower(err.Error()), nats.AUTHORIZATION_ERR):
		return nil, bus.E(bus.Invalid, "the old cluster at %s refuses the login", l).
			WithHint("--from USER:PASSWORD@HOST:4222, --from-creds FILE, or --from CONTEXT of the nats CLI")
	case strings.Contains(err.Error(), "x509:"):
		return nil, bus.E(bus.Invalid, "the certificate of the old cluster at %s is not trusted: %w", l, err).
			WithHint("the same command with --from-ca FILE")
	}
	return nil, bus.E(bus.Invalid, "cannot connect to the old cluster at %s: %w", l, err).WithHint("check the address in --from")
}

func (l Login) loadCertificate() (tls.Certificate, error) {
	cert, certErr := bus.ReadText(l.settings.Cert)
	key, keyErr := bus.ReadText(l.settings.Key)
	if err := cmp.Or(certErr, keyErr); err != nil {
		return tls.Certificate{}, fmt.Errorf("cannot read the client certificate: %w", err)
	}
	return tls.X509KeyPair(cert, key)
}

func (l Login) options() ([]nats.Option, error) {
	s := l.settings
	options := []nats.Option{
		nats.Name(ConnectionName), nats.Timeout(connectTimeout),
		nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}), // the default writes to stderr; LastError has it
	}
	add := func(isSet bool, option nats.Option) {
		if isSet {
			options = append(options, option)
		}
	}
	add(s.User != "" && s.Password != "", nats.UserInfo(s.User, s.Password))
	add(s.User != "" && s.Password == "" && s.Token == "", nats.Token(s.User)) // as the nats CLI does
	add(s.Token != "", nats.Token(s.Token))
	var loadCert nats.TLSCertHandler // nats.ClientCert and nats.RootCAs would read files of any size
	var loadCAs nats.RootCAsHandler
	if s.Cert != "" {
		loadCert = l.loadCertificate
	}
	if s.CA != "" {
		loadCAs = func() (*x509.CertPool, error) { return bus.LoadRootCAs(s.CA) }
	}
	add(s.Cert != "" || s.CA != "", nats.ClientTLSConfig(loadCert, loadCAs))
	add(s.TLSFirst, nats.TLSHandshakeFirst())
	add(s.InboxPrefix != "", nats.CustomInboxPrefix(s.InboxPrefix))
	path := cmp.Or(s.Creds, s.NKey)
	if path == "" {
		return options, nil
	}
	text, err := bus.ReadFile(path, bus.MaxFileSize)
	if err != nil {
		return nil, bus.E(bus.Invalid, "the credential for the old cluster cannot be read: %w", err)
	}
	if bytes.Contains(text, []byte("NATS USER JWT")) {
		return append(options, nats.UserCredentials(path)), nil
	}
	option, err := nats.NkeyOptionFromSeed(path)
	if err != nil {
		return nil, bus.E(bus.Invalid, "%s is neither a creds file nor a user nkey seed file", path)
	}
	return append(options, option), nil
}
