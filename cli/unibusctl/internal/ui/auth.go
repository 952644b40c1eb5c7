package ui

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"time"

	"unibus.internal/bus"
)

const (
	loginLinkTTL = time.Minute // how long a link can be used
	// sessionIdleTimeout is how long a session stays valid without use. An open page uses its session
	// continuously, but a browser may keep the secret on disk long after the page is closed.
	sessionIdleTimeout = 5 * time.Minute
	secretSize         = 32 // bytes
	hostNameSize       = 5  // random bytes
	maxListenAttempts  = 20
)

// authenticator decides which requests come from the user's own browser tab. It stores only hashes of secrets.
// It is safe for concurrent use.
//
// A browser may have cached pages or service workers from an earlier process on this port. Those are bound to
// the old origin, so each run uses a random host name.
type authenticator struct {
	address     string // host:port, exactly as the browser must name it
	ipAddress   string // ip:port, for browsers that cannot resolve the host name
	serverProof string // sent only to pages with a session, so that they can recognize this process
	requestKey  []byte // likewise; they encrypt their requests with it
	now         func() time.Time
	rand        io.Reader

	mu       sync.Mutex
	links    map[[sha256.Size]byte]time.Time // when each link was created
	sessions map[[sha256.Size]byte]time.Time // when each session was last used
}

// newAuthenticator returns the authenticator for a server that listens on a loopback address.
func newAuthenticator(addr netip.AddrPort, now func() time.Time, rand io.Reader) *authenticator {
	a := &authenticator{
		ipAddress: addr.String(), now: now, rand: rand, links: map[[sha256.Size]byte]time.Time{},
		sessions: map[[sha256.Size]byte]time.Time{},
	}
	a.address = fmt.Sprintf("unibus-%x.localhost:%d", a.randomBytes(hostNameSize), addr.Port()) // a random host name under localhost
	a.serverProof = a.newSecret()                                                               // lets a page with a session recognize this process
	a.requestKey = a.randomBytes(secretSize)                                                    // pages encrypt their requests with it
	return a
}

// listenLoopback listens at addr and, if that is 127.0.0.1 or ::1, on the same port of the other loopback address.
// Browsers try [::1] first for names under localhost, so another user could otherwise impersonate this server there.
func listenLoopback(ctx context.Context, addr netip.AddrPort) (listeners []net.Listener, err error) {
	var config net.ListenConfig
	for range maxListenAttempts { // another process may be using the port on just one of the addresses
		first, err := config.Listen(ctx, "tcp", addr.String())
		if err != nil {
			return nil, err
		}

		otherIP := map[string]string{"127.0.0.1": "::1", "::1": "127.0.0.1"}[addr.Addr().String()]
		if otherIP == "" {
			return []net.Listener{first}, nil
		}
		second, err := config.Listen(ctx, "tcp", netip.AddrPortFrom(netip.MustParseAddr(otherIP), addressOf(first).Port()).String())
		if err == nil {
			return []net.Listener{first, second}, nil
		}

		// Find out whether the port is taken, or the host doesn't have the other address at all.
		probe, probeErr := config.Listen(ctx, "tcp", net.JoinHostPort(otherIP, "0"))
		if probeErr != nil { // no such address, so nobody else can listen there
			return []net.Listener{first}, nil
		}

		// The port is taken. Try another, unless the user asked for this one.
		err = errors.Join(err, closeListeners([]net.Listener{first, probe}))
		if addr.Port() != 0 {
			return nil, err
		}
	}
	return nil, errors.New("cannot start the web UI: found no port that is free on both 127.0.0.1 and ::1")
}

func addressOf(l net.Listener) netip.AddrPort { return l.Addr().(*net.TCPAddr).AddrPort() }

func closeListeners(all []net.Listener) (err error) {
	for _, l := range all {
		err = errors.Join(err, l.Close())
	}
	return err
}

func (a *authenticator) randomBytes(size int) []byte {
	b := make([]byte, size)
	if _, err := io.ReadFull(a.rand, b); err != nil {
		panic(err) // the system always has randomness
	}
	return b
}

func (a *authenticator) newSecret() string {
	return base64.RawURLEncoding.EncodeToString(a.randomBytes(secretSize))
}

// newLoginLink returns a single-use login URL for address. The secret is in the fragment, which browsers do not
// send, so it appears in no log.
func (a *authenticator) newLoginLink(address string) string {
	secret := a.newSecret()
	a.mu.Lock()
	defer a.mu.Unlock()
	a.links[sha256.Sum256([]byte(secret))] = a.now()
	return "http://" + address + "/#" + secret
}

// redeemLink exchanges a login link's secret for the secret of a new session. It returns a bus.Unauthenticated error if the
// link was already used or has expired.
func (a *authenticator) redeemLink(secret string) (string, error) {
	session := a.newSecret()
	key := sha256.Sum256([]byte(secret))

	a.mu.Lock()
	defer a.mu.Unlock()
	createdAt, known := a.links[key]
	delete(a.links, key)
	if !known || a.now().Sub(createdAt) >= loginLinkTTL {
		return "", bus.E(bus.Unauthenticated, "this login link has already been used, or is older than a minute")
	}

	a.sessions[sha256.Sum256([]byte(session))] = a.now()
	return session, nil
}

// hasValidOrigin reports whether a request's Host and Origin headers name exactly this server. Only GET and HEAD requests may
// omit Origin.
func (a *authenticator) hasValidOrigin(r *http.Request) bool {
	origins := r.Header.Values("Origin")
	isRead := r.Method == http.MethodGet || r.Method == http.MethodHead
	switch {
	case r.Host != a.address && r.Host != a.ipAddress:
		return false
	case len(origins) == 0:
		return isRead
	}
	return len(origins) == 1 && origins[0] == "http://"+r.Host
}

// checkAndRenewSession reports whether a request carries the bearer token of a live session. If so, it resets the session's idle
// timeout.
func (a *authenticator) checkAndRenewSession(r *http.Request) bool {
	secret, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
	if !ok {
		return false
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	key := sha256.Sum256([]byte(secret))
	lastUsed, known := a.sessions[key]
	if !known || a.now().Sub(lastUsed) >= sessionIdleTimeout {
		delete(a.sessions, key)
		return false
	}
	a.sessions[key] = a.now()
	return true
}
