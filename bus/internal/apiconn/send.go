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
	maxAttempts := max(len(c.URLs()), MinAttempts)
	var lastResponse *Response // the last response of a temporarily unavailable node
	var failures nodeFailures
	maybeApplied := false   // an attempt may have taken effect
	clockCorrected := false // this and the next two remedies are each tried only once
	signedAgain := false
	probedNodes := false
	rotation := int(c.preferredNode.Load()) // attempt n goes to node rotation+n, wrapping around
	node := 0

	for attempt := 0; attempt < maxAttempts; attempt++ {
		node = (rotation + attempt) % len(c.URLs())
		resp, connectionsUsed, err := c.sendOnce(ctx, node, r)

		switch {
		// There was no response.
		case err != nil:
			if busErr := new(bus.Error); errors.As(err, &busErr) { // the request cannot be signed, so trying another node won't help
				return nil, err
			}

			// Don't blame the node if the caller canceled, which it may do for any reason.
			if !errors.Is(ctx.Err(), context.Canceled) {
				c.updatePreferredNode(node, false /* works */)
			}
			if ctx.Err() != nil {
				return nil, c.canceledError(ctx, r, node, maybeApplied || connectionsUsed > 0)
			}

			failures.add(c.URLs()[node], err)
			if connectionsUsed > 0 { // the node may have received the request
				if !r.Idempotent {
					return nil, errOutcomeUnknown(r, c.URLs()[node], UnwrapURLError(err))
				}
				maybeApplied = true
			}
			c.Log.Debug("no answer", "node", c.URLs()[node], "method", r.Method, "sent", connectionsUsed > 0, "err", err)

			// A dial timeout suggests that hosts are down. Dial all nodes at once, instead of waiting for each to time
			// out in turn.
			if !probedNodes && isDialTimeout(err) && !c.hasProxy(node) {
				probedNodes = true
				if reachable := c.findReachableNode(ctx); reachable >= 0 {
					// Make the next attempt go to that node, by solving rotation + attempt + 1 = reachable. The last
					// term is a multiple of the number of nodes, so it only keeps the sum positive.
					rotation = reachable - attempt - 1 + maxAttempts*len(c.URLs())
				} else {
					failures.causes = []string{"no node accepts a connection at " + strings.Join(c.URLs(), ", ")}
					failures.suspectsNetwork = true
					attempt = maxAttempts // ends the loop
				}
			}

		// The next three cases repair a rejected signature. Each undoes the loop's increment, so the same node is asked
		// again at once, and no attempt is used up. First, the node's clock differs from ours.
		case resp.Status == http.StatusUnauthorized && !clockCorrected && c.CorrectClock(node, resp):
			clockCorrected = true
			attempt--
			continue

		case resp.Status == http.StatusUnauthorized && connectionsUsed > 1 && !signedAgain:
			// Second, net/http has repeated a read on a new connection with the same bytes. If the first request did
			// arrive, its nonce is used up, so sign the request again.
			signedAgain = true
			attempt--
			continue

		case resp.Status == http.StatusUnauthorized && resp.boundProcessID != "":
			// Third, the signature was valid for only one service process, and another one may have received it. Ask
			// again without that restriction.
			c.unbindProcess(node, resp.boundProcessID)
			r.anyProcess = true
			attempt--
			continue

		// The node can't serve the request right now. hadNoEffect is true if its response guarantees that nothing was
		// changed.
		case resp.isUnavailable():
			lastResponse = resp
			if !r.Idempotent && !resp.hadNoEffect() {
				return c.acceptResponse(node, resp, maybeApplied), nil // it may have taken effect, so a retry isn't safe
			}
			c.updatePreferredNode(node, false /* works */)
			if !r.isRead() && !resp.hadNoEffect() { // an idempotent write: safe to retry, but it may have been applied
				maybeApplied = true
			}
			c.Log.Debug("the node is temporarily unavailable", "node", c.URLs()[node], "method", r.Method, "status", resp.Status)

		default:
			return c.acceptResponse(node, resp, maybeApplied), nil
		}

		if attempt+1 < maxAttempts && !c.waitBeforeRetry(ctx, attempt, lastResponse) {
			break
		}
	}

	// No attempt got a final response. Return the most informative outcome.
	switch {
	case lastResponse != nil:
		lastResponse.maybeApplied = maybeApplied
		return lastResponse, nil
	case ctx.Err() != nil:
		return nil, c.canceledError(ctx, r, node, maybeApplied)
	case failures.badCertificate != nil:
		return nil, failures.badCertificate
	case maybeApplied && !r.isRead():
		return nil, errOutcomeUnknown(r, "any node", errors.New(failures.summary()))
	}
	return nil, failures.unavailableError()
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
	if err == nil && r.WantsJSON {
		err = resp.checkIntact()
	}
	if err != nil {
		return nil, connectionCount.Load(), err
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
