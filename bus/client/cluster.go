package client

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sig"
)

const (
	dialTimeout = 1500 * time.Millisecond
	// probeTimeout limits the search for a reachable node. The search dials all nodes at once after one has failed to
	// respond.
	probeTimeout = time.Second
	tlsTimeout   = 2500 * time.Millisecond
	readTimeout  = 5 * time.Second
	// changeTimeout limits one attempt of a write request. It exceeds the time that a service may spend on a write: up
	// to 10 s until the other services' cached state expires (the longest lease), plus 5 s for the rest.
	changeTimeout = 18 * time.Second
	// idleTimeout is how long the client keeps an idle HTTP connection. It is far below the services' own idle timeout:
	// if a service closed a connection just as a write request was sent on it, the outcome would be unknown.
	idleTimeout = 5 * time.Second
	// maxRetryAfter is the longest Retry-After that the client waits for. If a node asks for more, the
	// request fails with the node's error.
	maxRetryAfter   = time.Second
	minAttempts     = 3
	maxResponseSize = 32 << 20
	// sharedAddressTTL is how long the client assumes that several service processes share one address. It starts when
	// one process rejects a request that was signed for another.
	sharedAddressTTL = 10 * time.Minute
	// minAcceptedToBind is how many consecutive requests a service process must accept before the client signs write
	// requests for that process alone. The caution is needed when several processes share an address: a write that the
	// wrong one rejects leaves a valid signature, which the intended one would still accept.
	minAcceptedToBind = 8
	// maxNodeSwitchDelay limits the random pause before a request goes to the next node. Once every node has been asked,
	// the pause is at least minRoundDelay.
	maxNodeSwitchDelay = 50 * time.Millisecond
	minRoundDelay      = 100 * time.Millisecond
)

// cluster sends signed requests of one identity to the nodes of a cluster. It is safe for
// concurrent use.
type cluster struct {
	clock clusterClock

	identity       sig.Signer
	http           *http.Client
	transferClient *http.Client // for files, with a new connection for each
	routes         *routes
	book           *addressBook             // nil: the URLs do not change
	urlList        atomic.Pointer[[]string] // see urls; scheme and authority only
	now            func() time.Time
	rand           io.Reader
	log            *slog.Logger
	onClock        func(time.Duration) // may be nil
	tlsConfig      func() (*tls.Config, error)

	preferredNode atomic.Int32 // index of the node that the next call asks first

	mu           sync.Mutex
	clockOffsets []time.Duration // how far each node's clock is ahead of ours; 0 until a node refuses our time
	instances    []instance      // by node index
}

// instance describes the service process that last responded at an address. The client makes the next request's
// signature valid for this process only ("binds" it), so that the cluster need not store the nonce.
type instance struct {
	id            string    // see bus.ProcessIDHeader; empty: unknown
	acceptedInRow int       // consecutive bound requests that the instance has accepted
	sharedUntil   time.Time // signatures are not bound to an instance until this time
}

// canBind reports whether the signature of r may be valid for this instance alone.
func (i instance) canBind(r request, now time.Time) bool {
	if i.id == "" || r.anyInstance || !now.After(i.sharedUntil) {
		return false
	}
	isSafeWrite := r.idempotent && i.acceptedInRow >= minAcceptedToBind
	return r.isRead() || isSafeWrite
}

// loadTLSConfig returns the TLS settings of a connection. It reads the CA file each time, so
// that a new CA needs no restart.
func loadTLSConfig(base *tls.Config, caFile string) (*tls.Config, error) {
	config := &tls.Config{MinVersion: tls.VersionTLS12}
	if base != nil {
		config = base.Clone()
	}
	var err error
	if caFile != "" {
		config.RootCAs, err = bus.LoadRootCAs(caFile)
	}
	return config, err
}

// dialTLS connects to host:port of the API, directly or through the proxy.
func (c *cluster) dialTLS(ctx context.Context, address string) (net.Conn, error) {
	config, err := c.tlsConfig()
	if err != nil {
		// New has read the CA successfully, so this failure may be temporary, such as a lack of file descriptors. Return a
		// plain error, because a *bus.Error would end the retries.
		return nil, errors.New(err.Error())
	}
	conn, err := c.routes.dialTLS(ctx, address, config)
	if err != nil {
		return nil, err
	}
	return conn, nil
}

// request is one API request. Any node can serve it.
type request struct {
	apiPath
	method      string
	header      http.Header
	body        []byte
	idempotent  bool          // safe to retry even if a node may have applied it
	anyInstance bool          // do not bind the signature to an instance
	newRoute    bool          // nodes of an older build do not know the route, and return 404
	wantsJSON   bool          // a success has a body: see checkHasBody
	timeout     time.Duration // timeout per node; 0: the default of sendOnce
}

