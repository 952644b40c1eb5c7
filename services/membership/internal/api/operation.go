package api

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"reflect"
	"strconv"
	"time"

	"github.com/go-chi/chi/v5"

	"unibus.internal/bus"
	"unibus.internal/bus/sig"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/room/files"
	"unibus.internal/services/membership/internal/accounts/appwatch"
	"unibus.internal/services/membership/internal/accounts/connevents"
	"unibus.internal/services/membership/internal/accounts/issuerkeys"
	"unibus.internal/services/membership/internal/accounts/streamaudit"
	"unibus.internal/services/membership/internal/api/problem"
	"unibus.internal/services/membership/internal/api/route"
	"unibus.internal/services/membership/internal/api/throttle"
	"unibus.internal/services/membership/internal/rooms/gateway"
	"unibus.internal/services/membership/internal/rooms/presence"
	"unibus.internal/services/membership/internal/rooms/queues"
	"unibus.internal/services/membership/internal/rooms/recorder"
	"unibus.internal/services/membership/internal/watch/forecast"
)

// operation is a route with its handler.
type operation struct {
	route.Route
	serve func(a *api, x *exchange) error
}

// api is the state that all handlers share.
type api struct {
	admin    *admin.Live
	view     *lease.View
	recorder *recorder.Recorder // the messages of durable rooms
	blobs    *files.Store
	audit    *denialAuditor
	cluster  func() bus.Cluster

	isClockContradicted func() bool

	reservations func(bus.AppAccount) *bus.AppReservations
	appStats     *appwatch.Watcher
	clientCA     func() string

	forecaster *forecast.Forecaster
	presence   *presence.Tracker
	queues     *queues.Service
	gateway    *gateway.Gateway
	issuerKeys *issuerkeys.Fetcher

	connEvents  *connevents.Tracker
	streamAudit *streamaudit.Recorder

	connectionPages connectionPages
	accessMarker    accessMarker
	marks           markConcealer

	changeTimeout time.Duration // time limit for a change: one lease duration plus ProofMargin

	routes     chi.Router
	operations map[string]*operation // by method and path, such as "GET /v1/me"

	auditVerifySem chan struct{}       // held while a request reads the whole audit log
	transfers      *throttle.Semaphore // current uploads and downloads
	largeBodies    *throttle.Semaphore // held while a large body is read
	quotas         *quotaManager
	metrics        *metrics
}

// handler serves an authorized request from caller c. It makes changes on the caller's behalf through c.admin.
type handler[In, Out any] func(a *api, ctx context.Context, c *caller, in *In) (Out, error)

// A request type may implement these interfaces. Their methods run in this order.
type (
	// validator is a request with rules that its schema cannot express.
	validator interface{ check(c *caller) error }
	// targetedRequest is a request about a room or a user. The target is recomputed at each authorization,
	// because the caller's role in the room may change.
	targetedRequest interface{ target(c *caller) target }
	// userResolver is a request that names a user. Once the caller is authorized, and so may learn whether
	// the user exists, resolve replaces the name with the key, so that later steps refer to the same user.
	userResolver interface{ resolve(c *caller) error }
)

// targetOf returns the user and room that the decoded request in applies to, or the zero target if it names neither.
func targetOf(c *caller, in any) target {
	if request, ok := in.(targetedRequest); ok {
		return request.target(c)
	}
	return target{}
}

// newOperation returns an operation that decodes the request into an In, validates it and checks that the caller may
// perform act, before it calls serve. statuses lists the HTTP statuses of success.
func newOperation[In, Out any](
	s route.Spec, act action, statuses []int, serve func(a *api, x *exchange, in *In) error,
) operation {
	o := baseOperation[In, Out](s, statuses...)
	o.serve = func(a *api, x *exchange) error {
		in := new(In)
		c := x.caller

		// An operation with its own size limit takes a large body, which hasn't been read yet.
		if x.op.MaxBodySize > 0 {
			if err := a.readLargeBody(x, act); err != nil {
				return err
			}
		}

		// Decode the request into in, and let it validate itself if it can.
		if err := o.Shape.Bind(x.r, x.body, in); err != nil {
			return err
		}
		if r, ok := any(in).(validator); ok {
			if err := r.check(c); err != nil {
				return err
			}
		}

		if err := a.authorizeRequest(c, act, in); err != nil {
			return err
		}
		return serve(a, x, in)
	}
	return o
}

// maxLargeBodies limits how many large request bodies are read concurrently, to bound memory use. maxLargeBodiesPerUser
// is the limit for one user.
const (
	maxLargeBodies        = 12
	maxLargeBodiesPerUser = 3
)

