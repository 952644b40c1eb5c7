package client

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"hash"
	"io"
	"math"
	"net/http"
	"net/url"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
	"unibus.internal/bus/sig"
)

const (
	// stallTimeout is how long a transfer may make no progress before the client aborts it and tries
	// another node. A service tries to store one chunk for up to 20 s.
	stallTimeout = 30 * time.Second
	// commitTimeout is how long the client waits for the response after it has sent the whole file.
	commitTimeout = 45 * time.Second
	// transferRetryTimeout is how long the client tries to continue an interrupted transfer. It is
	// longer than two elections.
	transferRetryTimeout = 40 * time.Second
	transferRetryDelay   = 300 * time.Millisecond
	transferBufferSize   = 64 << 10
)

// BlobOptions are options for PutBlob and GetBlob. The zero value is valid.
type BlobOptions struct {
	// Replace makes PutBlob overwrite an existing file of the same name. Without it, PutBlob returns a bus.Conflict
	// error, unless the existing file has the same content.
	Replace bool
	// Progress is called after each chunk, with the number of bytes transferred and the size of the file. done decreases
	// when an upload starts again. May be nil.
	Progress func(done, total int64)
	// Keys encrypt and decrypt files of encrypted rooms. For such a room they are
	// required.
	Keys *Keys
}

// blobPath returns the API path of a file, and its canonical name.
func blobPath(id bus.RoomID, name bus.BlobName) (apiPath, bus.BlobName) {
	room := roomPath(id)
	name, err := bus.ParseBlobName(string(name))
	return apiPath{room.path + "/blobs/" + url.PathEscape(string(name)), cmp.Or(room.err, err)}, name
}

// Blobs returns the files of a room.
func (c *Client) Blobs(ctx context.Context, id bus.RoomID) (bus.BlobList, error) {
	return getJSON[bus.BlobList](ctx, c, roomPath(id).join("/blobs"))
}

// DeleteBlob deletes a file of a room. The request is retried if its response is lost.
func (c *Client) DeleteBlob(ctx context.Context, id bus.RoomID, name bus.BlobName) (bus.BlobChange, error) {
	file, _ := blobPath(id, name)
	return sendIdempotent[bus.BlobChange](ctx, c, http.MethodDelete, file, nil)
}

// PutBlob uploads content as a file of a room. It reads content twice from the beginning: once to compute the digest
// that it signs, and once to send it. If a node fails, it sends the whole file to the next one. It holds only one chunk
// of the file in memory. If content grows during the upload, the new part is not stored.
//
// Other members see the file only once it is completely stored and its digest is verified. If ctx is done during the
// upload, PutBlob returns a bus.Unavailable error, and the file may or may not be stored.
func (c *Client) PutBlob(
	ctx context.Context, id bus.RoomID, name bus.BlobName, content io.ReadSeeker, o BlobOptions,
) (bus.BlobChange, error) {
	to, name := blobPath(id, name)
	if to.err != nil {
		return bus.BlobChange{}, to.err
	}
	encrypted, err := isRoomEncrypted(ctx, c, id, o.Keys)
	if err != nil {
		return bus.BlobChange{}, err
	}
	content = &stableReader{content: content, size: math.MaxInt64}
	if encrypted {
		f, err := o.Keys.newEncryptedFile(ctx, id, name)
		if err != nil {
			return bus.BlobChange{}, err
		}
		content = &encryptingReader{file: f, content: content}
	}
	sum := sha256.New()
	size, err := hashContent(ctx, sum, content)
	if err != nil {
		return bus.BlobChange{}, err
	}
	u := &upload{cluster: c.cluster, path: to.path, content: content, size: size, digest: sig.Digest(sum.Sum(nil)), options: o}
	a, err := runTransfer(ctx, c.cluster, u)
	if err != nil {
		return bus.BlobChange{}, err
	}
	return decodeResponse[bus.BlobChange](a, "an upload")
}

// isRoomEncrypted reports whether a room stores encrypted files.
func isRoomEncrypted(ctx context.Context, c *Client, id bus.RoomID, k *Keys) (bool, error) {
	r, err := c.RoomInfo(ctx, id)
	if err != nil {
		return false, err
	}
	if r.Encrypted && k == nil {
		return false, bus.E(bus.Invalid, "room %s is encrypted, but no keys were provided: set BlobOptions.Keys", id)
	}
	return k.checkEncrypted(id, r.Encrypted)
}

// stableReader ensures that repeated passes over a file return the same bytes. Each pass ends where the first one
// ended, so that a log that grows during its upload still matches the signed digest.
//
// If the content has changed since the first pass, a later pass fails with errFileChanged before it returns its final
// bytes.
type stableReader struct {
	content  io.ReadSeeker
	offset   int64
	size     int64     // math.MaxInt64 until the first pass has ended
	sum      hash.Hash // digest of the current pass
	firstSum []byte    // digest of the first pass
}

