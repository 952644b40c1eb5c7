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
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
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
	// knockTimeout bounds the search for a reachable node, which tries all nodes at
	// once after one of them did not respond.
	knockTimeout = time.Second
	tlsTimeout   = 2500 * time.Millisecond
	readTimeout  = 5 * time.Second
	// changeTimeout is longer than a service works on one change: the longest lease
	// (10 s) and 5 s for the rest.
	changeTimeout = 18 * time.Second
	// idleTimeout is far below that of the services. If a service closed an idle
	// connection just as a change is sent on it, the result of the change would be
	// unknown.
	idleTimeout = 5 * time.Second
	// patience is the longest Retry-After that the client waits for. If a node asks
	// for more, the call returns the node's error.
	patience    = time.Second
	minAttempts = 3
	maxAnswer   = 32 << 20
	// sharedFor is the time for which the client assumes that several processes serve
	// an address, after one of them refused a request for another one.
	sharedFor = 10 * time.Minute
	// provenAlone is how many requests in a row one process must have accepted before the
	// client signs changes for it. A change that several processes serve would otherwise
	// leave a second valid signature behind, which the named process would still accept.
	provenAlone = 8
)

// cluster sends signed requests of one identity to the nodes of a cluster. It is safe for
// concurrent use.
type cluster struct {
	identity  sig.Signer
	http      *http.Client
	transfers *http.Client // for files, with a new connection for each
	urls      []string     // scheme and authority only
	now       func() time.Time
	rand      io.Reader
	log       *slog.Logger
	onClock   func(time.Duration) // may be nil
	trust     func() (*tls.Config, error)

	first atomic.Int32 // index of the node that the next call asks first

	mu      sync.Mutex
	offsets []time.Duration // how far each node's clock is ahead of ours; 0 until a node refuses our time
	runs    []run           // of each node
}

// run is the process that has answered last at an address. The client signs the next
// request for this process alone, which saves the cluster a write.
type run struct {
	id     string    // see bus.RunHeader; empty: unknown
	kept   int       // requests for this process that it has accepted in a row
	shared time.Time // until then the client does not sign for one process
}

// trusting returns the TLS settings of a connection. It reads the CA file each time, so
// that a new CA needs no restart.
func trusting(base *tls.Config, caFile string) (*tls.Config, error) {
	trust := &tls.Config{MinVersion: tls.VersionTLS12}
	if base != nil {
		trust = base.Clone()
	}
	var err error
	if caFile != "" {
		trust.RootCAs, err = bus.Roots(caFile)
	}
	return trust, err
}

// call is one request. Every node can serve it.
type call struct {
	address
	method   string
	header   http.Header
	body     []byte
	again    bool          // it may be sent again even if the node may have carried it out
	anywhere bool          // any process may accept it: see run
	young    bool          // nodes of an older build do not know the route, and answer 404
	within   time.Duration // how long to wait for one node; 0: see attempt
}

func (r call) reads() bool { return r.method == http.MethodGet || r.method == http.MethodHead }

type answer struct {
	status int
	header http.Header
	body   []byte
	date   time.Time // from the answering node; zero if it sent none
	signed time.Time // the time in the signature of the request
	node   string    // its URL; empty until the answer is accepted
	run    string    // the only process that could accept the request; empty: any
	// doubtful: an earlier attempt of the same call may have had its effect.
	doubtful bool
}

// patience returns how long the node asked the client to wait.
func (a *answer) patience() time.Duration {
	s, _ := strconv.ParseUint(a.header.Get("Retry-After"), 10, 16) // 0 if it is no number
	return time.Duration(s) * time.Second                          //nolint:gosec // at most 16 bits
}

// busy reports whether another node may be able to serve the request.
func (a *answer) busy() bool {
	return slices.Contains([]int{http.StatusTooManyRequests, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout}, a.status)
}

// nothingDone reports whether the node has refused the request before it had any
// effect. This holds for every 429, and for answers that say so in EffectHeader.
func (a *answer) nothingDone() bool {
	return a.status == http.StatusTooManyRequests || a.header.Get(bus.EffectHeader) == bus.EffectNone
}

