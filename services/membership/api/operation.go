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
	"unibus.internal/bus/access"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/change"
	"unibus.internal/bus/files"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/sig"
	"unibus.internal/services/membership/recorder"
)

// spec is the documentation of an operation.
type spec struct {
	id, method, path string
	summary, detail  string
	tag              string
	body, answer     any           // examples; the default is that of a change
	errors           []int         // in addition to those in always; write has a default
	within           time.Duration // time limit; 0: that of a change. Only consult uses it
	// leased: the lease of this node is enough to answer. The request uses nothing but
	// the View, and a change is a compare-and-set on what the View has. Without a quorum,
	// any other data can be old, and then the request must fail.
	leased bool
}

// operation describes one route. The router, the checks of requests and the
// OpenAPI document are made from it.
type operation struct {
	spec
	shape    *shape
	out      reflect.Type
	statuses []int  // status codes of success
	tagged   bool   // the answer has an ETag
	streams  bool   // the handler reads the body itself
	content  string // media type of the answer, if it is not JSON
	large    int64  // largest size of a body that is read only after the authorization; 0: the body is small
	serve    func(a *api, x *exchange) error
}

// ownBody reports whether the body is read only after the caller is authorized.
func (o *operation) ownBody() bool { return o.streams || o.large > 0 }

// api is the state that all handlers share.
type api struct {
	live    *admin.Live
	view    *lease.View
	stored  *recorder.Recorder // the messages of durable rooms
	blobs   *files.Store
	audit   *trail
	cluster func() bus.Cluster

	foresight *foresight

	patrol time.Duration // time limit of a change: a lease and ProofMargin

	routes     chi.Router
	operations map[string]*operation // by method and path, such as "GET /v1/me"

	verifying chan struct{} // held while a request reads the whole audit
	transfers *places       // current uploads and downloads
	larges    *places       // held while a large body is read
	budgets   *budgets
	metrics   *metrics
}

// handler answers a request that the caller may make. c.live makes changes on their behalf.
type handler[In, Out any] func(a *api, ctx context.Context, c *caller, in *In) (Out, error)

// A request has some of these methods. They run in this order.
type (
	// checked is a request with rules that its schema cannot express.
	checked interface{ check(c *caller) error }
	// directed is a request about a room or a user. Its target is asked for at each check,
	// because the caller's role in the room may change.
	directed interface{ target(c *caller) target }
	// naming is a request that names a user. When the caller is authorized and may so learn
	// whether the user exists, resolve replaces the name by the key: it stays the same user.
	naming interface{ resolve(c *caller) error }
)

func targetOf(c *caller, in any) target {
	if d, ok := in.(directed); ok {
		return d.target(c)
	}
	return target{}
}

// newOperation makes an operation that serves callers with the right to act so.
func newOperation[In, Out any](s spec, act action, statuses []int, serve func(a *api, x *exchange, in *In) error) operation {
	o := bare[In, Out](s, statuses...)
	o.serve = func(a *api, x *exchange) error {
		in, c := new(In), x.caller
		if x.op.large > 0 {
			if err := a.readLarge(x, act); err != nil {
				return err
			}
		}
		if err := o.shape.bind(x.r, x.body, in); err != nil {
			return err
		}
		if r, ok := any(in).(checked); ok {
			if err := r.check(c); err != nil {
				return err
			}
		}
		if err := a.entitle(c, act, in); err != nil {
			return err
		}
		return serve(a, x, in)
	}
	return o
}

// maxLarge limits the large bodies that are read at once, because they need
// memory. maxLargeOf is the limit for one user.
const maxLarge, maxLargeOf = 12, 3

// readLarge reads a large body, if the caller has the right to act so in the room of the
// path, and checks it against the signed digest. The nonce of the request is recorded already.
func (a *api) readLarge(x *exchange, act action) error {
	room, err := bus.ParseRoomID(chi.URLParam(x.r, "room"))
	if err == nil {
		err = a.authorize(x.caller, act, x.caller.inside(room, bus.UserKey{}))
	}
	if err != nil {
		return err
	}
	leave, err := a.larges.take(x.caller.key)
	if err != nil {
		return x.untouched(err)
	}
	defer leave()
	_ = http.NewResponseController(x.w).SetReadDeadline(time.Now().Add(bodyTimeout))
	body, err := io.ReadAll(io.LimitReader(x.r.Body, x.op.large+1))
	if err != nil {
		return invalid("the body did not arrive completely, or too slowly")
	}
	if int64(len(body)) > x.op.large {
		return bodyTooLarge(x.op.large)
	}
	if sig.DigestOf(body) != x.digest || len(x.r.Trailer) > 0 {
		return x.refuse("signature", nil)
	}
	x.body = body
	return nil
}

// entitle authorizes a caller for a request, and lets them act.
func (a *api) entitle(c *caller, act action, in any) error {
	if err := a.authorize(c, act, targetOf(c, in)); err != nil {
		return err
	}
	if r, ok := in.(naming); ok {
		if err := r.resolve(c); err != nil {
			return err
		}
	}
	c.still = func(now access.State) error { _, err := a.again(now, c, act, in); return err }
	c.live = a.as(c, c.still)
	return nil
}

