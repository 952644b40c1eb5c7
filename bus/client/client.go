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

	apiCluster := &cluster{
		identity: cfg.Identity, now: cfg.Now, rand: cmp.Or(cfg.Rand, rand.Reader),
		log: cmp.Or(cfg.Log, slog.New(slog.DiscardHandler)), onClock: cfg.OnClock,
	}
	if apiCluster.now == nil {
		apiCluster.now = time.Now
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
	apiCluster.setURLs(urls)

	apiCluster.tlsConfig = func() (*tls.Config, error) { return loadTLSConfig(cfg.TLS, cfg.CAFile) }

	// The CA file is read again at each connect. Read it now too, to report a bad file early.
	if _, err := apiCluster.tlsConfig(); err != nil {
		return nil, err
	}

	// The client keeps the profile's node addresses and routes up to date. Don't do that if the caller overrode the
	// profile's addresses or CA, because the overrides may belong to another cluster.
	if !slices.Equal(cfg.URLs, cfg.Profile.APIURLs) || cfg.CAFile != cfg.Profile.CA {
		cfg.Profile = Profile{}
	}

	apiCluster.routes = newRoutes(cfg.Proxy, cfg.Profile.Dir)
	apiCluster.routes.minStepTimeout = cfg.MinStepTimeout
	apiCluster.addressBook = newAddressBook(cfg.Profile, apiCluster.log)

	transport := &http.Transport{
		DialTLSContext: func(ctx context.Context, _, address string) (net.Conn, error) {
			return apiCluster.dialTLS(ctx, address)
		},
		IdleConnTimeout:       idleTimeout,
		ExpectContinueTimeout: readTimeout,
		DisableCompression:    true,
	}
	apiCluster.http = &http.Client{Transport: transport, CheckRedirect: refuseRedirect}

	// File transfers get larger buffers and a new connection each. On a reused connection, net/http could silently
	// resend a request.
	transferTransport := transport.Clone()
	transferTransport.DisableKeepAlives = true
	transferTransport.WriteBufferSize = transferBufferSize
	transferTransport.ReadBufferSize = transferBufferSize
	apiCluster.transferClient = &http.Client{Transport: transferTransport, CheckRedirect: refuseRedirect}

	return &Client{cluster: apiCluster, refresher: newSSORefresher(cfg.SignIn, apiCluster)}, nil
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
) (status int, header http.Header, respBody []byte, err error) {
	resp, err := c.send(ctx, request{
		method: method, apiPath: pathOf(path), body: body,
		idempotent: slices.Contains([]string{http.MethodGet, http.MethodHead, http.MethodPut, http.MethodDelete}, method),
	})
	if err != nil {
		return 0, nil, nil, err
	}
	return resp.status, resp.header, resp.body, nil
}

// send sends a request, in a batch if batching is enabled.
func (c *Client) send(ctx context.Context, r request) (*response, error) {
	return sendWithRefresh(ctx, c, r)
}

// requestJSON sends r and decodes the JSON response into a T. If body is not nil, it is sent as JSON. An error response
// is returned as a *bus.Error.
func requestJSON[T any](ctx context.Context, c *Client, r request, body any) (out T, err error) {
	if r.err != nil {
		return out, r.err // the request's path is invalid
	}

	if body != nil {
		if r.body, err = json.Marshal(body); err != nil {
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

// decodeResponse decodes the JSON body of a response, or returns the service's error. requestName identifies the
// request in error messages.
func decodeResponse[T any](resp *response, requestName string) (out T, err error) {
	if !isSuccess(resp.status) {
		return out, resp.apiError()
	}
	if err := json.Unmarshal(resp.body, &out); err != nil {
		return out, bus.E(bus.Internal, "unexpected response to %s: %w", requestName, err)
	}
	return out, nil
}

// apiError converts an error response into a *bus.Error. It gives a more helpful error if the node rejected the host
// name in the request, or if a conflict may have been caused by an earlier attempt of the same request.
func (r *response) apiError() error {
	apiErr := ErrorOf(r.status, r.header, r.body)

	// The node says in a header whether the host name is why it rejected the request.
	host := strings.TrimPrefix(r.node, "https://")
	switch r.header.Get(bus.HostStatusHeader) {
	case bus.HostUnknown:
		return bus.E(bus.Unauthenticated, "this API does not answer to the name %s", host).
			WithHint("connect with a different hostname, or add %s to UNIBUS_AUTHORITIES on every node", host)
	case bus.HostChanged:
		return bus.E(bus.Unauthenticated, "something before the API has changed the name %s in the Host header", host).
			WithHint("make the proxy pass on the Host header; nginx: proxy_set_header Host $http_host; Caddy: header_up Host {hostport}")
	}

	// maybeApplied means that an earlier attempt of this request got no response.
	if busErr := new(bus.Error); r.maybeApplied && errors.As(apiErr, &busErr) && busErr.Code == bus.Conflict {
		annotated := *busErr
		annotated.Msg += " (an earlier attempt got no response, and may have succeeded)"
		return &annotated
	}
	return apiErr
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

	// An error from unibus is a JSON problem document whose type ends with the error code.
	var problem bus.Problem
	contentType, _, _ := strings.Cut(header.Get("Content-Type"), ";")
	var errorCode string
	var isFromUnibus bool
	if contentType == "application/problem+json" && json.Unmarshal(body, &problem) == nil {
		errorCode, isFromUnibus = strings.CutPrefix(problem.Type, bus.ProblemType)
	}
	cause := fmt.Errorf("status %d, request %q", status, problem.RequestID)

	switch {
	case !isFromUnibus && isUnavailableStatus(status):
		return bus.E(bus.Unavailable, "the response is not from unibus but from a proxy in front of it, with status %d", status).
			WithHint("unibusctl cluster status")
	case !isFromUnibus && status == http.StatusRequestEntityTooLarge:
		return bus.E(bus.Invalid, "a proxy before the API takes no request of this size").
			WithHint("raise the proxy's request size limit; for nginx: client_max_body_size 0;")
	case !isFromUnibus:
		serverNote := ""
		if server := header.Get("Server"); server != "" {
			serverNote = fmt.Sprintf(" but from %.40q", server)
		}
		return bus.E(bus.Internal, "the response is not from unibus%s, with status %d", serverNote, status).
			WithHint("unibusctl env shows the address in use")
	}

	busErr := &bus.Error{
		Code: bus.Code(errorCode), Msg: problem.Detail, Hint: problem.Hint,
		Err: cause, Reason: problem.Reason, Room: problem.Room,
	}

	// Any other code is reported as Internal.
	if !slices.Contains([]bus.Code{
		bus.Invalid, bus.Unauthenticated, bus.Forbidden, bus.NotFound, bus.Conflict,
		bus.Unavailable,
	}, busErr.Code) {
		busErr.Code = bus.Internal
	}
	if busErr.Msg == "" {
		busErr.Msg = strings.ToLower(problem.Title)
		if problem.RequestID != "" {
			busErr.Msg += ", request " + problem.RequestID
		}
	}
	return busErr
}
