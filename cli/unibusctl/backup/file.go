package backup

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"filippo.io/age"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/bus/rescue"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/term"
)

// This file implements the format of docs/reference/backup.md. A backup consists of a
// header in plaintext, an age file, and a signature over both:
//
//	unibus-backup 1\n
//	{"created_at":"...","signer":"U..."}\n
//	age-encryption.org/v1 ... (binary)
//	\n<86 characters of unpadded base64url>\n
//
// The signature covers the encrypted bytes. So a person who stores backups can
// check them without being able to read them, and nobody decrypts an unchecked
// file. The encrypted text has one line of JSON for each record, in named parts.

const (
	magic     = "unibus-backup 1\n"
	domain    = "unibus/v1/backup\x00" // no other signed text of unibus begins like this
	tailSize  = 1 + 86 + 1
	blockSize = 1 << 20
	// mostLine limits the length of a line. nats-server allows a max_payload of 64
	// MiB, and base64 makes a message longer.
	mostLine = 96 << 20
	// mostSnapshot limits the memory that a restore needs for records. The
	// MaxBytes of all buckets together are less, also if an operator has trebled them.
	mostSnapshot int64 = 4 << 30
)

type Head struct {
	CreatedAt time.Time `json:"created_at"`
	Signer    string    `json:"signer"`
}

// line is one line of the encrypted text.
type line struct {
	Snapshot int        `json:"unibus_snapshot,omitempty"` // first line: see origin
	Program  string     `json:"program,omitempty"`
	Part     string     `json:"part,omitempty"` // begins a part
	Stream   string     `json:"stream,omitempty"`
	Key      string     `json:"key,omitempty"` // a record
	Revision uint64     `json:"rev,omitempty"`
	Data     []byte     `json:"data,omitempty"`
	Deleted  bool       `json:"deleted,omitempty"`
	At       *time.Time `json:"at,omitempty"`  // time of the snapshot, of the stream's creation, or of the record
	End      string     `json:"end,omitempty"` // ends a part, or the snapshot
	Count    *int       `json:"count,omitempty"`

	Header   nats.Header `json:"headers,omitempty"`   // of a message
	FirstSeq uint64      `json:"first_seq,omitempty"` // of a room's stream, in the line that ends its part
	LastSeq  uint64      `json:"last_seq,omitempty"`
}

// origin says when a snapshot was taken, and at which level of the cluster. A restore by
// an older release refuses a level that it does not know. It knows the first one as 1.
type origin struct {
	at    time.Time
	level stream.Level
}

func (o origin) number() int {
	if o.level == stream.FirstLevel {
		return 1
	}
	return int(o.level)
}

// levelOf is the reverse of number; 0: unknown.
func levelOf(number int) stream.Level {
	for l := stream.FirstLevel; l <= stream.NewestLevel; l++ {
		if (origin{level: l}).number() == number {
			return l
		}
	}
	return 0
}

// source is one part of a backup. each streams its records, because the contents
// of rooms do not fit into memory.
type source struct {
	name, stream string
	created      time.Time
	each         func(emit func(stream.Record) error) (stream.Extent, error) // the Extent is set only for messages of a room
}

func sourcesOf(s *rescue.Snapshot) []source {
	out := make([]source, len(s.Parts))
	for i, p := range s.Parts {
		out[i] = source{p.Name, p.Stream, p.Created, func(emit func(stream.Record) error) (stream.Extent, error) {
			for _, r := range p.Records {
				if err := emit(r); err != nil {
					return stream.Extent{}, err
				}
			}
			return stream.Extent{}, nil
		}}
	}
	return out
}

// writeLines writes the plaintext of the encrypted text, and counts the records
// of each part.
func writeLines(w io.Writer, from origin, sources []source) ([]PartCount, error) {
	e := json.NewEncoder(w)
	e.SetEscapeHTML(false)
	if err := e.Encode(line{Snapshot: from.number(), Program: term.Program, At: &from.at}); err != nil {
		return nil, err
	}
	counts := []PartCount{}
	for _, s := range sources {
		created := s.created.UTC()
		if err := e.Encode(line{Part: s.name, Stream: s.stream, At: &created}); err != nil {
			return nil, err
		}
		n := 0
		extent, err := s.each(func(r stream.Record) error {
			n++
			stored := r.At.UTC()
			return e.Encode(line{Key: r.Key, Revision: r.Revision, At: &stored, Data: r.Value, Deleted: r.Value == nil, Header: r.Header})
		})
		if err == nil {
			err = e.Encode(line{End: s.name, Count: &n, FirstSeq: extent.FirstSeq, LastSeq: extent.LastSeq})
		}
		if err != nil {
			return nil, err
		}
		counts = append(counts, PartCount{s.name, n})
	}
	total := len(sources)
	return counts, e.Encode(line{End: "snapshot", Count: &total})
}