func (r request) isRead() bool { return r.method == http.MethodGet || r.method == http.MethodHead }

type response struct {
	status     int
	header     http.Header
	body       []byte
	date       time.Time // from the answering node; zero if it sent none
	signedAt   time.Time // the time in the signature of the request
	node       string    // URL of the node; set by acceptResponse
	instanceID string    // the instance that the request was bound to; empty: none
	// maybeApplied is set if an earlier attempt of the same request may have been applied.
	maybeApplied bool
}

// retryAfter returns the value of the Retry-After header.
func (r *response) retryAfter() time.Duration {
	s, _ := strconv.ParseUint(r.header.Get("Retry-After"), 10, 16) // 0 if it is no number
	return time.Duration(s) * time.Second
}

// isUnavailable reports whether the node is overloaded or unavailable, so that another node should be
// tried.
func (r *response) isUnavailable() bool { return isUnavailableStatus(r.status) }

func isSuccess(status int) bool {
	return status >= http.StatusOK && status < http.StatusMultipleChoices
}

func isUnavailableStatus(status int) bool {
	return slices.Contains([]int{
		http.StatusTooManyRequests, http.StatusBadGateway, http.StatusServiceUnavailable,
		http.StatusGatewayTimeout,
	}, status)
}

// hadNoEffect reports whether the node refused the request without applying any of it. That is true of every 429
// response, and of responses that say so in bus.EffectHeader.
func (r *response) hadNoEffect() bool {
	return r.status == http.StatusTooManyRequests || r.header.Get(bus.EffectHeader) == bus.EffectNone
}

// send sends r to one node after another until it gets a final response or runs out of attempts. See "Retries" in the
// package comment.
func (c *cluster) send(ctx context.Context, r request) (*response, error) {
	attempts := max(len(c.urls()), minAttempts)
	var lastResponse *response // the last response of a temporarily unavailable node
	var failures nodeFailures
	maybeApplied := false
	corrected := false
	resigned := false
	probed := false
	first := int(c.preferredNode.Load())
	i := 0
	for n := 0; n < attempts; n++ {
		i = (first + n) % len(c.urls())
		resp, connections, err := c.sendOnce(ctx, i, r)
		switch {
		case err != nil:
			if e := new(bus.Error); errors.As(err, &e) { // the request cannot be signed, so no other node helps
				return nil, err
			}
			if !errors.Is(ctx.Err(), context.Canceled) { // the caller may cancel for any reason
				c.updatePreferredNode(i, false)
			}
			if ctx.Err() != nil {
				return nil, c.canceledError(ctx, r, i, maybeApplied || connections > 0)
			}
			failures.add(c.urls()[i], err)
			if connections > 0 {
				if !r.idempotent {
					return nil, errOutcomeUnknown(r, c.urls()[i], unwrapURLError(err))
				}
				maybeApplied = true
			}
			c.log.Debug("no answer", "node", c.urls()[i], "method", r.method, "sent", connections > 0, "err", err)
			if !probed && isDialTimeout(err) && !c.hasProxy(i) {
				probed = true
				if open := c.findReachableNode(ctx); open >= 0 {
					first = open - n - 1 + attempts*len(c.urls()) // the loop asks this node next
				} else {
					failures.causes = []string{"no node accepts a connection at " + strings.Join(c.urls(), ", ")}
					failures.suspectsNetwork = true
					n = attempts
				}
			}
		case resp.status == http.StatusUnauthorized && !corrected && c.correctClock(i, resp):
			corrected = true
			n-- // ask the same node again, with the time of its clock
			continue
		case resp.status == http.StatusUnauthorized && connections > 1 && !resigned:
			// net/http repeats a read on a new connection with the same bytes. If the
			// first request did arrive, its nonce is used up, so the client signs the
			// request again.
			resigned = true
			n--
			continue
		case resp.status == http.StatusUnauthorized && resp.instanceID != "":
			c.unbindInstance(i, resp.instanceID)
			r.anyInstance = true
			n--
			continue
		case resp.status == http.StatusNotFound && r.newRoute:
			lastResponse = resp // another node may know the route
		case resp.isUnavailable():
			lastResponse = resp
			if !r.idempotent && !resp.hadNoEffect() {
				return c.acceptResponse(i, resp, maybeApplied), nil
			}
			c.updatePreferredNode(i, false)
			if !r.isRead() && !resp.hadNoEffect() {
				maybeApplied = true
			}
			c.log.Debug("the node is temporarily unavailable", "node", c.urls()[i], "method", r.method, "status", resp.status)
		default:
			return c.acceptResponse(i, resp, maybeApplied), nil
		}
		if n+1 < attempts && !c.waitBeforeRetry(ctx, n, lastResponse) {
			break
		}
	}
	switch {
	case lastResponse != nil:
		lastResponse.maybeApplied = maybeApplied
		return lastResponse, nil
	case ctx.Err() != nil:
		return nil, c.canceledError(ctx, r, i, maybeApplied)
	case failures.badCertificate != nil:
		return nil, failures.badCertificate
	case maybeApplied && !r.isRead():
		return nil, errOutcomeUnknown(r, "any node", errors.New(failures.summary()))
	}
	return nil, failures.unavailableError()
}

