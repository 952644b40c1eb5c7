package seal

import (
	"bufio"
	"bytes"
	"crypto/cipher"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/binary"
	"hash"
	"io"
	"math"
	"time"

	"golang.org/x/crypto/chacha20poly1305"

	"unibus.internal/bus"
	"unibus.internal/bus/sig"
)

const (
	fileVersion    = 1
	fileSaltSize   = 32
	fileHeaderSize = 1 + 8 + 32 + fileSaltSize + 8

	// FileChunk is the number of bytes that are encrypted together.
	FileChunk         = 64 << 10
	fileChunkOverhead = chacha20poly1305.NonceSizeX + chacha20poly1305.Overhead
	fileSealedChunk   = FileChunk + fileChunkOverhead
)

// FileContentSize returns the size of an encrypted file's content, given the size of the encrypted file. It needs no key.
func FileContentSize(encryptedSize int64) int64 {
	allChunks := encryptedSize - fileHeaderSize - ed25519.SignatureSize
	chunkCount := (allChunks + fileSealedChunk - 1) / fileSealedChunk
	return max(0, allChunks-chunkCount*fileChunkOverhead)
}

// File encrypts one file for a room, as a stream. It can do so repeatedly: the same content always gives the same
// bytes. Only one goroutine may use it. The format is:
//
//	header    = 01 | epoch, 8 bytes | sender, 32 bytes | salt, 32 random bytes |
//	            created_at, Unix milliseconds, 8 bytes
//	file      = header | chunk 0 | chunk 1 | ... | signature, 64 bytes
//	chunk i   = nonce, 24 bytes | XChaCha20-Poly1305 of the next 65,536 bytes
//
// The last chunk holds the rest, 1 to 65,536 bytes, or none if the file is empty. With
//
//	data      = "unibus/v1/file" 00 | room, length and bytes | hash of the roster |
//	            name, with its length before it as two bytes | header
//	keys      = HKDF-Expand-SHA256(Key.Derive("file-key"), info = data, 64 bytes)
//	position  = i, 8 bytes | 01 if it is the last chunk, else 00
//
// the first 32 bytes of keys encrypt, position is the associated data, and nonce is the first 24 bytes of
// HMAC-SHA256(last 32 bytes of keys, position | plaintext). If a file changes before it is sent again, its chunks get
// different nonces, so one nonce never encrypts two contents. The sender signs
//
//	data | SHA-256 of all chunks
type File struct {
	room           bus.RoomID
	signer         sig.Signer
	header         []byte
	associatedData []byte
	aead           cipher.AEAD
	nonceKey       []byte

	signedHash [sha256.Size]byte // the hash that signature covers
	signature  []byte
}

// NewFile returns a File that encrypts the named file with the room key of epoch e, and signs it with s. The signer
// must be a writer or owner in that epoch's member list.
func NewFile(e Epoch, s sig.Signer, name bus.BlobName, random io.Reader, now time.Time) (*File, error) {
	if err := e.Roster.checkWriter(s.Key()); err != nil {
		return nil, err
	}

	// The header consists of the version, the epoch number, the sender, a random salt and the time.
	header := appendU64([]byte{fileVersion}, e.Roster.Epoch)
	sender := s.Key()
	header = append(header, sender[:]...)
	salt := make([]byte, fileSaltSize)
	if _, err := io.ReadFull(random, salt); err != nil {
		return nil, bus.E(bus.Internal, "generate random bytes for a file: %w", err)
	}
	header = appendU64(append(header, salt...), uint64(now.UnixMilli()))

	f := &File{room: e.Roster.Room, signer: s, header: header, associatedData: fileAssociatedData(e.Roster, name, header)}
	f.aead, f.nonceKey = fileKeys(e, f.associatedData)
	return f, nil
}

