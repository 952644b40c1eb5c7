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
	"unibus.internal/bus/sig"
	"unibus.internal/services/membership/sso"
)

const (
	// bodyTimeout limits the time for the body of a request.
	bodyTimeout = 10 * time.Second
	// doubt limits the time of all requests to the cluster before a request is
	// admitted. So even without a quorum a client has its answer within two
	// seconds.
	doubt = 1500 * time.Millisecond
	// readersPerSlot is the number of bodies that are read at once, for each
	// slot. Bodies are read before a request takes a slot. One address can begin
	// 2,800 requests within bodyTimeout (by default), and 4,096 bodies can be
	// read at once, so one slow address cannot block the others.
	readersPerSlot = 16
	// noncesAgain is the wait for a member when members have used up their part
	// of the nonces. Nonces are deleted after five minutes.
	noncesAgain = 30 * time.Second
)

// caller is a user who has signed this request and is active. Only gate.admit
// makes one, and a handler of the signed routes needs one.
type caller struct {
	key     bus.UserKey
	now     access.State // the records at the last decision about the caller
	access  *access.Access
	request string      // id of the request
	from    string      // address, for the audit
	live    *admin.Live // acts on behalf of the caller

	still func(now access.State) error // authorizes the caller again for the same request
}

func (c *caller) subject() subject { return subject{c.key, c.access.User.Role} }

func (c *caller) admin() bool { return c.access.User.Role == bus.Admin }

// exchange is one request and its answer. Only one goroutine uses it.
type exchange struct {
	gate *gate
	op   *operation
	w    http.ResponseWriter
	r    *http.Request
	body []byte
	// tooLarge says that the body exceeds sig.MaxBody. Only the signature of the headers is
	// verified then, and no operation runs.
	tooLarge bool
	// digest is that of the signature. If the operation reads the body itself, nobody has
	// compared it yet.
	digest sig.Digest
	id     string
	start  time.Time
	from   netip.Addr

	route  string // path pattern of the operation; unmatched until the request is admitted
	key    bus.UserKey
	proven bool           // the request has a valid signature of key
	caller *caller        // nil: a newcomer
	invite *enrollRequest // proven to be valid for key; only for a newcomer
	token  *access.Token  // what the company's provider says about them, instead of an invite

	status int
	code   bus.Code
	reason string // reason of a refusal, for metric and log
}

// sender returns who has signed the request, whether they are a user or not.
func (x *exchange) sender() *caller {
	return &caller{key: x.key, request: x.id, from: x.from.String()}
}

// gate checks every request except those for probes and documentation, also one without a
// route. Until it has admitted the caller, no answer depends on the route, so that a
// stranger cannot find out which paths exist.
//
// The order of the checks is itself a protection. The cheapest ones come first. A
// stranger causes no I/O except for shared barriers and, on the route for new
// users, the lookup of an invite. Only an active user or the holder of an invite
// causes a write, which records the nonce. The nonce is recorded before anything
// else happens.
type gate struct {
	cfg      Config
	audit    *trail
	metrics  *metrics
	patience time.Duration // time limit for a body

	run   string // names this process: see sig.Bind; empty without randomness, and then nobody can use it
	spent *spent // nonces of the requests for this process alone

	accounts *sso.Verifier

	addresses *limiter[netip.Prefix]
	keys      *limiter[bus.UserKey] // admins
	members   *limiter[bus.UserKey] // the other users, and newcomers
	readers   *places               // held while a body is read
	slots     *places               // the requests in flight
	busy      *places               // those of members and newcomers
	door      *door
}

// errRefused is the answer to every failure before the caller is known. See
// problemOf.
var errRefused = bus.E(bus.Unauthenticated, "refused")

// handler serves an operation to those whom the gate admits.
func (g *gate) handler(a *api, o *operation) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		x := &exchange{gate: g, op: o, w: w, r: r, id: newID(), start: g.cfg.Now(), from: clientAddress(r, g.cfg.Proxies), route: unmatched}
		w.Header().Set("X-Request-Id", x.id)
		defer x.end()
		leave, err := g.admit(x)
		if err != nil {
			leave() // first, because fail waits for the rest of the body
			if name := misnamed(r, g.cfg.Authorities); name != "" && bus.CodeOf(err) == bus.Unauthenticated {
				w.Header().Set(bus.NameHeader, name)
			}
			x.fail(x.untouched(err)) // the client may ask another node
			return
		}
		defer leave()
		w.Header().Set(bus.RunHeader, g.run)
		x.serve(a)
	}
}

