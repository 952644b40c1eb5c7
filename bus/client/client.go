package client

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"unibus.internal/bus"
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
	cluster   *cluster
	batcher   atomic.Pointer[batcher] // nil: batching is off
	refresher *ssoRefresher           // nil: the user has no single sign-on session
}

// New returns a Client without connecting. It returns a bus.Invalid error if the identity or the addresses are missing,
// or if an address or the CA file is not valid.
func New(cfg Config) (*Client, error) {
	if cfg.Identity == nil {
		return nil, bus.E(bus.Invalid, "a client needs an identity to sign requests: set Config.Identity")
	}
	nodes := &cluster{
		identity: cfg.Identity, now: cfg.Now, rand: cmp.Or(cfg.Rand, rand.Reader),
		log: cmp.Or(cfg.Log, slog.New(slog.DiscardHandler)), onClock: cfg.OnClock,
	}
	if nodes.now == nil {
		nodes.now = time.Now
	}
	var urls []string
	for _, raw := range cfg.URLs {
		u, err := url.Parse(strings.TrimSpace(raw))
		if err != nil || !isHTTPSOrigin(u) {
			return nil, bus.E(bus.Invalid, "invalid API address %.100q: expected https://host:port", raw)
		}
		urls = append(urls, "https://"+u.Host)
	}
	if len(urls) == 0 {
		return nil, bus.E(bus.Invalid, "a client needs at least one API address")
	}
	nodes.setURLs(urls)
	nodes.tlsConfig = func() (*tls.Config, error) { return loadTLSConfig(cfg.TLS, cfg.CAFile) }
	if _, err := nodes.tlsConfig(); err != nil {
		return nil, err
	}
	if !slices.Equal(cfg.URLs, cfg.Profile.APIURLs) || cfg.CAFile != cfg.Profile.CA {
		cfg.Profile = Profile{} // the addresses may be those of another cluster
	}
	nodes.routes = newRoutes(cfg.Proxy, cfg.Profile.Dir)
	nodes.routes.minStepTimeout = cfg.MinStepTimeout
	nodes.book = newAddressBook(cfg.Profile, nodes.log)
	transport := &http.Transport{
		DialTLSContext:        func(ctx context.Context, _, address string) (net.Conn, error) { return nodes.dialTLS(ctx, address) },
		IdleConnTimeout:       idleTimeout,
		ExpectContinueTimeout: readTimeout,
		DisableCompression:    true,
	}
	nodes.http = &http.Client{Transport: transport, CheckRedirect: refuseRedirect}
	transfers := transport.Clone()
	transfers.DisableKeepAlives = true
	transfers.WriteBufferSize = transferBufferSize
	transfers.ReadBufferSize = transferBufferSize
	nodes.transferClient = &http.Client{Transport: transfers, CheckRedirect: refuseRedirect}
	return &Client{cluster: nodes, refresher: newSSORefresher(cfg.SignIn, nodes)}, nil
}

// isHTTPSOrigin reports whether u is https://host[:port] and nothing more.
func isHTTPSOrigin(u *url.URL) bool {
	hasMore := u.User != nil || strings.Trim(u.Path, "/") != "" || u.RawQuery != "" || u.Fragment != ""
	return u.Scheme == "https" && u.Host != "" && !hasMore
}

// refuseRedirect keeps an http.Client from following redirects, because a request's signature is valid for only one
// server and path.
func refuseRedirect(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }

// Close closes idle connections. Running calls continue. If a single sign-on refresh is waiting for a slow identity
// provider, Close waits for it, because the session is lost if the application exits first.
func (c *Client) Close() {
	c.refresher.finish()
	c.cluster.http.CloseIdleConnections()
}

// Key returns the public key of the identity.
func (c *Client) Key() bus.UserKey { return c.cluster.identity.Key() }

// Do sends one signed request and returns the response, whatever its status: see ErrorOf. The error is
// set only if there was no response. path begins with a slash and may contain a query. body is JSON or
// nil.
//
// Do retries GET, HEAD, PUT and DELETE, because these have the same effect when they
// are made twice. It retries POST and PATCH only if the first attempt certainly had no
// effect.
func (c *Client) Do(
	ctx context.Context, method, path string, body []byte,
) (status int, header http.Header, answer []byte, err error) {
	a, err := c.send(ctx, request{
		method: method, apiPath: pathOf(path), body: body,
		idempotent: slices.Contains([]string{http.MethodGet, http.MethodHead, http.MethodPut, http.MethodDelete}, method),
	})
	if err != nil {
		return 0, nil, nil, err
	}
	return a.status, a.header, a.body, nil
}

