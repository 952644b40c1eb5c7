package client

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/apiconn"
	"unibus.internal/bus/internal/netroute"
	"unibus.internal/bus/sig"
)

// Config configures a Client.
type Config struct {
	URLs     []string         // https://host:port of each node, or of a proxy in front of them
	TLS      *tls.Config      // TLS settings with the trusted CAs; nil: those of the system
	CAFile   string           // CA file to use instead, read at each connect; may be empty
	Identity sig.Signer       // signs the requests
	Now      func() time.Time // nil: time.Now
	Rand     io.Reader        // nil: crypto/rand; safe for concurrent use
	Log      *slog.Logger     // nil: silent. Logs failovers and clock corrections, never bodies
	// OnClock is called when a node has rejected a request because the clocks differ too much. ahead is how far the node's
	// clock is ahead of this host's. OnClock may be called from several goroutines at once. May be nil.
	OnClock func(ahead time.Duration)
	// SignIn is the path of a profile's sign-in.json. If it is set, the Client refreshes the access of
	// a single sign-on user before it expires.
	SignIn string
	// Proxy returns the HTTP proxy to try when a node cannot be reached directly, or nil for no proxy. A Conn uses the
	// Proxy of its DialConfig.API. The default is http.ProxyFromEnvironment, which obeys HTTPS_PROXY and NO_PROXY.
	Proxy func(*http.Request) (*url.URL, error)
	// Profile is the stored profile from which URLs and CAFile were taken. It is optional, and is ignored if its values
	// differ from URLs and CAFile. With a profile, the Client follows the addresses that the nodes announce and saves
	// them in the profile. It also records there whether it needed the proxy or WebSocket.
	Profile Profile
	// MinStepTimeout sets a minimum for the per-node connect and read timeouts, which are normally 1 to 5 s. Use it on
	// very slow links. Higher values delay failover from an unresponsive node. A Conn uses the value from its
	// DialConfig.API.
	MinStepTimeout time.Duration
}

// Client calls the unibus HTTP API, signing each request with one user's key. Create one with [New]. It is safe for
// concurrent use.
type Client struct {
	cluster     *apiconn.Cluster
	addressBook *addressBook                    // nil: the URLs do not change
	batcher     atomic.Pointer[apiconn.Batcher] // nil: batching is off
	refresher   *ssoRefresher                   // nil: the user has no single sign-on session
}

// New returns a Client without connecting. It returns a bus.Invalid error if the identity or the addresses are missing,
// or if an address or the CA file is not valid.
func New(cfg Config) (*Client, error) {
	if cfg.Identity == nil {
		return nil, bus.E(bus.Invalid, "a client needs an identity to sign requests: set Config.Identity")
	}

	urls, err := parseAPIURLs(cfg.URLs)
	if err != nil {
		return nil, err
	}

	// The CA file is read again at each connect. Read it now too, to report a bad file early.
	tlsConfig := func() (*tls.Config, error) { return netroute.LoadTLSConfig(cfg.TLS, cfg.CAFile) }
	if _, err := tlsConfig(); err != nil {
		return nil, err
	}

	// The client keeps the profile's node addresses and routes up to date. Don't do that if the caller overrode the
	// profile's addresses or CA, because the overrides may belong to another cluster.
	if !slices.Equal(cfg.URLs, cfg.Profile.APIURLs) || cfg.CAFile != cfg.Profile.CA {
		cfg.Profile = Profile{}
	}

	clusterCfg := apiconn.Config{
		Identity: cfg.Identity, Now: cfg.Now, Rand: cmp.Or(cfg.Rand, rand.Reader),
		Log: cmp.Or(cfg.Log, slog.New(slog.DiscardHandler)), OnClock: cfg.OnClock, TLSConfig: tlsConfig,
		Routes: netroute.New(netroute.Config{Proxy: cfg.Proxy, Dir: cfg.Profile.Dir, MinStepTimeout: cfg.MinStepTimeout}),
	}
	if clusterCfg.Now == nil {
		clusterCfg.Now = time.Now
	}
	book := newAddressBook(cfg.Profile, clusterCfg.Log)
	if book != nil {
		clusterCfg.OnNodes = book.updateFromHeader
	}

	apiCluster := apiconn.New(urls, clusterCfg)
	return &Client{cluster: apiCluster, addressBook: book, refresher: newSSORefresher(cfg.SignIn, apiCluster)}, nil
}

// parseAPIURLs checks that there is at least one API address, and returns each as https://host[:port].
func parseAPIURLs(addresses []string) ([]string, error) {
	var urls []string
	for _, raw := range addresses {
		u, err := url.Parse(strings.TrimSpace(raw))
		if err != nil || !isHTTPSOrigin(u) {
			return nil, bus.E(bus.Invalid, "invalid API address %.100q: expected https://host:port", raw)
		}
		urls = append(urls, "https://"+u.Host)
	}
	if len(urls) == 0 {
		return nil, bus.E(bus.Invalid, "a client needs at least one API address")
	}
	return urls, nil
}