// admit decides whether a request reaches the routes. The caller must call leave
// after the answer.
func (g *gate) admit(x *exchange) (leave func(), err error) {
	leave = func() {}
	if wait, ok := g.addresses.take(budgetOf(x.from), g.cfg.Now()); !ok {
		return leave, x.limited("address", wait, g.addresses.rate, "UNIBUS_RATE_ADDRESS")
	}
	if err := g.cfg.View.Recheck(func(access.State) error { return nil }); err != nil { // without a lease nobody gets further
		return leave, err
	}
	if err := g.readBody(x); err != nil {
		return leave, err
	}
	slot, err := g.place(g.slots, bus.UserKey{})
	if err != nil {
		return leave, err
	}
	if err := g.authenticate(x); err != nil {
		return slot, err
	}
	if x.tooLarge { // only now, so that unknown callers get the same answer as always
		x.reason = "body"
		return slot, bodyTooLarge(sig.MaxBody)
	}
	if x.caller != nil && !g.door.proven(x.r.Context(), x.key) {
		x.w.Header().Set("Connection", "close")
	}
	if x.caller != nil && x.caller.admin() {
		return slot, nil
	}
	done, err := g.place(g.busy, x.key)
	if err != nil {
		return slot, err
	}
	return func() { done(); slot() }, nil
}

// place takes a place, and counts the request if there is none.
func (g *gate) place(of *places, k bus.UserKey) (leave func(), err error) {
	if leave, err = of.take(k); err != nil {
		g.metrics.limited.WithLabelValues("concurrency").Inc()
	}
	return leave, err
}

// readBody reads the whole body, so that the signature check, the decoder and the
// handler all use the same bytes. For files pump does the check.
func (g *gate) readBody(x *exchange) error {
	if x.op.ownBody() || x.r.ContentLength == 0 {
		return nil
	}
	leave, err := g.reading(x)
	if err != nil {
		return err
	}
	defer leave()
	body, err := io.ReadAll(io.LimitReader(x.r.Body, sig.MaxBody+1))
	if err != nil {
		return x.refuse("body", err)
	}
	if x.tooLarge = len(body) > sig.MaxBody; !x.tooLarge {
		x.body = body
	}
	return nil
}

// reading reserves one of the places for reading a body, and limits the time for it.
// It returns an error if there is none. The caller must call leave after reading.
func (g *gate) reading(x *exchange) (leave func(), err error) {
	_ = http.NewResponseController(x.w).SetReadDeadline(time.Now().Add(g.patience))
	return g.place(g.readers, bus.UserKey{})
}

func (g *gate) authenticate(x *exchange) error {
	v, err := g.verify(x)
	if err != nil {
		if errors.Is(err, sig.ErrSkew) {
			return x.refuse("skew", err)
		}
		return x.refuse("signature", err)
	}
	x.key, x.proven = v.Key, true
	if v.Run != "" && v.Run != g.run {
		return x.refuse("run", nil)
	}
	ctx, cancel := context.WithTimeout(x.r.Context(), doubt)
	defer cancel()
	if x.op.id == enrollID {
		return g.admitNewcomer(ctx, x, v)
	}
	c, reason, err := g.lookUp(ctx, x)
	if err != nil {
		return err
	}
	if reason != standingActive {
		if c.access != nil { // a known user, whose key may be in wrong hands
			g.audit.refused(c, "api", target{user: c.key}, bus.Unauthenticated, reason)
		}
		return x.refuse(reason, nil)
	}
	rates := g.members
	if c.admin() {
		rates = g.keys
	}
	if wait, ok := rates.take(v.Key, g.cfg.Now()); !ok {
		return x.limited("key", wait, rates.rate, "UNIBUS_RATE_KEY")
	}
	if err := g.consume(ctx, x, v); err != nil {
		return err
	}
	x.caller = c
	return nil
}

