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
	"unibus.internal/bus/sig"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/control/change"
	"unibus.internal/services/membership/internal/api/problem"
	"unibus.internal/services/membership/internal/api/route"
	"unibus.internal/services/membership/internal/api/schema"
	"unibus.internal/services/membership/internal/api/sso"
	"unibus.internal/services/membership/internal/api/throttle"
	"unibus.internal/services/membership/internal/node/health"
)

const (
	// bodyTimeout limits the time for reading a request body.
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
	remoteAddr string      // the client's address, for the audit log
	target     target      // what the request applied to when it was first authorized
	admin      *admin.Live // reads and changes records on behalf of the caller, who need not be an admin

	knowsTopics   bool                           // the client has sent protocol.TopicsFeature
	knowsAuditors bool                           // the client has sent protocol.AuditorFeature
	rightsSupport                                // which account permissions the client understands
	reauthorize   func(state access.State) error // authorizes the caller again for the same request
}

func (c *caller) principal() principal {
	role, _ := c.state.RoleOf(c.access.User)
	return principal{c.key, role}
}

// isAdminOrAuditor reports whether the caller may see all users, rooms and grants.
func (c *caller) isAdminOrAuditor() bool { return c.principal().role.MayInspect() }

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
	requestID  string
	start      time.Time
	remoteAddr netip.Addr

	route         string // path pattern of the operation; unmatchedRoute until authenticated
	key           bus.UserKey
	authenticated bool            // the request has a valid signature by key
	caller        *caller         // nil until authenticated, and while a new user enrolls
	invite        *apibody.Enroll // verified for key; set only when a new user enrolls
	token         *access.Token   // verified OIDC token, used instead of an invite

	enrollment        *change.EnrollmentPlan // set if the invite is reusable
	releaseEnrollment func()                 // releases that enrollment's concurrency slot; may be nil

	status int
	code   bus.Code
	reason string // why the request was rejected, for metrics and the log
}

// newExchange gives a request its ID, and announces that in the response. routeName labels it in the log and in metrics.
func (m *authMiddleware) newExchange(w http.ResponseWriter, r *http.Request, routeName string) *exchange {
	x := &exchange{
		auth: m, w: w, r: r, requestID: newRequestID(), start: m.cfg.Now(),
		remoteAddr: throttle.ClientAddress(r, m.cfg.Proxies), route: routeName,
	}
	w.Header().Set("X-Request-Id", x.requestID)
	return x
}

// newCaller returns a caller for the key that signed the request. The key is not necessarily that of a registered user.
func (e *exchange) newCaller() *caller {
	return &caller{
		key: e.key, requestID: e.requestID, remoteAddr: e.remoteAddr.String(),
		knowsTopics: hasFeature(e.r.Header, protocol.TopicsFeature), knowsAuditors: hasFeature(e.r.Header, protocol.AuditorFeature),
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

	processID string      // identifies this process (see sig.Bind); empty and unusable if the random source failed
	nonces    *nonceCache // nonces of requests that are bound to this process

	ssoVerifier *sso.Verifier
	overview    health.OverviewCache

	addressLimiter *throttle.RateLimiter[netip.Prefix]
	adminLimiter   *throttle.RateLimiter[bus.UserKey] // admins and auditors
	memberLimiter  *throttle.RateLimiter[bus.UserKey] // non-admins and enrolling users
	bodyReaders    *throttle.Semaphore                // held while a body is read
	inFlight       *throttle.Semaphore                // the requests in flight
	memberInFlight *throttle.Semaphore                // in-flight requests of non-admins
	enrollments    *throttle.Semaphore                // in-flight requests with a reusable invite
	conns          *throttle.ConnLimiter
}

// errUnauthenticated is returned for every failure before the caller is authenticated. problem.New turns it into a
// uniform 401.
var errUnauthenticated = bus.E(bus.Unauthenticated, "refused")

// handler returns the HTTP handler for operation o. The handler applies the limits, authenticates the request, runs o
// and logs the result.
func (m *authMiddleware) handler(a *api, o *operation) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		x := m.newExchange(w, r, unmatchedRoute)
		x.op = o
		defer x.logRequest()
		defer func() {
			if x.releaseEnrollment != nil { // set while a host's enrollment holds a concurrency slot
				x.releaseEnrollment()
			}
		}()

		release, err := m.checkRequest(x)
		if err != nil {
			release() // release first, because writeError drains the request body

			// If the Host header may be why the signature was rejected, tell the client.
			if mismatch := hostMismatch(r, m.cfg.Authorities); mismatch != "" && bus.CodeOf(err) == bus.Unauthenticated {
				w.Header().Set(protocol.HostStatusHeader, mismatch)
			}
			x.writeError(x.markNoEffect(err)) // nothing was changed, so the client may try another node
			return
		}
		defer release()

		// Tell the client which process answered, so that it can bind later signatures to it. Users also get the nodes'
		// addresses.
		w.Header().Set(protocol.ProcessIDHeader, m.processID)
		if x.caller != nil && m.cfg.NodeAddresses != nil {
			w.Header().Set(protocol.NodesHeader, m.cfg.NodeAddresses())
		}
		x.serve(a)
	}
}

