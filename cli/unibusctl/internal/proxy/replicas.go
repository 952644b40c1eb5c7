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

// RaisedReplicas is what Options.RaisesReplicas asks for.
const RaisedReplicas = clusterSize

const (
	// responseTimeout is how long the proxy keeps the fallback of a request.
	responseTimeout = time.Minute
	// maxFallbacks and maxHeldBytes bound the requests that the proxy keeps for one program. Further ones pass unchanged.
	maxFallbacks = 1024
	maxHeldBytes = 4 << 20
	// maxOneShots is how many other requests of a program may come between the UNSUB and the PUB of one.
	maxOneShots = 64
)

// The error codes of JetStream.
const (
	codeUnavailable      = 10008
	codeStreamNotFound   = 10059
	codeConsumerReplicas = 10134 // an interest stream or a work queue demands its own number
	codeConsumerExists   = 10148 // migrate copy gives a consumer the replicas of its stream
)

// refusal is the error in a response of JetStream.
type refusal struct {
	Code        int    `json:"err_code"`
	Description string `json:"description"`
}

// parseRefusal returns nil if a payload is no refusal.
func parseRefusal(payload []byte) *refusal {
	if bytes.HasPrefix(payload, []byte("NATS/")) {
		_, payload, _ = bytes.Cut(payload, []byte("\r\n\r\n"))
	}
	var response struct{ Error *refusal }
	if json.Unmarshal(payload, &response) != nil {
		return nil
	}
	return response.Error
}

// exchange is a request that the proxy may send more than once, in different forms.
type exchange interface {
	// next returns the operation to send after a response, or nil if the application gets that response. refused is nil for a success.
	next(refused *refusal) []byte
}

// pendingRequest is an exchange that awaits a response.
type pendingRequest struct {
	exchange
	size       int64
	oneShots   []string // those of the raiser at the time of the request
	expiry     *time.Timer
	hiddenFrom []string // the subscriptions from which the latest response was hidden
}

// fallback is the exchange that sends a second form of a request if the first is refused.
type fallback struct {
	operation     []byte
	stream        string
	isForConsumer bool
	log           *limitedLog
	cause         *refusal // set once operation is sent
}

func (f *fallback) next(refused *refusal) []byte {
	switch {
	case f.cause == nil && f.mends(refused):
		f.cause = refused
		return f.operation
	case f.cause != nil && refused == nil:
		f.report()
	}
	return nil
}

// mends reports whether the replicas can be the reason for a refusal. The two exceptions may have passed a moment later, and the
// fallback would then leave a stream with one replica for no reason.
func (f *fallback) mends(r *refusal) bool {
	switch {
	case r == nil:
		return false
	case f.isForConsumer:
		return r.Code == codeConsumerReplicas || r.Code == codeConsumerExists
	}
	return r.Code != codeUnavailable && r.Code != codeStreamNotFound
}

// raiser gives the streams of one program three replicas, without breaking a request that would have worked. The subject and the
// connection stay the same, and with them the rights and the audit log. It is safe for concurrent use.
type raiser struct {
	log       *limitedLog
	heldBytes atomic.Int64

	mu       sync.Mutex
	pending  map[string]*pendingRequest // by reply subject
	oneShots []string                   // the latest subscriptions that end with their first message; never changed in place
}

func newRaiser(log *limitedLog) *raiser {
	return &raiser{log: log, pending: map[string]*pendingRequest{}}
}

func (r *raiser) noteUnsubscribe(line []byte) {
	if fields := splitFields(line); len(fields) == 3 && fields[2] == "1" {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.oneShots = append(r.oneShots[max(0, len(r.oneShots)-maxOneShots):], fields[1])
	}
}

// rewrite returns the operation to send first.
func (r *raiser) rewrite(call request) []byte {
	if isInterestUpdate(call) {
		update := newInterestUpdate(call, r.log)
		probe := update.probe()
		switch {
		case call.reply == "":
			r.log.warn(replicaErrors, "an update of interest stream %.100q was not applied, because the application expects no reply; "+
				"send the update as a request, with a reply subject", call.stream)
		case !r.remember(call, update): // the application gets the probe's error
			r.log.warn(replicaErrors, "an update of interest stream %.100q will fail, because too many requests through the proxy are "+
				"waiting for a response", call.stream)
		}
		return probe
	}
	first, second := call.body(), call.body()
	if call.isForConsumer {
		second = inheritReplicas(second)
	} else {
		first = raiseReplicas(first)
	}
	if first == nil || second == nil || call.reply == "" { // a fallback needs the response
		return call.formatWith(call.body())
	}
	if !r.remember(call, &fallback{operation: call.formatWith(second), stream: call.stream, isForConsumer: call.isForConsumer, log: r.log}) {
		r.log.warn(replicaErrors, "the proxy did not adjust the replica count in a request for stream %.100q, "+
			"because too many requests are waiting for a response", call.stream)
		return call.formatWith(call.body())
	}
	return call.formatWith(first)
}

func (r *raiser) remember(call request, e exchange) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.forget(call.reply)
	if len(r.pending) == maxFallbacks || r.heldBytes.Load() >= maxHeldBytes {
		return false
	}
	reply := call.reply
	f := &pendingRequest{exchange: e, size: int64(len(call.payload) + len(call.lineStart)), oneShots: r.oneShots}
	f.expiry = time.AfterFunc(responseTimeout, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		if r.pending[reply] == f {
			r.forget(reply)
		}
	})
	r.pending[reply] = f
	r.heldBytes.Add(f.size)
	return true
}

// forget needs the lock.
func (r *raiser) forget(reply string) {
	if f := r.pending[reply]; f != nil {
		f.expiry.Stop()
		r.heldBytes.Add(-f.size)
		delete(r.pending, reply)
	}
}

// awaits reports whether the control line of a message is that of a response for judge.
func (r *raiser) awaits(line []byte) bool {
	if r.heldBytes.Load() == 0 {
		return false
	}
	fields := splitFields(line)
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(fields) > 3 && r.pending[fields[1]] != nil
}

// judge decides whether the program gets a response, and returns the operations that the node gets instead.
func (r *raiser) judge(line []byte, refused *refusal) (isHidden bool, operations [][]byte) {
	fields := splitFields(line)
	reply, sid := fields[1], fields[2]
	r.mu.Lock()
	defer r.mu.Unlock()
	f := r.pending[reply]
	if f == nil {
		return false, nil
	}
	// Each matching subscription gets a copy of a response, so only a second message for the same one is a new response.
	var next []byte
	if len(f.hiddenFrom) == 0 || slices.Contains(f.hiddenFrom, sid) || refused == nil {
		if next = f.next(refused); next == nil {
			r.forget(reply)
			return false, nil
		}
		f.hiddenFrom = nil
	}
	f.hiddenFrom = append(f.hiddenFrom, sid)
	if slices.Contains(f.oneShots, sid) { // the hidden message has used it up
		operations = [][]byte{
			fmt.Appendf(nil, "UNSUB %s\r\n", sid),
			fmt.Appendf(nil, "SUB %s %s\r\n", reply, sid),
			fmt.Appendf(nil, "UNSUB %s 1\r\n", sid),
		}
	}
	if next != nil {
		operations = append(operations, next)
	}
	return true, operations
}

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