// send asks one node after the other, as described under "Retries" in the package
// comment.
func (c *cluster) send(ctx context.Context, r call) (*answer, error) {
	attempts := max(len(c.urls), minAttempts)
	var told *answer // the last answer of a node that could not serve now
	var failures []string
	next, elsewhere := "unibusctl cluster status", "is this machine in the right network? unibusctl env shows where the addresses come from"
	var badCertificate error
	doubtful, corrected, resigned, knocked := false, false, false, false
	first, i := int(c.first.Load()), 0
	for n := 0; n < attempts; n++ {
		i = (first + n) % len(c.urls)
		a, connections, err := c.attempt(ctx, i, r)
		switch {
		case err != nil:
			if e := new(bus.Error); errors.As(err, &e) { // the request cannot be signed, so no other node helps
				return nil, err
			}
			if !errors.Is(ctx.Err(), context.Canceled) { // the caller may cancel for any reason
				c.prefer(i, false)
			}
			if ctx.Err() != nil {
				return nil, c.gaveUp(ctx, r, i, doubtful || connections > 0)
			}
			failures = append(failures, fmt.Sprintf("%s: %v", c.urls[i], cause(err)))
			if e := new(tls.CertificateVerificationError); errors.As(err, &e) {
				badCertificate = bus.E(bus.Unauthenticated, "%s did not prove who it is: %w", c.urls[i], err).
					WithHint("unibusctl env shows the CA in use")
				if why := bus.Untrusted(c.urls[i], err); why != nil {
					badCertificate = why
				}
			}
			if errors.As(err, new(*net.DNSError)) {
				next = elsewhere
			}
			if connections > 0 {
				if !r.again {
					return nil, lost(r, c.urls[i], cause(err))
				}
				doubtful = true
			}
			c.log.Debug("no answer", "node", c.urls[i], "method", r.method, "sent", connections > 0, "err", err)
			if !knocked && silent(err) {
				knocked = true
				if open := c.reachable(ctx); open >= 0 {
					first = open - n - 1 + attempts*len(c.urls) // the loop asks this node next
				} else {
					failures, n = []string{"nobody takes a connection at " + strings.Join(c.urls, ", ")}, attempts
					next = elsewhere
				}
			}
		case a.status == http.StatusUnauthorized && !corrected && c.correct(i, a):
			corrected = true
			n-- // ask the same node again, with the time of its clock
			continue
		case a.status == http.StatusUnauthorized && connections > 1 && !resigned:
			// net/http repeats a read on a new connection with the same bytes. If the
			// first request did arrive, its nonce is used up, so the client signs the
			// request again.
			resigned = true
			n--
			continue
		case a.status == http.StatusUnauthorized && a.run != "":
			c.unbind(i, a.run)
			r.anywhere = true
			n--
			continue
		case a.status == http.StatusNotFound && r.young:
			told = a // another node may know the route
		case a.busy():
			told = a
			if !r.again && !a.nothingDone() {
				return c.answered(i, a, doubtful), nil
			}
			c.prefer(i, false)
			doubtful = doubtful || !r.reads() && !a.nothingDone()
			c.log.Debug("the node asks for patience", "node", c.urls[i], "method", r.method, "status", a.status)
		default:
			return c.answered(i, a, doubtful), nil
		}
		if n+1 < attempts && !c.pause(ctx, n, told) {
			break
		}
	}
	switch {
	case told != nil:
		told.doubtful = doubtful
		return told, nil
	case ctx.Err() != nil:
		return nil, c.gaveUp(ctx, r, i, doubtful)
	case badCertificate != nil:
		return nil, badCertificate
	case doubtful && !r.reads():
		return nil, lost(r, "any node", errors.New(strings.Join(slices.Compact(failures), "; ")))
	}
	return nil, bus.E(bus.Unavailable, "no node answers: %s", strings.Join(slices.Compact(failures), "; ")).WithHint("%s", bus.Typed(next))
}

// silent reports whether a connect timed out. Then the machine is off, or a firewall
// drops the packets. A running machine would accept or refuse the connection.
func silent(err error) bool {
	op := new(net.OpError)
	return errors.As(err, &op) && op.Op == "dial" && op.Timeout()
}