// fileAssociatedData returns the bytes that bind an encrypted file to its room, roster, name and header.
func fileAssociatedData(r *Roster, name bus.BlobName, header []byte) []byte {
	b := appendRoom([]byte(domainFile), r.Room)
	b = append(b, r.hash[:]...)
	b = binary.BigEndian.AppendUint16(b, uint16(min(len(name), math.MaxUint16)))
	return append(append(b, name...), header...)
}

// fileKeys derives a file's cipher, and the HMAC key for its nonces, from the room key and the file's associated data.
func fileKeys(e Epoch, associatedData []byte) (aead cipher.AEAD, nonceKey []byte) {
	key := e.Key.Derive("file-key", e.Roster.Room, e.Roster.Epoch)
	keys, _ := hkdf.Expand(sha256.New, key[:], string(associatedData), 64) // fails only for more than 255 blocks
	aead, _ = chacha20poly1305.NewX(keys[:32])                             // fails only for a key of another length
	return aead, keys[32:]
}

// chunkPosition encodes a chunk's index, and whether it is the last one. It is the associated data of the chunk.
func chunkPosition(index uint64, isLast bool) []byte {
	p := appendU64(nil, index)
	if isLast {
		return append(p, 1)
	}
	return append(p, 0)
}

// chunkNonce derives a chunk's nonce from its position and plaintext, so that different contents never share a nonce.
func chunkNonce(nonceKey, position, plain []byte) []byte {
	h := hmac.New(sha256.New, nonceKey)
	h.Write(position)
	h.Write(plain)
	return h.Sum(nil)[:chacha20poly1305.NonceSizeX]
}

// Encrypt returns a reader of the encrypted file. It reads content from the current
// position to the end, with at most two chunks in memory.
func (f *File) Encrypt(content io.Reader) io.Reader {
	return &fileReader{file: f, in: bufio.NewReaderSize(content, FileChunk), ciphertextHash: sha256.New(), unread: f.header}
}

// fileReader is the io.Reader that File.Encrypt returns.
type fileReader struct {
	file           *File
	in             *bufio.Reader
	ciphertextHash hash.Hash
	plaintext      [FileChunk]byte
	unread         []byte // encrypted bytes that nobody has read yet
	buf            []byte
	chunkIndex     uint64
	ended          bool
	err            error // first error from content; it is sticky, because another Read would sign an incomplete file
}

// Read returns the next bytes of the encrypted file. It encrypts another chunk whenever the previous one has been read.
func (r *fileReader) Read(p []byte) (int, error) {
	for len(r.unread) == 0 {
		if r.ended {
			return 0, io.EOF
		}
		if r.err == nil {
			r.err = r.encryptChunk()
		}
		if r.err != nil {
			return 0, r.err
		}
	}

	n := copy(p, r.unread)
	r.unread = r.unread[n:]
	return n, nil
}

// readChunk reads the file's next n bytes into r.plaintext. Only the last chunk can be shorter than FileChunk.
func (r *fileReader) readChunk() (n int, _ bool, err error) {
	// Don't use io.ReadFull. It reports a short last chunk as io.ErrUnexpectedEOF, which is also how a source says that
	// it was cut off.
	for n < FileChunk && err == nil {
		var read int
		read, err = r.in.Read(r.plaintext[n:])
		n += read
	}

	// Look ahead, because the last chunk is marked as such even if it is full.
	if err == nil {
		_, err = r.in.Peek(1)
	}
	isLast := err == io.EOF // an error that wraps io.EOF is a failure, as for io.Copy
	if err != nil && !isLast {
		return 0, false, err
	}
	return n, isLast, nil
}

