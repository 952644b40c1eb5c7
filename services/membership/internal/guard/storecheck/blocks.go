package storecheck

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// maxSamples is the number of sample messages that are remembered per block. Truncation removes
// the newest messages of a file, and deletion removes all of them. There are several samples,
// because some may be removed on purpose.
const maxSamples = 4

// sampleMessage is a message without a TTL that this node has seen on its disk. If it disappears without an
// explanation, the store is damaged.
type sampleMessage struct {
	Seq     uint64 `json:"seq"`
	Time    int64  `json:"time"`
	Size    int64  `json:"size"`
	Subject string `json:"subject"`
}

// fileInfo identifies one version of a file, so that a change can be detected.
type fileInfo struct {
	Inode     uint64 `json:"inode"`
	CreatedAt int64  `json:"born"` // creation time, which distinguishes two files that reuse an inode; 0 if unknown
	Size      int64  `json:"size"`
	ModTime   int64  `json:"mod_time"`
}

func (f fileInfo) sameFile(other fileInfo) bool {
	return f.Inode == other.Inode && f.CreatedAt == other.CreatedAt
}

// block is what is known about one block file (N.blk) of a stream or a Raft log.
type block struct {
	Index int      `json:"index"` // the number in the file's name
	File  fileInfo `json:"file"`

	Valid    int64  `json:"valid"`           // length in bytes of the valid records at the start of the file
	Checksum uint64 `json:"checksum"`        // checksum of the last valid record
	Fault    string `json:"fault,omitempty"` // why the bytes after the valid records are invalid, if there are any

	First         uint64          `json:"first"`                // sequence number of its first message; 0 if it has none
	Last          uint64          `json:"last"`                 // sequence number of its last message
	HighestSeq    uint64          `json:"highest"`              // highest sequence number, including tombstones and erased messages
	HasTombstones bool            `json:"tombstones,omitempty"` // the block has records that aren't messages
	Commit        uint64          `json:"commit,omitempty"`     // in a Raft log: the highest committed index that the block mentions
	Samples       []sampleMessage `json:"witnesses,omitempty"`  // in a stream: the sample messages, oldest first

	// The next four fields are set only in application accounts, whose blocks have no Samples.
	Compressed bool  `json:"compressed,omitempty"` // Valid then counts decompressed bytes
	FirstAt    int64 `json:"first_at,omitempty"`   // time of its first message
	LastAt     int64 `json:"last_at,omitempty"`
	HasTTL     bool  `json:"has_ttl,omitempty"` // one of its messages has a TTL

	Read  time.Time `json:"read"`            // when the block was last read from its beginning
	Grown bool      `json:"grown,omitempty"` // the file has grown since it was last read from its beginning
}

// isTorn reports whether the file ends in the middle of a record.
func (b *block) isTorn() bool { return b.Fault == errTorn.Error() }

// hasMessagesIn reports whether the block may have messages with sequence numbers in (after, upTo].
func (b *block) hasMessagesIn(after, upTo uint64) bool {
	return after < upTo && b.Last > after && b.First <= upTo
}

func rereadAll(*block) bool     { return true }
func rereadNone(*block) bool    { return false }
func readAnyFile(fileInfo) bool { return true }

func (b *block) name() string { return strconv.Itoa(b.Index) + ".blk" }

// blockReader reads the block files in one directory, and updates what is known about them.
type blockReader struct {
	dir, name    string // name is the name of the stream or Raft group
	now          time.Time
	shouldReread func(*block) bool     // reports whether to read a known block from its beginning
	visit        func(*block, *record) // is called with each record that is read
	decompresses bool                  // if false, a compressed block causes errCompressed
}

// update reads what has been added to the directory's block files since known was recorded, and returns the blocks that
// exist now, oldest first. stale lists the known blocks that were deleted or read again from the beginning.
func (r blockReader) update(known []block) (blocks, stale []block, err error) {
	indexes, err := listBlocks(r.dir)
	if err != nil {
		return nil, nil, err
	}

	// Every known block counts as stale until its earlier contents turn out to be kept.
	staleByIndex := blocksByIndex(known)
	for _, index := range indexes {
		b := staleByIndex[index]
		b.Index = index
		continued, err := r.updateBlock(&b) // continued: only new records were read, and the earlier ones still count
		if errors.Is(err, fs.ErrNotExist) { // the server has just deleted the block
			continue
		} else if err != nil {
			return nil, nil, err
		}
		blocks = append(blocks, b)
		if continued {
			delete(staleByIndex, index)
		}
	}

	for _, b := range known {
		if _, ok := staleByIndex[b.Index]; ok {
			stale = append(stale, b)
		}
	}
	return blocks, stale, nil
}

// readAllBlocks reads every block file in dir from its beginning, and calls visit with each message. name is the name
// of the stream or Raft group.
func readAllBlocks(dir, name string, visit func(*record)) ([]block, error) {
	reader := blockReader{dir: dir, name: name, shouldReread: rereadAll, visit: func(_ *block, r *record) { visit(r) }}
	blocks, _, err := reader.update(nil /* known blocks */)
	return blocks, err
}

// listBlocks returns the numbers of the block files in a directory, in ascending order.
func listBlocks(dir string) (indexes []int, err error) {
	names, err := listDir(dir)
	for _, name := range names {
		if number, ok := strings.CutSuffix(name, ".blk"); ok {
			if index, err := strconv.Atoi(number); err == nil {
				indexes = append(indexes, index)
			}
		}
	}
	slices.Sort(indexes)
	return indexes, err
}

