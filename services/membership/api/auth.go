package api

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/netip"
	"runtime/debug"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/change"
	"unibus.internal/bus/sig"
	"unibus.internal/services/membership/sso"
)

const (
	// bodyTimeout limits the time for the body of a request.
	bodyTimeout = 10 * time.Second
	// authTimeout limits all cluster calls made while authenticating a request, so that a client gets a
	// response within two seconds even without a quorum.
	authTimeout = 1500 * time.Millisecond
	// readersPerSlot is how many request bodies may be read concurrently for each request allowed in flight
	// (Config.MaxRequests). A body is read before its request is counted as in flight. With the defaults, 4,096 bodies
	// can be read at once, while one address can start only 2,800 requests within bodyTimeout. One slow address
	// therefore cannot block the others.
	readersPerSlot = 16
	// nonceRetryAfter is the Retry-After delay when non-admins have used up their share of the nonce
	// bucket. Nonces expire after five minutes.
	nonceRetryAfter = 30 * time.Second
)

// caller is the active user who signed an API request. Every handler of a signed route requires one, and only
// checkRequest authenticates one.
type caller struct {
	key        bus.UserKey
	state      access.State // snapshot from the caller's last authorization
	access     *access.Access
	requestID  string      // for the log and the audit log
	remoteAddr string      // address, for the audit log
	admin      *admin.Live // acts on behalf of the caller

	knowsTopics   bool                           // the client has sent bus.TopicsFeature
	knowsAuditors bool                           // the client has sent bus.AuditorFeature
	rightsSupport                                // which account permissions the client understands
	reauthorize   func(state access.State) error // authorizes the caller again for the same request
}

func (c *caller) subject() subject {
	role, _ := c.state.RoleOf(c.access.User)
	return subject{c.key, role}
}

// mayInspect reports whether the caller sees what an admin sees.
func (c *caller) mayInspect() bool { return c.subject().role.MayInspect() }

func (c *caller) isAdmin() bool { return c.access.User.Role == bus.Admin }

// exchange holds one HTTP request and its response. Only one goroutine uses it.
type exchange struct {
	auth *authMiddleware
	op   *operation
	w    http.ResponseWriter
	r    *http.Request
	body []byte
	// bodyTooLarge is set if the body exceeds sig.MaxBody. Only the signature of the headers is verified
	// then, and no operation runs.
	bodyTooLarge bool
	// digest is the signed body digest. If the operation reads the body itself, the handler must still
	// verify it.
	digest     sig.Digest
	id         string
	start      time.Time
	remoteAddr netip.Addr

	route         string // path pattern of the operation; unmatchedRoute until authenticated
	key           bus.UserKey
	authenticated bool           // the request has a valid signature of key
	caller        *caller        // nil: a new user
	invite        *enrollRequest // verified for key; set only when a new user enrolls
	token         *access.Token  // verified OIDC token, used instead of an invite

	enrollment    *change.EnrollmentPlan // set if the invite is reusable
	endEnrollment func()                 // releases the slot of that enrollment; may be nil

	status int
	code   bus.Code
	reason string // reason of a rejection, for metric and log
}

// newCaller returns a caller for the key that signed the request. The key is not necessarily that of a registered user.
func (e *exchange) newCaller() *caller {
	return &caller{
		key: e.key, requestID: e.id, remoteAddr: e.remoteAddr.String(),
		knowsTopics: hasFeature(e.r.Header, bus.TopicsFeature), knowsAuditors: hasFeature(e.r.Header, bus.AuditorFeature),
		rightsSupport: rightsSupportOf(e.r.Header),
	}
}

