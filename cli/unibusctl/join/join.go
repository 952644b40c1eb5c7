// Package join enrolls a user in a cluster: it obtains the CA, redeems an invite with the user's key, and saves the
// result in a profile and in a context of the stock nats CLI.
package join

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/sig"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/nodes"
	"unibus.internal/cli/unibusctl/pki"
	"unibus.internal/cli/unibusctl/term"
)

// Session is one run of unibusctl join. All input is validated before the methods that take a context change anything.
type Session struct {
	*term.Console
	URLs, NATSURL     string // comma-separated URLs
	GuessedNATSURL    bool   // NATSURL is derived from URLs
	Token             string // the invite (see ParseInvite); empty for single sign-on
	Handle            bus.Handle
	Admin             bus.UserKey    // the admin who created the invite; may be zero
	Context           string         // name of the nats CLI context; empty for the default
	SelectContext     bool           // make it the context that nats uses by default
	CA, CAFingerprint string         // path of the CA file, or its fingerprint in hex; both are empty if the profile has the CA
	Profile           client.Profile // the profile as it will be saved: see FindProfile
	NewKey            bool           // this run has made the key in the profile
	Replace           bool           // replace the key that the account has on another machine
}

var invitePattern = regexp.MustCompile(`^ubi_[0-9a-f]{16}_[a-z2-7]{32}$`)

// ParseInvite parses the text of an invite.
func ParseInvite(s string) (string, error) {
	s = strings.ToLower(strings.TrimSpace(s))
	if !invitePattern.MatchString(s) {
		return "", &term.UsageError{
			Problem: "the invite is incomplete or mistyped: it must be ubi_, 16 hex digits, _ and 32 letters or digits",
			Next:    "copy the whole command again, as one line",
		}
	}
	return s, nil
}

// tempProfilePrefix is the prefix of a profile's name until the servers have sent the user's
// handle.
const tempProfilePrefix = "joining-"

// hasTemporaryProfile reports whether join generated the profile's directory name. Only such a directory is renamed or
// removed, even if a user-chosen name has the same prefix.
func (j *Session) hasTemporaryProfile() bool {
	id, prefixed := strings.CutPrefix(j.Profile.Name, tempProfilePrefix)
	_, err := hex.DecodeString(id)
	return prefixed && len(id) == 16 && err == nil && filepath.Dir(j.Profile.Dir) == client.ProfilesDir(j.Getenv)
}

// FindProfile finds the profile that an interrupted run has started, or else chooses the directory
// of a new one. name is the profile's name, and file is the path of the key; both may be empty.
func (j *Session) FindProfile(name, file string) error {
	invite := strings.Split(j.Token, "_")[1]
	if name == "" {
		name = tempProfilePrefix + invite
		all, err := client.Profiles(j.Getenv)
		if err != nil {
			return err
		}
		if i := slices.IndexFunc(all, func(p client.Profile) bool { return p.Invite == invite }); i >= 0 {
			name = all[i].Name
		}
	}
	dir, err := client.ProfileDir(j.Getenv, name)
	if err != nil {
		return err
	}
	p := client.Profile{Name: filepath.Base(dir), Dir: dir, Identity: filepath.Join(dir, "identity.nk"), Invite: invite}
	if file == "-" || j.IsStdin(file) {
		return term.Usagef("a profile keeps the name of the file with your key: it cannot be -")
	}
	if file != "" {
		if file, err = filepath.Abs(file); err != nil {
			return err
		}
		p.Identity = file
	}
	switch existing, err := client.OpenProfile(j.Getenv, dir); {
	case err == nil && existing.Invite != invite:
		return bus.E(bus.Conflict, "profile %s is there already",
			p.Name).WithHint("%s ... --profile NAME, with another name", bus.ShellLiteral(j.Command))
	case err == nil:
		if p = existing; file != "" && file != p.Identity {
			return bus.E(bus.Conflict, "profile %s has redeemed this invite, with the key %s", p.Name,
				p.Identity).WithHint("the same command without --out")
		}
	case bus.CodeOf(err) != bus.NotFound:
		return err
	}
	p.CA, p.APIURLs, p.NATSURLs = filepath.Join(dir, "ca.crt"), nodes.SplitURLs(j.URLs), nodes.SplitURLs(j.NATSURL)
	j.Profile = p
	return nil
}

// CheckCA validates the CA file or its fingerprint. Pin stays set only if the CA must be fetched from a node.
func (j *Session) CheckCA() error {
	pin := j.CAFingerprint[strings.LastIndexByte(j.CAFingerprint, '=')+1:] // openssl prints "sha256 Fingerprint=5F:2C:..."
	pin = strings.NewReplacer(":", "", " ", "").Replace(strings.TrimPrefix(strings.ToLower(pin), "sha256:"))
	if j.CAFingerprint = ""; pin == "" {
		if j.CA == "" {
			return &term.UsageError{
				Problem: "the CA is not known: set --ca FILE, or --ca-pin HEX as unibusctl invite create prints it",
				Next:    "ask who invited you for the whole command",
			}
		}
		if j.CA == bus.SystemCA {
			j.Profile.CA = j.CA
		}
		_, err := sys.TLSConfig(j.CA)
		return err
	}
	if raw, err := hex.DecodeString(pin); err != nil || len(raw) != sha256.Size {
		return term.Usagef("--ca-pin is no SHA-256 in hex")
	}
	if j.CA != "" && !containsOnlyCert(j.CA, pin) {
		return bus.E(bus.Invalid, "%s is not the CA with the fingerprint %s, and nothing else", j.CA, pin).WithHint("leave --ca out")
	}
	if j.CA == "" && !containsOnlyCert(j.Profile.CA, pin) {
		j.CAFingerprint = pin
	}
	return nil
}