// checkRequest applies the rate and concurrency limits, reads the body and authenticates the request. release frees the
// request's concurrency slots. It is never nil, and must be called even if there is an error.
func (m *authMiddleware) checkRequest(x *exchange) (release func(), err error) {
	release = func() {}

	if wait, ok := m.addressLimiter.Allow(throttle.NetworkOf(x.remoteAddr), m.cfg.Now()); !ok {
		return release, x.rateLimitError("address", wait, m.addressLimiter.Rate, "UNIBUS_RATE_ADDRESS")
	}

	// Fail closed if this node has no lease, that is, no recent confirmation from a quorum that its access data is
	// current. Recheck checks that even with an empty callback.
	if err := m.cfg.View.Recheck(func(access.State) error { return nil }); err != nil {
		return release, err
	}
	if err := m.readBody(x); err != nil {
		return release, err
	}

	releaseSlot, err := m.acquireSlot(m.inFlight, bus.UserKey{} /* no user yet */)
	if err != nil {
		return release, err
	}
	if err := m.authenticate(x); err != nil {
		return releaseSlot, err
	}
	if x.bodyTooLarge { // checked only after authentication, so that unknown callers always get the same response
		x.reason = "body"
		return releaseSlot, problem.BodyTooLarge(sig.MaxBody)
	}

	if x.caller != nil && !m.conns.MarkAuthenticated(x.r.Context(), x.key) {
		x.w.Header().Set("Connection", "close") // the user has too many connections
	}

	if x.caller != nil && x.caller.isAdmin() {
		return releaseSlot, nil
	}

	// Non-admins share a smaller pool of slots, so they need a second slot.
	releaseMemberSlot, err := m.acquireSlot(m.memberInFlight, x.key)
	if err != nil {
		return releaseSlot, err
	}
	return func() { releaseMemberSlot(); releaseSlot() }, nil
}

// acquireSlot acquires a slot of sem, and counts the request as rate limited if none is free.
func (m *authMiddleware) acquireSlot(sem *throttle.Semaphore, k bus.UserKey) (release func(), err error) {
	release, err = sem.Acquire(k)
	if err != nil {
		m.metrics.rateLimited.WithLabelValues("concurrency").Inc()
	}
	return release, err
}

