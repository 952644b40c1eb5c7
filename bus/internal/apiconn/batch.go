package apiconn

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/bus/wire/protocol"
)

const (
	// batchDelay is how long a request waits for others to join its batch. It waits longer while
	// maxBatchesInFlight batches are pending: fewer and larger batches cost less, and one node can
	// serve them.
	batchDelay         = 10 * time.Millisecond
	maxBatchesInFlight = 2
	// maxBatchBytes limits the request bodies in one batch. Base64 encoding adds a third.
	maxBatchBytes = 40 << 10
	// batchRetryInterval is how long batching stays off after a node has rejected a batch.
	batchRetryInterval = time.Minute
)

// NewBatcher returns a batcher that sends its batches through c.
func NewBatcher(c *Cluster) *Batcher {
	return &Batcher{
		cluster: c, unbatchedLock: make(chan struct{}, 1),
		inFlight: make(chan struct{}, maxBatchesInFlight), pending: map[bool]*batch{},
	}
}

// Batcher collects concurrent API requests into batches.
type Batcher struct {
	cluster       *Cluster
	unbatchedLock chan struct{} // serializes requests that cannot be batched
	inFlight      chan struct{} // semaphore that limits the batches in flight

	mu            sync.Mutex
	pending       map[bool]*batch // the batches that still accept requests: true for the idempotent ones, false for the others
	disabledUntil time.Time       // batching is off until this time
}

// batch is a group of API requests that are sent as one HTTP request.
type batch struct {
	batcher              *Batcher
	idempotent           bool
	first                Request // sent as it is if no other request joins the batch
	requests             []protocol.BatchRequest
	size                 int
	full                 chan struct{}
	done                 chan struct{}
	responses            []*Response // valid once done is closed; nil if the node rejected the batch
	hasSeparateResponses bool        // the node returned a separate response for each request
	err                  error
}

// canBatch reports whether r can be part of a batch: it must be small and have no headers or timeout of its own, and
// batching must not be disabled.
func (b *Batcher) canBatch(r Request) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(r.Header) == 0 && r.Timeout == 0 && len(r.Body) < maxBatchBytes/2 &&
		!b.cluster.Now().Before(b.disabledUntil)
}

// Send sends r as part of a batch if possible, and otherwise alone. It returns the response to r.
func (b *Batcher) Send(ctx context.Context, r Request) (*Response, error) {
	if b.canBatch(r) {
		batch, i := b.addToBatch(ctx, r)
		select {
		case <-batch.done:
		case <-ctx.Done():
			// The batch is still sent, so a write may take effect.
			return nil, b.cluster.canceledError(ctx, r, 0 /* node */, !r.isRead())
		}

		switch {
		case batch.err != nil:
			return nil, batch.err
		case batch.responses == nil: // the node rejected the batch, so send r alone below
		case batch.hasSeparateResponses && batch.responses[i].canRetry(r): // another node may be able to serve it
			return b.cluster.Send(ctx, r)
		default:
			return batch.responses[i], nil
		}
	}

	// Requests that can't be batched are sent one at a time.
	select {
	case b.unbatchedLock <- struct{}{}:
		defer func() { <-b.unbatchedLock }()
	case <-ctx.Done():
		return nil, b.cluster.canceledError(ctx, r, 0 /* node */, false /* maybeApplied */)
	}
	return b.cluster.Send(ctx, r)
}

// canRetry reports whether the node was temporarily unavailable and the request is safe to retry.
func (r *Response) canRetry(req Request) bool {
	isUnavailable := r.Status == http.StatusTooManyRequests || r.Status >= http.StatusBadGateway
	isSafe := req.Idempotent || r.hadNoEffect()
	return isUnavailable && isSafe
}

