package backup

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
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
	"unibus.internal/cli/unibusctl/internal/term"
)

// This file implements the format of docs/design/backup-format.md. A backup consists of a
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
	magic           = "unibus-backup 1\n"
	signatureDomain = "unibus/v1/backup\x00" // domain separator: no other signed data in unibus has this prefix
	trailerSize     = 1 + 86 + 1
	maxHeadBytes    = 4 << 10
	// maxLineBytes limits the length of a line. nats-server allows a max_payload of 64
	// MiB, and base64 makes a message longer.
	maxLineBytes = 96 << 20
	// maxSnapshotBytes limits the memory that a restore uses for control-plane records. It exceeds the combined MaxBytes of
	// all buckets, even if an operator has tripled them.
	maxSnapshotBytes int64 = 4 << 30
)

type Head struct {
	CreatedAt time.Time `json:"created_at"`
	Signer    string    `json:"signer"`
	// NamedIfIncomplete is set if the backup gets another name when it lacks something: see [Prune].
	NamedIfIncomplete bool `json:"named_if_incomplete,omitempty"`
}

// backupLine is one JSON line of a backup's decrypted payload.
type backupLine struct {
	Snapshot int        `json:"unibus_snapshot,omitempty"` // set in the first line; see snapshotInfo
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

	Header   nats.Header `json:"headers,omitempty"`   // headers of a room message
	FirstSeq uint64      `json:"first_seq,omitempty"` // first sequence of a room's stream; set in the line that ends the room's part
	LastSeq  uint64      `json:"last_seq,omitempty"`
}

// snapshotInfo is the time of a snapshot and the cluster's storage level. An older release refuses to restore a level
// that it does not know. The first level is stored as version 1.
type snapshotInfo struct {
	at    time.Time
	level stream.Level
}

func (i snapshotInfo) formatVersion() int {
	if i.level == stream.FirstLevel {
		return 1
	}
	return int(i.level)
}

// levelForVersion is the inverse of formatVersion. It returns 0 for an unknown version.
func levelForVersion(number int) stream.Level {
	for l := stream.FirstLevel; l <= stream.NewestLevel; l++ {
		if (snapshotInfo{level: l}).formatVersion() == number {
			return l
		}
	}
	return 0
}

// partSource supplies the records of one named part (section) of a backup. forEachRecord streams them, because room contents
// do not fit in memory.
type partSource struct {
	name, stream  string
	created       time.Time
	forEachRecord func(emit func(stream.Record) error) (stream.Extent, error) // the Extent is set only for messages of a room
}

