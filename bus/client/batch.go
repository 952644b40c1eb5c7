package client

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"sync"
	"time"

	"unibus.internal/bus"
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

// EnableBatching makes the Client combine concurrent calls into one HTTP request, which costs the cluster much less.
// Each call returns when its whole batch is complete. It is meant for admins who make many changes at once. If a node
// is too old for batches, the calls are sent one at a time.
func (c *Client) EnableBatching() {
	c.batcher.CompareAndSwap(nil, &batcher{
		cluster: c.cluster, unbatchedLock: make(chan struct{}, 1),
		inFlight: make(chan struct{}, maxBatchesInFlight), pending: map[bool]*batch{},
	})
}

// batcher collects concurrent API requests into batches.
type batcher struct {
	cluster       *cluster
	unbatchedLock chan struct{} // serializes requests that cannot be batched
	inFlight      chan struct{} // semaphore that limits the batches in flight

	mu            sync.Mutex
	pending       map[bool]*batch // the open batches of idempotent (true) and other requests
	disabledUntil time.Time       // batching is off until this time
}

// batch is a group of API requests that are sent as one HTTP request.
type batch struct {
	batcher         *batcher
	idempotent      bool
	requests        []bus.BatchRequest
	size            int
	full            chan struct{}
	done            chan struct{}
	responses       []*response // valid once done is closed; nil if the node rejected the batch
	hasOwnResponses bool        // the node returned a separate response for each request
	err             error
}

// canBatch reports whether a request can be part of a batch.
func (b *batcher) canBatch(r request) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(r.header) == 0 && r.timeout == 0 && len(r.body) < maxBatchBytes/2 && !b.cluster.now().Before(b.disabledUntil)
}

// send sends a request as part of a batch if possible, and otherwise alone.
func (b *batcher) send(ctx context.Context, r request) (*response, error) {
	if b.canBatch(r) {
		joined, i := b.addToBatch(ctx, r)
		select {
		case <-joined.done:
		case <-ctx.Done():
			return nil, b.cluster.canceledError(ctx, r, 0, !r.isRead())
		}
		switch {
		case joined.err != nil:
			return nil, joined.err
		case joined.responses == nil: // the node does not support batches
		case joined.hasOwnResponses && joined.responses[i].canRetry(r): // another node may be able to serve it
			return b.cluster.send(ctx, r)
		default:
			return joined.responses[i], nil
		}
	}
	select {
	case b.unbatchedLock <- struct{}{}:
		defer func() { <-b.unbatchedLock }()
	case <-ctx.Done():
		return nil, b.cluster.canceledError(ctx, r, 0, false)
	}
	return b.cluster.send(ctx, r)
}

// canRetry reports whether the node was temporarily unavailable and the request is safe to retry.
func (r *response) canRetry(req request) bool {
	isUnavailable := r.status == http.StatusTooManyRequests || r.status >= http.StatusBadGateway
	isSafe := req.idempotent || r.hadNoEffect()
	return isUnavailable && isSafe
}

// addToBatch adds a request to the open batch, and returns its index there. The first request of a
// batch starts the goroutine that sends it.
func (b *batcher) addToBatch(ctx context.Context, r request) (open *batch, i int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	open = b.pending[r.idempotent]
	if open == nil {
		open = &batch{batcher: b, idempotent: r.idempotent, full: make(chan struct{}), done: make(chan struct{})}
		b.pending[r.idempotent] = open
		go open.sendWhenReady(ctx)
	}
	open.requests = append(open.requests, bus.BatchRequest{
		Method: r.method, Path: r.path,
		Body: append([]byte{}, r.body...),
	})
	open.size += len(r.path) + len(r.body)
	if len(open.requests) == bus.MaxBatch || open.size >= maxBatchBytes/2 {
		b.pending[r.idempotent] = nil
		close(open.full)
	}
	return open, len(open.requests) - 1
}

// sendWhenReady sends the batch once it is full or batchDelay has passed, and an in-flight slot is
// free.
func (b *batch) sendWhenReady(ctx context.Context) {
	defer close(b.done)
	select {
	case <-b.full:
	case <-time.After(batchDelay):
	}
	b.batcher.inFlight <- struct{}{}
	defer func() { <-b.batcher.inFlight }()
	b.batcher.mu.Lock()
	if b.batcher.pending[b.idempotent] == b {
		b.batcher.pending[b.idempotent] = nil
	}
	b.batcher.mu.Unlock()
	// Canceling the first request must not cancel the rest of the batch.
	timeout := changeTimeout
	if by, ok := ctx.Deadline(); ok {
		timeout = max(timeout, time.Until(by))
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
	defer cancel()
	b.responses, b.err = b.send(ctx)
}

func (b *batch) send(ctx context.Context) ([]*response, error) {
	c := b.batcher.cluster
	if len(b.requests) == 1 {
		one := b.requests[0]
		resp, err := c.send(ctx, request{method: one.Method, apiPath: pathOf(one.Path), body: one.Body, idempotent: b.idempotent})
		return []*response{resp}, err
	}
	body, err := json.Marshal(map[string]any{"requests": b.requests})
	if err != nil {
		return nil, bus.E(bus.Invalid, "cannot encode the request: %w", err)
	}
	resp, err := c.send(ctx, request{
		method: http.MethodPost, apiPath: pathOf("/v1/batch"), body: body,
		idempotent: b.idempotent, anyInstance: true, wantsJSON: true,
	})
	if err != nil {
		return nil, err
	}
	switch {
	case resp.status == http.StatusNotFound, resp.status == http.StatusForbidden: // an older node, or a user who is no admin
		b.batcher.mu.Lock()
		b.batcher.disabledUntil = c.now().Add(batchRetryInterval)
		b.batcher.mu.Unlock()
		return nil, nil
	case resp.status != http.StatusOK:
		return slices.Repeat([]*response{resp}, len(b.requests)), nil
	}
	got, err := decodeResponse[bus.BatchResponses](resp, "a batch")
	if err == nil && len(got.Answers) != len(b.requests) {
		err = bus.E(bus.Internal, "unexpected response to a batch: %d responses to %d requests",
			len(got.Answers), len(b.requests))
	}
	if err != nil {
		return nil, err
	}
	out := make([]*response, len(got.Answers))
	b.hasOwnResponses = true
	for i, one := range got.Answers {
		header := http.Header{"Content-Type": {"application/json"}, bus.EffectHeader: {one.Effect}}
		if one.Status >= http.StatusBadRequest {
			header.Set("Content-Type", "application/problem+json")
		}
		out[i] = &response{
			status: one.Status, header: header, body: one.Body, date: resp.date, signedAt: resp.signedAt,
			node: resp.node, maybeApplied: resp.maybeApplied,
		}
	}
	return out, nil
}