func (g *gate) verify(x *exchange) (v sig.Verified, err error) {
	if !x.op.ownBody() && !x.tooLarge {
		return sig.Verify(x.r, x.body, g.cfg.Authorities, g.cfg.Now())
	}
	v, x.digest, err = sig.VerifyStream(x.r, g.cfg.Authorities, g.cfg.Now())
	return v, err
}

// lookUp returns the current status of a key. If the View says that the user may
// not enter, lookUp makes a barrier and looks again, because a confirmed grant
// may not have reached this node yet. A revoke is final and needs no barrier.
func (g *gate) lookUp(ctx context.Context, x *exchange) (c *caller, reason string, err error) {
	c = x.sender()
	for asked := false; ; asked = true {
		err := g.cfg.View.Recheck(func(now access.State) (err error) {
			c.now = now
			c.access, err = g.cfg.View.Access(c.key)
			reason = standing(c.access, err, now.Now)
			return nil
		})
		if err != nil {
			return nil, "", err
		}
		if reason == standingActive || reason == standingRevoked || asked {
			return c, reason, nil
		}
		if err := g.cfg.View.Barrier(ctx); err != nil {
			return nil, "", err
		}
	}
}

// Two results of standing. The auth service uses the same words.
const (
	standingActive  = "active"
	standingRevoked = "revoked"
)

// standing returns the status of a key. A user who is in too many rooms to
// connect counts as active here, and can so leave some.
func standing(a *access.Access, err error, now time.Time) string {
	switch {
	case err != nil:
		return "broken_record"
	case a == nil:
		return "unknown"
	}
	ok, reason := a.Admitted(now)
	if ok || reason == "too_many_rooms" {
		return standingActive
	}
	return reason
}

// consume records the nonce, so that no node accepts the request again. If only this
// process may accept it, its own memory is enough. But the write of a nonce also proves
// that this node has a quorum, which some requests need.
func (g *gate) consume(ctx context.Context, x *exchange, v sig.Verified) error {
	var err error
	// A request for a publish stream is valid on one TLS connection only. Clients open one to get
	// around a frozen node, so it must not wait for a bucket which that node may lead.
	local := x.op.path == linePath && bound(x.r.TLS, x.r.URL.Query().Get("binding"))
	if v.Run != "" || local {
		err = g.spent.consume(v.Key, v.Nonce, g.cfg.Now())
	}
	if err == nil && !local && (v.Run == "" || !x.op.leased) {
		err = g.cfg.Store.ConsumeNonce(ctx, v.Key, v.Nonce)
	}
	switch bus.CodeOf(err) {
	case "":
		return nil
	case bus.Unauthenticated:
		g.metrics.nonces.WithLabelValues("replay").Inc()
		g.audit.refused(x.sender(), "api", target{user: x.key}, bus.Unauthenticated, "replay")
		return x.refuse("replay", err)
	case bus.Conflict:
		return x.refuse("run", err)
	case bus.Forbidden:
		x.reason = "rate_nonces"
		g.metrics.limited.WithLabelValues("nonces").Inc()
		return &limited{bus.E(bus.Unavailable, "%w", err).WithHint("ask again in half a minute: the nodes forget what was asked five minutes ago"), noncesAgain}
	case bus.Unavailable:
		g.metrics.nonces.WithLabelValues("unavailable").Inc()
	}
	return err
}

// admitNewcomer admits a key that belongs to no user, if the request has a valid
// invite. Until the invite is proven, every failure gets the same answer as other
// refusals, so nobody can use this route to guess tokens.
func (g *gate) admitNewcomer(ctx context.Context, x *exchange, v sig.Verified) error {
	var in enrollRequest
	if !isJSON(x.r.Header.Values("Content-Type")) {
		return x.refuse("enroll", nil)
	}
	if err := decode(x.body, x.op.shape.body, &in); err != nil {
		return x.refuse("enroll", err)
	}
	if in.IDToken != "" {
		if err := g.checkAccount(x, in); err != nil {
			return err
		}
	} else if err := g.checkInvite(ctx, x, string(in.Token), v.Key); err != nil {
		return err
	}
	// A member can repeat the request with the invite that they have used.
	if wait, ok := g.members.take(v.Key, g.cfg.Now()); !ok {
		return x.limited("key", wait, g.members.rate, "UNIBUS_RATE_KEY")
	}
	if err := g.consume(ctx, x, v); err != nil {
		return err
	}
	x.invite = &in
	return nil
}

