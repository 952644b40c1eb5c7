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
	"os"
	"path/filepath"
	"time"

	"filippo.io/age"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/internal/atomicfile"
	"unibus.internal/internal/control/rescue"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/wording"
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
	trailerSize     = 1 + 86 + 1             // the base64 signature, between two newlines
	maxHeadBytes    = 4 << 10
	// maxLineBytes limits the length of a line. nats-server allows a max_payload of 64
	// MiB, and base64 makes a message longer.
	maxLineBytes = 96 << 20
	// maxSnapshotBytes limits the memory that a restore uses for control-plane records. It exceeds the combined MaxBytes of
	// all buckets, even if an operator has tripled them.
	maxSnapshotBytes int64 = 4 << 30
)

// Head is the plaintext header of a backup.
type Head struct {
	CreatedAt time.Time `json:"created_at"`
	Signer    string    `json:"signer"`
	// Scope is nil in state backups, and in backups of rc.8 and earlier.
	Scope *Scope `json:"scope,omitempty"`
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

	Skipped bus.Sequences `json:"skipped,omitempty"` // see stream.Skipped; set in the same line
}

// snapshotInfo is the time of a snapshot and the cluster's storage format level. An older release rejects a level that
// it doesn't know.
type snapshotInfo struct {
	at    time.Time
	level stream.Level
}

// formatVersion returns the number by which a backup records its level. The first level is stored as version 1.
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

// snapshotSources returns a backup part for each part of the snapshot s, such as its users or rooms.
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
func writeLines(w io.Writer, info snapshotInfo, sources []partSource) ([]PartCount, error) {
	encoder := json.NewEncoder(w)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(backupLine{Snapshot: info.formatVersion(), Program: dialog.Program, At: &info.at}); err != nil {
		return nil, err
	}

	counts := []PartCount{}
	for _, source := range sources {
		records, err := writePart(encoder, source)
		if err != nil {
			return nil, err
		}
		counts = append(counts, PartCount{source.name, records})
	}

	// The last line has the number of parts.
	parts := len(sources)
	return counts, encoder.Encode(backupLine{End: "snapshot", Count: &parts})
}

// writePart writes one part: a line that begins it, a line for each record, and a line that ends it.
func writePart(encoder *json.Encoder, source partSource) (records int, err error) {
	created := source.created.UTC()
	if err := encoder.Encode(backupLine{Part: source.name, Stream: source.stream, At: &created}); err != nil {
		return 0, err
	}

	extent, err := source.forEachRecord(func(r stream.Record) error {
		records++
		storedAt := r.At.UTC()
		return encoder.Encode(backupLine{
			Key: r.Key, Revision: r.Revision, At: &storedAt, Data: r.Value,
			Deleted: r.Value == nil, Header: r.Header,
		})
	})
	if err != nil {
		return 0, err
	}

	return records, encoder.Encode(backupLine{
		End: source.name, Count: &records, FirstSeq: extent.FirstSeq, LastSeq: extent.LastSeq, Skipped: extent.Skipped,
	})
}

// PartCount is the number of records in one part of a backup.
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

