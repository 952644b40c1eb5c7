package proxy

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// RaisedReplicas is the replica count that Options.RaisesReplicas asks for.
const RaisedReplicas = clusterSize

const (
	// responseTimeout is how long the proxy remembers a request that hasn't had a response.
	responseTimeout = time.Minute
	// maxFallbacks and maxHeldBytes limit the requests that the proxy remembers for one client. Further requests are
	// forwarded unchanged.
	maxFallbacks = 1024
	maxHeldBytes = 4 << 20
	// maxOneShots is how many other requests a client may make between the UNSUB and the PUB of one request.
	maxOneShots = 64
)

// JetStream API error codes.
const (
	codeUnavailable      = 10008
	codeStreamNotFound   = 10059
	codeConsumerReplicas = 10134 // a consumer of an interest stream or work queue must have the stream's replica count
	codeConsumerExists   = 10148 // for example because "migrate copy" gave it the stream's replica count
)

// apiError is the error in a JetStream API response.
type apiError struct {
	Code        int    `json:"err_code"`
	Description string `json:"description"`
}

// parseAPIError returns the error in the payload of a JetStream API response, or nil if it has none.
func parseAPIError(payload []byte) *apiError {
	if bytes.HasPrefix(payload, []byte("NATS/")) { // skip the headers
		_, payload, _ = bytes.Cut(payload, []byte("\r\n\r\n"))
	}
	var response struct{ Error *apiError }
	if json.Unmarshal(payload, &response) != nil {
		return nil
	}
	return response.Error
}

// responseHandler is a request that the proxy may send more than once, in different forms.
type responseHandler interface {
	// next returns the operation to send after a response, or nil to pass the response on to the client. apiErr is nil
	// for a success.
	next(apiErr *apiError) []byte
}

// pendingRequest is an exchange that awaits a response.
type pendingRequest struct {
	responseHandler
	size            int64
	oneShotSIDs     []string // the raiser's oneShotSIDs at the time of the request
	expiry          *time.Timer
	discardedOnSIDs []string // the subscriptions from which the latest response was hidden
}

// fallback is an exchange that sends a second form of a request if the server rejects the first.
type fallback struct {
	operation     []byte
	stream        string
	isForConsumer bool
	log           *limitedLog
	cause         *apiError // the first form's error; set once operation has been sent
}

// next handles a response to the request, whose error is apiErr (nil for success). It returns the fallback operation if
// the request's first form failed in a way that the fallback may fix. Otherwise it returns nil, which passes the
// response on to the client.
func (f *fallback) next(apiErr *apiError) []byte {
	switch {
	case f.cause == nil && f.mayFix(apiErr): // the first form has failed
		f.cause = apiErr
		return f.operation
	case f.cause != nil && apiErr == nil: // the fallback has succeeded, so warn that it was needed
		f.report()
	}
	return nil
}

// mayFix reports whether the replica count can be the reason for an error, so that the fallback is worth trying.
func (f *fallback) mayFix(apiErr *apiError) bool {
	switch {
	case apiErr == nil:
		return false
	case f.isForConsumer:
		return apiErr.Code == codeConsumerReplicas || apiErr.Code == codeConsumerExists
	}

	// For a stream, any error is worth the fallback except these two, which may be gone a moment later. The fallback
	// would then give the stream one replica for no reason.
	return apiErr.Code != codeUnavailable && apiErr.Code != codeStreamNotFound
}

// replicaRaiser gives one client's streams three replicas, without breaking a request that would have worked. Requests
// keep their subject and connection, so permissions and the audit log are unaffected. It is safe for concurrent use.
type replicaRaiser struct {
	log       *limitedLog
	heldBytes atomic.Int64

	mu          sync.Mutex
	pending     map[string]*pendingRequest // by reply subject
	oneShotSIDs []string                   // IDs of the latest subscriptions that end after one message; never changed in place
}

func newReplicaRaiser(log *limitedLog) *replicaRaiser {
	return &replicaRaiser{log: log, pending: map[string]*pendingRequest{}}
}

// noteUnsubscribe remembers the subscription in an "UNSUB sid 1" line, with which some libraries prepare for a
// response.
func (r *replicaRaiser) noteUnsubscribe(line []byte) {
	if fields := splitFields(line); len(fields) == 3 && fields[2] == "1" {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.oneShotSIDs = append(r.oneShotSIDs[max(0, len(r.oneShotSIDs)-maxOneShots):], fields[1])
	}
}

