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

// exchange is a request that the proxy may send more than once, in different forms.
type exchange interface {
	// next returns the operation to send after a response, or nil to pass the response on to the client. apiErr is nil
	// for a success.
	next(apiErr *apiError) []byte
}

// pendingRequest is an exchange that awaits a response.
type pendingRequest struct {
	exchange
	size       int64
	oneShots   []string // the raiser's oneShots at the time of the request
	expiry     *time.Timer
	hiddenFrom []string // the subscriptions from which the latest response was hidden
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

	mu       sync.Mutex
	pending  map[string]*pendingRequest // by reply subject
	oneShots []string                   // IDs of the latest subscriptions that end after one message; never changed in place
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
		r.oneShots = append(r.oneShots[max(0, len(r.oneShots)-maxOneShots):], fields[1])
	}
}

// rewrite returns the operation to send for a client's stream or consumer request, and remembers what to try next if it
// fails. A stream with one replica is requested with three first, and then as the client wrote it. A consumer with one
// replica is requested as written first, and then with its stream's replica count.
func (r *replicaRaiser) rewrite(req request) []byte {
	// An update of a stream with interest retention must keep the stream's replica count. So first send a probe, a
	// request that finds out that count. The remembered handler sends the update when the probe's response arrives.
	if isInterestUpdate(req) {
		update := newInterestUpdate(req, r.log)
		probe := update.probe()
		switch {
		case req.reply == "":
			r.log.warn(replicaErrors, "an update of interest stream %.100q was not applied, because the application expects no reply; "+
				"send the update as a request, with a reply subject", req.stream)
		case !r.remember(req, update): // the client gets the probe's error
			r.log.warn(replicaErrors, "an update of interest stream %.100q will fail, because too many requests through the proxy are "+
				"waiting for a response", req.stream)
		}
		return probe
	}

	// Prepare the request's first form and its fallback. Both helpers return nil if there is nothing to change.
	first, second := req.body(), req.body()
	if req.isForConsumer {
		second = inheritReplicas(second)
	} else {
		first = raiseReplicas(first)
	}
	if first == nil || second == nil || req.reply == "" { // nothing to change, or no response that could trigger the fallback
		return req.formatWith(req.body())
	}

	if !r.remember(req, &fallback{operation: req.formatWith(second), stream: req.stream, isForConsumer: req.isForConsumer, log: r.log}) {
		r.log.warn(replicaErrors, "the proxy did not adjust the replica count in a request for stream %.100q, "+
			"because too many requests are waiting for a response", req.stream)
		return req.formatWith(req.body())
	}
	return req.formatWith(first)
}

// remember stores e as the handler for the response to req, for up to responseTimeout. It returns false if too many
// requests are already waiting.
func (r *replicaRaiser) remember(req request, e exchange) bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.forgetLocked(req.reply) // drop an earlier request with the same reply subject
	if len(r.pending) == maxFallbacks || r.heldBytes.Load() >= maxHeldBytes {
		return false
	}

	reply := req.reply

	// oneShots are the client's subscriptions that end after one message. Hiding a response from one means recreating
	// it.
	pending := &pendingRequest{exchange: e, size: int64(len(req.payload) + len(req.lineStart)), oneShots: r.oneShots}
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

// handleResponse decides what to do with the response to a pending request. line is its MSG line, and apiErr its error,
// if any. If isHidden is true, the client must not get the response, and operations must be sent to the node to try
// another form of the request.
func (r *replicaRaiser) handleResponse(line []byte, apiErr *apiError) (isHidden bool, operations [][]byte) {
	fields := splitFields(line)
	reply, sid := fields[1], fields[2]

	r.mu.Lock()
	defer r.mu.Unlock()
	pending := r.pending[reply]
	if pending == nil {
		return false, nil
	}
	// The client gets a copy of the response on each matching subscription, and hiddenFrom lists those whose copy of
	// the latest error was hidden. An error on another subscription is just one more copy, and is hidden too. Anything
	// else is a new response, for which next decides whether to try another form.
	var nextOp []byte
	if len(pending.hiddenFrom) == 0 || slices.Contains(pending.hiddenFrom, sid) || apiErr == nil {
		if nextOp = pending.next(apiErr); nextOp == nil {
			r.forgetLocked(reply)
			return false, nil
		}
		pending.hiddenFrom = nil
	}

	pending.hiddenFrom = append(pending.hiddenFrom, sid)

	// If the hidden message has used up an auto-unsubscribing subscription, recreate that for the next response.
	if slices.Contains(pending.oneShots, sid) {
		operations = [][]byte{
			fmt.Appendf(nil, "UNSUB %s\r\n", sid),
			fmt.Appendf(nil, "SUB %s %s\r\n", reply, sid),
			fmt.Appendf(nil, "UNSUB %s 1\r\n", sid),
		}
	}

	if nextOp != nil {
		operations = append(operations, nextOp)
	}
	return true, operations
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