// encryptChunk reads and encrypts the next chunk of the file, and puts the result in r.unread. After the last chunk, it
// also appends the file's signature.
func (r *fileReader) encryptChunk() error {
	n, isLast, err := r.readChunk()
	if err != nil {
		return err
	}

	// A chunk is stored as its nonce, followed by the ciphertext.
	position := chunkPosition(r.chunkIndex, isLast)
	r.buf = append(r.buf[:0], chunkNonce(r.file.nonceKey, position, r.plaintext[:n])...)
	r.buf = r.file.aead.Seal(r.buf, r.buf[:chacha20poly1305.NonceSizeX], r.plaintext[:n], position)
	r.ciphertextHash.Write(r.buf)

	r.chunkIndex++
	if isLast {
		r.ended = true
		signature, err := r.file.sign([sha256.Size]byte(r.ciphertextHash.Sum(nil)))
		if err != nil {
			return err
		}
		r.buf = append(r.buf, signature...)
	}
	r.unread = r.buf
	return nil
}

// sign returns the sender's signature over the file's associated data and ciphertextHash, the hash of its encrypted
// chunks. If the same content is encrypted again, it reuses the previous signature.
func (f *File) sign(ciphertextHash [sha256.Size]byte) ([]byte, error) {
	if f.signature == nil || f.signedHash != ciphertextHash {
		// Limiting the capacity makes append copy associatedData instead of writing into it.
		signature, err := f.signer.Sign(append(f.associatedData[:len(f.associatedData):len(f.associatedData)], ciphertextHash[:]...))
		if err != nil || len(signature) != ed25519.SignatureSize {
			return nil, bus.E(bus.Internal, "sign a file: %w", err)
		}
		f.signedHash = ciphertextHash
		f.signature = signature
	}
	return f.signature, nil
}

// OpenedFile describes a file that has been completely decrypted. All its fields are authenticated.
type OpenedFile struct {
	Epoch     uint64
	Sender    bus.UserKey
	CreatedAt time.Time // by the sender's clock
	Size      int64     // bytes of plaintext
	SHA256    Hash      // hash of the plaintext
}

// Opener is an io.Writer that decrypts an encrypted room file. Do not use its output before Finish has succeeded. Only
// Finish verifies that the file is complete and who wrote it. Until then, the data may have been forged by another member.
type Opener struct {
	w           io.Writer
	name        bus.BlobName
	lookupEpoch func(epoch uint64) (Epoch, error)

	buf            []byte // bytes that are not decrypted yet
	headerRead     bool   // the header has been read
	file           OpenedFile
	associatedData []byte
	aead           cipher.AEAD
	nonceKey       []byte
	chunkIndex     uint64
	ciphertextHash hash.Hash
	plaintextHash  hash.Hash
	plaintextBuf   []byte
}

// NewOpener returns an Opener that decrypts the named file into w. It calls epoch once, to get the member list and room
// key for the epoch number in the file's header.
func NewOpener(name bus.BlobName, w io.Writer, epoch func(uint64) (Epoch, error)) *Opener {
	return &Opener{w: w, name: name, lookupEpoch: epoch, ciphertextHash: sha256.New(), plaintextHash: sha256.New()}
}

// Write buffers encrypted bytes, and decrypts each complete chunk to the Opener's writer. It holds back the last chunk
// and the signature for Finish.
func (o *Opener) Write(p []byte) (int, error) {
	o.buf = append(o.buf, p...)
	if !o.headerRead {
		if len(o.buf) < fileHeaderSize {
			return len(p), nil
		}
		if err := o.readHeader(); err != nil {
			return 0, err
		}
	}

	consumed := 0
	for len(o.buf)-consumed > fileSealedChunk+ed25519.SignatureSize { // more bytes follow, so this is not the last chunk
		if err := o.decryptChunk(o.buf[consumed:consumed+fileSealedChunk], false /* isLast */); err != nil {
			return 0, err
		}
		consumed += fileSealedChunk
	}
	o.buf = append(o.buf[:0], o.buf[consumed:]...)
	return len(p), nil
}

