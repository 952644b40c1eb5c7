package api

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
	"unibus.internal/bus/sig"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/room/files"
	"unibus.internal/services/membership/internal/api/problem"
	"unibus.internal/services/membership/internal/api/route"
	"unibus.internal/services/membership/internal/api/schema"
)

// This file serves the files of rooms. File contents are the only bodies that are neither JSON nor small, so they are
// streamed in chunks, and at most a few MiB of each transfer are in memory at once. A transfer is aborted soon after
// the caller loses access.

const (
	// maxTransfers limits the concurrent file uploads and downloads on a node, and maxTransfersPerUser those of one
	// user. A transfer is slow and occupies an in-flight request slot that other requests need.
	maxTransfers        = 32
	maxTransfersPerUser = 4
	// chunkTimeout limits the time to receive or send one chunk of a file, so that a slow client cannot occupy a
	// transfer slot for long. chunkIdleTimeout limits the time between chunks. It is longer because the file store may
	// have to wait for two leader elections.
	chunkTimeout     = 15 * time.Second
	chunkIdleTimeout = 4 * chunkTimeout
)

type blobPath struct {
	roomPath
	Name bus.BlobName `path:"name"`
}

type putBlobRequest struct {
	blobPath
	Fresh schema.WildcardETag `header:"If-None-Match" doc:"Set to * to upload only if no file with this name exists."`
}

type getBlobRequest struct {
	blobPath
	IfMatch schema.BlobTag `header:"If-Match" doc:"The file's ETag. Send it when resuming a download, so that the request fails if the file has been replaced."`
	Range   string         `header:"Range" maxLength:"100" doc:"A single byte range to download. If the header has any other form, the whole file is returned."`

	DigestCheck string `header:"Unibus-Digest-Check" maxLength:"16" doc:"Set to client if you will verify the file against Repr-Digest yourself. Otherwise the node verifies it, and aborts the response if the file is corrupt."`
}

func blobETag(b bus.BlobInfo) string { return strconv.Quote(b.SHA256) }

// putBlob handles the upload of a file to a room, storing the body as it arrives. The file becomes visible only once
// all of it is stored and matches the signed digest.
func (a *api) putBlob(x *exchange, in *putBlobRequest) error {
	c := x.caller
	size := x.r.ContentLength
	if size < 0 {
		return invalidf("Content-Length is required for a file")
	}

	releaseTransfer, err := a.transfers.Acquire(c.key)
	if err != nil {
		return x.markNoEffect(err) // tells the client that nothing was changed
	}
	defer releaseTransfer()
	x.extendDeadlines()

	// Look for an existing file with this name.
	info := bus.BlobInfo{Name: in.Name, Size: size, SHA256: hex.EncodeToString(x.digest[:]), CreatedBy: c.key.NKey()}
	existing, err := a.blobs.Find(x.r.Context(), in.Room, in.Name)
	if err != nil && bus.CodeOf(err) != bus.NotFound {
		return err
	}
	// There are two cases in which to respond without reading the body. If the file is identical, the client is
	// repeating an upload whose response was lost, which succeeds. If it differs and the client has sent
	// "If-None-Match: *" (Fresh), it must not be replaced, which is an error.
	exists := err == nil
	isIdentical := existing.SHA256 == info.SHA256 && existing.Size == size
	if exists && (isIdentical || in.Fresh != "") {
		// The lookup took time, so check the caller's access again. Nothing follows that must hold up changes to that
		// access, so release the hold at once.
		releaseHold, err := a.view.Decide(c.key, c.reauthorize)
		releaseHold()
		if err != nil {
			return err
		}
		if !isIdentical {
			return files.AlreadyExistsError(in.Room, in.Name)
		}
		return x.writeResult(bus.BlobChange{Room: in.Room, Blob: existing.BlobInfo, Already: true}, nil)
	}

	releaseQuota, err := a.quotas.reserveUpload(x.r.Context(), c, in.Room, size, existing.Size)
	if err != nil {
		return err
	}
	defer releaseQuota()

	// Store the body. applyChange sends the response, changeBlob writes the audit entries, and receiveBlob does the
	// work.
	return a.applyChange(x, http.StatusCreated, blobPut, func(ctx context.Context) (any, error) {
		return c.changeBlob(ctx, blobPut, in.Room, fmt.Sprintf("%s bytes=%d", in.Name, size),
			func(writer change.Caller) (bus.BlobChange, error) {
				stored, err := a.receiveBlob(x, in, info, writer)
				return bus.BlobChange{Room: in.Room, Blob: stored}, err
			})
	})
}