type PartCount struct {
	Part    string `json:"part"`
	Records int    `json:"records"`
}

// Signer signs a backup. An implementation may read the key from its file for
// each signature.
type Signer interface {
	PublicKey() (string, error)
	Sign([]byte) ([]byte, error)
}

// write writes a complete backup.
func write(w io.Writer, from origin, sources []source, recipients []age.Recipient, signer Signer) (counts []PartCount, head Head, err error) {
	head.CreatedAt = from.at
	if head.Signer, err = signer.PublicKey(); err != nil {
		return nil, head, err
	}
	hash := sha256.New()
	out := bufio.NewWriterSize(io.MultiWriter(w, hash), 64<<10)
	first, err := json.Marshal(head)
	if err == nil {
		_, err = out.WriteString(magic + string(first) + "\n")
	}
	if err != nil {
		return nil, head, err
	}
	sealed, err := age.Encrypt(out, recipients...)
	if err != nil {
		return nil, head, bus.E(bus.Invalid, "these recipients cannot be used: %w", err)
	}
	if counts, err = writeLines(sealed, from, sources); err == nil {
		err = sealed.Close()
	}
	if err == nil {
		err = out.Flush()
	}
	if err != nil {
		return nil, head, err
	}
	sig, err := signer.Sign(hash.Sum([]byte(domain)))
	if err != nil {
		return nil, head, fmt.Errorf("sign the backup: %w", err)
	}
	_, err = fmt.Fprintf(w, "\n%s\n", base64.RawURLEncoding.EncodeToString(sig))
	return counts, head, err
}

// save writes a backup to a temporary file, reads it back, and then gives it its
// name. So a full disk, a crash or a second run leaves no incomplete backup and
// replaces no existing one.
func (to Target) save(from origin, sources []source, recipients []age.Recipient, signer Signer) ([]PartCount, *File, error) {
	path, dir := to.Path, filepath.Dir(to.Path)
	f, err := term.NewPendingFile(path, 0o600)
	if err != nil {
		return nil, nil, fmt.Errorf("write %s: %w", path, err)
	}
	defer f.Cleanup()
	w := &sparing{Writer: f, space: func() (free, size uint64, err error) { return term.Space(dir) }}
	counts, head, err := write(w, from, sources, recipients, signer)
	if err == nil {
		err = f.Sync()
	}
	if err != nil {
		return nil, nil, fmt.Errorf("write %s: %w", path, err)
	}
	written, err := Open(f.Name(), head.Signer)
	if err != nil {
		return nil, nil, fmt.Errorf("the new backup in %s cannot be read back: %w", dir, err)
	}
	defer written.Close()
	return counts, written, nameFile(f.Name(), path)
}

// stream writes a backup to stdout. The result has no contents to read.
func (to Target) stream(from origin, sources []source, recipients []age.Recipient, signer Signer) ([]PartCount, *File, error) {
	sum, size := sha256.New(), int64(0)
	counts, head, err := write(writerFunc(func(p []byte) (int, error) {
		n, err := to.Stdout.Write(p)
		size += int64(n)
		sum.Write(p[:n])
		return n, err
	}), from, sources, recipients, signer)
	if err != nil {
		return nil, nil, fmt.Errorf("write the backup to stdout, where it is not whole: %w", err)
	}
	return counts, &File{Head: head, Size: size, Digest: hex.EncodeToString(sum.Sum(nil))}, nil
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

// sparing stops before the disk is full. A nats-server with its store on the same disk
// would disable JetStream, and every node makes its backup in the same night. A small
// backup may use more of the space, because a full disk is when it may be needed.
type sparing struct {
	io.Writer
	space   func() (free, size uint64, err error)
	written int
}

func (s *sparing) Write(p []byte) (int, error) {
	free, size, err := s.space()
	if err != nil {
		return 0, err
	}
	reserve := min(size/10, 1<<30)
	if s.written < 16<<20 {
		reserve = min(reserve, 64<<20)
	}
	if free < uint64(len(p))+reserve {
		return 0, bus.E(bus.Conflict, "only %d MiB are free, and nats-server may need them", free>>20).
			WithHint("remove old backups, and then use a smaller --keep, or --without-messages --without-files")
	}
	n, err := s.Writer.Write(p)
	s.written += n
	return n, err
}

// nameFile gives a finished file its name. It returns Conflict if that name is
// taken.
func nameFile(finished, path string) error {
	switch err := os.Link(finished, path); {
	case errors.Is(err, fs.ErrExist):
		return bus.E(bus.Conflict, "%s exists already, and is not overwritten", path).WithHint("choose another name")
	case err != nil:
		return fmt.Errorf("write %s: %w", path, err)
	}
	return syncDir(filepath.Dir(path))
}

// syncDir syncs a directory, so that a new name in it survives a power failure.
func syncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// File is a backup with a valid signature. The file may change after the check,
// so each later read compares every block with its hash from the check.
type File struct {
	Head
	Size   int64
	Digest string // SHA-256 of the file, hex

	f          *os.File
	begin, end int64 // of the age file
	blocks     [][sha256.Size]byte
}

func (b *File) Close() { _ = b.f.Close() }

// Open reads the whole file. It returns Invalid unless signer, a public nkey, has
// signed every byte.
func Open(path, signer string) (*File, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("open the backup: %w", err)
	}
	b := &File{f: f}
	if err := b.verify(signer); err != nil {
		b.Close()
		return nil, err
	}
	return b, nil
}