// readHeader consumes the file's header from o.buf, checks that the sender could write to the room, and derives the
// keys for decrypting the chunks.
func (o *Opener) readHeader() error {
	header := bytes.Clone(o.buf[:fileHeaderSize])
	o.buf = append(o.buf[:0], o.buf[fileHeaderSize:]...)

	in := &wireReader{rest: header}
	version := in.u8()
	o.file.Epoch = in.u64()
	o.file.Sender = in.user()
	in.bytes(fileSaltSize) // skip the salt, which is used only as part of the whole header
	o.file.CreatedAt = in.time()
	if err := checkVersion("this file", header, fileVersion); err != nil {
		return err
	}
	if version != fileVersion || in.failed || bus.CheckUserKey(o.file.Sender) != nil {
		return bus.E(bus.Forbidden, "this is not an encrypted file")
	}

	// The header says which generation (epoch) of the room key encrypted the file.
	epoch, err := o.lookupEpoch(o.file.Epoch)
	if err != nil {
		return err
	}
	roster := epoch.Roster
	if roster.Epoch != o.file.Epoch {
		return bus.E(bus.Invalid, "the file belongs to epoch %d, not %d", o.file.Epoch, roster.Epoch)
	}
	if err := roster.checkWriter(o.file.Sender); err != nil {
		return err
	}

	o.associatedData = fileAssociatedData(roster, o.name, header)
	o.aead, o.nonceKey = fileKeys(epoch, o.associatedData)
	o.headerRead = true
	return nil
}

// decryptChunk authenticates and decrypts the next chunk of the file, and writes the plaintext to o.w. sealed is the
// nonce followed by the ciphertext. It also updates the hashes and the size that Finish needs.
func (o *Opener) decryptChunk(sealed []byte, isLast bool) error {
	position := chunkPosition(o.chunkIndex, isLast)
	nonce := sealed[:chacha20poly1305.NonceSizeX]
	plain, err := o.aead.Open(o.plaintextBuf[:0], nonce, sealed[chacha20poly1305.NonceSizeX:], position)

	// The nonce is derived from the plaintext, so recompute and compare it too.
	if err != nil || subtle.ConstantTimeCompare(nonce, chunkNonce(o.nonceKey, position, plain)) != 1 {
		return o.tamperedError("a chunk cannot be decrypted")
	}
	if len(plain) == 0 && o.chunkIndex > 0 { // only an empty file has an empty chunk
		return o.tamperedError("it has an empty chunk at its end")
	}

	o.ciphertextHash.Write(sealed)
	o.plaintextHash.Write(plain)
	o.file.Size += int64(len(plain))
	o.plaintextBuf = plain
	o.chunkIndex++

	if _, err := o.w.Write(plain); err != nil {
		return bus.E(bus.Invalid, "the decrypted file cannot be written: %w", err)
	}
	return nil
}

// tamperedError returns the error for a file that was altered, or moved to another name or room.
func (o *Opener) tamperedError(why string) error {
	return bus.E(bus.Unauthenticated, "file %s is not what %s stored under this name in this room: %s", o.name, o.file.Sender, why)
}

// Finish decrypts the last chunk of the file and verifies the signature. If it succeeds, the sender was allowed to
// write in this room and stored this complete file under this name.
func (o *Opener) Finish() (OpenedFile, error) {
	signatureStart := len(o.buf) - ed25519.SignatureSize
	if !o.headerRead || signatureStart < fileChunkOverhead {
		return OpenedFile{}, bus.E(bus.Forbidden, "this is not an encrypted file, or its end is missing")
	}
	if err := o.decryptChunk(o.buf[:signatureStart], true /* isLast */); err != nil {
		return OpenedFile{}, err
	}

	// The signature covers the associated data followed by the hash of all encrypted chunks. Limiting the slice's
	// capacity makes Sum append the hash to a copy, instead of writing into associatedData.
	signed := o.ciphertextHash.Sum(o.associatedData[:len(o.associatedData):len(o.associatedData)])
	if !ed25519.Verify(o.file.Sender[:], signed, o.buf[signatureStart:]) {
		return OpenedFile{}, o.tamperedError("its signature is wrong")
	}

	copy(o.file.SHA256[:], o.plaintextHash.Sum(nil))
	return o.file, nil
}