// receiveBlob streams the request body into the file store, and then commits the upload, or aborts it if the body was
// invalid. writer is the uploading user, whose access is checked again along the way.
func (a *api) receiveBlob(x *exchange, in *putBlobRequest, info bus.BlobInfo, writer change.Caller) (bus.BlobInfo, error) {
	ctx := x.r.Context()
	upload, err := a.blobs.Begin(ctx, in.Room, info)
	if err != nil {
		return bus.BlobInfo{}, err
	}

	room, _, _ := a.view.State().Room(in.Room)
	err = a.copyUploadBody(x, upload, writer, info.Size, room.Encrypted)
	// The commit or abort must finish even if the client has closed the connection.
	finishCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), a.changeTimeout)
	defer cancel()
	var stored bus.BlobInfo
	if err == nil {
		stored, err = upload.Commit(finishCtx, writer, in.Fresh != "" /* only if the name is unused */)
	} else {
		upload.Abort(finishCtx)
	}

	result := transferDone
	if err != nil {
		result = transferFailed
	}
	a.metrics.transfers.WithLabelValues(transferIn, result).Inc()
	return stored, err
}

var errUnencryptedFile = bus.E(bus.Invalid, "the room is encrypted and only accepts encrypted files, so nothing was stored").
	WithHint("upload it with `unibusctl room put ROOM FILE`, which encrypts it for you")

// copyUploadBody copies size bytes of the request body to upload in chunks, and then checks that the body ends there
// and matches the signed digest. If mustBeEncrypted is set, it rejects an unencrypted file before the first chunk
// reaches a disk.
func (a *api) copyUploadBody(x *exchange, upload *files.Upload, writer change.Caller, size int64, mustBeEncrypted bool) error {
	sum := sha256.New()
	for remaining := size; remaining > 0; {
		buf := a.blobs.Buffer()
		n := int(min(remaining, int64(len(buf))))
		if _, err := x.readChunk(buf[:n], chunkTimeout); err != nil {
			return bus.E(bus.Invalid, "the upload ended early, or was too slow: %w", err)
		}
		if mustBeEncrypted && remaining == size && !seal.IsFile(buf[:n], size) { // the first chunk
			return errUnencryptedFile
		}

		sum.Write(buf[:n])
		a.metrics.transferredBytes.WithLabelValues(transferIn).Add(float64(n))

		// Stop early if the writer has lost access. The decisive check is made when the upload is committed.
		if err := writer.Allowed(a.view); err != nil {
			return err
		}
		if err := upload.Write(buf, n); err != nil {
			return err
		}
		remaining -= int64(n)
	}

	// Try to read one more byte, to confirm that the body has ended.
	if n, err := x.readChunk(make([]byte, 1), chunkTimeout); n != 0 || !errors.Is(err, io.EOF) || len(x.r.Trailer) > 0 {
		return invalidf("the body does not match Content-Length, or has trailers")
	}

	if got := sig.Digest(sum.Sum(nil)); got != x.digest {
		return invalidf("Content-Digest does not match the body: nothing was stored")
	}
	return nil
}

// readChunk fills buf from the body within a time limit.
func (e *exchange) readChunk(buf []byte, timeout time.Duration) (n int, err error) {
	_ = http.NewResponseController(e.w).SetReadDeadline(time.Now().Add(timeout))
	defer e.extendDeadlines()
	return io.ReadFull(e.r.Body, buf)
}

// extendDeadlines extends the read and write deadlines until the next chunk. HTTP/2 closes the body
// permanently at a read deadline, and ends the request at a write deadline, even if no read or write is in
// progress.
func (e *exchange) extendDeadlines() {
	ctl := http.NewResponseController(e.w)
	deadline := time.Now().Add(chunkIdleTimeout)
	_ = ctl.SetReadDeadline(deadline)
	_ = ctl.SetWriteDeadline(deadline)
}

func (a *api) deleteBlob(ctx context.Context, c *caller, in *blobPath) (bus.BlobChange, error) {
	return c.changeBlob(ctx, blobDelete, in.Room, string(in.Name), func(writer change.Caller) (bus.BlobChange, error) {
		deleted, already, err := a.blobs.Delete(ctx, in.Room, in.Name, writer)
		return bus.BlobChange{Room: in.Room, Blob: deleted, Already: already}, err
	})
}

// changeBlob calls apply, which changes a room's files on behalf of the caller, and records the attempt and its outcome
// in the audit log.
func (c *caller) changeBlob(
	ctx context.Context, act action, room bus.RoomID, detail string, apply func(writer change.Caller) (bus.BlobChange, error),
) (out bus.BlobChange, err error) {
	_, err = c.admin.Record(ctx, string(act), bus.AuditEntry{Room: room, Detail: detail}, func() (bus.Change, error) {
		var err error
		out, err = apply(c.admin.Store.Caller())

		// A file change affects nobody's access, so there is nothing for other services to confirm.
		return bus.Change{Already: out.Already, Verified: true}, err
	})
	return out, err
}

