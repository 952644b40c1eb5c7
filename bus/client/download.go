package client

import (
	"context"
	"errors"
	"fmt"
	"hash"
	"io"
	"net/http"
	"strconv"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sig"
)

// download is the transfer of one file from a node.
type download struct {
	cluster *cluster
	path    string
	w       io.Writer
	sum     hash.Hash
	options BlobOptions

	etag     string // ETag of the file; empty until the first response
	digest   sig.Digest
	size     int64
	received int64
}

// run downloads the whole file to d.w, failing over between nodes, and verifies its digest.
func (d *download) run(ctx context.Context) error {
	errorResponse, err := runTransfer(ctx, d.cluster, d)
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

func (d *download) logInterrupted(node string, why error) {
	d.cluster.log.Debug("a download was cut off", "node", node, "at", d.received, "err", why)
}

func (d *download) canceledError(why error) error {
	return bus.E(bus.Unavailable, "the download was canceled: %w", why)
}

func (d *download) noNodeError(why error) error {
	return bus.E(bus.Unavailable, "cannot download the file from any node, after %d of %d bytes: %w", d.received, d.size, why).
		WithHint("unibusctl cluster status")
}

// attempt downloads the rest of the file from the node that f has selected. If both results are nil, the file is
// complete. If the node responds with an error status, attempt returns that response.
func (d *download) attempt(ctx context.Context, f *failover) (*response, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watchdog := time.AfterFunc(stallTimeout, cancel) // reset whenever the transfer makes progress
	defer watchdog.Stop()

	req, err := http.NewRequestWithContext(ctx, http.MethodGet, d.cluster.urls()[f.node]+d.path, nil)
	if err != nil {
		return nil, bus.E(bus.Invalid, "cannot make a request for %.200q: %w", d.path, err)
	}
	req.Header.Set(bus.DigestCheckHeader, bus.DigestCheckClient) // download.run checks the digest

	// Resume an interrupted download, provided that the file is still the same.
	if d.received > 0 {
		req.Header.Set("Range", "bytes="+strconv.FormatInt(d.received, 10)+"-")
	}
	if d.etag != "" {
		req.Header.Set("If-Match", d.etag)
	}

	resp, err := d.cluster.sendTransfer(f.node, req, sig.DigestOf(nil))
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()

	if resp.StatusCode != http.StatusOK && resp.StatusCode != http.StatusPartialContent {
		errorResponse, err := readResponse(resp, maxResponseSize)
		if err == nil && errorResponse.status >= http.StatusOK && errorResponse.status < http.StatusMultipleChoices {
			err = errNotAFile // a success status other than 200 or 206
		}
		return errorResponse, err
	}

	if err := d.checkHeaders(resp); err != nil {
		return nil, err
	}
	return nil, d.copyBody(resp.Body, watchdog, f)
}

var errNotAFile = bus.E(bus.Internal, "the response is not the requested file")

// checkHeaders checks the headers of a download response. For the first response, it records the file's ETag, digest
// and size. A later response must be for the same file, and cover exactly the part that hasn't been received yet.
func (d *download) checkHeaders(resp *http.Response) error {
	etag := resp.Header.Get("ETag")
	length := resp.ContentLength
	digest, ok := sig.ParseDigest(resp.Header.Get("Repr-Digest"))
	if !ok || etag == "" || length < 0 {
		return errNotAFile
	}

	if d.etag == "" {
		if resp.StatusCode != http.StatusOK {
			return errNotAFile
		}
		d.etag = etag
		d.digest = digest
		d.size = length
		return nil
	}

	expectedRange := fmt.Sprintf("bytes %d-%d/%d", d.received, d.size-1, d.size)
	isWholeFile := resp.StatusCode == http.StatusOK && d.received == 0 && length == d.size
	isRemainder := resp.StatusCode == http.StatusPartialContent && d.received > 0 && length == d.size-d.received &&
		resp.Header.Get("Content-Range") == expectedRange
	isSameFile := etag == d.etag && digest == d.digest
	isExpectedRange := isWholeFile || isRemainder
	if !isSameFile || !isExpectedRange {
		return errNotAFile
	}
	return nil
}

// copyBody copies the rest of the file from body to d.w, and adds it to the digest. Each chunk resets watchdog, the
// timer that cancels a stalled download, and is recorded as progress in f.
func (d *download) copyBody(body io.Reader, watchdog *time.Timer, f *failover) error {
	buf := make([]byte, transferBufferSize)
	for d.received < d.size {
		n, err := body.Read(buf[:min(int64(len(buf)), d.size-d.received)])
		if n > 0 {
			watchdog.Reset(stallTimeout)
			d.sum.Write(buf[:n])
			if _, err := d.w.Write(buf[:n]); err != nil {
				if e := new(bus.Error); errors.As(err, &e) { // the writer is decrypting the file, and has failed
					return err
				}
				return bus.E(bus.Invalid, "cannot write the downloaded data: %w", err)
			}

			d.received += int64(n)
			f.recordProgress()
			if d.options.Progress != nil {
				d.options.Progress(d.received, d.size)
			}
		}

		if err != nil && d.received < d.size {
			return err
		}
	}
	return nil
}