// write writes a complete backup to w: the plaintext header, the parts from sources encrypted to recipients, and a
// signature over both. It returns the number of records in each part, and the header.
func (to Target) write(
	w io.Writer, info snapshotInfo, sources []partSource, recipients []age.Recipient, signer Signer,
) (counts []PartCount, head Head, err error) {
	head.Scope = to.scope
	head.CreatedAt = info.at
	if head.Signer, err = signer.PublicKey(); err != nil {
		return nil, head, err
	}

	// Hash everything that precedes the signature.
	hash := sha256.New()
	out := bufio.NewWriterSize(io.MultiWriter(w, hash), 64<<10)
	headJSON, err := json.Marshal(head)
	if err != nil {
		return nil, head, err
	}
	if _, err := out.WriteString(magic + string(headJSON) + "\n"); err != nil {
		return nil, head, err
	}

	encrypted, err := age.Encrypt(out, recipients...)
	if err != nil {
		return nil, head, bus.E(bus.Invalid, "cannot encrypt the backup to the given age recipients: %w", err)
	}
	counts, err = writeLines(encrypted, info, sources)
	if err != nil {
		return nil, head, err
	}
	if err := encrypted.Close(); err != nil {
		return nil, head, err
	}
	if err := out.Flush(); err != nil {
		return nil, head, err
	}

	// Sign the domain separator followed by the hash.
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
	info snapshotInfo, sources []partSource, recipients []age.Recipient, signer Signer,
) ([]PartCount, *File, error) {
	dir := filepath.Dir(to.Path)
	writeError := func(err error) error { return fmt.Errorf("cannot write backup file %s: %w", to.Path, err) }
	f, err := localfile.NewPendingFile(to.Path, 0o600)
	if err != nil {
		return nil, nil, writeError(err)
	}
	defer f.Cleanup()

	w := &diskReserveWriter{Writer: f, diskSpace: func() (free, size uint64, err error) { return localfile.DiskSpace(dir) }}
	w.leavesTenthFree = to.LeavesTenthFree
	counts, head, err := to.write(w, info, sources, recipients, signer)
	if err != nil {
		return nil, nil, writeError(err)
	}
	if err := f.Sync(); err != nil {
		return nil, nil, writeError(err)
	}

	// Read the file back and check its signature.
	written, err := openSigned(f.Name(), head.Signer, func(int64) io.Writer { return io.Discard })
	if err != nil {
		return nil, nil, fmt.Errorf("the new backup in directory %s cannot be read back: %w", dir, err)
	}
	defer written.Close()
	if err := commitFile(f, to.finalPath()); err != nil {
		return nil, nil, err
	}

	if to.NameIfIncomplete {
		_ = saveGaps(to.finalPath(), to.accounts, signer) // without the record, Prune merely keeps the backup for longer
	}
	return counts, written, nil
}