// writeBlobHeader sends the status and headers for a download of blob, and returns the part of it that must follow.
// byteRange is the request's Range header, and may be empty.
func (e *exchange) writeBlobHeader(blob bus.BlobInfo, byteRange string) (offset, length int64, err error) {
	digest, err := hex.DecodeString(blob.SHA256)
	if err != nil || len(digest) != sha256.Size {
		return 0, 0, bus.E(bus.Internal, "the digest of a file cannot be read: %v", err)
	}

	offset, length, partial, err := parseRange(byteRange, blob.Size)
	header := e.w.Header()
	if err != nil {
		header.Set("Content-Range", fmt.Sprintf("bytes */%d", blob.Size))
		return 0, 0, err
	}

	for name, value := range map[string]string{
		"Content-Type": route.ContentTypeBinary, "Content-Length": strconv.FormatInt(length, 10), "Accept-Ranges": "bytes",
		"ETag":        blobETag(blob),
		"Repr-Digest": sig.Digest(digest).Field(), "Cache-Control": "no-store", "X-Content-Type-Options": "nosniff",
		"Content-Disposition": "attachment", // a browser must not show a member's file as a page of this server
	} {
		header.Set(name, value)
	}

	e.status = http.StatusOK
	if partial {
		e.status = http.StatusPartialContent
		header.Set("Content-Range", fmt.Sprintf("bytes %d-%d/%d", offset, offset+length-1, blob.Size))
	}
	e.w.WriteHeader(e.status)
	return offset, length, nil
}

// getBlob handles the download of a room's file, or of one byte range of it.
func (a *api) getBlob(x *exchange, in *getBlobRequest) error {
	release, err := a.transfers.Acquire(x.caller.key)
	if err != nil {
		return err
	}
	defer release()
	x.extendDeadlines()

	blob, err := a.blobs.Find(x.r.Context(), in.Room, in.Name)
	if err != nil {
		return err
	}
	if err := a.view.Recheck(x.caller.reauthorize); err != nil { // the lookup took time, so check the caller's access again
		return err
	}
	if in.IfMatch != "" && string(in.IfMatch) != blobETag(blob.BlobInfo) {
		return bus.E(bus.Conflict, "the file %s of room %s has been replaced", in.Name, in.Room).
			WithHint("unibusctl room get %s %s", in.Room, in.Name)
	}

	offset, length, err := x.writeBlobHeader(blob.BlobInfo, in.Range)
	if err != nil {
		return err
	}

	// Only a whole file can be checked against its digest. Skip the check if the client does it itself.
	result := transferDone
	mustVerify := length == blob.Size && in.DigestCheck != protocol.DigestCheckClient
	if err := a.sendBlob(x, in.Room, blob, offset, length, mustVerify); err != nil {
		// The status has already been sent, so no error response is possible. The client notices that the body is too
		// short.
		result = transferFailed
		x.reason = "cut_off"
		x.auth.cfg.Log.Warn("a download was interrupted", "request", x.requestID, "room", in.Room, "blob", blob.ID, "err", err)
	}
	a.metrics.transfers.WithLabelValues(transferOut, result).Inc()
	return nil
}

// sendBlob writes a part of a stored file to the response. The part begins at offset, and remaining is its length. It
// stops if the caller loses access. If mustVerify is set, it compares the bytes with the file's digest before it sends
// the last chunk, so that a corrupt file never arrives complete.
func (a *api) sendBlob(x *exchange, room bus.RoomID, blob record.StoredBlob, offset, remaining int64, mustVerify bool) error {
	ctl := http.NewResponseController(x.w)
	var sum hash.Hash
	if mustVerify {
		sum = sha256.New()
	}

	return a.blobs.Read(x.r.Context(), room, blob, offset, remaining, func(chunk []byte) error {
		if err := a.view.Recheck(x.caller.reauthorize); err != nil {
			return err
		}

		remaining -= int64(len(chunk))
		if sum != nil {
			sum.Write(chunk)
			if remaining == 0 && hex.EncodeToString(sum.Sum(nil)) != blob.SHA256 {
				return bus.E(bus.Internal, "file %s does not match its stored digest", blob.ID)
			}
		}

		_ = ctl.SetWriteDeadline(time.Now().Add(chunkTimeout))
		_, err := x.w.Write(chunk)
		x.extendDeadlines()
		a.metrics.transferredBytes.WithLabelValues(transferOut).Add(float64(len(chunk)))
		return err
	})
}