// readLargeBody reads a large request body into x.body and verifies it against the signed digest. Before reading
// anything, it checks that the caller may perform act, in the room if the path names one. The replay check (recording the
// request's nonce) has already been done.
func (a *api) readLargeBody(x *exchange, act action) error {
	var pathTarget target
	if name := chi.URLParam(x.r, "room"); name != "" {
		room, err := bus.ParseRoomID(name)
		if err != nil {
			return err
		}
		pathTarget = x.caller.roomTarget(room, bus.UserKey{})
	}
	if err := a.authorize(x.caller, act, pathTarget); err != nil {
		return err
	}

	// Limit how many large bodies are read at once.
	release, err := a.largeBodies.Acquire(x.caller.key)
	if err != nil {
		return x.markNoEffect(err)
	}
	defer release()

	_ = http.NewResponseController(x.w).SetReadDeadline(time.Now().Add(bodyTimeout))
	body, err := io.ReadAll(io.LimitReader(x.r.Body, x.op.MaxBodySize+1))
	if err != nil {
		return invalidf("the request body was incomplete or arrived too slowly")
	}

	if int64(len(body)) > x.op.MaxBodySize {
		return problem.BodyTooLarge(x.op.MaxBodySize)
	}
	if sig.DigestOf(body) != x.digest || len(x.r.Trailer) > 0 { // the protocol forbids HTTP trailers
		return x.rejectAuth("signature", nil)
	}
	x.body = body
	return nil
}

// authorizeRequest checks that the caller may perform act as described by the decoded request in, and resolves any
// usernames in the request. It then sets c.reauthorize, which repeats the check against a later state, and c.admin,
// which calls c.reauthorize before each write.
func (a *api) authorizeRequest(c *caller, act action, in any) error {
	c.target = targetOf(c, in)
	if err := a.authorize(c, act, c.target); err != nil {
		return err
	}
	if r, ok := in.(userResolver); ok {
		if err := r.resolve(c); err != nil {
			return err
		}
	}

	c.reauthorize = func(state access.State) error { _, err := a.reauthorize(state, c, act, in); return err }
	c.admin = a.adminAs(c, c.reauthorize)
	return nil
}

// authorize checks that the caller may perform act on t, and that the room's status allows it. It records a permission
// denial in the audit log.
func (a *api) authorize(c *caller, act action, t target) error {
	err := checkPermission(c.principal(), act, t)
	if err != nil {
		a.audit.recordDenial(c, act, t, bus.CodeOf(err), "")
		return err
	}
	return t.checkRoomStatus(act)
}

// readOperation returns an operation that is served from the View, this node's in-memory copy of the access records. It
// authorizes and reads in one atomic step. Once a change to the caller's access has returned, no response is therefore
// built from their earlier access.
func readOperation[In, Out any](s route.Spec, act action, h handler[In, Out]) operation {
	s.LeaseOnly = true // this node's lease suffices, so no quorum check is needed
	return newOperation[In, Out](s, act, []int{http.StatusOK}, func(a *api, x *exchange, in *In) error {
		var out Out

		// Decide runs the callback on the current records. Until release is called, this node acknowledges no change to
		// the caller's access.
		release, err := a.view.Decide(x.caller.key, func(state access.State) error {
			c, err := a.reauthorize(state, x.caller, act, in)
			if err != nil {
				return err
			}
			out, err = h(a, x.r.Context(), c, in)
			return err
		})
		release()
		return x.writeResult(out, err)
	})
}

// queryOperation returns a read operation that needs data beyond the in-memory access records, and so may be slow.
// Changes to the caller's access are not blocked while it runs. Instead, the caller is authorized again once the result
// is ready.
func queryOperation[In, Out any](s route.Spec, act action, h handler[In, Out]) operation {
	return newOperation[In, Out](s, act, []int{http.StatusOK}, func(a *api, x *exchange, in *In) error {
		timeout := cmp.Or(s.Timeout, a.changeTimeout)
		if s.Timeout != 0 { // otherwise the HTTP server's write timeout could end the request earlier
			_ = http.NewResponseController(x.w).SetWriteDeadline(time.Now().Add(timeout + ProofMargin))
		}

		ctx, cancel := context.WithTimeout(x.r.Context(), timeout)
		defer cancel()
		out, err := h(a, ctx, x.caller, in)
		if bus.CodeOf(err) == bus.Unavailable { // any other error may describe the records, as a result does
			return err
		}

		// Decide repeats the authorization on the current records. Nothing follows that must block changes, so release
		// at once.
		release, denial := a.view.Decide(x.caller.key, x.caller.reauthorize)
		release()
		return x.writeResult(out, cmp.Or(denial, err))
	})
}