// rewrite adjusts the replica count in a client's request to create or update a stream or consumer. It returns the
// operation to send first, and registers what to send if that fails:
//   - A stream with one replica is requested with three. The fallback is the request as written.
//   - A consumer with one replica is requested as written. The fallback inherits the stream's replica count.
//   - An update of a stream with interest retention must keep the stream's current count. It starts with a probe, a
//     request that always fails but reveals that count. The real update follows when the response arrives.
func (r *replicaRaiser) rewrite(req request) []byte {
	if isInterestUpdate(req) {
		update := newInterestUpdate(req, r.log)
		probe := update.probe()

		// Even if the real update can't follow, send the harmless probe and not the client's update, which could change
		// the count. A client that waits for a reply then gets the probe's error.
		switch {
		case req.reply == "":
			r.log.warn(replicaErrors, "an update of interest stream %.100q was not applied, because the application expects no reply; "+
				"send the update as a request, with a reply subject", req.stream)
		case !r.awaitResponse(req, update):
			r.log.warn(replicaErrors, "an update of interest stream %.100q will fail, because too many requests through the proxy are "+
				"waiting for a response", req.stream)
		}
		return probe
	}

	// One of the two attempts is the request as written, and the other is adjusted. A nil body means that the request
	// needs no adjusting.
	firstBody, fallbackBody := req.body(), req.body()
	if req.isForConsumer {
		fallbackBody = inheritReplicas(fallbackBody)
	} else {
		firstBody = raiseReplicas(firstBody)
	}

	// A fallback also needs a reply subject, because it is triggered by the response.
	if firstBody == nil || fallbackBody == nil || req.reply == "" {
		return req.formatWith(req.body())
	}

	if !r.awaitResponse(req, &fallback{operation: req.formatWith(fallbackBody), stream: req.stream, isForConsumer: req.isForConsumer, log: r.log}) {
		r.log.warn(replicaErrors, "the proxy did not adjust the replica count in a request for stream %.100q, "+
			"because too many requests are waiting for a response", req.stream)
		return req.formatWith(req.body())
	}
	return req.formatWith(firstBody)
}

// awaitResponse registers handler for the response to req. The handler will decide whether to retry the request in
// another form. The registration expires after responseTimeout. awaitResponse returns false if too many requests are
// already waiting.
func (r *replicaRaiser) awaitResponse(req request, handler responseHandler) bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.forgetLocked(req.reply) // drop an earlier request with the same reply subject
	if len(r.pending) == maxFallbacks || r.heldBytes.Load() >= maxHeldBytes {
		return false
	}

	reply := req.reply

	// Some clients receive the response on a subscription that ends after one message ("UNSUB sid 1"). A retry would
	// have to recreate it. r.oneShotSIDs keeps only the client's latest such subscriptions, so save it as of this
	// request.
	pending := &pendingRequest{responseHandler: handler, size: int64(len(req.payload) + len(req.lineStart)), oneShotSIDs: r.oneShotSIDs}
	pending.expiry = time.AfterFunc(responseTimeout, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		if r.pending[reply] == pending {
			r.forgetLocked(reply)
		}
	})
	r.pending[reply] = pending
	r.heldBytes.Add(pending.size)
	return true
}

// forgetLocked drops the pending request with this reply subject, if there is one.
func (r *replicaRaiser) forgetLocked(reply string) {
	if pending := r.pending[reply]; pending != nil {
		pending.expiry.Stop()
		r.heldBytes.Add(-pending.size)
		delete(r.pending, reply)
	}
}

// isAwaitedResponse reports whether a MSG or HMSG line is the response to a pending request.
func (r *replicaRaiser) isAwaitedResponse(line []byte) bool {
	if r.heldBytes.Load() == 0 { // no request is pending, so skip the parsing and the lock
		return false
	}
	fields := splitFields(line)
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(fields) > 3 && r.pending[fields[1]] != nil // the line is "MSG subject sid size", and pending is keyed by reply subject
}

// handleResponse decides whether the client gets the response to a request that the proxy may retry in another form.
// line is the response's MSG line, and apiErr its error, if any. If shouldDiscard is true, the client must not get the
// message, and the caller must send retryOps to the node.
//
// A response arrives once for each matching subscription. For example, if subscriptions 1 and 2 both match the reply
// subject, an error arrives twice. The first copy triggers the retry, and the second is just discarded.
func (r *replicaRaiser) handleResponse(line []byte, apiErr *apiError) (shouldDiscard bool, retryOps [][]byte) {
	fields := splitFields(line)
	reply, sid := fields[1], fields[2] // MSG <subject> <subscription ID> ...

	r.mu.Lock()
	defer r.mu.Unlock()
	pending := r.pending[reply]
	if pending == nil {
		return false, nil
	}
	// If this is a new response and not such a copy, ask the request's handler for the next attempt.
	var nextOp []byte
	if len(pending.discardedOnSIDs) == 0 || // it is the first response
		slices.Contains(pending.discardedOnSIDs, sid) || // this subscription already had its copy of the last error
		apiErr == nil { // only errors are discarded, so a success is no copy
		if nextOp = pending.next(apiErr); nextOp == nil {
			r.forgetLocked(reply) // there is no further attempt, so the client gets this response
			return false, nil
		}
		pending.discardedOnSIDs = nil
	}

	pending.discardedOnSIDs = append(pending.discardedOnSIDs, sid)

	// If the subscription was set to end after one message, the discarded message has used it up. Recreate it for the
	// next response.
	if slices.Contains(pending.oneShotSIDs, sid) {
		retryOps = [][]byte{
			fmt.Appendf(nil, "UNSUB %s\r\n", sid),
			fmt.Appendf(nil, "SUB %s %s\r\n", reply, sid),
			fmt.Appendf(nil, "UNSUB %s 1\r\n", sid),
		}
	}

	if nextOp != nil {
		retryOps = append(retryOps, nextOp)
	}
	return true, retryOps
}

// report warns that the fallback was needed, so the replica count differs from what the proxy or the client asked for.
func (f *fallback) report() {
	if f.isForConsumer {
		f.log.warn(consumerErrors, "a consumer of stream %.100q has the replicas of its stream (the same replica count) instead of one "+
			"replica, because the server rejected a single-replica consumer", f.stream)
		return
	}
	f.log.warn(replicaErrors, "stream %.100q has one replica, because three were refused by the server: %.200s (%d); "+
		"see unibusctl help proxy",
		f.stream, f.cause.Description, f.cause.Code)
}