// containsOnlyCert reports whether a file contains the certificate with that fingerprint and
// no other one. A second certificate in the file would be trusted without a check.
func containsOnlyCert(file, pin string) bool {
	certs, err := pki.ReadCerts(file)
	return err == nil && len(certs) == 1 && Fingerprint(certs[0]) == pin
}

// Fingerprint returns the SHA-256 of a certificate, in hex.
func Fingerprint(cert *x509.Certificate) string {
	sum := sha256.Sum256(cert.Raw)
	return hex.EncodeToString(sum[:])
}

// SaveCA writes the CA into the profile. If only the fingerprint is known, a node
// sends the CA over a connection that is not trusted. SaveCA accepts that
// certificate only if it has the fingerprint and has signed the certificate of the
// server.
func (j *Session) SaveCA(ctx context.Context) error {
	if j.CA == bus.SystemCA {
		return j.makeProfileDir()
	}
	if j.CA != "" {
		data, err := bus.ReadText(j.CA)
		if err != nil {
			return bus.E(bus.Invalid, "the CA cannot be read: %w", err)
		}
		return j.writeCA(data)
	}
	if j.CAFingerprint == "" {
		return nil
	}
	type shown struct {
		ca  *x509.Certificate
		err error
	}
	answers := make(chan shown, len(j.Profile.APIURLs))
	for _, raw := range j.Profile.APIURLs {
		go func() {
			ca, err := fetchPinnedCA(ctx, raw, j.CAFingerprint, j.Now())
			answers <- shown{ca, err}
		}()
	}
	var refused error
	var failures []string
	for range j.Profile.APIURLs {
		s := <-answers
		switch {
		case s.err == nil:
			return j.writeCA(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.ca.Raw}))
		case bus.CodeOf(s.err) == bus.Unauthenticated:
			refused = s.err
		}
		failures = append(failures, s.err.Error())
	}
	if refused != nil {
		return refused
	}
	return bus.E(bus.Unavailable, "no node answers: %s", strings.Join(failures, "; ")).
		WithHint("is this machine in the right network? Repeat it, or try the address of another node")
}

func (j *Session) writeCA(data []byte) error {
	// --profile may name a directory of the user's, in which ca.crt is a common name.
	if existing, err := bus.ReadText(j.Profile.CA); err == nil && !bytes.Equal(existing, data) &&
		filepath.Dir(j.Profile.Dir) != client.ProfilesDir(j.Getenv) {
		if _, err := client.OpenProfile(j.Getenv, j.Profile.Dir); err != nil {
			return bus.E(bus.Conflict, "%s exists already, and is not the CA of this cluster",
				j.Profile.CA).WithHint("--profile DIR, with another directory")
		}
	}
	if err := j.makeProfileDir(); err != nil {
		return err
	}
	return term.WriteFile(j.Profile.CA, data, 0o644, true)
}

func (j *Session) makeProfileDir() error {
	if err := os.MkdirAll(j.Profile.Dir, 0o700); err != nil {
		return bus.E(bus.Invalid, "the profile cannot be written: %w",
			err).WithHint("--profile DIR, with a directory that you can write to")
	}
	return nil
}

func fetchPinnedCA(ctx context.Context, raw, pin string, now time.Time) (*x509.Certificate, error) {
	u, err := url.Parse(raw)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, 2500*time.Millisecond)
	defer cancel()
	addr := u.Host
	if u.Port() == "" {
		addr = net.JoinHostPort(u.Hostname(), "443")
	}
	// unibusctl reads only the certificates from this connection, and verifies them itself. That happens during the
	// handshake, so that a firewall which answers in place of the node does not keep the proxy from being tried.
	conn, err := client.DialTLS(ctx, addr, &tls.Config{
		InsecureSkipVerify: true, MinVersion: tls.VersionTLS12, ServerName: u.Hostname(),
		VerifyConnection: func(state tls.ConnectionState) error {
			_, err := findPinnedCA(state.PeerCertificates, u, pin, now)
			return err
		},
	})
	if refused := new(bus.Error); errors.As(err, &refused) {
		return nil, refused
	}
	if op, ok := err.(*net.OpError); ok { //nolint:errorlint // its text repeats the address; a wrapped one is a part of the text
		err = op.Err
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", u.Host, err)
	}
	defer conn.Close() //nolint:errcheck // nothing was written
	return findPinnedCA(conn.ConnectionState().PeerCertificates, u, pin, now)
}