// writeToStdout writes a backup to to.Stdout. The returned File only describes the backup and cannot be read.
func (to Target) writeToStdout(
	info snapshotInfo, sources []partSource, recipients []age.Recipient, signer Signer,
) ([]PartCount, *File, error) {
	sum := sha256.New()
	size := int64(0)

	counts, head, err := to.write(writerFunc(func(p []byte) (int, error) {
		n, err := to.Stdout.Write(p)
		size += int64(n)
		sum.Write(p[:n])
		return n, err
	}), info, sources, recipients, signer)
	if err != nil {
		return nil, nil, fmt.Errorf("the backup on stdout is incomplete: %w", err)
	}

	return counts, &File{Head: head, Size: size, Digest: hex.EncodeToString(sum.Sum(nil))}, nil
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

// diskReserveWriter is a writer that fails before the disk fills up. A full disk would make a nats-server that shares
// it disable JetStream, and on all nodes at once, since they back up on the same night. A small backup may use more of
// the reserved space, because it may be needed just when the disk is full.
type diskReserveWriter struct {
	io.Writer
	diskSpace func() (free, size uint64, err error)
	written   int

	leavesTenthFree bool // even beyond maxReserveBytes
}

// A backup leaves a tenth of the disk free, but no more than these amounts.
const (
	maxReserveBytes         = 1 << 30
	smallBackupReserveBytes = 64 << 20 // for the first smallBackupBytes
	smallBackupBytes        = 16 << 20
)

// Write returns a bus.Conflict error if writing p would leave less than the reserve free on the disk.
func (w *diskReserveWriter) Write(p []byte) (int, error) {
	free, size, err := w.diskSpace()
	if err != nil {
		return 0, err
	}

	// Keep a tenth of the disk free, but by default no more than maxReserveBytes. The beginning of a backup needs less,
	// so that a small backup still succeeds on a nearly full disk.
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

// commitFile moves the finished file to path and syncs the directory. It returns a bus.Conflict error if path exists.
func commitFile(finished *localfile.PendingFile, path string) error {
	switch err := localfile.Commit(finished, path, false /* force */); {
	case bus.CodeOf(err) == bus.Conflict:
		return bus.E(bus.Conflict, "output file %s exists already, and was not overwritten", path).WithHint("choose another name")
	case err != nil:
		return err
	}
	return atomicfile.SyncDir(filepath.Dir(path))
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
	f, err := openSigned(path, signer, func(size int64) io.Writer { return newProgressWriter(ctx, "signature", size) })
	if err != nil {
		return nil, cmp.Or(ctx.Err(), err)
	}
	return f, nil
}

// openSigned opens the backup at path and verifies that signer has signed it. To report progress, it copies what it
// reads to the writer that progress returns for the file's size.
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

// verify checks the file's format, and that signer has signed it. It fills in f's header, size, digest and block tags.
// See openSigned for progress.
func (f *File) verify(signer string, progress func(size int64) io.Writer) error {
	reject := func(why string) error {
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
		return reject("it is incomplete, or not a backup")
	}

	// Parse the two header lines.
	head := bufio.NewReaderSize(io.NewSectionReader(f.f, 0, f.payloadEnd), maxHeadBytes)
	magicLine, err := head.ReadSlice('\n')
	if err != nil || string(magicLine) != magic {
		return reject("it is not a backup of this version")
	}
	headLine, err := head.ReadSlice('\n')
	if err != nil || json.Unmarshal(headLine, &f.Head) != nil {
		return reject("its header cannot be read")
	}
	f.payloadStart = int64(len(magic) + len(headLine))

	// Parse the signature at the end.
	trailer := make([]byte, trailerSize)
	if _, err := f.f.ReadAt(trailer, f.payloadEnd); err != nil {
		return fmt.Errorf("cannot read the backup: %w", err)
	}
	sig, err := base64.RawURLEncoding.Strict().DecodeString(string(trailer[1 : trailerSize-1]))
	if err != nil || trailer[0] != '\n' || trailer[trailerSize-1] != '\n' {
		return reject("it is incomplete: there is no signature at its end")
	}
	if f.Signer != signer {
		return reject("it is signed by " + wording.Quote(f.Signer) + ", not by " + signer)
	}

	// Hash the file. The signature covers everything before the trailer, whereas Digest covers the whole file.
	hash := sha256.New()
	if f.blocks, err = readBlocks(f.f, f.payloadEnd, io.MultiWriter(hash, progress(f.Size))); err != nil {
		return fmt.Errorf("cannot read the backup: %w", err)
	}
	signed := hash.Sum([]byte(signatureDomain))
	hash.Write(trailer)
	f.Digest = hex.EncodeToString(hash.Sum(nil))

	key, err := nkeys.FromPublicKey(signer)
	if err != nil || !nkeys.IsValidPublicUserKey(signer) {
		return bus.E(bus.Invalid, "invalid signer %s: expected a public key (U...)", wording.Quote(signer))
	}
	if key.Verify(signed, sig) != nil {
		return reject("its signature is wrong: the file was changed, or is incomplete")
	}
	return nil
}

// decrypt returns the backup's decrypted payload.
func (f *File) decrypt(identities []age.Identity) (*io.SectionReader, error) {
	size := f.payloadEnd - f.payloadStart
	r, plainSize, err := age.DecryptReaderAt(io.NewSectionReader(f.blocks, f.payloadStart, size), size, identities...)
	var noMatch *age.NoIdentityMatchError
	switch {
	case errors.As(err, &noMatch):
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

	logSpans map[string]span // where in payload the records of each part of the audit log are
}

// decode decrypts the backup and loads its control-plane records into memory. It validates room contents without keeping them.
// For unknown parts, written by another version of unibus, it only counts the records.
func (f *File) decode(ctx context.Context, identities []age.Identity) (*decodedBackup, error) {
	r, err := f.decrypt(identities)
	if err != nil {
		return nil, err
	}

	decoded, err := readLines(io.TeeReader(r, newProgressWriter(ctx, "contents", r.Size())))
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if err != nil {
		return nil, bus.E(bus.Invalid, "backup file %s is refused: %w", f.f.Name(), err)
	}
	decoded.payload = r
	return decoded, nil
}

// readLines parses and validates a backup's decrypted payload. It returns an error if the payload's final line is
// missing.
func readLines(r io.Reader) (*decodedBackup, error) {
	l := &payloadLoader{
		decoded: &decodedBackup{snap: &rescue.Snapshot{}},
		rooms:   roomValidator{byRoom: map[bus.RoomID]*RoomContents{}},
	}
	info, counts, err := scanLines(r, lineHandler{position: &l.line, onPartBegin: l.beginPart, onRecord: l.addRecord, onPartEnd: l.endPart})

	decoded := l.decoded
	decoded.snap.At = info.at
	decoded.snap.Level = info.level
	decoded.counts = counts
	decoded.rooms = l.rooms.rooms()
	decoded.accounts = l.accounts.accounts
	return decoded, err
}

// isSnapshotPart reports whether the named part holds control-plane records.
func isSnapshotPart(name string) bool {
	switch name {
	case rescue.PartUsers, rescue.PartRooms, rescue.PartMembers, rescue.PartHandles, rescue.PartRoomKeys, rescue.PartAudit:
		return true
	}
	return false
}

// payloadLoader handles each part of a backup's payload by its kind:
//
//   - Control-plane records, cursors and configuration files are kept in memory.
//   - Application accounts are validated and summarized by accounts.
//   - The audit log is only located.
//   - Rooms are validated and summarized by rooms, which ignores parts of any other kind.
type payloadLoader struct {
	decoded       *decodedBackup
	rooms         roomValidator
	accounts      accountValidator
	line          span // scanLines keeps this at the current line's offsets
	bytesInMemory int64
}

func (l *payloadLoader) beginPart(p rescue.Part) error {
	switch {
	case IsAccountPart(p.Name):
		return l.accounts.beginPart(p.Name)
	case isSnapshotPart(p.Name):
		p.Records = []stream.Record{}
		l.decoded.snap.Parts = append(l.decoded.snap.Parts, p)
		return nil
	case p.Name == appliedPart: // the configuration files from which the cluster was installed
		l.decoded.applied = map[string][]byte{}
	}
	return l.rooms.beginPart(p.Name) // does nothing for a part that isn't a room's
}

func (l *payloadLoader) addRecord(part string, r stream.Record) error {
	switch {
	case IsAccountPart(part):
		return l.accounts.addRecord(r, l.line)
	case isLogPart(part):
		l.decoded.addLogLine(part, l.line)
		return nil
	case isSnapshotPart(part), isCursorPart(part), part == appliedPart:
		return l.keepRecord(part, r)
	}
	return l.rooms.addRecord(r)
}

// keepRecord stores a control-plane record, a cursor or a configuration file in l.decoded, up to maxSnapshotBytes in all.
func (l *payloadLoader) keepRecord(part string, r stream.Record) error {
	l.bytesInMemory += int64(len(r.Key) + len(r.Value))
	if l.bytesInMemory > maxSnapshotBytes {
		return fmt.Errorf("the backup is too large to read: its records exceed %d MiB", maxSnapshotBytes>>20)
	}

	switch {
	case part == appliedPart:
		l.decoded.applied[r.Key] = bytes.Clone(r.Value)
	case isCursorPart(part):
		return l.decoded.cursors.add(part, r)
	default:
		current := &l.decoded.snap.Parts[len(l.decoded.snap.Parts)-1]
		current.Records = append(current.Records, r)
	}
	return nil
}

func (l *payloadLoader) endPart(part string, e stream.Extent) error {
	if isSnapshotPart(part) {
		return nil
	}
	if IsRoomPart(part) {
		l.decoded.roomsEnd = l.line.end
	}
	return l.rooms.endPart(e) // does nothing unless a room's part is open
}