var (
	errFileShrank  = errors.New("the file became shorter during the upload")
	errFileChanged = errors.New("the file changed during the upload: make a copy and upload that instead")
)

func (r *stableReader) Seek(offset int64, whence int) (int64, error) {
	var err error
	r.offset, err = r.content.Seek(offset, whence)
	r.sum = sha256.New()
	return r.offset, err
}

func (r *stableReader) Read(p []byte) (int, error) {
	if r.offset >= r.size {
		return 0, io.EOF
	}
	n, err := r.content.Read(p[:min(int64(len(p)), r.size-r.offset)])
	r.offset += int64(n)
	r.sum.Write(p[:n])
	ended := errors.Is(err, io.EOF)
	switch {
	case ended && r.firstSum == nil:
		r.size = r.offset
		r.firstSum = r.sum.Sum(nil)
	case ended && r.offset < r.size:
		err = errFileShrank
	case r.offset == r.size && !bytes.Equal(r.firstSum, r.sum.Sum(nil)):
		return 0, errFileChanged
	}
	return n, err
}

// encryptingReader encrypts content as it is read.
type encryptingReader struct {
	file      *seal.File
	content   io.ReadSeeker
	encrypted io.Reader
}

// Seek supports only the beginning of the file.
func (r *encryptingReader) Seek(offset int64, whence int) (int64, error) {
	if offset != 0 || whence != io.SeekStart {
		return 0, errors.ErrUnsupported
	}
	r.encrypted = r.file.Encrypt(r.content)
	return r.content.Seek(0, io.SeekStart)
}

func (r *encryptingReader) Read(p []byte) (int, error) {
	return r.encrypted.Read(p)
}

func hashContent(ctx context.Context, sum hash.Hash, content io.ReadSeeker) (size int64, err error) {
	if _, err := content.Seek(0, io.SeekStart); err != nil {
		return 0, bus.E(bus.Invalid, "cannot seek to the start of the file: %w", err)
	}
	buf := make([]byte, transferBufferSize)
	for {
		n, err := content.Read(buf)
		sum.Write(buf[:n])
		size += int64(n)
		switch {
		case errors.Is(err, io.EOF):
			return size, nil
		case err != nil:
			return 0, bus.E(bus.Invalid, "the file cannot be read: %w", err)
		case ctx.Err() != nil:
			return 0, bus.E(bus.Unavailable, "nothing was stored: %w", context.Cause(ctx))
		}
	}
}

// GetBlob downloads a file of a room to w, and returns its metadata. An interrupted transfer resumes at the next node.
// Only one chunk of the file is held in memory. If GetBlob returns an error, discard what was written to w: it may be
// incomplete or wrong.
//
// In an encrypted room, GetBlob decrypts the file. The metadata then has the verified sender, and the time by the
// sender's clock. If the file predates the user's membership and they have no key for it, GetBlob returns a
// bus.NotFound error; see Keys.Grant.
func (c *Client) GetBlob(ctx context.Context, id bus.RoomID, name bus.BlobName, w io.Writer, o BlobOptions) (bus.BlobInfo, error) {
	from, name := blobPath(id, name)
	if from.err != nil {
		return bus.BlobInfo{}, from.err
	}
	encrypted, err := isRoomEncrypted(ctx, c, id, o.Keys)
	if err != nil {
		return bus.BlobInfo{}, err
	}
	d := &download{cluster: c.cluster, path: from.path, w: w, sum: sha256.New(), options: o}
	if encrypted {
		opener := o.Keys.newFileDecryptor(ctx, id, name, w)
		d.w = opener
		var f seal.OpenedFile
		if err = d.run(ctx); err == nil {
			f, err = opener.Finish()
		}
		switch bus.CodeOf(err) {
		case "":
		case bus.Forbidden, bus.Unauthenticated:
			if d.etag != "" { // the service returned a file, which does not belong in this room
				o.Keys.raiseAlert(id, bus.UserKey{}, err)
			}
			fallthrough
		default:
			return bus.BlobInfo{}, err
		}
		return bus.BlobInfo{
			Name: name, Size: f.Size, SHA256: f.SHA256.String(), CreatedAt: f.CreatedAt,
			CreatedBy: f.Sender.NKey(),
		}, nil
	}
	if err := d.run(ctx); err != nil {
		return bus.BlobInfo{}, err
	}
	return bus.BlobInfo{Name: name, Size: d.size, SHA256: strings.Trim(d.etag, `"`)}, nil
}