// findPinnedCA returns the certificate with the fingerprint pin, if it has signed the first of those that a server shows.
func findPinnedCA(shown []*x509.Certificate, u *url.URL, pin string, now time.Time) (*x509.Certificate, error) {
	intermediates := x509.NewCertPool()
	for _, cert := range shown {
		intermediates.AddCert(cert)
		if Fingerprint(cert) != pin || !cert.IsCA {
			continue
		}
		pool := x509.NewCertPool()
		pool.AddCert(cert)
		_, err := shown[0].Verify(x509.VerifyOptions{Roots: pool, DNSName: u.Hostname(), CurrentTime: now})
		if why := bus.CertificateError(u.String(), err); why != nil && !errors.As(err, new(x509.UnknownAuthorityError)) {
			return nil, why.WithHint("tell the person who invited you, unless the clock of this machine is wrong")
		}
		if err != nil {
			return nil, bus.E(bus.Unauthenticated, "%s shows the right CA, but that CA has not signed its certificate: %w", u.Host, err).
				WithHint("do not join: another server may pretend to be unibus. Tell the person who invited you")
		}
		return cert, nil
	}
	_, err := shown[0].Verify(x509.VerifyOptions{Intermediates: intermediates, DNSName: u.Hostname(), CurrentTime: now})
	return nil, errNoPinnedCA(u.Host, pin, err == nil)
}

// Result is the JSON output of join.
type Result struct {
	Change      bus.Change     `json:"change"`
	User        bus.UserDetail `json:"user"`
	Profile     string         `json:"profile"`
	Identity    string         `json:"identity"`
	CA          string         `json:"ca"`
	Context     string         `json:"context"`
	ContextFile string         `json:"context_file"`
	Server      string         `json:"server"` // the nats-server that accepted the connection
}

// Redeem registers the key in the profile with the invite, and gives the profile its name.
func (j *Session) Redeem(ctx context.Context, api *client.Client) (r Result, err error) {
	if err := j.Profile.Save(); err != nil {
		return r, err
	}
	r.Change, err = api.Enroll(ctx, j.Token, j.Handle)
	if e := new(bus.Error); errors.As(err, &e) && e.Code == bus.Unauthenticated && e.Hint == "" { // with a hint the invite is not the cause
		if j.NewKey && j.hasTemporaryProfile() {
			_ = os.RemoveAll(j.Profile.Dir) // the key was never registered
		}
		return r, bus.E(bus.Unauthenticated, "the invite is not accepted: it is mistyped, used, expired or withdrawn").
			WithHint("ask who invited you for a new one")
	}
	if err == nil {
		r.User, err = api.Me(ctx)
	}
	if err == nil {
		err = j.renameAndSelectProfile(string(r.User.Handle))
	}
	r.Profile, r.Identity, r.CA = j.Profile.Name, j.Profile.Identity, j.Profile.CA
	return r, err
}

// Connect writes the nats context of a new user, and connects once.
func (j *Session) Connect(ctx context.Context, id sig.Signer, r *Result) (err error) {
	server, urls, connectErr := j.connectOnce(ctx, id)
	c := NATSContext{URL: urls, NKey: r.Identity, CA: r.CA}
	c.SetUser(r.User.SignPub)
	// unibusctl and Go programs need no context
	if r.Context, r.ContextFile, err = c.Write(j.Console, string(r.User.Handle), j.Context, j.SelectContext); err != nil {
		j.Infof("WARNING: the stock nats CLI gets no context: %v", err)
	}
	if err := connectErr; err != nil {
		return bus.E(bus.Unavailable, "%s is registered, but cannot connect to NATS yet: %w", r.User.Handle, err).
			WithHint("repeat the command. If it fails again, ask who invited you whether a firewall blocks %s, or for the right --nats-url", nodes.WithoutUserinfo(j.NATSURL))
	}
	r.Server = server
	return nil
}

// renameAndSelectProfile renames a new profile to the handle of its user. If another profile has
// that name, it adds a server of the cluster.
//
// It then selects the profile, unless another one is selected and the user chose the location of this profile or its
// key, since it may then be meant for a service.
func (j *Session) renameAndSelectProfile(handle string) error {
	own := j.hasTemporaryProfile()
	if own {
		name := handle
		dir := filepath.Dir(j.Profile.Dir)
		for n := 1; term.Exists(filepath.Join(dir, name)); n++ {
			if name = withServerSuffix(handle, j.NATSURL); n > 1 {
				name += fmt.Sprintf("-%d", n)
			}
		}
		if err := os.Rename(j.Profile.Dir, filepath.Join(dir, name)); err != nil {
			return fmt.Errorf("name the profile: %w", err)
		}
		p, err := client.OpenProfile(j.Getenv, filepath.Join(dir, name))
		if err != nil {
			return err
		}
		j.Profile = p
	}
	own = own && strings.HasPrefix(j.Profile.Identity, j.Profile.Dir)
	if filepath.Dir(j.Profile.Dir) != client.ProfilesDir(j.Getenv) || client.SelectedProfile(j.Getenv) != "" && !own {
		return nil
	}
	return client.SelectProfile(j.Getenv, j.Profile.Name)
}