// reachable connects to all nodes at once and returns the first that accepts, or -1.
// Trying one after the other would take too long.
func (c *cluster) reachable(ctx context.Context) int {
	ctx, cancel := context.WithTimeout(ctx, knockTimeout)
	defer cancel()
	found := make(chan int, len(c.urls))
	for i, node := range c.urls {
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
	for range c.urls {
		if i := <-found; i >= 0 {
			return i
		}
	}
	return -1
}

// hostPort returns where to connect for a URL.
func hostPort(url string) string {
	address := strings.TrimPrefix(url, "https://")
	if _, _, err := net.SplitHostPort(address); err != nil {
		address = net.JoinHostPort(strings.Trim(address, "[]"), "443")
	}
	return address
}

// answered completes the answer of node i, and remembers the node for the next call if
// it works.
func (c *cluster) answered(i int, a *answer, doubtful bool) *answer {
	a.doubtful, a.node = doubtful, c.urls[i]
	c.prefer(i, a.status < 500 && a.status != http.StatusTooManyRequests)
	return a
}

// prefer makes the next call begin at node i if that node works, and otherwise at
// another one. Without this, a node that accepts connections but never answers would
// use up the time of every call whose context ends soon.
func (c *cluster) prefer(i int, works bool) {
	if works {
		c.first.Store(int32(i)) //nolint:gosec // a small number
	} else {
		c.first.CompareAndSwap(int32(i), int32((i+1)%len(c.urls))) //nolint:gosec // small numbers
	}
}

// correct adopts the clock of a node that refused a request. It returns false if the
// request's own time was near enough to the node's, so that the refusal has another
// reason. Requests that failed together because of one wrong clock are therefore all
// sent again. The Date header is as authentic as the node's certificate.
func (c *cluster) correct(i int, a *answer) bool {
	if a.date.IsZero() || a.date.Sub(a.signed).Abs() <= sig.Window {
		return false
	}
	c.mu.Lock()
	offset := a.date.Sub(c.now())
	c.offsets[i] = offset
	c.mu.Unlock()
	c.log.Warn("the clocks differ", "node", c.urls[i], "ahead", offset.Round(time.Second))
	if c.onClock != nil {
		c.onClock(offset)
	}
	return true
}

// pause waits before attempt n+1: up to 50 ms before another node, and at least 100 ms
// once every node was asked. It returns false if another attempt is of no use, because
// the context ends before, or because the node asked for more than patience.
func (c *cluster) pause(ctx context.Context, n int, told *answer) bool {
	var b [1]byte
	_, _ = io.ReadFull(c.rand, b[:]) // if this fails, there is no jitter, which does no harm
	d := time.Duration(b[0]) * 50 * time.Millisecond / 255
	if n+1 >= len(c.urls) { // every node has been asked
		d = 100*time.Millisecond + 4*d
		if told != nil {
			wait := told.patience()
			if wait > patience {
				return false
			}
			d = max(d, wait)
		}
	}
	if by, ok := ctx.Deadline(); ok && time.Until(by) <= d {
		return false
	}
	return rest(ctx, d)
}

// attempt signs and sends the request once. If the error is a *bus.Error, nothing was
// sent. Any other error means that the connection to the node failed. Over the first of
// the opened connections, the node may have got the request. net/http repeats it by itself
// over a second one.
func (c *cluster) attempt(ctx context.Context, i int, r call) (_ *answer, connections int32, err error) {
	limit := changeTimeout
	if r.reads() {
		limit = readTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(r.within, limit))
	defer cancel()
	if r.reads() && len(c.urls) > 1 {
		frozen := c.cancelIfFrozen(ctx, i, cancel)
		defer func() {
			if err != nil && frozen.Load() {
				err = errFrozen
			}
		}()
	}
	var opened atomic.Int32
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { opened.Add(1) }})
	req, run, err := c.request(ctx, i, r)
	if err != nil {
		return nil, 0, err
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, opened.Load(), err
	}
	defer func() { _ = resp.Body.Close() }()
	a, err := answerOf(resp, maxAnswer)
	if err != nil {
		return nil, opened.Load(), err
	}
	a.run = run
	if id := a.header.Get(bus.RunHeader); sig.IsRun(id) {
		c.answeredBy(i, id, run)
	}
	return a, opened.Load(), nil
}

