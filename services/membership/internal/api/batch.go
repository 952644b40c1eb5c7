package api

import (
	"bytes"
	"cmp"
	"context"
	"net/http"
	"slices"
	"sync"

	"github.com/go-chi/chi/v5"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/services/membership/internal/api/route"
)

// A batch carries many requests of one admin. Each is authorized, audited, executed and answered as if it
// had been sent alone. They run concurrently so that the servers can replicate their writes together:
// setting up a cluster takes thousands of changes.

const (
	batchOperationID = "batch"
	// maxConcurrentBatches limits the batch requests that one node processes at a time. A separate limit is needed
	// because the auth middleware treats a whole batch as a single request.
	maxConcurrentBatches = 4
)

// batchOperations returns the route with which an admin sends many API requests as one. The requests run concurrently,
// and each gets its own response. The route's permission (meShow) only lets a user view their own account, so the
// handler checks for an admin itself.
func batchOperations() []operation {
	slots := make(chan struct{}, maxConcurrentBatches)
	return []operation{newOperation[apibody.Batch, protocol.BatchResponses](route.Spec{
		ID: batchOperationID, Method: http.MethodPost, Path: "/v1/batch", Tag: "cluster", Summary: "Send several requests at once",
		Detail: "Requires the admin role. The requests run concurrently, in no particular order, and each gets its own " +
			"response. Encode each request's JSON body as base64, or leave it empty if the request has none. A batch " +
			"can't contain file transfers, requests with large bodies or other batches.",
		Body:     apibody.Batch{Requests: []protocol.BatchRequest{{Method: http.MethodPut, Path: "/v1/rooms/ops/members/alice", Body: []byte(`{"role":"writer"}`)}}},
		Response: protocol.BatchResponses{Answers: []protocol.BatchResponse{{Status: http.StatusOK, Body: []byte(`{"what":"alice is writer of room ops"}`)}}},
		Errors:   []int{http.StatusForbidden},
	}, meShow, []int{http.StatusOK}, func(a *api, x *exchange, in *apibody.Batch) error {
		if !x.caller.isAdmin() { // a batch would bypass the per-request rate limit of non-admins
			return bus.E(bus.Forbidden, "only an admin may send a batch of requests")
		}

		select {
		case slots <- struct{}{}:
			defer func() { <-slots }()
		default:
			return x.markNoEffect(bus.E(bus.Unavailable, "this node has too many batches in flight"))
		}

		out := protocol.BatchResponses{Answers: make([]protocol.BatchResponse, len(in.Requests))}
		var running sync.WaitGroup
		for i, r := range in.Requests {
			running.Go(func() { out.Answers[i] = x.serveBatchItem(a, r) })
		}
		running.Wait()

		x.writeResponse(http.StatusOK, out)
		return nil
	})}
}

// serveBatchItem serves one request of a batch on behalf of the batch's authenticated caller, and returns the buffered
// response. The request gets its own ID in the log and the audit log. Nested batches, enrollments and routes that read
// their own body are rejected.
func (e *exchange) serveBatchItem(a *api, in protocol.BatchRequest) protocol.BatchResponse {
	w := &responseBuffer{header: http.Header{}}
	item := &exchange{
		auth: e.auth, w: w, r: e.r, body: in.Body, requestID: newRequestID(), start: e.auth.cfg.Now(),
		remoteAddr: e.remoteAddr, route: unmatchedRoute,
		key: e.key, authenticated: true,
	}
	item.caller = item.newCaller()
	item.caller.state = e.caller.state
	item.caller.access = e.caller.access

	// The function literal scopes the deferred logRequest, which also turns a panic into an error response.
	func() {
		defer item.logRequest()

		routeCtx := chi.NewRouteContext()
		r, err := http.NewRequestWithContext(context.WithValue(e.r.Context(), chi.RouteCtxKey, routeCtx), in.Method,
			in.Path, http.NoBody)
		if err != nil || !slices.Contains(routedMethods, in.Method) || r.URL.IsAbs() {
			item.writeError(invalidf("this is no request that a batch can run: each entry needs a valid HTTP method, and a path without a host"))
			return
		}
		if len(in.Body) > 0 {
			r.Header.Set("Content-Type", "application/json")
		}
		r.Header[protocol.FeaturesHeader] = e.r.Header.Values(protocol.FeaturesHeader)
		item.r = r

		// Find also stores the path parameters in routeCtx, where the operation reads them.
		item.op = a.operations[in.Method+" "+a.routes.Find(routeCtx, in.Method, cmp.Or(r.URL.RawPath, r.URL.Path))]
		if item.op == nil || item.op.DefersBodyRead() || item.op.ID == batchOperationID || item.op.ID == enrollOperationID {
			item.writeError(bus.E(bus.NotFound, "there is no such route for a batch").WithReason(bus.ReasonNoRoute))
			return
		}
		item.serve(a)
	}()

	return protocol.BatchResponse{Status: w.status, Effect: w.header.Get(protocol.EffectHeader), Body: w.body.Bytes()}
}

// responseBuffer is an http.ResponseWriter that buffers the response.
type responseBuffer struct {
	header http.Header
	status int
	body   bytes.Buffer
}

func (r *responseBuffer) Header() http.Header { return r.header }

func (r *responseBuffer) WriteHeader(status int) {
	if r.status == 0 {
		r.status = status
	}
}

func (r *responseBuffer) Write(b []byte) (int, error) {
	r.WriteHeader(http.StatusOK)
	return r.body.Write(b)
}
