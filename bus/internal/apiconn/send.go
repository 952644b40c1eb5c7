package apiconn

import (
	"cmp"
	"context"
	"errors"
	"io"
	"math"
	"net/http"
	"net/http/httptrace"
	"strings"
	"sync/atomic"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/pace"
	"unibus.internal/bus/sig"
	"unibus.internal/bus/wire/protocol"
)

// Request is one API request. Any node can serve it.
type Request struct {
	Path       string // begins with a slash, and may contain a query
	Method     string
	Header     http.Header
	Body       []byte
	Idempotent bool          // safe to retry even if a node may have applied it
	anyProcess bool          // do not bind the signature to one service process
	WantsJSON  bool          // a successful response must have a body: see checkIntact
	Timeout    time.Duration // timeout per node; 0: the default of sendOnce
}

func (r Request) isRead() bool { return r.Method == http.MethodGet || r.Method == http.MethodHead }

// Send sends r to one node after another, until it gets a final response or runs out of attempts. An error status is
// returned as a response: an error means that there is no response to return.
//
// A request that isn't idempotent is repeated only if it certainly had no effect. An idempotent one can always be
// repeated, but if it is a write, send keeps track of whether an attempt may have taken effect, and says so in the
// outcome.
func (c *Cluster) Send(ctx context.Context, r Request) (*Response, error) {
	call := &apiCall{cluster: c, request: r, maxAttempts: max(len(c.URLs()), MinAttempts), rotation: int(c.preferredNode.Load())}
	for ; call.attempt < call.maxAttempts; call.attempt++ {
		resp, connectionsUsed, err := call.askNode(ctx)
		if err != nil {
			if finalErr := call.recordNoResponse(ctx, err, connectionsUsed); finalErr != nil {
				return nil, finalErr
			}
		} else {
			if call.isFinal(resp) {
				return c.acceptResponse(call.node, resp, call.maybeApplied), nil
			}
			call.recordUnavailable(resp)
		}

		hasAttemptsLeft := call.attempt+1 < call.maxAttempts
		if hasAttemptsLeft && !c.waitBeforeRetry(ctx, call.attempt, call.lastResponse) {
			break
		}
	}
	return call.bestOutcome(ctx)
}

// apiCall is the state of one call of Cluster.Send, across its attempts.
type apiCall struct {
	cluster *Cluster
	request Request

	attempt, maxAttempts int
	rotation             int // attempt n goes to node rotation+n, wrapping around
	node                 int // the node that was asked last

	lastResponse *Response // the last response of a temporarily unavailable node
	failures     nodeFailures
	maybeApplied bool // an attempt may have taken effect

	// Each of these remedies is tried only once.
	clockCorrected, signedAgain, probedNodes bool
}

// askNode sends the request to the node whose turn it is. If the node rejects the signature and that can be repaired, it
// asks again at once, without using up an attempt. The results are those of the last sendOnce.
func (a *apiCall) askNode(ctx context.Context) (_ *Response, connectionsUsed int32, _ error) {
	for {
		a.node = (a.rotation + a.attempt) % len(a.cluster.URLs())
		resp, connectionsUsed, err := a.cluster.sendOnce(ctx, a.node, a.request)
		if err != nil || resp.Status != http.StatusUnauthorized {
			return resp, connectionsUsed, err
		}
		if isRepaired := a.repairSignature(resp, connectionsUsed); !isRepaired {
			return resp, connectionsUsed, nil
		}
	}
}

// repairSignature looks for a harmless cause of a rejected signature, and removes it. It reports whether there was one.
func (a *apiCall) repairSignature(rejection *Response, connectionsUsed int32) bool {
	// The node's clock may differ from ours.
	if !a.clockCorrected {
		a.clockCorrected = a.cluster.CorrectClock(a.node, rejection)
		if a.clockCorrected {
			return true
		}
	}

	// net/http may have repeated a read on a new connection with the same bytes. If the first request did arrive, its
	// nonce is used up, so sign the request again.
	if connectionsUsed > 1 && !a.signedAgain {
		a.signedAgain = true
		return true
	}

	// If the signature was valid for only one service process, another one may have received it. Ask again without that
	// restriction.
	if rejection.boundProcessID != "" {
		a.cluster.unbindProcess(a.node, rejection.boundProcessID)
		a.request.anyProcess = true
		return true
	}
	return false
}

// recordNoResponse records that an attempt failed with cause. It returns an error if the call must end, and nil if
// another attempt is safe.
func (a *apiCall) recordNoResponse(ctx context.Context, cause error, connectionsUsed int32) error {
	c := a.cluster
	if errors.As(cause, new(*bus.Error)) { // the request cannot be signed, so trying another node won't help
		return cause
	}

	// Don't blame the node if the caller canceled, which it may do for any reason.
	if !errors.Is(ctx.Err(), context.Canceled) {
		c.avoidNode(a.node)
	}
	mayHaveArrived := connectionsUsed > 0
	a.maybeApplied = a.maybeApplied || mayHaveArrived
	if ctx.Err() != nil {
		return c.canceledError(ctx, a.request, a.node, a.maybeApplied)
	}

	nodeURL := c.URLs()[a.node]
	a.failures.add(nodeURL, cause)
	if mayHaveArrived && !a.request.Idempotent {
		return errOutcomeUnknown(a.request, nodeURL, UnwrapURLError(cause))
	}
	c.Log.Debug("no answer", "node", nodeURL, "method", a.request.Method, "sent", mayHaveArrived, "err", cause)

	// A dial timeout suggests that hosts are down. Dial all nodes at once, instead of waiting for each to time out in turn.
	if !a.probedNodes && isDialTimeout(cause) && !c.hasProxy(a.node) {
		a.probedNodes = true
		a.skipToReachableNode(ctx)
	}
	return nil
}