// authMiddleware authenticates every request except health probes and documentation, including requests that match no
// route. No response depends on the route until the caller is authenticated, so that outsiders cannot discover which
// paths exist.
//
// The order of the checks is itself a protection: the cheapest come first. An unauthenticated client causes no I/O,
// with two exceptions: a barrier (a refresh of the View, shared among requests), and an invite lookup on the enrollment
// route. Only an active user or a client with a valid invite causes a write, which records the nonce. The nonce is
// recorded before the operation runs.
type authMiddleware struct {
	cfg         Config
	audit       *denialAuditor
	metrics     *metrics
	bodyTimeout time.Duration // time limit for a body

	runID  string      // identifies this process (see sig.Bind); empty and unusable if the random source failed
	nonces *nonceCache // nonces of requests that are bound to this process

	ssoVerifier *sso.Verifier
	overview    overviewCache

	addressLimiter *rateLimiter[netip.Prefix]
	adminLimiter   *rateLimiter[bus.UserKey] // admins and auditors
	memberLimiter  *rateLimiter[bus.UserKey] // non-admins and enrolling users
	bodyReaders    *semaphore                // held while a body is read
	inFlight       *semaphore                // the requests in flight
	memberInFlight *semaphore                // in-flight requests of non-admins
	enrollments    *semaphore                // in-flight requests with a reusable invite
	conns          *connLimiter
}

// errUnauthenticated is returned for every failure before the caller is authenticated. See newProblem.
var errUnauthenticated = bus.E(bus.Unauthenticated, "refused")

// handler wraps an operation with authentication.
func (m *authMiddleware) handler(a *api, o *operation) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		x := &exchange{
			auth: m, op: o, w: w, r: r, id: newRequestID(), start: m.cfg.Now(),
			remoteAddr: clientAddress(r, m.cfg.Proxies), route: unmatchedRoute,
		}
		w.Header().Set("X-Request-Id", x.id)
		defer x.logRequest()
		defer func() {
			if x.endEnrollment != nil {
				x.endEnrollment()
			}
		}()
		release, err := m.checkRequest(x)
		if err != nil {
			release() // release first, because writeError drains the request body
			if name := hostMismatch(r, m.cfg.Authorities); name != "" && bus.CodeOf(err) == bus.Unauthenticated {
				w.Header().Set(bus.HostStatusHeader, name)
			}
			x.writeError(x.markNoEffect(err)) // the client may ask another node
			return
		}
		defer release()
		w.Header().Set(bus.ProcessIDHeader, m.runID)
		if x.caller != nil && m.cfg.NodeAddresses != nil {
			w.Header().Set(bus.NodesHeader, m.cfg.NodeAddresses())
		}
		x.serve(a)
	}
}

// checkRequest applies the limits and authenticates a request. The caller must call release after
// responding.
func (m *authMiddleware) checkRequest(x *exchange) (release func(), err error) {
	release = func() {}
	if wait, ok := m.addressLimiter.allow(rateLimitPrefix(x.remoteAddr), m.cfg.Now()); !ok {
		return release, x.rateLimitError("address", wait, m.addressLimiter.rate, "UNIBUS_RATE_ADDRESS")
	}
	if err := m.cfg.View.Recheck(func(access.State) error { return nil }); err != nil { // fail closed without a lease
		return release, err
	}
	if err := m.readBody(x); err != nil {
		return release, err
	}
	slot, err := m.acquireSlot(m.inFlight, bus.UserKey{})
	if err != nil {
		return release, err
	}
	if err := m.authenticate(x); err != nil {
		return slot, err
	}
	if x.bodyTooLarge { // only now, so that unknown callers get the same response as always
		x.reason = "body"
		return slot, bodyTooLarge(sig.MaxBody)
	}
	if x.caller != nil && !m.conns.markAuthenticated(x.r.Context(), x.key) {
		x.w.Header().Set("Connection", "close")
	}
	if x.caller != nil && x.caller.isAdmin() {
		return slot, nil
	}
	done, err := m.acquireSlot(m.memberInFlight, x.key)
	if err != nil {
		return slot, err
	}
	return func() { done(); slot() }, nil
}

// acquireSlot acquires a slot of sem, and counts the request as rate limited if none is free.
func (m *authMiddleware) acquireSlot(sem *semaphore, k bus.UserKey) (release func(), err error) {
	if release, err = sem.acquire(k); err != nil {
		m.metrics.rateLimited.WithLabelValues("concurrency").Inc()
	}
	return release, err
}