// answeredBy remembers the process that has accepted a request of node i. asked is the
// only process that could do so, or empty.
func (c *cluster) answeredBy(i int, id, asked string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := &c.runs[i]
	if r.id != id {
		r.id, r.kept = id, 0
	}
	if asked == id {
		r.kept++
	}
}

// unbind stops signing for one process of node i, because that process did not accept a
// request: it has ended, or the address leads to several.
func (c *cluster) unbind(i int, id string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.runs[i].id == id {
		c.runs[i] = run{shared: c.now().Add(sharedFor)}
	}
}

// answerOf reads an answer of at most that many bytes.
func answerOf(resp *http.Response, most int64) (*answer, error) {
	body, err := io.ReadAll(io.LimitReader(resp.Body, most+1))
	if err != nil {
		return nil, err
	}
	if int64(len(body)) > most {
		return nil, fmt.Errorf("the answer is larger than %d MiB", most>>20)
	}
	a := &answer{status: resp.StatusCode, header: resp.Header, body: body}
	if t, err := http.ParseTime(resp.Header.Get("Date")); err == nil {
		a.date = t
	}
	_, created, _ := strings.Cut(resp.Request.Header.Get("Signature-Input"), ";created=")
	created, _, _ = strings.Cut(created, ";")
	if s, err := strconv.ParseInt(created, 10, 64); err == nil {
		a.signed = time.Unix(s, 0)
	}
	return a, nil
}

// request builds and signs a request for node i. run is the only process that may accept
// it, or empty. A call that may not be sent again has none: without a quorum the shared
// nonce cannot be stored, and so the refusal comes before the call can have an effect.
func (c *cluster) request(ctx context.Context, i int, r call) (req *http.Request, run string, err error) {
	if !strings.HasPrefix(r.path, "/") {
		return nil, "", bus.E(bus.Invalid, "%.100q is no path: it begins with a slash", r.path)
	}
	req, err = http.NewRequestWithContext(ctx, r.method, c.urls[i]+r.path, bytes.NewReader(r.body))
	if err != nil {
		return nil, "", bus.E(bus.Invalid, "no request can be made of %.20q %.100q: %w", r.method, r.path, err)
	}
	for k, v := range r.header {
		req.Header[k] = v
	}
	req.Header.Set("Accept", "application/json, application/problem+json")
	if len(r.body) > 0 {
		req.Header.Set("Content-Type", "application/json")
	}
	c.mu.Lock()
	known := c.runs[i]
	if known.id != "" && !r.anywhere && (r.reads() || r.again && known.kept >= provenAlone) && c.now().After(known.shared) {
		run = known.id
	}
	c.mu.Unlock()
	return req, run, c.sign(req, i, sig.DigestOf(r.body), run)
}

// sign signs a request by the clock of node i. It sets no limit for the body: the services
// decide which routes accept a large one.
func (c *cluster) sign(req *http.Request, i int, body sig.Digest, run string) error {
	nonce, err := sig.NewNonce(c.rand)
	if err != nil {
		return err
	}
	if run != "" {
		nonce = sig.Bind(run, nonce)
	}
	c.mu.Lock()
	created := c.now().Add(c.offsets[i])
	c.mu.Unlock()
	err = sig.SignStream(req, body, c.identity, created, nonce)
	req.Header.Set(bus.AskedHeader, req.Host)
	return err
}

// cause returns the error without the URL that net/http puts in front.
func cause(err error) error {
	if u := new(url.Error); errors.As(err, &u) {
		return u.Err
	}
	return err
}

func lost(r call, node string, err error) error {
	return bus.E(bus.Unavailable, "no answer from %s: %s %s may or may not have been carried out: %w", node, r.method, r.path, err).
		WithHint("look before you repeat it")
}

func (c *cluster) gaveUp(ctx context.Context, r call, i int, doubtful bool) error {
	if doubtful && !r.reads() {
		return lost(r, c.urls[i], context.Cause(ctx))
	}
	return bus.E(bus.Unavailable, "no answer from %s in time: %w", c.urls[i], context.Cause(ctx)).WithHint("unibusctl cluster status")
}
