package proxy

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"unibus.internal/internal/natsd/jsapi"
)

// RaisedReplicas is the replica count that Options.RaisesReplicas asks for.
const RaisedReplicas = clusterSize

const (
	// responseTimeout is how long the proxy remembers a request that hasn't had a response.
	responseTimeout = time.Minute
	// maxFallbacks and maxHeldBytes limit the requests that the proxy remembers for one client. Further requests are
	// sent only in their first form.
	maxFallbacks = 1024
	maxHeldBytes = 4 << 20
	// maxOneShots is how many other requests a client may make between the UNSUB and the PUB of one request.
	maxOneShots = 64
)

// JetStream API error codes.
const (
	codeStreamNameInUse  = 10058 // a stream with that name has other settings
	codeConsumerReplicas = 10134 // a consumer of an interest stream or work queue must have the stream's replica count
)

// parseAPIError returns the error in the payload of a JetStream API response, or nil if it has none.
func parseAPIError(payload []byte) *jsapi.Error {
	if bytes.HasPrefix(payload, []byte("NATS/")) { // skip the headers
		_, payload, _ = bytes.Cut(payload, []byte("\r\n\r\n"))
	}
	var response struct{ Error *jsapi.Error }
	if json.Unmarshal(payload, &response) != nil {
		return nil
	}
	return response.Error
}

// responseHandler is a request that the proxy may send more than once, in different forms.
type responseHandler interface {
	// next returns the operation to send after a response, or nil to pass the response on to the client. apiErr is nil
	// for a success.
	next(apiErr *jsapi.Error) []byte
}

// pendingRequest is an exchange that awaits a response.
type pendingRequest struct {
	responseHandler
	size            int64
	oneShotSIDs     []string // the raiser's oneShotSIDs at the time of the request
	expiry          *time.Timer
	discardedOnSIDs []string // the subscriptions from which the latest response was hidden
}

// consumerFallback is the exchange for a consumer that asks for one replica. If the server rejects that, the consumer gets
// its stream's replica count.
type consumerFallback struct {
	operation []byte // the request without its replica count
	stream    string
	log       *limitedLog
	isSent    bool
}

func (f *consumerFallback) next(apiErr *jsapi.Error) []byte {
	switch {
	case apiErr == nil && f.isSent:
		f.log.warn(consumerErrors, "a consumer of stream %.100q has the replicas of its stream (the same replica count) instead of one "+
			"replica, because the server rejected a single-replica consumer", f.stream)
	case apiErr == nil, f.isSent: // the client gets the response
	// A consumer may exist with other settings, for example because "migrate copy" gave it the stream's replica count.
	case apiErr.ErrCode == codeConsumerReplicas, apiErr.ErrCode == jsapi.CodeConsumerExists:
		f.isSent = true
		return f.operation
	}
	return nil
}

// replicaRaiser gives one client's streams three replicas, and never creates or shrinks a stream to one. Requests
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
//   - A stream with one replica is requested with three. Only a stream that already has one can keep it.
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

	if req.isForConsumer {
		if inherited := inheritReplicas(req.body()); inherited != nil {
			r.prepareRetry(req, &consumerFallback{operation: req.formatWith(inherited), stream: req.stream, log: r.log})
		}
		return req.formatWith(req.body())
	}

	raised := raiseReplicas(req.body())
	switch {
	case raised == nil: // the request needs no adjusting
		return req.formatWith(req.body())
	case req.isUpdate:
		r.prepareRetry(req, &raisedUpdate{req: req, log: r.log})
	default:
		r.prepareRetry(req, &raisedCreate{req: req, log: r.log})
	}
	return req.formatWith(raised)
}

// prepareRetry lets handler retry req in another form, if req has a reply subject and not too many requests are waiting.
func (r *replicaRaiser) prepareRetry(req request, handler responseHandler) {
	if req.reply == "" {
		return
	}
	if !r.awaitResponse(req, handler) {
		r.log.warn(replicaErrors, "the proxy won't retry a request for stream %.100q if the server rejects its replica count, "+
			"because too many requests are waiting for a response", req.stream)
	}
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
func (r *replicaRaiser) handleResponse(line []byte, apiErr *jsapi.Error) (shouldDiscard bool, retryOps [][]byte) {
	fields := splitFields(line)
	reply, sid := fields[1], fields[2] // MSG <subject> <subscription ID> ...

	r.mu.Lock()
	defer r.mu.Unlock()
	pending := r.pending[reply]
	if pending == nil {
		return false, nil
	}

	// Only errors are discarded, so a success is no copy. Nor is a response on a subscription that has already had its
	// copy of the last error.
	isCopy := apiErr != nil && len(pending.discardedOnSIDs) > 0 && !slices.Contains(pending.discardedOnSIDs, sid)

	// For a new response, ask the request's handler for the next attempt.
	var nextOp []byte
	if !isCopy {
		nextOp = pending.next(apiErr)
		if nextOp == nil {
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