// readBody reads the whole body, so that the signature check, the decoder and the handler all use the same
// bytes. File uploads are checked by copyUploadBody instead.
func (m *authMiddleware) readBody(x *exchange) error {
	if x.op.defersBodyRead() || x.r.ContentLength == 0 {
		return nil
	}
	release, err := m.acquireBodyReader(x)
	if err != nil {
		return err
	}
	defer release()
	body, err := io.ReadAll(io.LimitReader(x.r.Body, sig.MaxBody+1))
	if err != nil {
		return x.rejectAuth("body", err)
	}
	x.bodyTooLarge = len(body) > sig.MaxBody
	if !x.bodyTooLarge {
		x.body = body
	}
	return nil
}

// acquireBodyReader acquires a slot for reading a request body, and sets the read deadline. It fails if no
// slot is free. The caller must call release after reading.
func (m *authMiddleware) acquireBodyReader(x *exchange) (release func(), err error) {
	_ = http.NewResponseController(x.w).SetReadDeadline(time.Now().Add(m.bodyTimeout))
	return m.acquireSlot(m.bodyReaders, bus.UserKey{})
}

func (m *authMiddleware) authenticate(x *exchange) error {
	v, err := m.verifySignature(x)
	if err != nil {
		if errors.Is(err, sig.ErrSkew) {
			return x.rejectAuth("skew", err)
		}
		return x.rejectAuth("signature", err)
	}
	x.key = v.Key
	x.authenticated = true
	if v.Run != "" && v.Run != m.runID {
		return x.rejectAuth("run", nil)
	}
	ctx, cancel := context.WithTimeout(x.r.Context(), authTimeout)
	defer cancel()
	if x.op.id == enrollOperationID {
		return m.authenticateEnrollment(ctx, x, v)
	}
	c, reason, err := m.lookupCaller(ctx, x)
	if err != nil {
		return err
	}
	if reason != keyStatusActive {
		if c.access != nil { // a known user, whose key may be in wrong hands
			m.audit.recordDenial(c, "api", target{user: c.key}, bus.Unauthenticated, reason)
		}
		return x.rejectAuth(reason, nil)
	}
	rates := m.memberLimiter
	if c.mayInspect() { // they need a higher rate, because a check of the access file reads every room
		rates = m.adminLimiter
	}
	if wait, ok := rates.allow(v.Key, m.cfg.Now()); !ok {
		return x.rateLimitError("key", wait, rates.rate, "UNIBUS_RATE_KEY")
	}
	if err := m.consumeNonce(ctx, x, v); err != nil {
		return err
	}
	x.caller = c
	m.cfg.Presence.HandleRequest(c.key)
	return nil
}

func (m *authMiddleware) verifySignature(x *exchange) (v sig.Verified, err error) {
	if !x.op.defersBodyRead() && !x.bodyTooLarge {
		return sig.Verify(x.r, x.body, m.cfg.Authorities, m.cfg.Now())
	}
	v, x.digest, err = sig.VerifyStream(x.r, m.cfg.Authorities, m.cfg.Now())
	return v, err
}

// lookupCaller looks up the user whose key signed the request, and returns the key's status as reason. If the View does
// not show the user as active, lookupCaller brings the View up to date and checks once more, because a confirmed grant
// may not have reached this node yet. A revocation is final, and so is disabling a key, so these are not checked again.
func (m *authMiddleware) lookupCaller(ctx context.Context, x *exchange) (c *caller, reason string, err error) {
	c = x.newCaller()
	for retried := false; ; retried = true {
		err := m.cfg.View.Recheck(func(state access.State) (err error) {
			c.state = state
			c.access, err = m.cfg.View.Access(c.key)
			reason = keyStatus(c.access, err, state.Now)
			return nil
		})
		if err != nil {
			return nil, "", err
		}
		if reason == keyStatusActive || reason == keyStatusRevoked || reason == keyStatusDisabled || retried {
			return c, reason, nil
		}
		if err := m.cfg.View.Barrier(ctx); err != nil {
			return nil, "", err
		}
	}
}

// Some results of keyStatus. The auth service uses the same values.
const (
	keyStatusActive   = "active"
	keyStatusRevoked  = "revoked"
	keyStatusDisabled = "key_disabled"
)

