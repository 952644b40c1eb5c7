package apiconn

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

// Upload is the transfer of one file to a node.
type Upload struct {
	Cluster  *Cluster
	Path     string
	Content  io.ReadSeeker
	Size     int64
	Digest   sig.Digest
	Replace  bool                    // overwrite a file with the same name
	Progress func(done, total int64) // may be nil
	maxSent  int64                   // the most bytes that an attempt has sent
}

// Run uploads the file, failing over between nodes, and returns the final response.
func (u *Upload) Run(ctx context.Context) (*Response, error) { return runTransfer(ctx, u.Cluster, u) }

func (u *Upload) logInterrupted(node string, why error) {
	u.Cluster.Log.Debug("an upload was cut off", "node", node, "err", why)
}

func (u *Upload) canceledError(why error) error {
	return bus.E(bus.Unavailable, "the upload was canceled, but the file may have been stored: %w", why)
}

func (u *Upload) noNodeError(why error) error {
	return bus.E(bus.Unavailable, "cannot upload the file to any node: %w", why).WithHint("unibusctl cluster status")
}

// attempt sends the whole file to the node that f has selected, and returns the node's response. It gives up if the
// upload stalls.
func (u *Upload) attempt(ctx context.Context, f *failover) (*Response, error) {
	if _, err := u.Content.Seek(0, io.SeekStart); err != nil {
		return nil, bus.E(bus.Invalid, "cannot seek to the start of the file: %w", err)
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watchdog := time.AfterFunc(stallTimeout, cancel) // reset whenever the transfer makes progress
	defer watchdog.Stop()
	body := &uploadBody{upload: u, failover: f, watchdog: watchdog}
	defer func() { _ = body.detach() }()

	req, err := http.NewRequestWithContext(ctx, http.MethodPut, u.Cluster.URLs()[f.node]+u.Path, body)
	if err != nil {
		return nil, bus.E(bus.Invalid, "cannot make a request for %.200q: %w", u.Path, err)
	}
	req.ContentLength = u.Size
	if u.Size == 0 {
		req.Body = http.NoBody
	} else {
		// Let a node that rejects the file, or already has it, answer before the content is sent.
		req.Header.Set("Expect", "100-continue")
	}
	req.Header.Set("Content-Type", "application/octet-stream")
	req.Header.Set("Accept", "application/json, application/problem+json")
	if !u.Replace {
		req.Header.Set("If-None-Match", "*") // fail if the file exists
	}

	httpResp, err := u.Cluster.sendTransfer(f.node, req, u.Digest)
	if err != nil {
		if readErr := body.detach(); readErr != nil {
			return nil, bus.E(bus.Invalid, "the file cannot be read: %w", readErr)
		}
		return nil, err
	}
	defer func() { _ = httpResp.Body.Close() }()

	resp, err := ReadResponse(httpResp, maxResponseSize)
	if err != nil {
		return nil, err
	}
	if err := resp.checkIntact(); err != nil {
		return nil, err
	}
	return resp, nil
}

// uploadBody is the body of an upload. net/http reads it in a goroutine that may still
// run after the request has ended.
type uploadBody struct {
	mu       sync.Mutex
	upload   *Upload // nil after detach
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

	n, err := b.upload.Content.Read(p)
	b.sent += int64(n)
	if err != nil && !errors.Is(err, io.EOF) {
		b.readErr = err
	}

	// After the last byte, the node needs longer to respond, because it has to commit the file.
	if b.sent >= b.upload.Size {
		b.watchdog.Reset(commitTimeout)
	} else {
		b.watchdog.Reset(stallTimeout)
	}

	if n > 0 {
		if b.sent > b.upload.maxSent { // otherwise it only repeats what an earlier attempt has sent
			b.upload.maxSent = b.sent
			b.failover.recordProgress()
		}
		if b.upload.Progress != nil {
			b.upload.Progress(b.sent, b.upload.Size)
		}
	}
	return n, err
}