// nodeFailures collects why the attempts of one request got no response.
type nodeFailures struct {
	causes          []string
	badCertificate  error // of the last node whose certificate was not trusted
	suspectsNetwork bool  // the cause is more likely this machine's network than the cluster
	hasTimedOut     bool
}

func (f *nodeFailures) add(node string, err error) {
	f.causes = append(f.causes, fmt.Sprintf("%s: %v", node, unwrapURLError(err)))
	if errors.As(err, new(*tls.CertificateVerificationError)) {
		f.badCertificate = bus.E(bus.Unauthenticated, "cannot verify the certificate of %s: %w", node, err).
			WithHint("unibusctl env shows the CA in use")
		if why := bus.CertificateError(node, err); why != nil {
			f.badCertificate = why
		}
	}
	if errors.Is(err, context.DeadlineExceeded) || isDialTimeout(err) {
		f.hasTimedOut = true
	}
	if errors.As(err, new(*net.DNSError)) {
		f.suspectsNetwork = true
	}
}

func (f *nodeFailures) summary() string { return strings.Join(slices.Compact(f.causes), "; ") }

func (f *nodeFailures) unavailableError() error {
	hint := "unibusctl cluster status"
	if f.suspectsNetwork {
		hint = "is this machine in the right network? unibusctl env shows where the addresses come from"
	}
	err := bus.E(bus.Unavailable, "no node answers: %s", f.summary())
	if f.hasTimedOut {
		err.Err = os.ErrDeadlineExceeded // not the error of a context, because that of the caller has not ended
	}
	return err.WithHint("%s", bus.ShellLiteral(hint))
}

// isDialTimeout reports whether err is a dial timeout. Such a timeout means that the machine is off or a firewall drops
// the packets, since a running machine would accept or refuse the connection.
func isDialTimeout(err error) bool {
	op := new(net.OpError)
	return errors.As(err, &op) && op.Op == "dial" && op.Timeout()
}

// hasProxy reports whether a proxy is configured for node i. If so, a failed direct connection does not show that the
// node is down.
func (c *cluster) hasProxy(i int) bool {
	proxy, _ := c.routes.proxyFor(hostPort(c.urls()[i]))
	return proxy != nil
}

// findReachableNode dials all nodes at once and returns the index of the first that accepts, or -1 if none does.
// Dialing them in turn would take too long.
func (c *cluster) findReachableNode(ctx context.Context) int {
	ctx, cancel := context.WithTimeout(ctx, c.routes.stepTimeout(probeTimeout))
	defer cancel()
	urls := c.urls()
	found := make(chan int, len(urls))
	for i, node := range urls {
		go func() {
			conn, err := new(net.Dialer).DialContext(ctx, "tcp", hostPort(node))
			if err != nil {
				found <- -1
				return
			}
			_ = conn.Close()
			found <- i
		}()
	}
	for range urls {
		if i := <-found; i >= 0 {
			return i
		}
	}
	return -1
}

// hostPort returns the host:port of an https URL. The default port is 443.
func hostPort(url string) string {
	address := strings.TrimPrefix(url, "https://")
	if _, _, err := net.SplitHostPort(address); err != nil {
		address = net.JoinHostPort(strings.Trim(address, "[]"), "443")
	}
	return address
}

// acceptResponse records the node's URL and maybeApplied in the response of node i, and returns it. If the node is
// healthy, the next request tries it first.
func (c *cluster) acceptResponse(i int, resp *response, maybeApplied bool) *response {
	resp.maybeApplied = maybeApplied
	resp.node = c.urls()[i]
	c.updatePreferredNode(i, resp.status < http.StatusInternalServerError && resp.status != http.StatusTooManyRequests)
	return resp
}