// readBody reads the whole body into x.body, so that the signature check, the decoder and the handler all use the same
// bytes. If the body exceeds sig.MaxBody, it sets x.bodyTooLarge instead. It skips operations that read their body
// later, such as file uploads.
func (m *authMiddleware) readBody(x *exchange) error {
	if x.op.DefersBodyRead() || x.r.ContentLength == 0 {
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

// authenticate verifies the request's signature, checks that the signing key belongs to an active user, applies that
// user's rate limit and records the nonce to prevent replays. On success it sets x.caller. Enrollment requests have no
// user yet, and are authenticated by an invite or ID token instead.
func (m *authMiddleware) authenticate(x *exchange) error {
	verified, err := m.verifySignature(x)
	if err != nil {
		if errors.Is(err, sig.ErrSkew) {
			return x.rejectAuth("skew", err)
		}
		return x.rejectAuth("signature", err)
	}
	x.key = verified.Key
	x.authenticated = true

	// A signature can be bound to one service process, whose ID is in Run. It is then invalid at any other.
	if verified.Run != "" && verified.Run != m.processID {
		return x.rejectAuth("run", nil)
	}

	ctx, cancel := context.WithTimeout(x.r.Context(), authTimeout)
	defer cancel()
	if x.op.ID == enrollOperationID {
		return m.authenticateEnrollment(ctx, x, verified)
	}

	c, status, err := m.lookupCaller(ctx, x)
	if err != nil {
		return err
	}
	if status != keyStatusActive {
		if c.access != nil { // a known but inactive user; audit it, because the key may have been stolen
			m.audit.recordDenial(c, "api", target{user: c.key}, bus.Unauthenticated, status)
		}
		return x.rejectAuth(status, nil)
	}

	limiter := m.memberLimiter
	if c.isAdminOrAuditor() { // they need a higher rate, because comparing an access file with the cluster reads every room
		limiter = m.adminLimiter
	}
	if wait, ok := limiter.Allow(verified.Key, m.cfg.Now()); !ok {
		return x.rateLimitError("key", wait, limiter.Rate, "UNIBUS_RATE_KEY")
	}

	if err := m.consumeNonce(ctx, x, verified); err != nil {
		return err
	}

	x.caller = c
	m.cfg.Presence.HandleRequest(c.key) // counts the user as recently seen
	return nil
}

// verifySignature verifies the request's signature. If the body hasn't been read, it verifies only the headers, and
// stores the signed body digest in x.digest for a later check.
func (m *authMiddleware) verifySignature(x *exchange) (v sig.Verified, err error) {
	if !x.op.DefersBodyRead() && !x.bodyTooLarge {
		return sig.Verify(x.r, x.body, m.cfg.Authorities, m.cfg.Now())
	}
	v, x.digest, err = sig.VerifyStream(x.r, m.cfg.Authorities, m.cfg.Now())
	return v, err
}

// lookupCaller looks up the user whose key signed the request, and returns the key's status (see keyStatus). If the
// View, this node's copy of the access records, doesn't show the user as active, lookupCaller brings it up to date and
// checks once more, because a confirmed change may not have reached this node yet. Revoking or disabling a key is
// final, so those are not checked again.
func (m *authMiddleware) lookupCaller(ctx context.Context, x *exchange) (c *caller, status string, err error) {
	c = x.newCaller()
	for retried := false; ; retried = true {
		// Recheck fails unless the View is confirmed to be current. A failed lookup is reported through status instead.
		err := m.cfg.View.Recheck(func(state access.State) (err error) {
			c.state = state
			c.access, err = m.cfg.View.Access(c.key)
			status = keyStatus(c.access, err, state.Now)
			return nil
		})
		if err != nil {
			return nil, "", err
		}

		if status == keyStatusActive || status == keyStatusRevoked || status == keyStatusDisabled || retried {
			return c, status, nil
		}
		if err := m.cfg.View.Barrier(ctx); err != nil { // waits until the View has caught up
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

// keyStatus returns keyStatusActive if a user may call the API, and otherwise the reason why not. userAccess and
// lookupErr are the results of looking up the user's key. A user who is in too many rooms to connect to NATS is still
// treated as active, so that they can leave some rooms.
func keyStatus(userAccess *access.Access, lookupErr error, now time.Time) string {
	switch {
	case lookupErr != nil:
		return "broken_record"
	case userAccess == nil:
		return "unknown"
	case userAccess.User.KeyDisabled && userAccess.User.Status != bus.Revoked:
		return keyStatusDisabled
	}

	ok, reason := userAccess.Admitted(now)
	if ok || reason == "too_many_rooms" {
		return keyStatusActive
	}
	return reason
}

// consumeNonce uses up the request's nonce. It returns the error for the client if the nonce was used before or can't be
// recorded, and counts that.
func (m *authMiddleware) consumeNonce(ctx context.Context, x *exchange, verified sig.Verified) error {
	err := m.recordNonce(ctx, x, verified)
	switch bus.CodeOf(err) {
	case "":
		return nil
	case bus.Unauthenticated: // the nonce was used before
		m.metrics.noncesRejected.WithLabelValues("replay").Inc()
		m.audit.recordDenial(x.newCaller(), "api", target{user: x.key}, bus.Unauthenticated, "replay")
		return x.rejectAuth("replay", err)
	case bus.Conflict: // the in-memory cache is full
		// Use the reason for a request that was signed for another process.
		return x.rejectAuth("run", err)
	case bus.Forbidden: // non-admins have used up their share of the nonce bucket
		x.reason = "rate_nonces"
		m.metrics.rateLimited.WithLabelValues("nonces").Inc()
		return problem.RateLimited(bus.E(bus.Unavailable, "%w", err).
			WithHint("try again in 30 seconds; each request counts against this limit for five minutes"), nonceRetryAfter)
	case bus.Unavailable:
		m.metrics.noncesRejected.WithLabelValues("unavailable").Inc()
	}
	return err
}

// recordNonce records a request's nonce so that no node accepts the request again. Where it is recorded depends on
// where the request could be replayed:
//
//   - A request that is valid only on this TLS connection needs only the in-memory cache.
//   - A request that is valid only for this process uses the cache too. If its operation needs a quorum, the nonce also
//     goes to the cluster's nonce bucket, because that write shows that this node has one.
//   - Any other request uses only the nonce bucket.
func (m *authMiddleware) recordNonce(ctx context.Context, x *exchange, verified sig.Verified) error {
	// A request that opens a publish stream is valid on one TLS connection only. Clients open such a stream to bypass a
	// frozen node, so the request must not wait for the nonce bucket, which that node may lead.
	isBoundToTLS := x.op.Path == route.PublishStreamPath && matchesTLSBinding(x.r.TLS, x.r.URL.Query().Get("binding"))
	isBoundToProcess := verified.Run != "" // Run is the ID of the process that the request was signed for
	if isBoundToProcess || isBoundToTLS {
		if err := m.nonces.consume(verified.Key, verified.Nonce, m.cfg.Now()); err != nil {
			return err
		}
	}

	// LeaseOnly marks the operations that need no quorum.
	skipsBucket := isBoundToTLS || (isBoundToProcess && x.op.LeaseOnly)
	if skipsBucket {
		return nil
	}
	return m.cfg.Store.ConsumeNonce(ctx, verified.Key, verified.Nonce)
}

// authenticateEnrollment authenticates a request from a key that may belong to no user yet. The request must contain a
// valid invite or single sign-on ID token. On success it stores the decoded request in x.invite. Until the invite is
// verified every failure gets the same 401 response, so the route can't be used to guess tokens.
func (m *authMiddleware) authenticateEnrollment(ctx context.Context, x *exchange, verified sig.Verified) error {
	if u, _, _ := m.cfg.View.State().User(x.key); u.KeyDisabled {
		return x.rejectAuth(keyStatusDisabled, nil)
	}

	var in apibody.Enroll
	if !schema.IsJSON(x.r.Header.Values("Content-Type")) {
		return x.rejectAuth("enroll", nil)
	}
	if err := schema.DecodeJSON(x.body, x.op.Shape.Body, &in); err != nil {
		return x.rejectAuth("enroll", err)
	}

	if in.IDToken != "" {
		if err := m.verifyIDToken(x, in); err != nil {
			return err
		}
	} else if err := m.checkInvite(ctx, x, in); err != nil {
		return err
	}
	// A user can repeat the request with the invite that they have already used, so the rate limit per key applies here
	// too.
	if wait, ok := m.memberLimiter.Allow(verified.Key, m.cfg.Now()); !ok {
		return x.rateLimitError("key", wait, m.memberLimiter.Rate, "UNIBUS_RATE_KEY")
	}
	if err := m.consumeNonce(ctx, x, verified); err != nil {
		return err
	}

	x.invite = &in
	return nil
}

// checkInvite checks that an invite token is currently valid for the request's key. Before rejecting the token, it brings
// the View up to date and checks again, because an isolated leader may report for several seconds that the invite does
// not exist.
func (m *authMiddleware) checkInvite(ctx context.Context, x *exchange, in apibody.Enroll) error {
	if err := m.checkInviteOnce(ctx, x, in); bus.CodeOf(err) != bus.Unauthenticated {
		return err // valid, or failed for another reason
	}

	if err := m.cfg.View.Barrier(ctx); err != nil {
		return err
	}
	err := m.checkInviteOnce(ctx, x, in)
	if bus.CodeOf(err) == bus.Unauthenticated {
		return x.rejectAuth("enroll", err)
	}
	return err
}

// checkInviteOnce checks the token as that of a reusable invite and, if it isn't one, as that of a single-use invite.
func (m *authMiddleware) checkInviteOnce(ctx context.Context, x *exchange, in apibody.Enroll) error {
	if err := m.planEnrollment(ctx, x, in); err != nil {
		return err
	}
	if isReusable := x.enrollment != nil; isReusable {
		return nil
	}
	return m.cfg.Store.CheckInvite(ctx, string(in.Token), x.key)
}

// rejectAuth logs and counts an authentication failure, and returns the uniform error that hides its reason from the
// client.
func (e *exchange) rejectAuth(reason string, cause error) error {
	e.reason = reason
	e.auth.metrics.authRejected.WithLabelValues(reason).Inc()
	e.auth.cfg.Log.Debug("refused", "request", e.requestID, "reason", reason, "err", cause)
	return errUnauthenticated
}

// rateLimitError counts a request that exceeded the rate limit per "address" or per "key", and returns the error for a
// 429. setting names the environment variable that configures the limit.
func (e *exchange) rateLimitError(limitKind string, wait time.Duration, limit throttle.Rate, setting string) error {
	e.auth.metrics.rateLimited.WithLabelValues(limitKind).Inc()
	e.reason = "rate_" + limitKind
	return throttle.TooManyRequests(wait, limitKind, limit, setting)
}

// serve runs the request's operation and writes any error as the response. It rejects the request unless the auth
// middleware has set e.caller. The enrollment route accepts a verified invite instead.
func (e *exchange) serve(a *api) {
	e.route = e.op.Path
	if err := e.runOperation(a); err != nil {
		e.writeError(err)
	}
}

func (e *exchange) runOperation(a *api) error {
	if e.caller == nil {
		if e.invite == nil || e.op.ID != enrollOperationID {
			return errUnauthenticated
		}
		return e.op.serve(a, e)
	}

	if err := e.caller.checkHomeUserMayCall(e.op); err != nil {
		a.audit.recordDenial(e.caller, "api", target{account: e.caller.home()}, bus.Forbidden, e.op.ID)
		return err
	}
	return e.op.serve(a, e)
}

// hostMismatch explains whether the Host header may be why a signature was rejected. It returns protocol.HostChanged if Host
// differs from the host that the client says it requested, protocol.HostUnknown if Host is not one of this node's
// authorities, and otherwise "". The result reveals nothing about the sender.
func hostMismatch(r *http.Request, authorities []string) string {
	requestedHost := r.Header.Get(protocol.RequestedHostHeader)
	switch {
	case requestedHost != "" && !sig.HasAuthority(r, []string{requestedHost}):
		return protocol.HostChanged
	case !sig.HasAuthority(r, authorities):
		return protocol.HostUnknown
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

// writeError responds with the JSON problem document for err. It logs internal errors, whose text the client doesn't
// get.
func (e *exchange) writeError(err error) {
	e.discardBody()

	doc, header := problem.New(err, e.requestID)
	e.code = bus.Code(doc.Type[len(protocol.ProblemType):]) // the type is a fixed prefix followed by the error code
	if e.code == bus.Internal {
		e.auth.cfg.Log.Error("internal error", "request", e.requestID, "route", e.route, "err", err)
	}
	if doc.Status == http.StatusServiceUnavailable {
		e.addCongestionHint(&doc)
	}

	for name := range header {
		e.w.Header().Set(name, header.Get(name))
	}
	e.w.Header().Set("Content-Type", "application/problem+json")
	e.status = doc.Status
	problem.WriteBody(e.w, doc.Status, doc)
}

// writeResponse sends a JSON document.
func (e *exchange) writeResponse(status int, v any) {
	e.discardBody()
	e.status = status
	problem.WriteJSON(e.w, status, rightsSupportOf(e.r.Header).maskUnknownRights(v))
}

// logRequest logs the finished request and updates the request metrics. It must be deferred, because it also recovers
// from a panic, so that the panic fails only this request.
func (e *exchange) logRequest() {
	if p := recover(); p != nil {
		e.auth.cfg.Log.Error("panic", "request", e.requestID, "route", e.route, "what", p, "stack", string(debug.Stack()))
		if e.status == 0 { // no response has been sent yet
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
	e.auth.cfg.Log.Log(e.r.Context(), level, "request", "request", e.requestID, "method", methodLabel(e.r.Method), "route", e.route,
		"status", e.status, "code", string(e.code), "reason", e.reason,
		"ms", took.Milliseconds(), "caller", caller, "from", e.remoteAddr.String())
}