// keyStatus returns keyStatusActive if the user with access a may call the API, and otherwise the reason why not. A
// user who is in too many rooms to connect to NATS is still treated as active, so that they can leave some rooms.
func keyStatus(a *access.Access, err error, now time.Time) string {
	switch {
	case err != nil:
		return "broken_record"
	case a == nil:
		return "unknown"
	case a.User.KeyDisabled && a.User.Status != bus.Revoked:
		return keyStatusDisabled
	}
	ok, reason := a.Admitted(now)
	if ok || reason == "too_many_rooms" {
		return keyStatusActive
	}
	return reason
}

// consumeNonce records a request's nonce so that no node accepts the request again. If the signature is bound to this
// process, the in-memory cache is enough to prevent a replay. Some operations write the nonce to the cluster even then,
// because the write also shows that this node has a quorum.
func (m *authMiddleware) consumeNonce(ctx context.Context, x *exchange, v sig.Verified) error {
	var err error
	// A request for a publish stream is valid on one TLS connection only. Clients open one to get
	// around a frozen node, so it must not wait for a bucket which that node may lead.
	isBoundToTLS := x.op.path == publishStreamPath && matchesTLSBinding(x.r.TLS, x.r.URL.Query().Get("binding"))
	isBoundToProcess := v.Run != ""
	if isBoundToProcess || isBoundToTLS {
		err = m.nonces.consume(v.Key, v.Nonce, m.cfg.Now())
	}
	isCacheEnough := isBoundToTLS || (isBoundToProcess && x.op.leaseOnly)
	if err == nil && !isCacheEnough {
		err = m.cfg.Store.ConsumeNonce(ctx, v.Key, v.Nonce)
	}
	switch bus.CodeOf(err) {
	case "":
		return nil
	case bus.Unauthenticated:
		m.metrics.noncesRejected.WithLabelValues("replay").Inc()
		m.audit.recordDenial(x.newCaller(), "api", target{user: x.key}, bus.Unauthenticated, "replay")
		return x.rejectAuth("replay", err)
	case bus.Conflict:
		return x.rejectAuth("run", err)
	case bus.Forbidden:
		x.reason = "rate_nonces"
		m.metrics.rateLimited.WithLabelValues("nonces").Inc()
		return &rateLimitedError{bus.E(bus.Unavailable, "%w", err).
			WithHint("try again in 30 seconds; each request counts against this limit for five minutes"), nonceRetryAfter}
	case bus.Unavailable:
		m.metrics.noncesRejected.WithLabelValues("unavailable").Inc()
	}
	return err
}

// authenticateEnrollment accepts a key that belongs to no user if the request has a valid invite. Until
// the invite is verified every failure gets the same 401 response, so the route cannot be used to guess
// tokens.
func (m *authMiddleware) authenticateEnrollment(ctx context.Context, x *exchange, v sig.Verified) error {
	if u, _, _ := m.cfg.View.State().User(x.key); u.KeyDisabled {
		return x.rejectAuth(keyStatusDisabled, nil)
	}
	var in enrollRequest
	if !isJSON(x.r.Header.Values("Content-Type")) {
		return x.rejectAuth("enroll", nil)
	}
	if err := decodeJSON(x.body, x.op.shape.body, &in); err != nil {
		return x.rejectAuth("enroll", err)
	}
	if in.IDToken != "" {
		if err := m.verifyIDToken(x, in); err != nil {
			return err
		}
	} else if err := m.checkInvite(ctx, x, in); err != nil {
		return err
	}
	// A member can repeat the request with the invite that they have used.
	if wait, ok := m.memberLimiter.allow(v.Key, m.cfg.Now()); !ok {
		return x.rateLimitError("key", wait, m.memberLimiter.rate, "UNIBUS_RATE_KEY")
	}
	if err := m.consumeNonce(ctx, x, v); err != nil {
		return err
	}
	x.invite = &in
	return nil
}

// checkInvite checks that an invite token is currently valid for the request's key. Before rejecting the token, it brings
// the View up to date and checks again, because an isolated leader may report for several seconds that the invite does
// not exist.
func (m *authMiddleware) checkInvite(ctx context.Context, x *exchange, in enrollRequest) error {
	for retried := false; ; retried = true {
		err := m.planEnrollment(ctx, x, in)
		if err == nil && x.enrollment == nil {
			err = m.cfg.Store.CheckInvite(ctx, string(in.Token), x.key)
		}
		switch {
		case bus.CodeOf(err) != bus.Unauthenticated:
			return err
		case retried:
			return x.rejectAuth("enroll", err)
		}
		if err := m.cfg.View.Barrier(ctx); err != nil {
			return err
		}
	}
}