// addToBatch adds r to the batch that is being collected, and returns that batch and r's index in it. The first request
// of a batch starts the goroutine that sends it.
func (b *Batcher) addToBatch(ctx context.Context, r Request) (current *batch, index int) {
	b.mu.Lock()
	defer b.mu.Unlock()

	// Idempotent requests are batched separately, because their batch can be retried as a whole.
	current = b.pending[r.Idempotent]
	if current == nil {
		current = &batch{batcher: b, idempotent: r.Idempotent, first: r, full: make(chan struct{}), done: make(chan struct{})}
		b.pending[r.Idempotent] = current
		go current.sendWhenReady(ctx)
	}

	current.requests = append(current.requests, protocol.BatchRequest{
		Method: r.Method, Path: r.Path,
		Body: append([]byte{}, r.Body...),
	})
	current.size += len(r.Path) + len(r.Body)

	// Close the batch at half the size limit. Each body is smaller than the other half, so the bodies stay within the
	// limit.
	if len(current.requests) == protocol.MaxBatch || current.size >= maxBatchBytes/2 {
		b.pending[r.Idempotent] = nil
		close(current.full)
	}
	return current, len(current.requests) - 1
}

// sendWhenReady waits until the batch is full or batchDelay has passed, and until an in-flight slot is free. It then
// sends the batch, stores the result in b and closes b.done. ctx belongs to the batch's first request.
func (b *batch) sendWhenReady(ctx context.Context) {
	defer close(b.done)

	select {
	case <-b.full:
	case <-time.After(batchDelay):
	}
	b.batcher.inFlight <- struct{}{}
	defer func() { <-b.batcher.inFlight }()

	// Stop further requests from joining the batch.
	b.batcher.mu.Lock()
	if b.batcher.pending[b.idempotent] == b { // pending has the open batch for idempotent requests, and one for the rest
		b.batcher.pending[b.idempotent] = nil
	}
	b.batcher.mu.Unlock()
	// Canceling the first request must not cancel the rest of the batch.
	timeout := changeTimeout
	if deadline, ok := ctx.Deadline(); ok {
		timeout = max(timeout, time.Until(deadline))
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
	defer cancel()
	b.responses, b.err = b.send(ctx)
}

// send sends the batch and returns one response per request. It returns nil and no error if the user may not send
// batches, in which case batching is disabled for a while and the requests must be sent separately.
func (b *batch) send(ctx context.Context) ([]*Response, error) {
	apiCluster := b.batcher.cluster
	if len(b.requests) == 1 {
		resp, err := apiCluster.Send(ctx, b.first)
		return []*Response{resp}, err
	}

	body, err := json.Marshal(apibody.Batch{Requests: b.requests})
	if err != nil {
		return nil, bus.E(bus.Invalid, "cannot encode the request: %w", err)
	}

	// anyProcess keeps the request's signature from being bound to one service process.
	resp, err := apiCluster.Send(ctx, Request{
		Method: http.MethodPost, Path: "/v1/batch", Body: body,
		Idempotent: b.idempotent, anyProcess: true, WantsJSON: true,
	})
	if err != nil {
		return nil, err
	}

	switch {
	case resp.Status == http.StatusForbidden: // the user isn't an admin
		b.batcher.mu.Lock()
		b.batcher.disabledUntil = apiCluster.Now().Add(batchRetryInterval)
		b.batcher.mu.Unlock()
		return nil, nil
	case resp.Status != http.StatusOK: // the batch failed as a whole
		return slices.Repeat([]*Response{resp}, len(b.requests)), nil
	}

	decoded, err := Decode[protocol.BatchResponses](resp, "a batch")
	if err != nil {
		return nil, err
	}
	if len(decoded.Answers) != len(b.requests) {
		return nil, bus.E(bus.Internal, "unexpected response to a batch: %d responses to %d requests",
			len(decoded.Answers), len(b.requests))
	}

	// Make each answer look like the HTTP response to a separate request.
	responses := make([]*Response, len(decoded.Answers))
	b.hasSeparateResponses = true // lets each caller retry its own request: see batcher.send
	for i, answer := range decoded.Answers {
		header := http.Header{"Content-Type": {"application/json"}, protocol.EffectHeader: {answer.Effect}}
		if answer.Status >= http.StatusBadRequest {
			header.Set("Content-Type", "application/problem+json")
		}
		responses[i] = &Response{
			Status: answer.Status, Header: header, Body: answer.Body, date: resp.date, signedAt: resp.signedAt,
			node: resp.node, maybeApplied: resp.maybeApplied,
		}
	}
	return responses, nil
}
