package apiconn

import (
	"context"
	"errors"
	"net/http"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/pace"
	"unibus.internal/bus/sig"
)

// transfer is an upload or a download.
type transfer interface {
	// attempt tries the transfer once, with the node f.node. On success, the response may be nil. A *bus.Error is
	// permanent; other errors can be retried.
	attempt(ctx context.Context, f *failover) (*Response, error)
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
	return f.attempts >= max(nodes, MinAttempts)
}

// runTransfer tries a file upload or download on one node after another, until a node gives a final response or it is
// time to give up. It returns that response, or else the last node's response or error. Both results are nil after a
// successful download.
func runTransfer(ctx context.Context, c *Cluster, t transfer) (*Response, error) {
	f := &failover{node: int(c.preferredNode.Load()), lastProgress: time.Now()}
	for clockCorrected := false; ; {
		resp, err := t.attempt(ctx, f)
		switch {
		case errors.As(err, new(*bus.Error)): // a permanent failure
			return nil, err
		case ctx.Err() != nil:
			return nil, t.canceledError(context.Cause(ctx))
		case err != nil:
			t.logInterrupted(c.URLs()[f.node], err)
		case resp != nil && resp.Status == http.StatusUnauthorized && !clockCorrected && c.CorrectClock(f.node, resp):
			clockCorrected = true
			continue // try the same node again, with the time of its clock
		case resp == nil: // a download is complete
			return nil, nil
		case !resp.isUnavailable():
			return c.acceptResponse(f.node, resp, false /* maybeApplied */), nil
		}

		// This node has failed or is unavailable. Try the next one.
		f.node = (f.node + 1) % len(c.URLs())
		f.attempts++
		if f.isExhausted(len(c.URLs())) || !pace.Sleep(ctx, transferRetryDelay) {
			if err != nil {
				err = t.noNodeError(UnwrapURLError(err))
			}
			return resp, err
		}
	}
}

// sendTransfer signs and sends one request of a file upload or download. It uses a new connection, because net/http
// would silently resend the request if a reused connection broke.
func (c *Cluster) sendTransfer(node int, req *http.Request, bodyDigest sig.Digest) (*http.Response, error) {
	if err := c.Sign(req, node, bodyDigest, "" /* any process */); err != nil {
		return nil, err
	}
	return c.transferClient.Do(req)
}

// stallTimeout is how long a transfer may make no progress before the client aborts it and tries
// another node. A service tries to store one chunk for up to 20 s.
const stallTimeout = 30 * time.Second

// commitTimeout is how long the client waits for the response after it has sent the whole file.
const commitTimeout = 45 * time.Second

// transferRetryTimeout is how long the client tries to continue an interrupted transfer. It is
// longer than two elections.
const transferRetryTimeout = 40 * time.Second

const transferRetryDelay = 300 * time.Millisecond

// TransferBufferSize is the size of the buffers through which a file passes.
const TransferBufferSize = 64 << 10