// checkInvite checks that the token is valid for this key now. Before a refusal
// it makes a barrier and checks again, because an isolated leader may answer for
// seconds that it does not know the invite.
func (g *gate) checkInvite(ctx context.Context, x *exchange, token string, k bus.UserKey) error {
	for asked := false; ; asked = true {
		err := g.cfg.Store.CheckInvite(ctx, token, k)
		switch code := bus.CodeOf(err); {
		case code == "" || code == bus.Unavailable || code == bus.Internal:
			return err
		case asked:
			return x.refuse("enroll", err)
		}
		if err := g.cfg.View.Barrier(ctx); err != nil {
			return err
		}
	}
}

func (x *exchange) refuse(reason string, cause error) error {
	x.reason = reason
	x.gate.metrics.refused.WithLabelValues(reason).Inc()
	x.gate.cfg.Log.Debug("refused", "request", x.id, "reason", reason, "err", cause)
	return errRefused
}

func (x *exchange) limited(by string, wait time.Duration, r Rate, setting string) error {
	x.gate.metrics.limited.WithLabelValues(by).Inc()
	x.reason = "rate_" + by
	return tooOften(wait, by, r, setting)
}

// serve runs the operation. It refuses a request without a caller, which only the gate can
// make. The route for new users needs their invite instead.
func (x *exchange) serve(a *api) {
	x.route = x.op.path
	err := error(errRefused)
	if x.caller != nil || x.invite != nil && x.op.id == enrollID {
		err = x.op.serve(a, x)
	}
	if err != nil {
		x.fail(err)
	}
}

// misnamed says what is wrong with the host name of a request. It returns "" if
// the name cannot be the reason of the refusal. The answer says nothing about the
// sender.
func misnamed(r *http.Request, authorities []string) string {
	asked := r.Header.Get(bus.AskedHeader)
	switch {
	case asked != "" && !sig.Named(r, []string{asked}):
		return bus.NameChanged
	case !sig.Named(r, authorities):
		return bus.NameUnknown
	}
	return ""
}

// unmatched is the route in metrics and logs of a request without a route.
const unmatched = "none"

func newID() string {
	raw := make([]byte, 8)
	_, _ = rand.Read(raw) // never fails
	return hex.EncodeToString(raw)
}

// fail sends a problem document.
func (x *exchange) fail(err error) {
	x.discardBody()
	p, header := problemOf(err, x.id)
	x.code = bus.Code(p.Type[len(bus.ProblemType):])
	if x.code == bus.Internal {
		x.gate.cfg.Log.Error("internal error", "request", x.id, "route", x.route, "err", err)
	}
	for name := range header {
		x.w.Header().Set(name, header.Get(name))
	}
	x.w.Header().Set("Content-Type", "application/problem+json")
	x.status = p.Status
	writeBody(x.w, p.Status, p)
}

// send sends a JSON document.
func (x *exchange) send(status int, v any) {
	x.discardBody()
	x.status = status
	writeJSON(x.w, status, v)
}

// end writes the log line of the request. It also recovers from a panic, so that
// a panic ends only its own request.
func (x *exchange) end() {
	if p := recover(); p != nil {
		x.gate.cfg.Log.Error("panic", "request", x.id, "route", x.route, "what", p, "stack", string(debug.Stack()))
		if x.status == 0 {
			x.fail(bus.E(bus.Internal, "panic"))
		}
	}
	took := x.gate.cfg.Now().Sub(x.start)
	x.gate.metrics.observe(x.route, x.r.Method, x.status, took)
	caller := ""
	if x.proven {
		caller = x.key.NKey()
	}
	level := slog.LevelInfo
	if x.status == http.StatusTooManyRequests { // a client that sends too many requests must not fill the log
		level = slog.LevelDebug
	}
	x.gate.cfg.Log.Log(x.r.Context(), level, "request", "request", x.id, "method", methodLabel(x.r.Method), "route", x.route,
		"status", x.status, "code", string(x.code), "reason", x.reason, "ms", took.Milliseconds(), "caller", caller, "from", x.from.String())
}