func (b *File) verify(signer string) error {
	refuse := func(why string) error {
		return bus.E(bus.Invalid, "%s is refused: %s", b.f.Name(), why).WithHint("use another backup; nothing was taken from this one")
	}
	info, err := b.f.Stat()
	if err != nil {
		return err
	}
	b.Size = info.Size()
	if b.end = b.Size - tailSize; !info.Mode().IsRegular() || b.end < int64(len(magic)) {
		return refuse("it is incomplete, or not a backup")
	}
	head := bufio.NewReaderSize(io.NewSectionReader(b.f, 0, b.end), 4<<10)
	first, err := head.ReadSlice('\n')
	if err != nil || string(first) != magic {
		return refuse("it is not a backup of this version")
	}
	line, err := head.ReadSlice('\n')
	if err != nil || json.Unmarshal(line, &b.Head) != nil {
		return refuse("its header cannot be read")
	}
	b.begin = int64(len(magic) + len(line))
	tail := make([]byte, tailSize)
	if _, err := b.f.ReadAt(tail, b.end); err != nil {
		return fmt.Errorf("read the backup: %w", err)
	}
	sig, err := base64.RawURLEncoding.Strict().DecodeString(string(tail[1 : tailSize-1]))
	if err != nil || tail[0] != '\n' || tail[tailSize-1] != '\n' {
		return refuse("it is incomplete: there is no signature at its end")
	}
	if b.Signer != signer {
		return refuse("it is signed by " + term.Quote(b.Signer) + ", not by " + signer)
	}
	whole, signed := sha256.New(), sha256.New()
	block := make([]byte, blockSize)
	for at := int64(0); at < b.end; at += blockSize {
		part := block[:min(blockSize, b.end-at)]
		if _, err := b.f.ReadAt(part, at); err != nil {
			return fmt.Errorf("read the backup: %w", err)
		}
		signed.Write(part)
		whole.Write(part)
		b.blocks = append(b.blocks, sha256.Sum256(part))
	}
	whole.Write(tail)
	b.Digest = hex.EncodeToString(whole.Sum(nil))
	key, err := nkeys.FromPublicKey(signer)
	if err != nil || !nkeys.IsValidPublicUserKey(signer) {
		return bus.E(bus.Invalid, "%s is not a public key of a signer (U...)", term.Quote(signer))
	}
	if key.Verify(signed.Sum([]byte(domain)), sig) != nil {
		return refuse("its signature is wrong: the file was changed, or is incomplete")
	}
	return nil
}

