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

func (d *download) run(ctx context.Context) error {
	refusal, err := runTransfer(ctx, d.cluster, d)
	switch {
	case err != nil:
		return err
	case refusal != nil:
		return refusal.apiError()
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

// attempt reads the rest of the file from one node. If both results are nil, the file
// is complete.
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
		refusal, err := readResponse(resp, maxResponseSize)
		if err == nil && refusal.status >= http.StatusOK && refusal.status < http.StatusMultipleChoices {
			err = errNotAFile
		}
		return refusal, err
	}
	if err := d.checkHeaders(resp); err != nil {
		return nil, err
	}
	return nil, d.copyBody(resp.Body, watchdog, f)
}

var errNotAFile = bus.E(bus.Internal, "the response is not the requested file")

// checkHeaders checks that the headers of a response describe the same file as before.
func (d *download) checkHeaders(resp *http.Response) error {
	tag := resp.Header.Get("ETag")
	length := resp.ContentLength
	digest, ok := sig.ParseDigest(resp.Header.Get("Repr-Digest"))
	if !ok || tag == "" || length < 0 {
		return errNotAFile
	}
	if d.etag == "" {
		if resp.StatusCode != http.StatusOK {
			return errNotAFile
		}
		d.etag = tag
		d.digest = digest
		d.size = length
		return nil
	}
	rest := fmt.Sprintf("bytes %d-%d/%d", d.received, d.size-1, d.size)
	whole := resp.StatusCode == http.StatusOK && d.received == 0 && length == d.size
	part := resp.StatusCode == http.StatusPartialContent && d.received > 0 && length == d.size-d.received &&
		resp.Header.Get("Content-Range") == rest
	isSameFile := tag == d.etag && digest == d.digest
	isExpectedRange := whole || part
	if !isSameFile || !isExpectedRange {
		return errNotAFile
	}
	return nil
}

func (d *download) copyBody(body io.Reader, watchdog *time.Timer, f *failover) error {
	buf := make([]byte, transferBufferSize)
	for d.received < d.size {
		n, err := body.Read(buf[:min(int64(len(buf)), d.size-d.received)])
		if n > 0 {
			watchdog.Reset(stallTimeout)
			d.sum.Write(buf[:n])
			if _, err := d.w.Write(buf[:n]); err != nil {
				if e := new(bus.Error); errors.As(err, &e) { // the file cannot be decrypted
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
