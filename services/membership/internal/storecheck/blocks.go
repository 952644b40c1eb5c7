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

// sampleMessage is a message without a TTL that the node has seen on its disk. If it disappears without
// an explanation, the store is damaged.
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

func (f fileInfo) sameFile(o fileInfo) bool { return f.Inode == o.Inode && f.CreatedAt == o.CreatedAt }

// block is what is known about a block file of a stream or of a Raft log.
type block struct {
	Index int      `json:"index"`
	File  fileInfo `json:"file"`

	Valid    int64  `json:"valid"`           // length in bytes of the valid records at the start of the file
	Checksum uint64 `json:"checksum"`        // checksum of the last valid record
	Fault    string `json:"fault,omitempty"` // why the bytes after the valid records are invalid, if there are any

	First         uint64          `json:"first"` // sequence number of its first message; 0 if it has none
	Last          uint64          `json:"last"`
	HighestSeq    uint64          `json:"highest"`              // highest sequence number, including tombstones and erased messages
	HasTombstones bool            `json:"tombstones,omitempty"` // the block has records that are not messages
	Commit        uint64          `json:"commit,omitempty"`     // in a Raft log: the highest committed index that the block mentions
	Samples       []sampleMessage `json:"witnesses,omitempty"`  // in a stream: the sample messages, oldest first

	// Only blocks of application accounts have the next four fields. Such blocks have no Witnesses.
	Compressed bool  `json:"compressed,omitempty"` // Valid then counts decompressed bytes
	FirstAt    int64 `json:"first_at,omitempty"`   // time of its first message
	LastAt     int64 `json:"last_at,omitempty"`
	HasTTL     bool  `json:"has_ttl,omitempty"` // one of its messages has a TTL

	Read  time.Time `json:"read"`            // when the block was last read from its beginning
	Grown bool      `json:"grown,omitempty"` // the file has grown since it was last read from its beginning
}

func (b *block) isTorn() bool { return b.Fault == errTorn.Error() }

// hasMessagesIn reports whether the block may have messages after one sequence number, and up to another.
func (b *block) hasMessagesIn(after, upTo uint64) bool {
	return after < upTo && b.Last > after && b.First <= upTo
}

func rereadAll(*block) bool { return true }

func (b *block) name() string { return strconv.Itoa(b.Index) + ".blk" }

// blockReader reads the block files in one directory, and updates what is known about them.
type blockReader struct {
	dir, name    string // name is the name of the stream or Raft group
	now          time.Time
	shouldReread func(*block) bool     // reports whether to read a known block from its beginning
	visit        func(*block, *record) // is called with each record that is read
	decompresses bool                  // otherwise a compressed block is errCompressed
}

// update returns the blocks that exist now, oldest first. It reads only new data. stale lists the
// known blocks that were deleted or read again from the beginning.
func (r blockReader) update(known []block) (blocks, stale []block, err error) {
	indexes, err := listBlocks(r.dir)
	if err != nil {
		return nil, nil, err
	}
	left := blocksByIndex(known)
	for _, index := range indexes {
		b := left[index]
		b.Index = index
		continued, err := r.updateBlock(&b)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err != nil {
			return nil, nil, err
		}
		blocks = append(blocks, b)
		if continued {
			delete(left, index)
		}
	}
	for _, b := range known {
		if _, ok := left[b.Index]; ok {
			stale = append(stale, b)
		}
	}
	return blocks, stale, nil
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

// updateBlock updates b from its block file, reading only the new records if possible. continued reports whether the
// earlier contents of b were kept; it is false if the file was read again from the beginning.
func (r blockReader) updateBlock(b *block) (continued bool, err error) {
	path := filepath.Join(r.dir, b.name())
	info, err := stat(path)
	if err != nil {
		return false, err
	}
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
	if unchanged {
		dropCache(f) // or a fault of the disk would stay hidden until the next boot
	}
	if continued && b.Valid > 0 {
		var sum [checksumLen]byte
		_, err := f.ReadAt(sum[:], b.Valid-checksumLen)
		continued = err == nil && littleEndian.Uint64(sum[:]) == b.Checksum
	}
	if continued {
		b.Samples = slices.Clone(b.Samples)
		b.Grown = true
		b.Fault = ""
	} else {
		*b = block{Index: b.Index, Read: r.now}
	}
	b.File = info
	if b.Valid == 0 && isCompressed(f) {
		if !r.decompresses {
			return continued, errCompressed
		}
		b.Compressed = true
		err = r.readRecords(b, decompress(f, info.Size))
	} else {
		err = r.readRecords(b, io.NewSectionReader(f, b.Valid, maxFileLen))
	}
	switch {
	case errors.Is(err, errTorn), errors.Is(err, errBadRecord):
		b.Fault = err.Error()
		err = nil
	case errors.Is(err, syscall.EIO):
		b.Fault = "the disk cannot read it"
		err = nil
	}
	return continued, err
}

// readRecords adds the records in from to what is known about b.
func (r blockReader) readRecords(b *block, from io.Reader) error {
	return readRecords(from, blockKey(r.name, b.Index), func(rec *record) {
		b.Valid += rec.size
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
	// One of each subject is enough: the older one is the first to be removed on purpose.
	switch i := slices.IndexFunc(b.Samples, func(other sampleMessage) bool { return other.Subject == string(r.subject) }); {
	case i >= 0:
		sample.Subject = b.Samples[i].Subject
		b.Samples = slices.Delete(b.Samples, i, i+1)
	case len(b.Samples) == maxSamples:
		b.Samples = slices.Delete(b.Samples, 0, 1)
		fallthrough
	default:
		sample.Subject = string(r.subject)
	}
	b.Samples = append(b.Samples, sample)
}

// listDir returns the names in a directory, and none if it does not exist.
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