// ReadAt implements io.ReaderAt for the signed bytes. It fails if a block has
// changed since the signature was checked.
func (b *File) ReadAt(p []byte, off int64) (n int, err error) {
	block := make([]byte, blockSize)
	for n < len(p) && off < b.end {
		i := off / blockSize
		part := block[:min(blockSize, b.end-i*blockSize)]
		if _, err := b.f.ReadAt(part, i*blockSize); err != nil {
			return n, err
		}
		if sha256.Sum256(part) != b.blocks[i] {
			return n, bus.E(bus.Invalid, "%s was changed while it was read", b.f.Name())
		}
		c := copy(p[n:], part[off-i*blockSize:])
		n, off = n+c, off+int64(c)
	}
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

// lines returns the decrypted text.
func (b *File) lines(identities []age.Identity) (io.Reader, error) {
	held := bufio.NewReaderSize(io.NewSectionReader(b, b.begin, b.end-b.begin), blockSize)
	r, err := age.Decrypt(held, identities...)
	var none *age.NoIdentityMatchError
	switch {
	case errors.As(err, &none):
		return nil, bus.E(bus.Invalid, "%s is not encrypted to this key", b.f.Name()).WithHint("--age-identity FILE of one of its recipients")
	case err != nil:
		return nil, bus.E(bus.Invalid, "%s cannot be decrypted: %w", b.f.Name(), err)
	}
	return r, nil
}

// inside holds the records of a backup, and a description of the contents of
// rooms.
type inside struct {
	snap   *rescue.Snapshot
	counts []PartCount
	rooms  []*RoomContents
}

// open decrypts the backup. It keeps the records in memory. It checks the
// contents of rooms and does not keep them. It counts the records of unknown
// parts, which another version of unibus has written.
func (b *File) open(identities []age.Identity) (*inside, error) {
	r, err := b.lines(identities)
	if err != nil {
		return nil, err
	}
	in, err := readLines(r)
	if err != nil {
		return nil, bus.E(bus.Invalid, "%s is refused: %w", b.f.Name(), err)
	}
	return in, nil
}

// readLines is the reverse of writeLines. It returns an error if the last line of
// the snapshot is missing.
func readLines(r io.Reader) (*inside, error) {
	known := map[string]bool{
		rescue.PartUsers: true, rescue.PartRooms: true, rescue.PartMembers: true, rescue.PartHandles: true, rescue.PartRoomKeys: true, rescue.PartAudit: true,
	}
	in, size := &inside{snap: &rescue.Snapshot{}}, int64(0)
	contents := roomCheck{byRoom: map[bus.RoomID]*RoomContents{}}
	from, counts, err := scanLines(r, lineHandler{
		begin: func(p rescue.Part) error {
			if known[p.Name] {
				p.Records = []stream.Record{}
				in.snap.Parts = append(in.snap.Parts, p)
				return nil
			}
			return contents.begin(p.Name)
		},
		each: func(part string, r stream.Record) error {
			if !known[part] {
				return contents.each(r)
			}
			if size += int64(len(r.Key) + len(r.Value)); size > mostSnapshot {
				return fmt.Errorf("its records are more than %d MiB", mostSnapshot>>20)
			}
			p := &in.snap.Parts[len(in.snap.Parts)-1]
			p.Records = append(p.Records, r)
			return nil
		},
		end: func(part string, e stream.Extent) error {
			if known[part] {
				return nil
			}
			return contents.end(e)
		},
	})
	in.snap.At, in.snap.Level, in.counts, in.rooms = from.at, from.level, counts, contents.rooms()
	return in, err
}

// scanLines calls the functions of a lineHandler for each part and record. begin
// and end may be nil.
type lineHandler struct {
	begin func(rescue.Part) error
	each  func(part string, r stream.Record) error
	end   func(part string, e stream.Extent) error // e.Messages is the number of records in the part
}

// scanLines passes each part and record to h as it reads them. They are complete
// only if scanLines returns no error.
func scanLines(r io.Reader, h lineHandler) (from origin, counts []PartCount, err error) {
	in := bufio.NewScanner(r)
	in.Buffer(make([]byte, 64<<10), mostLine)
	counts = []PartCount{}
	open, count, ended := "", 0, false
	for n := 1; in.Scan(); n++ {
		if in.Err() != nil { // the read failed, and this line may be incomplete
			break
		}
		var l line
		d := json.NewDecoder(bytes.NewReader(in.Bytes()))
		if err := d.Decode(&l); err != nil || d.More() {
			return from, nil, fmt.Errorf("line %d cannot be read", n)
		}
		at := time.Time{}
		if l.At != nil {
			at = *l.At
		}
		switch {
		case ended:
			return from, nil, fmt.Errorf("line %d comes after the end", n)
		case n == 1 && levelOf(l.Snapshot) != 0:
			from = origin{at, levelOf(l.Snapshot)}
		case n == 1:
			return from, nil, fmt.Errorf("it has level %d, and this release knows %d to %d: use a newer unibusctl", l.Snapshot, stream.FirstLevel, stream.NewestLevel)
		case l.Part != "" && open == "":
			open, count = l.Part, 0
			if h.begin != nil {
				err = h.begin(rescue.Part{Name: l.Part, Stream: l.Stream, Created: at})
			}
		case l.Key != "" && open != "":
			count++
			switch {
			case l.Deleted:
				l.Data = nil
			case l.Data == nil:
				l.Data = []byte{}
			}
			err = h.each(open, stream.Record{Key: l.Key, Revision: l.Revision, At: at, Value: l.Data, Header: l.Header})
		case l.End != "" && l.Count != nil && open != "" && l.End == open && *l.Count == count:
			counts = append(counts, PartCount{open, count})
			if h.end != nil {
				err = h.end(open, stream.Extent{Messages: uint64(count), FirstSeq: l.FirstSeq, LastSeq: l.LastSeq})
			}
			open = ""
		case l.End == "snapshot" && l.Count != nil && open == "" && *l.Count == len(counts):
			ended = true
		default:
			return from, nil, fmt.Errorf("line %d does not belong there", n)
		}
		if err != nil {
			return from, nil, err
		}
	}
	switch {
	case in.Err() != nil:
		return from, nil, in.Err()
	case !ended:
		return from, nil, errors.New("it is incomplete")
	}
	return from, counts, nil
}
