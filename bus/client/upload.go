package client

import (
	"context"
	"errors"
	"io"
	"net/http"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sig"
)

// upload is the transfer of one file to a node.
type upload struct {
	cluster *cluster
	path    string
	content io.ReadSeeker
	size    int64
	digest  sig.Digest
	options BlobOptions
	maxSent int64 // the most bytes that an attempt has sent
}

func (u *upload) logInterrupted(node string, why error) {
	u.cluster.log.Debug("an upload was cut off", "node", node, "err", why)
}

func (u *upload) canceledError(why error) error {
	return bus.E(bus.Unavailable, "the upload was canceled, but the file may have been stored: %w", why)
}

func (u *upload) noNodeError(why error) error {
	return bus.E(bus.Unavailable, "cannot upload the file to any node: %w", why).WithHint("unibusctl cluster status")
}

// attempt sends the whole file to the node that f has selected, and returns the node's response. It gives up if the
// upload stalls.
func (u *upload) attempt(ctx context.Context, f *failover) (*response, error) {
	if _, err := u.content.Seek(0, io.SeekStart); err != nil {
		return nil, bus.E(bus.Invalid, "cannot seek to the start of the file: %w", err)
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watchdog := time.AfterFunc(stallTimeout, cancel) // reset whenever the transfer makes progress
	defer watchdog.Stop()
	body := &uploadBody{upload: u, failover: f, watchdog: watchdog}
	defer func() { _ = body.detach() }()

	req, err := http.NewRequestWithContext(ctx, http.MethodPut, u.cluster.urls()[f.node]+u.path, body)
	if err != nil {
		return nil, bus.E(bus.Invalid, "cannot make a request for %.200q: %w", u.path, err)
	}
	req.ContentLength = u.size
	if u.size == 0 {
		req.Body = http.NoBody
	} else {
		// Let a node that rejects the file, or already has it, answer before the content is sent.
		req.Header.Set("Expect", "100-continue")
	}
	req.Header.Set("Content-Type", "application/octet-stream")
	req.Header.Set("Accept", "application/json, application/problem+json")
	if !u.options.Replace {
		req.Header.Set("If-None-Match", "*") // fail if the file exists
	}

	httpResp, err := u.cluster.sendTransfer(f.node, req, u.digest)
	if err != nil {
		if readErr := body.detach(); readErr != nil {
			return nil, bus.E(bus.Invalid, "the file cannot be read: %w", readErr)
		}
		return nil, err
	}
	defer func() { _ = httpResp.Body.Close() }()

	resp, err := readResponse(httpResp, maxResponseSize)
	if err == nil {
		err = resp.checkIntact()
	}
	if err != nil {
		return nil, err
	}
	return resp, nil
}

// uploadBody is the body of an upload. net/http reads it in a goroutine that may still
// run after the request has ended.
type uploadBody struct {
	mu       sync.Mutex
	upload   *upload // nil after detach
	failover *failover
	watchdog *time.Timer // cancels a stalled attempt
	sent     int64
	readErr  error // error from reading the local content
}

// detach stops all further reads of the upload's content. It returns the error from reading the content, if there was
// one.
func (b *uploadBody) detach() (readErr error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.upload = nil
	return b.readErr
}

// Read passes on the upload's content. It also reports progress, and postpones the timer that cancels a stalled
// attempt.
func (b *uploadBody) Read(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.upload == nil { // the attempt is over: see detach
		return 0, io.ErrClosedPipe
	}

	n, err := b.upload.content.Read(p)
	b.sent += int64(n)
	if err != nil && !errors.Is(err, io.EOF) {
		b.readErr = err
	}

	// After the last byte, the node needs longer to respond, because it has to commit the file.
	if b.sent >= b.upload.size {
		b.watchdog.Reset(commitTimeout)
	} else {
		b.watchdog.Reset(stallTimeout)
	}

	if n > 0 {
		if b.sent > b.upload.maxSent { // otherwise it only repeats what an earlier attempt has sent
			b.upload.maxSent = b.sent
			b.failover.recordProgress()
		}
		if b.upload.options.Progress != nil {
			b.upload.options.Progress(b.sent, b.upload.size)
		}
	}
	return n, err
}