// send sends a request, in a batch if batching is enabled.
func (c *Client) send(ctx context.Context, r request) (*response, error) {
	return sendWithRefresh(ctx, c, r)
}

// requestJSON sends a request with in as its JSON body, and decodes the response.
func requestJSON[T any](ctx context.Context, c *Client, r request, in any) (out T, err error) {
	if r.err != nil {
		return out, r.err
	}
	if in != nil {
		if r.body, err = json.Marshal(in); err != nil {
			return out, bus.E(bus.Invalid, "cannot encode the request: %w", err)
		}
	}
	r.wantsJSON = true
	resp, err := c.send(ctx, r)
	if err != nil {
		return out, err
	}
	return decodeResponse[T](resp, r.method+" "+r.path)
}

// decodeResponse decodes the JSON body of a response, or returns the service's error. to names the
// request in error messages.
func decodeResponse[T any](resp *response, to string) (out T, err error) {
	if !isSuccess(resp.status) {
		return out, resp.apiError()
	}
	if err := json.Unmarshal(resp.body, &out); err != nil {
		return out, bus.E(bus.Internal, "unexpected response to %s: %w", to, err)
	}
	return out, nil
}

// apiError converts an error response into a *bus.Error.
func (r *response) apiError() error {
	e := ErrorOf(r.status, r.header, r.body)
	name := strings.TrimPrefix(r.node, "https://")
	switch r.header.Get(bus.HostStatusHeader) {
	case bus.HostUnknown:
		return bus.E(bus.Unauthenticated, "this API does not answer to the name %s", name).
			WithHint("connect with a different hostname, or add %s to UNIBUS_AUTHORITIES on every node", name)
	case bus.HostChanged:
		return bus.E(bus.Unauthenticated, "something before the API has changed the name %s in the Host header", name).
			WithHint("make the proxy pass on the Host header; nginx: proxy_set_header Host $http_host; Caddy: header_up Host {hostport}")
	}
	if b := new(bus.Error); r.maybeApplied && errors.As(e, &b) && b.Code == bus.Conflict {
		c := *b
		c.Msg += " (an earlier attempt got no response, and may have succeeded)"
		return &c
	}
	return e
}

// ErrorOf converts a response from [Client.Do] into a *bus.Error, or returns nil if the status is 2xx. An error
// response from unibus keeps its code, message and hint.
//
// A response from anything else, such as a proxy, becomes Unavailable, Invalid or Internal. It never becomes Forbidden
// or NotFound, so you can't mistake it for a decision by unibus.
func ErrorOf(status int, header http.Header, body []byte) error {
	if isSuccess(status) {
		return nil
	}
	var p bus.Problem
	kind, _, _ := strings.Cut(header.Get("Content-Type"), ";")
	var name string
	var ours bool
	if kind == "application/problem+json" && json.Unmarshal(body, &p) == nil {
		name, ours = strings.CutPrefix(p.Type, bus.ProblemType)
	}
	why := fmt.Errorf("status %d, request %q", status, p.RequestID)
	switch {
	case !ours && isUnavailableStatus(status):
		return bus.E(bus.Unavailable, "the response is not from unibus but from a proxy in front of it, with status %d", status).
			WithHint("unibusctl cluster status")
	case !ours && status == http.StatusRequestEntityTooLarge:
		return bus.E(bus.Invalid, "a proxy before the API takes no request of this size").
			WithHint("raise the proxy's request size limit; for nginx: client_max_body_size 0;")
	case !ours:
		what := ""
		if server := header.Get("Server"); server != "" {
			what = fmt.Sprintf(" but from %.40q", server)
		}
		return bus.E(bus.Internal, "the response is not from unibus%s, with status %d", what, status).
			WithHint("unibusctl env shows the address in use")
	}
	e := &bus.Error{Code: bus.Code(name), Msg: p.Detail, Hint: p.Hint, Err: why, Reason: p.Reason, Room: p.Room}
	if !slices.Contains([]bus.Code{
		bus.Invalid, bus.Unauthenticated, bus.Forbidden, bus.NotFound, bus.Conflict,
		bus.Unavailable,
	}, e.Code) {
		e.Code = bus.Internal
	}
	if e.Msg == "" {
		e.Msg = strings.ToLower(p.Title)
		if p.RequestID != "" {
			e.Msg += ", request " + p.RequestID
		}
	}
	return e
}