// isHTTPSOrigin reports whether u is https://host[:port] and nothing more.
func isHTTPSOrigin(u *url.URL) bool {
	hasMore := u.User != nil || strings.Trim(u.Path, "/") != "" || u.RawQuery != "" || u.Fragment != ""
	return u.Scheme == "https" && u.Host != "" && !hasMore
}

// Close closes idle connections. Running calls continue. If a single sign-on refresh is waiting for a slow identity
// provider, Close waits for it, because the session is lost if the application exits first.
func (c *Client) Close() {
	c.refresher.finish()
	c.cluster.CloseIdleConnections()
}

// Key returns the public key of the identity.
func (c *Client) Key() bus.UserKey { return c.cluster.Identity.Key() }

// Do sends one signed request and returns the response, whatever its status: see ErrorOf. The error is
// set only if there was no response. path begins with a slash and may contain a query. body is JSON or
// nil.
//
// Do retries GET, HEAD, PUT and DELETE, because these have the same effect when they
// are made twice. It retries POST and PATCH only if the first attempt certainly had no
// effect.
func (c *Client) Do(
	ctx context.Context, method, path string, body []byte,
) (status int, header http.Header, respBody []byte, err error) {
	resp, err := c.send(ctx, apiconn.Request{
		Method: method, Path: path, Body: body,
		Idempotent: slices.Contains([]string{http.MethodGet, http.MethodHead, http.MethodPut, http.MethodDelete}, method),
	})
	if err != nil {
		return 0, nil, nil, err
	}
	return resp.Status, resp.Header, resp.Body, nil
}

// send sends a request, in a batch if possible. If the nodes reject the caller, it
// refreshes the single sign-on access and retries: a rejected request has had no effect.
func (c *Client) send(ctx context.Context, r apiconn.Request) (*apiconn.Response, error) {
	attempt := func() (*apiconn.Response, error) {
		if batcher := c.batcher.Load(); batcher != nil && !readsCollection(r) {
			return batcher.Send(ctx, r)
		}
		return c.cluster.Send(ctx, r)
	}

	c.refresher.refreshIfDue(ctx)
	began := c.cluster.Now()
	resp, err := attempt()
	if err == nil && resp.Status == http.StatusUnauthorized && c.refresher.refreshAfterRejection(ctx, began) {
		return attempt()
	}
	return resp, err
}

// readsCollection reports whether r reads a top-level path, such as /v1/users. Those aren't batched: their responses are
// large, and each page of one list would wait for the pages of the others. A node of the previous release also ignores
// the client's features inside a batch, and would mask the permissions in a list of grants.
func readsCollection(r apiconn.Request) bool {
	path, _, _ := strings.Cut(r.Path, "?")
	return r.Method == http.MethodGet && strings.Count(path, "/") == 2
}

// requestJSON sends r to the path to, and decodes the JSON response into a T. If body is not nil, it is sent as JSON. An
// error response is returned as a *bus.Error.
func requestJSON[T any](ctx context.Context, c *Client, to apiPath, r apiconn.Request, body any) (out T, err error) {
	if to.err != nil {
		return out, to.err
	}
	r.Path = to.path
	r.WantsJSON = true

	if body != nil {
		r.Body, err = json.Marshal(body)
		if err != nil {
			return out, bus.E(bus.Invalid, "cannot encode the request: %w", err)
		}
	}

	resp, err := c.send(ctx, r)
	if err != nil {
		return out, err
	}
	return apiconn.Decode[T](resp, r.Method+" "+r.Path)
}

// ErrorOf converts a response from [Client.Do] into a *bus.Error, or returns nil if the status is 2xx. An error
// response from unibus keeps its code, message and hint.
//
// A response from anything else, such as a proxy, becomes Unavailable, Invalid or Internal. It never becomes Forbidden
// or NotFound, so you can't mistake it for a decision by unibus.
func ErrorOf(status int, header http.Header, body []byte) error {
	return apiconn.ErrorOf(status, header, body)
}

// DialTLS opens a TLS connection to host:port as a Client does. It connects directly. If that fails or takes long, it
// also tries the proxy that HTTPS_PROXY specifies, unless NO_PROXY excludes the host. It gives up after 4 s.
func DialTLS(ctx context.Context, address string, config *tls.Config) (*tls.Conn, error) {
	return netroute.New(netroute.Config{}).DialTLS(ctx, address, config)
}

// EnableBatching makes the Client combine concurrent calls into one HTTP request, which costs the cluster much less.
// Each call returns when its whole batch is complete. It is meant for admins who make many changes at once. Other users'
// calls are sent one at a time.
func (c *Client) EnableBatching() {
	c.batcher.CompareAndSwap(nil, apiconn.NewBatcher(c.cluster))
}