// skipToReachableNode makes the next attempt go to a node that accepts connections. If there is none, it leaves no
// attempts.
func (a *apiCall) skipToReachableNode(ctx context.Context) {
	reachable := a.cluster.findReachableNode(ctx)
	urls := a.cluster.URLs()
	if reachable < 0 {
		a.failures.causes = []string{"no node accepts a connection at " + strings.Join(urls, ", ")}
		a.failures.suspectsNetwork = true
		a.attempt = a.maxAttempts
		return
	}

	// Solve rotation + attempt + 1 = reachable. The last term is a multiple of the number of nodes, so it only keeps the
	// sum positive.
	a.rotation = reachable - a.attempt - 1 + a.maxAttempts*len(urls)
}

// isFinal reports whether resp ends the call. That includes an unavailable node's response to a request that may have
// taken effect, and isn't safe to repeat.
func (a *apiCall) isFinal(resp *Response) bool {
	isSafeToRepeat := a.request.Idempotent || resp.hadNoEffect()
	return !resp.isUnavailable() || !isSafeToRepeat
}

// recordUnavailable records the response of a node that can't serve the request right now.
func (a *apiCall) recordUnavailable(resp *Response) {
	a.lastResponse = resp
	a.cluster.avoidNode(a.node)
	if !a.request.isRead() && !resp.hadNoEffect() { // an idempotent write: safe to retry, but it may have been applied
		a.maybeApplied = true
	}
	a.cluster.Log.Debug("the node is temporarily unavailable",
		"node", a.cluster.URLs()[a.node], "method", a.request.Method, "status", resp.Status)
}

// bestOutcome returns the most informative result of a call in which no attempt got a final response.
func (a *apiCall) bestOutcome(ctx context.Context) (*Response, error) {
	switch {
	case a.lastResponse != nil:
		a.lastResponse.maybeApplied = a.maybeApplied
		return a.lastResponse, nil
	case ctx.Err() != nil:
		return nil, a.cluster.canceledError(ctx, a.request, a.node, a.maybeApplied)
	case a.failures.badCertificate != nil:
		return nil, a.failures.badCertificate
	case a.maybeApplied && !a.request.isRead():
		return nil, errOutcomeUnknown(a.request, "any node", errors.New(a.failures.summary()))
	}
	return nil, a.failures.unavailableError()
}

// waitBeforeRetry pauses after the given attempt, counted from 0: up to 50 ms before a node that hasn't been asked yet,
// and at least 100 ms once every node was asked. It returns false if another attempt is pointless, because ctx would
// expire first or the node's Retry-After exceeds MaxRetryAfter. lastResponse may be nil.
func (c *Cluster) waitBeforeRetry(ctx context.Context, attempt int, lastResponse *Response) bool {
	var randomByte [1]byte
	_, _ = io.ReadFull(c.Rand, randomByte[:]) // if this fails, there is no jitter, which does no harm
	delay := time.Duration(randomByte[0]) * maxNodeSwitchDelay / math.MaxUint8

	if attempt+1 >= len(c.URLs()) { // every node has been asked
		delay = minRoundDelay + 4*delay // with four times the jitter
		if lastResponse != nil {
			retryAfter := lastResponse.RetryAfter()
			if retryAfter > MaxRetryAfter {
				return false
			}
			delay = max(delay, retryAfter)
		}
	}

	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) <= delay {
		return false
	}
	return pace.Sleep(ctx, delay)
}

// sendOnce signs r and sends it to node i, without retrying. A *bus.Error means that nothing was sent; any other error
// means that the connection failed. connections is the number of connections used. If it is at least 1, the node may
// have received the request. If it is more, net/http has resent the request on its own.
func (c *Cluster) sendOnce(ctx context.Context, i int, r Request) (_ *Response, connections int32, err error) {
	timeout := changeTimeout
	if r.isRead() {
		timeout = c.Routes.StepTimeout(ReadTimeout)
	}
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(r.Timeout, timeout))
	defer cancel()

	// A read is safe to repeat on another node, so abandon it early if this node accepts connections but doesn't
	// respond.
	if r.isRead() && len(c.URLs()) > 1 {
		isFrozen := c.cancelIfFrozen(ctx, i, cancel)
		defer func() {
			if err != nil && isFrozen.Load() {
				err = errFrozen
			}
		}()
	}

	var connectionCount atomic.Int32
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connectionCount.Add(1) }})

	req, boundProcessID, err := c.newHTTPRequest(ctx, i, r)
	if err != nil {
		return nil, 0, err
	}

	sentAt := c.Now()
	httpResp, err := c.http.Do(req)
	if err != nil {
		return nil, connectionCount.Load(), err
	}
	defer func() { _ = httpResp.Body.Close() }()

	resp, err := ReadResponse(httpResp, maxResponseSize)
	if err != nil {
		return nil, connectionCount.Load(), err
	}
	if r.WantsJSON {
		if err := resp.checkIntact(); err != nil {
			return nil, connectionCount.Load(), err
		}
	}

	// Learn from the response: the cluster's time, which service process answered, and the nodes' current addresses.
	c.Clock.record(resp.date, sentAt, c.Now())
	resp.boundProcessID = boundProcessID
	if id := resp.Header.Get(protocol.ProcessIDHeader); sig.IsProcessID(id) {
		c.recordProcess(i, id, boundProcessID)
	}
	if c.OnNodes != nil {
		c.OnNodes(resp.Header.Get(protocol.NodesHeader), c.setURLs)
	}
	return resp, connectionCount.Load(), nil
}