func snapshotSources(s *rescue.Snapshot) []partSource {
	out := make([]partSource, len(s.Parts))
	for i, p := range s.Parts {
		out[i] = partSource{p.Name, p.Stream, p.Created, func(emit func(stream.Record) error) (stream.Extent, error) {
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

// writeLines writes a backup's payload to w as unencrypted JSON lines, and returns the number of records in each part.
func writeLines(w io.Writer, from snapshotInfo, sources []partSource) ([]PartCount, error) {
	e := json.NewEncoder(w)
	e.SetEscapeHTML(false)
	if err := e.Encode(backupLine{Snapshot: from.formatVersion(), Program: term.Program, At: &from.at}); err != nil {
		return nil, err
	}
	counts := []PartCount{}
	for _, s := range sources {
		created := s.created.UTC()
		if err := e.Encode(backupLine{Part: s.name, Stream: s.stream, At: &created}); err != nil {
			return nil, err
		}
		n := 0
		extent, err := s.forEachRecord(func(r stream.Record) error {
			n++
			stored := r.At.UTC()
			return e.Encode(backupLine{
				Key: r.Key, Revision: r.Revision, At: &stored, Data: r.Value,
				Deleted: r.Value == nil, Header: r.Header,
			})
		})
		if err == nil {
			err = e.Encode(backupLine{End: s.name, Count: &n, FirstSeq: extent.FirstSeq, LastSeq: extent.LastSeq})
		}
		if err != nil {
			return nil, err
		}
		counts = append(counts, PartCount{s.name, n})
	}
	total := len(sources)
	return counts, e.Encode(backupLine{End: "snapshot", Count: &total})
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

// writeBackup writes a complete backup.
func writeBackup(
	w io.Writer, from snapshotInfo, sources []partSource, recipients []age.Recipient, signer Signer,
) ([]PartCount, Head, error) {
	return Target{}.write(w, from, sources, recipients, signer)
}

func (to Target) write(
	w io.Writer, from snapshotInfo, sources []partSource, recipients []age.Recipient, signer Signer,
) (counts []PartCount, head Head, err error) {
	head.NamedIfIncomplete = to.NameIfIncomplete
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
		return nil, head, bus.E(bus.Invalid, "cannot encrypt the backup to the given age recipients: %w", err)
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
	sig, err := signer.Sign(hash.Sum([]byte(signatureDomain)))
	if err != nil {
		return nil, head, fmt.Errorf("cannot sign the backup: %w", err)
	}
	_, err = fmt.Fprintf(w, "\n%s\n", base64.RawURLEncoding.EncodeToString(sig))
	return counts, head, err
}

// saveToFile writes a backup to a temporary file, verifies it by reading it back, and then gives it its name. A full disk, a
// crash or a concurrent run therefore never leaves an incomplete backup or replaces an existing one.
func (to Target) saveToFile(
	from snapshotInfo, sources []partSource, recipients []age.Recipient, signer Signer,
) ([]PartCount, *File, error) {
	path := to.Path
	dir := filepath.Dir(to.Path)
	f, err := term.NewPendingFile(path, 0o600)
	if err != nil {
		return nil, nil, fmt.Errorf("cannot write backup file %s: %w", path, err)
	}
	defer f.Cleanup()
	w := &diskReserveWriter{Writer: f, diskSpace: func() (free, size uint64, err error) { return term.DiskSpace(dir) }}
	w.leavesTenthFree = to.LeavesTenthFree
	counts, head, err := to.write(w, from, sources, recipients, signer)
	if err == nil {
		err = f.Sync()
	}
	if err != nil {
		return nil, nil, fmt.Errorf("cannot write backup file %s: %w", path, err)
	}
	written, err := openSigned(f.Name(), head.Signer, func(int64) io.Writer { return io.Discard })
	if err != nil {
		return nil, nil, fmt.Errorf("the new backup in directory %s cannot be read back: %w", dir, err)
	}
	defer written.Close()
	return counts, written, commitFile(f.Name(), to.finalPath())
}

// writeToStdout writes a backup to to.Stdout. The returned File only describes the backup and cannot be read.
func (to Target) writeToStdout(
	from snapshotInfo, sources []partSource, recipients []age.Recipient, signer Signer,
) ([]PartCount, *File, error) {
	sum := sha256.New()
	size := int64(0)
	counts, head, err := writeBackup(writerFunc(func(p []byte) (int, error) {
		n, err := to.Stdout.Write(p)
		size += int64(n)
		sum.Write(p[:n])
		return n, err
	}), from, sources, recipients, signer)
	if err != nil {
		return nil, nil, fmt.Errorf("the backup on stdout is incomplete: %w", err)
	}
	return counts, &File{Head: head, Size: size, Digest: hex.EncodeToString(sum.Sum(nil))}, nil
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

// diskReserveWriter is a writer that fails before the disk fills up. A full disk would make a nats-server that shares it
// disable JetStream, and on all nodes at once, since they back up in the same night. A small backup may use more of the
// reserved space, because it may be needed just when the disk is full.
type diskReserveWriter struct {
	io.Writer
	diskSpace func() (free, size uint64, err error)
	written   int

	leavesTenthFree bool // even beyond maxReserveBytes
}

// A backup leaves a tenth of the disk free, but at most these many bytes.
const (
	maxReserveBytes         = 1 << 30
	smallBackupReserveBytes = 64 << 20 // for the first smallBackupBytes
	smallBackupBytes        = 16 << 20
)

func (w *diskReserveWriter) Write(p []byte) (int, error) {
	free, size, err := w.diskSpace()
	if err != nil {
		return 0, err
	}
	reserve := min(size/10, maxReserveBytes)
	if w.leavesTenthFree {
		reserve = size / 10
	}
	if w.written < smallBackupBytes {
		reserve = min(reserve, smallBackupReserveBytes)
	}
	if free < uint64(len(p))+reserve {
		return 0, bus.E(bus.Conflict, "too little disk space: only %d MiB are free, so the backup was stopped to leave room for nats-server", free>>20).
			WithHint("add disk space, or remove old backups except the newest complete one, and lower BACKUP_KEEP or --keep")
	}
	n, err := w.Writer.Write(p)
	w.written += n
	return n, err
}

// commitFile hard-links the finished file to path and syncs the directory. It returns a bus.Conflict error if path exists.
func commitFile(finished, path string) error {
	switch err := os.Link(finished, path); {
	case errors.Is(err, fs.ErrExist):
		return bus.E(bus.Conflict, "output file %s exists already, and was not overwritten", path).WithHint("choose another name")
	case err != nil:
		return fmt.Errorf("cannot write file %s: %w", path, err)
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
// so each later read compares every block with its tag from the check.
type File struct {
	Head
	Size   int64
	Digest string // SHA-256 of the file, hex

	f                        *os.File
	payloadStart, payloadEnd int64 // offsets of the age-encrypted payload
	blocks                   *checkedBlocks
}

func (f *File) Close() { _ = f.f.Close() }

// Open opens the backup at path and verifies its signature over the whole file. It returns a bus.Invalid error unless the file
// was signed by signer, a public nkey.
func Open(ctx context.Context, path, signer string) (*File, error) {
	f, err := openSigned(path, signer, func(size int64) io.Writer { return countChecked(ctx, "signature", size) })
	if err != nil {
		return nil, cmp.Or(ctx.Err(), err)
	}
	return f, nil
}

// openSigned also writes what it reads to the writer that progress returns.
func openSigned(path, signer string, progress func(size int64) io.Writer) (*File, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("cannot open the backup: %w", err)
	}
	opened := &File{f: f}
	if err := opened.verify(signer, progress); err != nil {
		opened.Close()
		return nil, err
	}
	return opened, nil
}

func (f *File) verify(signer string, progress func(size int64) io.Writer) error {
	refuse := func(why string) error {
		return bus.E(bus.Invalid, "backup file %s was refused: %s",
			f.f.Name(), why).WithHint("use another backup; nothing was restored from this one")
	}
	info, err := f.f.Stat()
	if err != nil {
		return err
	}
	f.Size = info.Size()
	f.payloadEnd = f.Size - trailerSize
	if !info.Mode().IsRegular() || f.payloadEnd < int64(len(magic)) {
		return refuse("it is incomplete, or not a backup")
	}
	head := bufio.NewReaderSize(io.NewSectionReader(f.f, 0, f.payloadEnd), maxHeadBytes)
	first, err := head.ReadSlice('\n')
	if err != nil || string(first) != magic {
		return refuse("it is not a backup of this version")
	}
	line, err := head.ReadSlice('\n')
	if err != nil || json.Unmarshal(line, &f.Head) != nil {
		return refuse("its header cannot be read")
	}
	f.payloadStart = int64(len(magic) + len(line))
	tail := make([]byte, trailerSize)
	if _, err := f.f.ReadAt(tail, f.payloadEnd); err != nil {
		return fmt.Errorf("cannot read the backup: %w", err)
	}
	sig, err := base64.RawURLEncoding.Strict().DecodeString(string(tail[1 : trailerSize-1]))
	if err != nil || tail[0] != '\n' || tail[trailerSize-1] != '\n' {
		return refuse("it is incomplete: there is no signature at its end")
	}
	if f.Signer != signer {
		return refuse("it is signed by " + term.Quote(f.Signer) + ", not by " + signer)
	}
	hash := sha256.New()
	if f.blocks, err = readBlocks(f.f, f.payloadEnd, io.MultiWriter(hash, progress(f.Size))); err != nil {
		return fmt.Errorf("cannot read the backup: %w", err)
	}
	signed := hash.Sum([]byte(signatureDomain))
	hash.Write(tail)
	f.Digest = hex.EncodeToString(hash.Sum(nil))
	key, err := nkeys.FromPublicKey(signer)
	if err != nil || !nkeys.IsValidPublicUserKey(signer) {
		return bus.E(bus.Invalid, "invalid signer %s: expected a public key (U...)", term.Quote(signer))
	}
	if key.Verify(signed, sig) != nil {
		return refuse("its signature is wrong: the file was changed, or is incomplete")
	}
	return nil
}

// decrypt returns the backup's decrypted payload.
func (f *File) decrypt(identities []age.Identity) (*io.SectionReader, error) {
	size := f.payloadEnd - f.payloadStart
	r, plainSize, err := age.DecryptReaderAt(io.NewSectionReader(f.blocks, f.payloadStart, size), size, identities...)
	var none *age.NoIdentityMatchError
	switch {
	case errors.As(err, &none):
		return nil, bus.E(bus.Invalid, "cannot decrypt the backup: file %s is not encrypted to this key",
			f.f.Name()).WithHint("pass one of the keys that the backup was encrypted to with --age-identity FILE")
	case err != nil:
		return nil, bus.E(bus.Invalid, "backup file %s cannot be decrypted: %w", f.f.Name(), err)
	}
	return io.NewSectionReader(r, 0, plainSize), nil
}

// decodedBackup holds the records of a backup, and a description of the contents of
// rooms.
type decodedBackup struct {
	snap   *rescue.Snapshot
	counts []PartCount
	rooms  []*RoomContents

	accounts []*AccountContents
	cursors  savedCursors
	applied  map[string][]byte

	payload  *io.SectionReader
	roomsEnd int64 // the offset in payload after the last part of a room
}

// decode decrypts the backup and loads its control-plane records into memory. It validates room contents without keeping them.
// For unknown parts, written by another version of unibus, it only counts the records.
func (f *File) decode(ctx context.Context, identities []age.Identity) (*decodedBackup, error) {
	r, err := f.decrypt(identities)
	if err != nil {
		return nil, err
	}
	in, err := readLines(io.TeeReader(r, countChecked(ctx, "contents", r.Size())))
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if err != nil {
		return nil, bus.E(bus.Invalid, "backup file %s is refused: %w", f.f.Name(), err)
	}
	in.payload = r
	return in, nil
}

// readLines parses a payload written by writeLines. It returns an error if the snapshot's final line is missing.
func readLines(r io.Reader) (*decodedBackup, error) {
	known := map[string]bool{
		rescue.PartUsers: true, rescue.PartRooms: true, rescue.PartMembers: true, rescue.PartHandles: true, rescue.PartRoomKeys: true, rescue.PartAudit: true,
	}
	in := &decodedBackup{snap: &rescue.Snapshot{}}
	size := int64(0)
	contents := roomValidator{byRoom: map[bus.RoomID]*RoomContents{}}
	var accounts accountValidator
	var line span
	from, counts, err := scanLines(r, lineHandler{
		position: &line,
		onPartBegin: func(p rescue.Part) error {
			if IsAccountPart(p.Name) {
				return accounts.beginPart(p.Name)
			}
			if p.Name == appliedPart {
				in.applied = map[string][]byte{}
			}
			if known[p.Name] {
				p.Records = []stream.Record{}
				in.snap.Parts = append(in.snap.Parts, p)
				return nil
			}
			return contents.beginPart(p.Name)
		},
		onRecord: func(part string, r stream.Record) error {
			if IsAccountPart(part) {
				return accounts.addRecord(r, line)
			}
			if !known[part] && !isCursorPart(part) && part != appliedPart {
				return contents.addRecord(r)
			}
			size += int64(len(r.Key) + len(r.Value))
			if size > maxSnapshotBytes {
				return fmt.Errorf("the backup is too large to read: its records exceed %d MiB", maxSnapshotBytes>>20)
			}
			if part == appliedPart {
				in.applied[r.Key] = bytes.Clone(r.Value)
				return nil
			}
			if isCursorPart(part) {
				return in.cursors.add(part, r)
			}
			p := &in.snap.Parts[len(in.snap.Parts)-1]
			p.Records = append(p.Records, r)
			return nil
		},
		onPartEnd: func(part string, e stream.Extent) error {
			if known[part] {
				return nil
			}
			if IsRoomPart(part) {
				in.roomsEnd = line.end
			}
			return contents.endPart(e)
		},
	})
	in.snap.At = from.at
	in.snap.Level = from.level
	in.counts = counts
	in.rooms = contents.rooms()
	in.accounts = accounts.accounts
	return in, err
}