// parseRange parses a Range header (RFC 9110, section 14.2) for a file of the given size, and returns the bytes to
// send. Unless the header is exactly one well-formed range, it selects the whole file and partial is false. It returns
// problem.ErrRange if the range lies outside the file.
func parseRange(header string, size int64) (offset, length int64, partial bool, err error) {
	spec, hasUnit := strings.CutPrefix(header, "bytes=")
	from, to, hasDash := strings.Cut(spec, "-")
	hasBounds := isDigits(from) && isDigits(to) && from+to != ""
	if !hasUnit || !hasDash || !hasBounds {
		return 0, size, false, nil
	}

	// The leading zero makes an omitted bound parse as 0.
	first, err1 := strconv.ParseInt("0"+from, 10, 64)
	last, err2 := strconv.ParseInt("0"+to, 10, 64)
	switch {
	case err1 != nil || err2 != nil:
		return 0, 0, false, problem.ErrRange
	case from == "": // "-N" means the last N bytes
		last = min(last, size)
		if last == 0 {
			return 0, 0, false, problem.ErrRange
		}
		return size - last, last, true, nil
	case to == "": // "N-" means from N to the end
		last = size - 1
	case last < first: // malformed, so the header is ignored
		return 0, size, false, nil
	}

	if first >= size {
		return 0, 0, false, problem.ErrRange
	}
	last = min(last, size-1)
	return first, last - first + 1, true, nil
}

// isDigits reports whether s contains only digits. It is true for "".
func isDigits(s string) bool { return strings.Trim(s, "0123456789") == "" }

// blobOperations returns the routes for files.
func blobOperations() []operation {
	errs := []int{http.StatusForbidden, http.StatusNotFound, http.StatusConflict}
	const membersOnlyNote = "Users who aren't members of the room get status 404, even if they are admins."

	put := newOperation[putBlobRequest, bus.BlobChange](route.Spec{
		ID: "putBlob", Method: http.MethodPut, Path: "/v1/rooms/{room}/blobs/{name}", Tag: "blobs", Summary: "Upload a file",
		Detail: "Available to the room's writers and owners. The upload atomically replaces any file with the same name. " +
			"Nothing is stored unless the body matches `Content-Length` and `Content-Digest`. If an identical file already " +
			"exists, you get status 200 with `already: true`. Send `Expect: 100-continue` to find that out before you " +
			"upload the body. " + membersOnlyNote,
		Response: exampleBlobChange, Errors: errs,
	}, blobPut, []int{http.StatusOK, http.StatusCreated}, (*api).putBlob)
	put.StreamsBody = true

	get := newOperation[getBlobRequest, bus.BlobInfo](route.Spec{
		ID: "getBlob", Method: http.MethodGet, Path: "/v1/rooms/{room}/blobs/{name}", Tag: "blobs",
		Summary: "Download a file, or part of it",
		Detail: "Available to the room's members. The `Repr-Digest` and `ETag` headers contain the SHA-256 checksum of the " +
			"whole file. When you resume a download, send `If-Match`, so that you get status 409 if the file has been " +
			"replaced. " + membersOnlyNote,
		Response: "the bytes", Errors: append([]int{http.StatusRequestedRangeNotSatisfiable}, errs...),
	}, blobGet, []int{http.StatusOK, http.StatusPartialContent}, (*api).getBlob)
	get.ContentType = route.ContentTypeBinary

	return []operation{
		queryOperation(route.Spec{
			ID: "listBlobs", Method: http.MethodGet, Path: "/v1/rooms/{room}/blobs", Tag: "blobs",
			Summary:  "List a room's files",
			Detail:   "Available to the room's members. Files are sorted by name. " + membersOnlyNote,
			Response: exampleBlobList, Errors: errs,
		}, blobList, func(a *api, ctx context.Context, _ *caller, in *roomPath) (bus.BlobList, error) {
			return a.blobs.List(ctx, in.Room)
		}),
		put,
		get,
		writeOperation(route.Spec{
			ID: "deleteBlob", Method: http.MethodDelete, Path: "/v1/rooms/{room}/blobs/{name}", Tag: "blobs",
			Summary: "Delete a file",
			Detail: "Any writer or owner of the room can delete any of its files, even after the room is archived. If the file " +
				"doesn't exist, the response has `already: true`. " + membersOnlyNote,
			Response: exampleBlobChange,
		}, http.StatusOK, blobDelete, (*api).deleteBlob),
	}
}