// updatePreferredNode makes the next call begin at node i if that node works, and otherwise at
// another one. Without this, a node that accepts connections but never answers would
// use up the time of every call whose context ends soon.
func (c *cluster) updatePreferredNode(i int, works bool) {
	if works {
		c.preferredNode.Store(int32(i))
	} else {
		c.preferredNode.CompareAndSwap(int32(i), int32((i+1)%len(c.urls())))
	}
}

// correctClock handles a request that node i refused because of clock skew: it records the node's clock offset for
// later signatures and returns true. It returns false if the time in the request's signature was close enough to the
// node's, so the refusal has another cause. Because it checks the signed time and not the current offset, all requests
// that failed from the same skew are retried. The node's time comes from the Date header, which is as authentic as the
// node's certificate.
func (c *cluster) correctClock(i int, resp *response) bool {
	if resp.date.IsZero() || resp.date.Sub(resp.signedAt).Abs() <= sig.Window {
		return false
	}
	c.mu.Lock()
	offset := resp.date.Sub(c.now())
	isExplainedByDelay := c.clockOffsets[i] == 0 && resp.date.After(resp.signedAt) && offset <= clockResolution
	if isExplainedByDelay { // as after a long upload: the request only needs a new signature
		c.mu.Unlock()
		return true
	}
	c.clockOffsets[i] = offset
	c.mu.Unlock()
	c.log.Warn("the clocks differ", "node", c.urls()[i], "ahead", offset.Round(time.Second))
	if c.onClock != nil {
		c.onClock(offset)
	}
	return true
}

// waitBeforeRetry waits before attempt n+1: up to 50 ms before another node, and at least 100 ms
// once every node was asked. It returns false if another attempt is of no use, because
// the context ends before, or because the node asked for more than maxRetryAfter.
func (c *cluster) waitBeforeRetry(ctx context.Context, n int, lastResponse *response) bool {
	var b [1]byte
	_, _ = io.ReadFull(c.rand, b[:]) // if this fails, there is no jitter, which does no harm
	d := time.Duration(b[0]) * maxNodeSwitchDelay / math.MaxUint8
	if n+1 >= len(c.urls()) { // every node has been asked
		d = minRoundDelay + 4*d
		if lastResponse != nil {
			wait := lastResponse.retryAfter()
			if wait > maxRetryAfter {
				return false
			}
			d = max(d, wait)
		}
	}
	if by, ok := ctx.Deadline(); ok && time.Until(by) <= d {
		return false
	}
	return sleep(ctx, d)
}

// sendOnce signs r and sends it to node i, without retrying. A *bus.Error means that nothing was sent; any other error
// means that the connection failed. connections is the number of connections used. If it is at least 1, the node may
// have received the request. If it is more, net/http has resent the request on its own.
func (c *cluster) sendOnce(ctx context.Context, i int, r request) (_ *response, connections int32, err error) {
	limit := changeTimeout
	if r.isRead() {
		limit = c.routes.stepTimeout(readTimeout)
	}
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(r.timeout, limit))
	defer cancel()
	if r.isRead() && len(c.urls()) > 1 {
		frozen := c.cancelIfFrozen(ctx, i, cancel)
		defer func() {
			if err != nil && frozen.Load() {
				err = errFrozen
			}
		}()
	}
	var opened atomic.Int32
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { opened.Add(1) }})
	req, instanceID, err := c.newHTTPRequest(ctx, i, r)
	if err != nil {
		return nil, 0, err
	}
	sent := c.now()
	httpResp, err := c.http.Do(req)
	if err != nil {
		return nil, opened.Load(), err
	}
	defer func() { _ = httpResp.Body.Close() }()
	resp, err := readResponse(httpResp, maxResponseSize)
	if err == nil && r.wantsJSON {
		err = resp.checkHasBody()
	}
	if err != nil {
		return nil, opened.Load(), err
	}
	c.clock.record(resp.date, sent, c.now())
	resp.instanceID = instanceID
	if id := resp.header.Get(bus.ProcessIDHeader); sig.IsProcessID(id) {
		c.recordInstance(i, id, instanceID)
	}
	if c.book != nil {
		c.book.updateFromHeader(resp.header.Get(bus.NodesHeader), c.setURLs)
	}
	return resp, opened.Load(), nil
}

// recordInstance records that the service process id responded for node i. asked is the process that the request was
// signed for, or empty. If the two match, the process's count of accepted requests grows.
func (c *cluster) recordInstance(i int, id, asked string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	known := &c.instances[i]
	if known.id != id {
		known.id = id
		known.acceptedInRow = 0
	}
	if asked == id {
		known.acceptedInRow++
	}
}

