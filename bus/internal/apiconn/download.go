package apiconn

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"
	"net/http"
	"strconv"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sig"
	"unibus.internal/bus/wire/protocol"
)

// Download is the transfer of one file from a node.
type Download struct {
	Cluster  *Cluster
	Path     string
	Writer   io.Writer
	Progress func(done, total int64) // may be nil

	sum      hash.Hash // of the data received so far
	ETag     string    // ETag of the file; empty until the first response
	digest   sig.Digest
	Size     int64
	received int64
}

// Run downloads the whole file to d.w, failing over between nodes, and verifies its digest.
func (d *Download) Run(ctx context.Context) error {
	d.sum = sha256.New()
	errorResponse, err := runTransfer(ctx, d.Cluster, d)
	switch {
	case err != nil:
		return err
	case errorResponse != nil:
		return errorResponse.apiError()
	case sig.Digest(d.sum.Sum(nil)) != d.digest:
		return bus.E(bus.Internal, "the downloaded data do not match the digest of the stored file")
	}
	return nil
}

func (d *Download) logInterrupted(node string, why error) {
	d.Cluster.Log.Debug("a download was cut off", "node", node, "at", d.received, "err", why)
}

func (d *Download) canceledError(why error) error {
	return bus.E(bus.Unavailable, "the download was canceled: %w", why)
}

func (d *Download) noNodeError(why error) error {
	return bus.E(bus.Unavailable, "cannot download the file from any node, after %d of %d bytes: %w", d.received, d.Size, why).
		WithHint("unibusctl cluster status")
}

// attempt downloads the rest of the file from the node that f has selected. If both results are nil, the file is
// complete. If the node responds with an error status, attempt returns that response.
func (d *Download) attempt(ctx context.Context, f *failover) (*Response, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watchdog := time.AfterFunc(stallTimeout, cancel) // reset whenever the transfer makes progress
	defer watchdog.Stop()

	req, err := http.NewRequestWithContext(ctx, http.MethodGet, d.Cluster.URLs()[f.node]+d.Path, nil)
	if err != nil {
		return nil, bus.E(bus.Invalid, "cannot make a request for %.200q: %w", d.Path, err)
	}
	req.Header.Set(protocol.DigestCheckHeader, protocol.DigestCheckClient) // download.run checks the digest

	// Resume an interrupted download, provided that the file is still the same.
	if d.received > 0 {
		req.Header.Set("Range", "bytes="+strconv.FormatInt(d.received, 10)+"-")
	}
	if d.ETag != "" {
		req.Header.Set("If-Match", d.ETag)
	}

	resp, err := d.Cluster.sendTransfer(f.node, req, sig.DigestOf(nil))
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()

	if resp.StatusCode != http.StatusOK && resp.StatusCode != http.StatusPartialContent {
		errorResponse, err := ReadResponse(resp, maxResponseSize)
		if err != nil {
			return nil, err
		}
		if isSuccess(errorResponse.Status) { // but neither 200 nor 206
			return nil, errNotAFile
		}
		return errorResponse, nil
	}

	if err := d.checkHeaders(resp); err != nil {
		return nil, err
	}
	return nil, d.copyBody(resp.Body, watchdog, f)
}

var errNotAFile = bus.E(bus.Internal, "the response is not the requested file")

// checkHeaders checks the headers of a download response. For the first response, it records the file's ETag, digest
// and size. A later response must be for the same file, and cover exactly the part that hasn't been received yet.
func (d *Download) checkHeaders(resp *http.Response) error {
	etag := resp.Header.Get("ETag")
	length := resp.ContentLength
	digest, ok := sig.ParseDigest(resp.Header.Get("Repr-Digest"))
	if !ok || etag == "" || length < 0 {
		return errNotAFile
	}

	if d.ETag == "" {
		if resp.StatusCode != http.StatusOK {
			return errNotAFile
		}
		d.ETag = etag
		d.digest = digest
		d.Size = length
		return nil
	}

	expectedRange := fmt.Sprintf("bytes %d-%d/%d", d.received, d.Size-1, d.Size)
	isWholeFile := resp.StatusCode == http.StatusOK && d.received == 0 && length == d.Size
	isRemainder := resp.StatusCode == http.StatusPartialContent && d.received > 0 && length == d.Size-d.received &&
		resp.Header.Get("Content-Range") == expectedRange
	isSameFile := etag == d.ETag && digest == d.digest
	isExpectedRange := isWholeFile || isRemainder
	if !isSameFile || !isExpectedRange {
		return errNotAFile
	}
	return nil
}

// copyBody copies the rest of the file from body to d.w, and adds it to the digest. Each chunk resets watchdog, the
// timer that cancels a stalled download, and is recorded as progress in f.
func (d *Download) copyBody(body io.Reader, watchdog *time.Timer, f *failover) error {
	buf := make([]byte, TransferBufferSize)
	for d.received < d.Size {
		n, err := body.Read(buf[:min(int64(len(buf)), d.Size-d.received)])
		if n > 0 {
			watchdog.Reset(stallTimeout)
			d.sum.Write(buf[:n])
			if _, err := d.Writer.Write(buf[:n]); err != nil {
				if e := new(bus.Error); errors.As(err, &e) { // the writer is decrypting the file, and has failed
					return err
				}
				return bus.E(bus.Invalid, "cannot write the downloaded data: %w", err)
			}

			d.received += int64(n)
			f.recordProgress()
			if d.Progress != nil {
				d.Progress(d.received, d.Size)
			}
		}

		if err != nil && d.received < d.Size {
			return err
		}
	}
	return nil
}