func (e *exchange) rejectAuth(reason string, cause error) error {
	e.reason = reason
	e.auth.metrics.authRejected.WithLabelValues(reason).Inc()
	e.auth.cfg.Log.Debug("refused", "request", e.id, "reason", reason, "err", cause)
	return errUnauthenticated
}

func (e *exchange) rateLimitError(by string, wait time.Duration, r Rate, setting string) error {
	e.auth.metrics.rateLimited.WithLabelValues(by).Inc()
	e.reason = "rate_" + by
	return tooManyRequests(wait, by, r, setting)
}

// serve runs the request's operation and writes any error as the response. It rejects the request unless the auth
// middleware has set e.caller. The enrollment route accepts a verified invite instead.
func (e *exchange) serve(a *api) {
	e.route = e.op.path
	err := error(errUnauthenticated)
	if e.caller != nil || (e.invite != nil && e.op.id == enrollOperationID) {
		err = e.op.serve(a, e)
	}
	if err != nil {
		e.writeError(err)
	}
}

// hostMismatch returns what is wrong with the request's Host, or "" if the Host cannot have caused the
// rejection. The result reveals nothing about the sender.
func hostMismatch(r *http.Request, authorities []string) string {
	asked := r.Header.Get(bus.RequestedHostHeader)
	switch {
	case asked != "" && !sig.HasAuthority(r, []string{asked}):
		return bus.HostChanged
	case !sig.HasAuthority(r, authorities):
		return bus.HostUnknown
	}
	return ""
}

// unmatchedRoute is the route in metrics and logs of a request without a route.
const unmatchedRoute = "none"

func newRequestID() string {
	raw := make([]byte, 8)
	_, _ = rand.Read(raw) // never fails
	return hex.EncodeToString(raw)
}

// writeError sends a problem document.
func (e *exchange) writeError(err error) {
	e.discardBody()
	p, header := newProblem(err, e.id)
	e.code = bus.Code(p.Type[len(bus.ProblemType):])
	if e.code == bus.Internal {
		e.auth.cfg.Log.Error("internal error", "request", e.id, "route", e.route, "err", err)
	}
	if p.Status == http.StatusServiceUnavailable {
		e.blameCongestion(&p)
	}
	for name := range header {
		e.w.Header().Set(name, header.Get(name))
	}
	e.w.Header().Set("Content-Type", "application/problem+json")
	e.status = p.Status
	writeBody(e.w, p.Status, p)
}

// writeResponse sends a JSON document.
func (e *exchange) writeResponse(status int, v any) {
	e.discardBody()
	e.status = status
	writeJSON(e.w, status, rightsSupportOf(e.r.Header).maskUnknownRights(v))
}

// logRequest writes the log line of the request. It also recovers from a panic, so that
// a panic ends only its own request.
func (e *exchange) logRequest() {
	if p := recover(); p != nil {
		e.auth.cfg.Log.Error("panic", "request", e.id, "route", e.route, "what", p, "stack", string(debug.Stack()))
		if e.status == 0 {
			e.writeError(bus.E(bus.Internal, "panic"))
		}
	}
	took := e.auth.cfg.Now().Sub(e.start)
	e.auth.metrics.observeRequest(e.route, e.r.Method, e.status, took)
	caller := ""
	if e.authenticated {
		caller = e.key.NKey()
	}
	level := slog.LevelInfo
	if e.status == http.StatusTooManyRequests { // a client that sends too many requests must not fill the log
		level = slog.LevelDebug
	}
	e.auth.cfg.Log.Log(e.r.Context(), level, "request", "request", e.id, "method", methodLabel(e.r.Method), "route", e.route,
		"status", e.status, "code", string(e.code), "reason", e.reason, "ms", took.Milliseconds(), "caller", caller, "from", e.remoteAddr.String())
}