// writeOperation returns an operation that changes state. successStatus is sent if the request changed something.
func writeOperation[In, Out any](s route.Spec, successStatus int, act action, h handler[In, Out]) operation {
	if s.Errors == nil {
		s.Errors = []int{http.StatusForbidden, http.StatusNotFound, http.StatusConflict}
	}

	statuses := []int{successStatus}
	if reflect.TypeFor[Out]() == reflect.TypeFor[bus.Change]() {
		// A bus.Change may also turn out to be unnecessary (200), or be stored but not yet confirmed by all services
		// (202).
		statuses = []int{http.StatusOK, successStatus, http.StatusAccepted}
	}

	return newOperation[In, Out](s, act, statuses, func(a *api, x *exchange, in *In) error {
		return a.applyChange(x, successStatus, act, func(ctx context.Context) (any, error) { return h(a, ctx, x.caller, in) })
	})
}

// applyChange charges a write request to the caller's quota, runs apply and sends the response. The change continues if
// the client disconnects, because a half-finished change would be worse. The caller is authorized again right before
// each write.
func (a *api) applyChange(x *exchange, successStatus int, act action, apply func(ctx context.Context) (any, error)) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(x.r.Context()), a.changeTimeout)
	defer cancel()
	// A wrong clock would do lasting harm: a change stores the current time, and permanently invalidates the user's
	// tokens that have expired by then.
	if a.isClockContradicted != nil && a.isClockContradicted() {
		return x.markNoEffect(bus.E(bus.Unavailable, "this node rejects changes because its clock differs from both other nodes").
			WithHint("unibusctl help clocks"))
	}
	if err := a.quotas.chargeChange(x.caller, act, len(x.body)); err != nil {
		return x.markNoEffect(err)
	}

	out, err := apply(ctx)
	return x.writeChangeResult(successStatus, out, err)
}

// adminAs returns an admin.Live that acts on behalf of the caller. check runs before every write.
func (a *api) adminAs(c *caller, check func(state access.State) error) *admin.Live {
	return a.admin.As(admin.Caller{
		Name: c.key.NKey(), Key: c.key, Check: check,
		From: c.remoteAddr, Request: c.requestID,
	})
}

// reauthorize checks against the given state that the caller is still active and may perform act as described by the
// decoded request in. It returns a copy of the caller with that state.
func (a *api) reauthorize(state access.State, c *caller, act action, in any) (*caller, error) {
	// Users who replace their own key lose access before the new key is active. The rotation must still finish, so let
	// the request pass if the new key has already replaced the caller's.
	if r, ok := in.(*rotateRequest); ok && r.isApplied(state, c.key) {
		return c, nil
	}

	updated := *c
	var err error
	updated.state = state
	updated.access, err = a.view.Access(c.key)
	if keyStatus(updated.access, err, state.Now) != keyStatusActive {
		return nil, errUnauthenticated
	}

	t := targetOf(&updated, in)
	if err := checkPermission(updated.principal(), act, t); err != nil {
		return &updated, err
	}
	if err := updated.checkStandingKept(c, act); err != nil {
		return &updated, err
	}
	return &updated, t.checkRoomStatus(act)
}

// writeChangeResult sends the response to a write request. The status is successStatus for a new change that all
// services have confirmed, 202 for one that is committed but not yet confirmed, and 200 if nothing had to change. If
// err is not nil, it returns err instead.
func (e *exchange) writeChangeResult(successStatus int, out any, err error) error {
	if errors.Is(err, admin.ErrUnrecorded) { // the audit entry couldn't be stored, so the change wasn't attempted
		return e.markNoEffect(err)
	}
	if err != nil {
		return err
	}

	switch result := out.(type) {
	case bus.Change:
		if result.Already { // nothing had to change
			successStatus = http.StatusOK
		}
		if !result.Verified { // not all services have confirmed the change
			successStatus = http.StatusAccepted
			result.Congestion = e.describeCongestion()
			out = result
		}
	case bus.BlobChange:
		if result.Already {
			successStatus = http.StatusOK
		}
	}

	e.writeResponse(successStatus, out)
	return nil
}

// writeResult sends out as a 200 response, with an ETag if out describes one record. If err is not nil, it returns err
// instead.
func (e *exchange) writeResult(out any, err error) error {
	if err != nil {
		return err
	}
	if record, ok := out.(route.Revisioned); ok {
		e.w.Header().Set("ETag", strconv.Quote(strconv.FormatUint(record.Revision(), 10)))
	}
	e.writeResponse(http.StatusOK, out)
	return nil
}

// markNoEffect sets the header that tells the client that nothing was changed, and returns err.
func (e *exchange) markNoEffect(err error) error {
	e.w.Header().Set(protocol.EffectHeader, protocol.EffectNone)
	return err
}

// baseOperation returns an operation without a handler, whose request and response schemas are derived from In and Out.
func baseOperation[In, Out any](s route.Spec, statuses ...int) operation {
	if s.Response == nil { // the spec has no example response for the documentation
		s.Response = exampleChange
	}
	return operation{Route: route.New[In, Out](s, statuses...)}
}

func invalidf(format string, args ...any) error { return bus.E(bus.Invalid, format, args...) }
