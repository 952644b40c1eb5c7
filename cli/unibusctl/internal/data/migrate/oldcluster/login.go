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
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/internal/wording"
)

// ConnectionName is the client name of this package's connections. It tells them apart from the connections of the old
// cluster's applications.
const ConnectionName = "unibusctl migrate"

const connectTimeout = 10 * time.Second

// Source holds the command-line flags that specify how to log in to the old cluster.
type Source struct {
	From  string // a URL, which may have a password or token, or the name of a context of the nats CLI
	Creds string // a creds file, or a file with an nkey's seed; it overrides that of a context
	CA    string // overrides the CA of a context
}

// Login is the address of the old cluster, with a credential for one of its accounts.
type Login struct {
	settings settings
}

// settings holds the fields of a nats CLI context that are needed to log in.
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

// Resolve returns the login that s specifies. contextDir is the directory of the nats CLI's contexts. Unlike that CLI,
// Resolve ignores NATS_URL and similar variables, which often point to unibus during a migration.
func (s Source) Resolve(contextDir string) (login Login, err error) {
	if contextNamePattern.MatchString(s.From) {
		login.settings, err = readContext(contextDir, s.From)
	} else {
		login.settings.URL = s.From
	}
	if err != nil {
		return login, err
	}

	if s.Creds != "" {
		login.settings.Creds = s.Creds
		login.settings.NKey = ""
	}
	login.settings.CA = cmp.Or(s.CA, login.settings.CA)

	if len(login.servers()) == 0 {
		return login, clierr.Usagef("--from needs a URL such as USER:PASSWORD@HOST:4222, or a nats CLI context. " +
			"Percent-encode special characters in the password: '/' as %%2F, '?' as %%3F, '#' as %%23, '%%' as %%25 and ',' as %%2C")
	}
	return login, nil
}

// readContext reads the connection settings of the named nats CLI context in dir, and expands "~/" in its file paths.
func readContext(dir, name string) (s settings, err error) {
	text, err := userfile.ReadText(filepath.Join(dir, name+".json"))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return s, bus.E(bus.NotFound, "the nats CLI has no context %s. If you meant a URL, start it with nats:// or tls://",
			wording.Quote(name)).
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
			home, _ := os.UserHomeDir() // without a home directory, the file is reported as missing
			*path = filepath.Join(home, rest)
		}
	}
	return s, nil
}

// servers parses the login's comma-separated server URLs. It returns nil if any of them is invalid.
func (l Login) servers() (servers []*url.URL) {
	for text := range strings.SplitSeq(l.settings.URL, ",") {
		text = strings.TrimSpace(text)
		if !strings.Contains(text, "://") {
			// An entry without a scheme that has an "@" and follows another entry is probably the rest of a password
			// with an unescaped comma.
			if len(servers) > 0 && strings.Contains(text, "@") {
				return nil
			}
			text = "nats://" + text
		}

		// An "@" after the host means that a password contains an unescaped "/", "?" or "#".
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
	text, _ := userfile.ReadText(cmp.Or(l.settings.Creds, l.settings.NKey)) // Connect reports an unreadable file
	if pair, err := nkeys.ParseDecoratedUserNKey(text); err == nil {
		public, _ := pair.PublicKey() // can't fail, because the pair was made from a seed
		return public
	}
	return cmp.Or(l.settings.User, l.servers()[0].User.Username())
}

// Connect opens a connection to the old cluster, which the caller must close. extraOptions override the login's own
// options.
func (l Login) Connect(ctx context.Context, extraOptions ...nats.Option) (*nats.Conn, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	options, err := l.options()
	if err != nil {
		return nil, err
	}

	nc, err := nats.Connect(l.settings.URL, append(options, extraOptions...)...)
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
	cert, certErr := userfile.ReadText(l.settings.Cert)
	key, keyErr := userfile.ReadText(l.settings.Key)
	if err := cmp.Or(certErr, keyErr); err != nil {
		return tls.Certificate{}, fmt.Errorf("cannot read the client certificate: %w", err)
	}
	return tls.X509KeyPair(cert, key)
}

// options converts the login's credentials and TLS settings into NATS connection options.
func (l Login) options() ([]nats.Option, error) {
	s := l.settings
	options := []nats.Option{
		nats.Name(ConnectionName), nats.Timeout(connectTimeout),
		// The default error handler writes to stderr. Callers use LastError instead.
		nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}),
	}
	addIf := func(isSet bool, option nats.Option) {
		if isSet {
			options = append(options, option)
		}
	}

	addIf(s.User != "" && s.Password != "", nats.UserInfo(s.User, s.Password))
	addIf(s.User != "" && s.Password == "" && s.Token == "", nats.Token(s.User)) // as in the nats CLI, a lone username is a token
	addIf(s.Token != "", nats.Token(s.Token))

	// Load the TLS files here, because nats.ClientCert and nats.RootCAs would read files of any size.
	var loadCert nats.TLSCertHandler
	var loadCAs nats.RootCAsHandler
	if s.Cert != "" {
		loadCert = l.loadCertificate
	}
	if s.CA != "" {
		loadCAs = func() (*x509.CertPool, error) { return userfile.LoadRootCAs(s.CA) }
	}
	addIf(s.Cert != "" || s.CA != "", nats.ClientTLSConfig(loadCert, loadCAs))
	addIf(s.TLSFirst, nats.TLSHandshakeFirst())
	addIf(s.InboxPrefix != "", nats.CustomInboxPrefix(s.InboxPrefix))

	// The credential file may be either a creds file or an nkey seed.
	path := cmp.Or(s.Creds, s.NKey)
	if path == "" {
		return options, nil
	}
	text, err := userfile.ReadText(path)
	if err != nil {
		return nil, bus.E(bus.Invalid, "the credential for the old cluster cannot be read: %w", err)
	}
	if bytes.Contains(text, []byte("NATS USER JWT")) {
		return append(options, nats.UserCredentialBytes(text)), nil
	}
	pair, err := nkeys.ParseDecoratedUserNKey(text)
	if err != nil {
		return nil, bus.E(bus.Invalid, "%s is neither a creds file nor a user nkey seed file", path)
	}
	public, _ := pair.PublicKey() // can't fail, because the pair was made from a seed
	return append(options, nats.Nkey(public, pair.Sign)), nil
}