// unbindInstance stops signing requests to node i for one specific service process, for sharedAddressTTL. It is called
// when a request signed for process id was rejected: that process has exited, or several share the address.
func (c *cluster) unbindInstance(i int, id string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.instances[i].id == id {
		c.instances[i] = instance{sharedUntil: c.now().Add(sharedAddressTTL)}
	}
}

// readResponse reads an HTTP response. It returns an error if the body is larger than maxSize bytes.
func readResponse(httpResp *http.Response, maxSize int64) (*response, error) {
	body, err := io.ReadAll(io.LimitReader(httpResp.Body, maxSize+1))
	if err != nil {
		return nil, err
	}
	if int64(len(body)) > maxSize {
		return nil, fmt.Errorf("the response is larger than %d MiB", maxSize>>20)
	}
	resp := &response{status: httpResp.StatusCode, header: httpResp.Header, body: body}
	if t, err := http.ParseTime(httpResp.Header.Get("Date")); err == nil {
		resp.date = t
	}
	_, created, _ := strings.Cut(httpResp.Request.Header.Get("Signature-Input"), ";created=")
	created, _, _ = strings.Cut(created, ";")
	if s, err := strconv.ParseInt(created, 10, 64); err == nil {
		resp.signedAt = time.Unix(s, 0)
	}
	return resp, nil
}

// checkHasBody returns an error for a success without a body, which a load balancer can make of a node's response. It counts as
// a lost response, like a broken connection.
func (r *response) checkHasBody() error {
	if isSuccess(r.status) && len(r.body) == 0 {
		return errors.New("the response is empty")
	}
	return nil
}

// newHTTPRequest builds and signs a request for node i. instanceID names the only service process for which the
// signature is valid, or empty if any process may accept it. For a request that is not idempotent, it is always empty.
// The cluster must then store the nonce, so without a quorum it rejects the request before it has any effect.
func (c *cluster) newHTTPRequest(ctx context.Context, i int, r request) (req *http.Request, instanceID string, err error) {
	if !strings.HasPrefix(r.path, "/") {
		return nil, "", bus.E(bus.Invalid, "invalid path %.100q: it must begin with a slash", r.path)
	}
	req, err = http.NewRequestWithContext(ctx, r.method, c.urls()[i]+r.path, bytes.NewReader(r.body))
	if err != nil {
		return nil, "", bus.E(bus.Invalid, "cannot make a request for %.20q %.100q: %w", r.method, r.path, err)
	}
	for k, v := range r.header {
		req.Header[k] = v
	}
	req.Header.Set("Accept", "application/json, application/problem+json")
	req.Header.Set(bus.FeaturesHeader, bus.TopicsFeature+","+bus.AuditorFeature+","+bus.RightsFeature+","+bus.ReadStreamFeature)
	if len(r.body) > 0 {
		req.Header.Set("Content-Type", "application/json")
	}
	c.mu.Lock()
	known := c.instances[i]
	if known.canBind(r, c.now()) {
		instanceID = known.id
	}
	c.mu.Unlock()
	return req, instanceID, c.sign(req, i, sig.DigestOf(r.body), instanceID)
}

// sign signs req, using the local time corrected by the clock offset of node i. If instanceID is not empty, only the service
// process with that ID accepts the signature. sign does not limit the size of the body: the services decide which
// routes accept a large one.
func (c *cluster) sign(req *http.Request, i int, body sig.Digest, instanceID string) error {
	nonce, err := sig.NewNonce(c.rand)
	if err != nil {
		return err
	}
	if instanceID != "" {
		nonce = sig.Bind(instanceID, nonce)
	}
	c.mu.Lock()
	created := c.now().Add(c.clockOffsets[i])
	c.mu.Unlock()
	err = sig.SignStream(req, body, c.identity, created, nonce)
	req.Header.Set(bus.RequestedHostHeader, req.Host)
	return err
}

// unwrapURLError returns the error without the URL that net/http puts in front.
func unwrapURLError(err error) error {
	if u := new(url.Error); errors.As(err, &u) {
		return u.Err
	}
	return err
}

func errOutcomeUnknown(r request, node string, err error) error {
	return bus.E(bus.Unavailable, "no answer from %s: %s %s may or may not have been carried out: %w", node, r.method, r.path, err).
		WithHint("check whether it took effect before you repeat it")
}

func (c *cluster) canceledError(ctx context.Context, r request, i int, maybeApplied bool) error {
	if maybeApplied && !r.isRead() {
		return errOutcomeUnknown(r, c.urls()[i], context.Cause(ctx))
	}
	return bus.E(bus.Unavailable, "no answer from %s in time: %w", c.urls()[i], context.Cause(ctx)).
		WithHint("unibusctl cluster status")
}