// authorize calls may, and records a refusal in the audit.
func (a *api) authorize(c *caller, act action, t target) error {
	err := may(c.subject(), act, t)
	if err != nil {
		a.audit.refused(c, act, t, bus.CodeOf(err), "")
		return err
	}
	return t.open(act)
}

// read makes an operation that answers from the View. It decides and reads in one step: when
// a change of the caller's access returns, no answer is made any more from what they could
// see before.
func read[In, Out any](s spec, act action, h handler[In, Out]) operation {
	s.leased = true
	return newOperation[In, Out](s, act, []int{http.StatusOK}, func(a *api, x *exchange, in *In) error {
		var out Out
		release, err := a.view.Decide(x.caller.key, func(now access.State) error {
			c, err := a.again(now, x.caller, act, in)
			if err == nil {
				out, err = h(a, x.r.Context(), c, in)
			}
			return err
		})
		release()
		return x.answer(out, err)
	})
}

// consult makes an operation that needs other data than the View and may take long. A hold
// must not last that long, so the caller is authorized again when the answer is there.
func consult[In, Out any](s spec, act action, h handler[In, Out]) operation {
	return newOperation[In, Out](s, act, []int{http.StatusOK}, func(a *api, x *exchange, in *In) error {
		within := cmp.Or(s.within, a.patrol)
		if s.within != 0 { // the server would end the request earlier
			_ = http.NewResponseController(x.w).SetWriteDeadline(time.Now().Add(within + ProofMargin))
		}
		ctx, cancel := context.WithTimeout(x.r.Context(), within)
		defer cancel()
		out, err := h(a, ctx, x.caller, in)
		if err != nil {
			return err
		}
		release, err := a.view.Decide(x.caller.key, x.caller.still)
		release()
		return x.answer(out, err)
	})
}

// write makes an operation that changes something. made is the status if something new was
// created.
func write[In, Out any](s spec, made int, act action, h handler[In, Out]) operation {
	if s.errors == nil {
		s.errors = []int{http.StatusForbidden, http.StatusNotFound, http.StatusConflict}
	}
	statuses := []int{made}
	if reflect.TypeFor[Out]() == reflect.TypeFor[bus.Change]() {
		statuses = []int{http.StatusOK, made, http.StatusAccepted}
	}
	return newOperation[In, Out](s, act, statuses, func(a *api, x *exchange, in *In) error {
		return a.make(x, made, act, func(ctx context.Context) (any, error) { return h(a, ctx, x.caller, in) })
	})
}

// make carries out a change. It continues if the client closes the connection, because a
// half-finished change is worse. Right before each write, caller.still authorizes again.
func (a *api) make(x *exchange, made int, act action, do func(ctx context.Context) (any, error)) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(x.r.Context()), a.patrol)
	defer cancel()
	if err := a.budgets.spend(x.caller, act, len(x.body)); err != nil {
		return x.untouched(err)
	}
	out, err := do(ctx)
	return x.finish(made, out, err)
}

// as returns the administration on behalf of a caller. check runs before every write.
func (a *api) as(c *caller, check func(now access.State) error) *admin.Live {
	return a.live.As(admin.Caller{Caller: change.Caller{Name: c.key.NKey(), Key: c.key, Check: check}, From: c.from, Request: c.request})
}

// again decides whether a caller is still active and may act so, by the records as they are
// now. It returns the caller with these records.
func (a *api) again(now access.State, c *caller, act action, in any) (*caller, error) {
	if r, ok := in.(*rotateRequest); ok && r.done(now, c.key) {
		return c, nil
	}
	is := *c
	var err error
	is.now = now
	is.access, err = a.view.Access(c.key)
	if standing(is.access, err, now.Now) != standingActive {
		return nil, errRefused
	}
	t := targetOf(&is, in)
	return &is, cmp.Or(may(is.subject(), act, t), t.open(act))
}

// finish sends the answer to a change. made is its status if it is complete and new. The
// status is 202 if the change is committed but not proven.
func (x *exchange) finish(made int, out any, err error) error {
	if errors.Is(err, admin.ErrUnrecorded) {
		return x.untouched(err)
	}
	if err != nil {
		return err
	}
	switch done := out.(type) {
	case bus.Change:
		if done.Already {
			made = http.StatusOK
		}
		if !done.Verified {
			made = http.StatusAccepted
		}
	case bus.BlobChange:
		if done.Already {
			made = http.StatusOK
		}
	}
	x.send(made, out)
	return nil
}

func (x *exchange) answer(out any, err error) error {
	if err != nil {
		return err
	}
	if t, ok := out.(tagged); ok {
		x.w.Header().Set("ETag", strconv.Quote(strconv.FormatUint(t.revision(), 10)))
	}
	x.send(http.StatusOK, out)
	return nil
}

// untouched returns an error, and tells the client that nothing was changed.
func (x *exchange) untouched(err error) error {
	x.w.Header().Set(bus.EffectHeader, bus.EffectNone)
	return err
}

// bare makes an operation without a handler.
func bare[In, Out any](s spec, statuses ...int) operation {
	_, isTagged := any(*new(Out)).(tagged)
	if s.answer == nil {
		s.answer = exampleChange
	}
	return operation{spec: s, shape: shapeOf(reflect.TypeFor[In]()), out: reflect.TypeFor[Out](), statuses: statuses, tagged: isTagged}
}

// tagged is an answer about one record. The revision of the record is its ETag.
type tagged interface{ revision() uint64 }