func blocksByIndex(blocks []block) map[int]block {
	byIndex := make(map[int]block, len(blocks))
	for _, b := range blocks {
		byIndex[b.Index] = b
	}
	return byIndex
}

// updateBlock brings b, our record of one block file, up to date with that file. There are three cases:
//
//   - The file is unchanged, so nothing is read.
//   - The file was appended to, so only the new records are read.
//   - The file was replaced or rewritten, or is due to be verified again, so it is read from the beginning.
//
// continued is true in the first two cases, in which the earlier contents of b still count. Corruption isn't an error,
// and is recorded in b.Fault.
func (r blockReader) updateBlock(b *block) (continued bool, err error) {
	path := filepath.Join(r.dir, b.name())
	info, err := stat(path)
	if err != nil {
		return false, err
	}

	// Judge by the file's size and time first.
	unchanged := info == b.File
	hasGrown := info.sameFile(b.File) && info.Size > b.File.Size && !b.Compressed
	continued = (unchanged || hasGrown) && !r.shouldReread(b)
	if unchanged && continued {
		return true, nil
	}

	f, err := os.Open(path)
	if err != nil {
		return false, err
	}
	defer func() { _ = f.Close() }()

	// An unchanged file gets here only to be verified again. Read it from the disk, because the page cache would hide a
	// disk fault until the next boot.
	if unchanged {
		dropCache(f)
	}

	continued = continued && b.hasLastRecordIn(f) // a larger file may also have been rewritten
	if continued {
		b.Samples = slices.Clone(b.Samples) // don't modify the caller's copy of the block
		b.Grown = true                      // the block is due to be verified in full sooner
		b.Fault = ""
	} else {
		*b = block{Index: b.Index, Read: r.now} // start over; Read is the time of the last full read
	}

	b.File = info
	return continued, r.readNewRecords(b, f)
}

// hasLastRecordIn reports whether the block's last known record, if any, is still in its place in f. b.Valid is the
// offset at which that record ends, with its checksum.
func (b *block) hasLastRecordIn(f *os.File) bool {
	if b.Valid == 0 {
		return true
	}
	var sum [checksumLen]byte
	_, err := f.ReadAt(sum[:], b.Valid-checksumLen)
	return err == nil && littleEndian.Uint64(sum[:]) == b.Checksum
}

// readNewRecords reads block b from its file f: a compressed block as a whole, and any other from the end of its known
// valid records. Corruption isn't an error, and is recorded in b.Fault.
func (r blockReader) readNewRecords(b *block, f *os.File) error {
	var src io.Reader = io.NewSectionReader(f, b.Valid, maxFileLen)
	if b.Valid == 0 && isCompressed(f) {
		if !r.decompresses {
			return errCompressed
		}
		b.Compressed = true
		src = decompress(f, b.File.Size)
	}

	switch err := r.readRecords(b, src); {
	case errors.Is(err, errTorn), errors.Is(err, errBadRecord):
		b.Fault = err.Error()
	case errors.Is(err, syscall.EIO):
		b.Fault = "the disk cannot read it"
	case err != nil:
		return err
	}
	return nil
}

// readRecords reads the records of block b from src, and updates b's summary with them. It calls r.visit for each
// message.
func (r blockReader) readRecords(b *block, src io.Reader) error {
	return readRecords(src, blockKey(r.name, b.Index), func(rec *record) {
		b.Valid += rec.size // the length of the valid records so far
		b.Checksum = rec.checksum
		b.HighestSeq = max(b.HighestSeq, rec.seq)

		if rec.isMessage {
			b.Last = rec.seq
			if b.First == 0 {
				b.First = rec.seq
			}
			r.visit(b, rec)
		} else {
			b.HasTombstones = true
		}
	})
}

// maxFileLen is an upper bound on the length of a block. A block is read to its end, even if it has
// grown since its size was read.
const maxFileLen = 1 << 40

// addSample remembers record r as the block's newest sample, a message whose later disappearance may indicate damage.
// The block keeps one sample per subject, and at most maxSamples.
func (b *block) addSample(r *record) {
	sample := sampleMessage{Seq: r.seq, Time: r.time, Size: r.size}

	// Keep one sample per subject, the newest, because an older message is the first to be removed on purpose. If the
	// list is full, drop the oldest sample.
	switch i := slices.IndexFunc(b.Samples, func(other sampleMessage) bool { return other.Subject == string(r.subject) }); {
	case i >= 0:
		sample.Subject = b.Samples[i].Subject // reuse the string
		b.Samples = slices.Delete(b.Samples, i, i+1)
	case len(b.Samples) == maxSamples:
		b.Samples = slices.Delete(b.Samples, 0, 1)
		fallthrough
	default:
		sample.Subject = string(r.subject)
	}
	b.Samples = append(b.Samples, sample)
}

// listDir returns the sorted names in a directory. A missing directory counts as empty.
func listDir(dir string) ([]string, error) {
	f, err := os.Open(dir)
	if err != nil {
		return nil, ignoreMissing(err)
	}
	defer func() { _ = f.Close() }()
	names, err := f.Readdirnames(-1)
	slices.Sort(names)
	return names, ignoreMissing(err)
}

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
