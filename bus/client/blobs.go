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

	"unibus.internal/bus"
	"unibus.internal/bus/internal/apiconn"
	"unibus.internal/bus/seal"
	"unibus.internal/bus/sig"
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
	path, name := blobPath(id, name)
	if path.err != nil {
		return bus.BlobChange{}, path.err
	}
	isEncrypted, err := isRoomEncrypted(ctx, c, id, o.Keys)
	if err != nil {
		return bus.BlobChange{}, err
	}

	// Make sure that every pass over the content reads the same bytes, even if the file grows.
	content = &stableReader{content: content, size: math.MaxInt64}
	if isEncrypted {
		file, err := o.Keys.newEncryptedFile(ctx, id, name)
		if err != nil {
			return bus.BlobChange{}, err
		}
		content = &encryptingReader{file: file, content: content}
	}

	// The request's signature covers the digest, so read the content once before sending it.
	digest := sha256.New()
	size, err := hashContent(ctx, digest, content)
	if err != nil {
		return bus.BlobChange{}, err
	}

	u := &apiconn.Upload{
		Cluster: c.cluster, Path: path.path, Content: content, Size: size, Digest: sig.Digest(digest.Sum(nil)),
		Replace: o.Replace, Progress: o.Progress,
	}
	resp, err := u.Run(ctx)
	if err != nil {
		return bus.BlobChange{}, err
	}
	return apiconn.Decode[bus.BlobChange](resp, "an upload")
}

// isRoomEncrypted reports whether a room's files are encrypted. It returns an error if they are but keys is nil, or if
// the servers claim that a room is unencrypted which keys knows as encrypted.
func isRoomEncrypted(ctx context.Context, c *Client, id bus.RoomID, keys *Keys) (bool, error) {
	info, err := c.RoomInfo(ctx, id)
	if err != nil {
		return false, err
	}

	if info.Encrypted && keys == nil {
		return false, bus.E(bus.Invalid, "room %s is encrypted, but no keys were provided: set BlobOptions.Keys", id)
	}
	return keys.checkEncrypted(id, info.Encrypted)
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

// Seek starts a new pass over the content, with a new digest.
func (r *stableReader) Seek(offset int64, whence int) (int64, error) {
	var err error
	r.offset, err = r.content.Seek(offset, whence)
	r.sum = sha256.New()
	return r.offset, err
}

// Read reads from the content, which is read in several passes. The first pass records the size and digest. A later
// pass reads no further than that size, and fails if the content has become shorter or has changed.
func (r *stableReader) Read(p []byte) (int, error) {
	if r.offset >= r.size {
		return 0, io.EOF
	}

	n, err := r.content.Read(p[:min(int64(len(p)), r.size-r.offset)])
	r.offset += int64(n)
	r.sum.Write(p[:n])

	atEOF := errors.Is(err, io.EOF)
	switch {
	case atEOF && r.firstSum == nil: // the first pass is complete
		r.size = r.offset
		r.firstSum = r.sum.Sum(nil)
	case atEOF && r.offset < r.size:
		err = errFileShrank
	case r.offset == r.size && !bytes.Equal(r.firstSum, r.sum.Sum(nil)): // a later pass is complete, but read different bytes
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

// Seek restarts the encryption from the beginning of the file. It supports no other position.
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

// hashContent writes all of content to sum, starting from the beginning, and returns its size. It stops early if ctx is
// canceled.
func hashContent(ctx context.Context, sum hash.Hash, content io.ReadSeeker) (size int64, err error) {
	if _, err := content.Seek(0, io.SeekStart); err != nil {
		return 0, bus.E(bus.Invalid, "cannot seek to the start of the file: %w", err)
	}

	buf := make([]byte, apiconn.TransferBufferSize)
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
	// Validate the room ID and the file name, and convert the name to its canonical form.
	endpoint, name := blobPath(id, name)
	if endpoint.err != nil {
		return bus.BlobInfo{}, endpoint.err
	}
	isEncrypted, err := isRoomEncrypted(ctx, c, id, o.Keys)
	if err != nil {
		return bus.BlobInfo{}, err
	}

	d := &apiconn.Download{Cluster: c.cluster, Path: endpoint.path, Writer: w, Progress: o.Progress}
	if isEncrypted {
		return o.Keys.downloadEncrypted(ctx, id, name, d)
	}
	if err := d.Run(ctx); err != nil {
		return bus.BlobInfo{}, err
	}
	return bus.BlobInfo{Name: name, Size: d.Size, SHA256: strings.Trim(d.ETag, `"`)}, nil // the ETag is the file's hash
}

// downloadEncrypted runs d, decrypting the file on its way to d.Writer, and returns the file's verified metadata.
func (k *Keys) downloadEncrypted(ctx context.Context, id bus.RoomID, name bus.BlobName, d *apiconn.Download) (bus.BlobInfo, error) {
	// These two codes can come from the service or from decryption. If there is an ETag, the service did return a file,
	// so it was decryption that failed: the file doesn't belong in this room.
	alertIfForged := func(err error) {
		isRejected := bus.CodeOf(err) == bus.Forbidden || bus.CodeOf(err) == bus.Unauthenticated
		if isRejected && d.ETag != "" {
			k.raiseAlert(id, bus.UserKey{} /* no particular user */, err)
		}
	}

	decrypter := k.newFileDecryptor(ctx, id, name, d.Writer)
	d.Writer = decrypter
	if err := d.Run(ctx); err != nil {
		alertIfForged(err)
		return bus.BlobInfo{}, err
	}
	file, err := decrypter.Finish()
	if err != nil {
		alertIfForged(err)
		return bus.BlobInfo{}, err
	}
	return bus.BlobInfo{
		Name: name, Size: file.Size, SHA256: file.SHA256.String(), CreatedAt: file.CreatedAt, CreatedBy: file.Sender.NKey(),
	}, nil
}
