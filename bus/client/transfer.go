package client

import (
	"context"
	"errors"
	"net/http"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sig"
)

// transfer is an upload or a download.
type transfer interface {
	// attempt tries the transfer once, with the node f.node. On success, the response may be nil. A *bus.Error is
	// permanent; other errors can be retried.
	attempt(ctx context.Context, f *failover) (*response, error)
	logInterrupted(node string, why error) // logs an attempt that got no response
	canceledError(why error) error         // the caller's context was canceled
	noNodeError(why error) error           // no node has answered
}

// failover chooses the node for each attempt of a transfer.
type failover struct {
	node          int
	attempts      int       // attempts since the last progress
	hasProgressed bool      // the transfer has made progress
	lastProgress  time.Time // time of the last progress, or of the start
}

func (f *failover) recordProgress() {
	f.hasProgressed = true
	f.attempts = 0
	f.lastProgress = time.Now()
}

// isExhausted reports whether it is time to give up, in a cluster with the given number of nodes. A transfer that has
// made progress waits longer, to outlast an election.
func (f *failover) isExhausted(nodes int) bool {
	if f.hasProgressed {
		return time.Since(f.lastProgress) > transferRetryTimeout
	}
	return f.attempts >= max(nodes, minAttempts)
}

// runTransfer tries a file upload or download on one node after another, until a node gives a final response or it is
// time to give up. It returns that response, or else the last node's response or error. Both results are nil after a
// successful download.
func runTransfer(ctx context.Context, c *cluster, t transfer) (*response, error) {
	f := &failover{node: int(c.preferredNode.Load()), lastProgress: time.Now()}
	for clockCorrected := false; ; {
		resp, err := t.attempt(ctx, f)
		switch {
		case errors.As(err, new(*bus.Error)): // a permanent failure
			return nil, err
		case ctx.Err() != nil:
			return nil, t.canceledError(context.Cause(ctx))
		case err != nil:
			t.logInterrupted(c.urls()[f.node], err)
		case resp != nil && resp.status == http.StatusUnauthorized && !clockCorrected && c.correctClock(f.node, resp):
			clockCorrected = true
			continue // try the same node again, with the time of its clock
		case resp == nil: // a download is complete
			return nil, nil
		case !resp.isUnavailable():
			return c.acceptResponse(f.node, resp, false /* maybeApplied */), nil
		}

		// This node has failed or is unavailable. Try the next one.
		f.node = (f.node + 1) % len(c.urls())
		f.attempts++
		if f.isExhausted(len(c.urls())) || !sleep(ctx, transferRetryDelay) {
			if err != nil {
				err = t.noNodeError(unwrapURLError(err))
			}
			return resp, err
		}
	}
}

// sendTransfer signs and sends one request of a file upload or download. It uses a new connection, because net/http
// would silently resend the request if a reused connection broke.
func (c *cluster) sendTransfer(node int, req *http.Request, bodyDigest sig.Digest) (*http.Response, error) {
	if err := c.sign(req, node, bodyDigest, "" /* any process */); err != nil {
		return nil, err
	}
	return c.transferClient.Do(req)
}
