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

// maxWitnesses is the number of sample messages (witnesses) remembered per block. Truncation removes the
// newest messages of a file, and deletion all of them. There are several, because some may be removed on
// purpose.
const maxWitnesses = 4

// witness is a sample message, without a TTL, that the node has seen on its disk. Its unexplained absence
// shows damage.
type witness struct {
	Seq     uint64 `json:"seq"`
	Time    int64  `json:"time"`
	Size    int64  `json:"size"`
	Subject string `json:"subject"`
}

// fileInfo tells whether a file has changed.
type fileInfo struct {
	Inode   uint64 `json:"inode"`
	Born    int64  `json:"born"` // tells two files with one inode apart; 0: unknown
	Size    int64  `json:"size"`
	ModTime int64  `json:"mod_time"`
}

func (f fileInfo) sameFile(o fileInfo) bool { return f.Inode == o.Inode && f.Born == o.Born }

// block is what is known about a block file of a stream or of a Raft log.
type block struct {
	Index int      `json:"index"`
	File  fileInfo `json:"file"`

	Valid    int64  `json:"valid"`           // length of the valid records at its beginning
	Checksum uint64 `json:"checksum"`        // of the last one of them
	Fault    string `json:"fault,omitempty"` // why no valid record follows, if the file is longer

	First      uint64    `json:"first"` // sequences of its messages; 0: none
	Last       uint64    `json:"last"`
	Highest    uint64    `json:"highest"`              // with tombstones and erased messages
	Tombstones bool      `json:"tombstones,omitempty"` // it has records that are no messages
	Commit     uint64    `json:"commit,omitempty"`     // in a log: the highest committed index that it mentions
	Witnesses  []witness `json:"witnesses,omitempty"`  // in a stream: oldest first

	Read  time.Time `json:"read"`            // when it was last read from its beginning
	Grown bool      `json:"grown,omitempty"` // since then
}

func (b *block) isTorn() bool { return b.Fault == errTorn.Error() }

func (b *block) name() string { return strconv.Itoa(b.Index) + ".blk" }

// blockReader updates the knowledge about the block files in one directory.
type blockReader struct {
	dir, name string // name is that of the stream or the Raft group
	now       time.Time
	reread    func(*block) bool     // reports whether to read a known block from its beginning
	visit     func(*block, *record) // gets each record that is read
}

// update returns the blocks that exist now, oldest first. It reads only what is new. stale has the known blocks that
// have gone or were read anew.
func (r blockReader) update(known []block) (blocks, stale []block, err error) {
	names, err := listDir(r.dir)
	if err != nil {
		return nil, nil, err
	}
	var indexes []int
	for _, name := range names {
		if number, ok := strings.CutSuffix(name, ".blk"); ok {
			if index, err := strconv.Atoi(number); err == nil {
				indexes = append(indexes, index)
			}
		}
	}
	slices.Sort(indexes)
	left := map[int]block{}
	for _, b := range known {
		left[b.Index] = b
	}
	for _, index := range indexes {
		b := left[index]
		b.Index = index
		continued, err := r.updateBlock(&b)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err != nil {
			return nil, nil, err
		}
		if blocks = append(blocks, b); continued {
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

// updateBlock reads a block, and reports whether what was known about it still holds.
func (r blockReader) updateBlock(b *block) (continued bool, err error) {
	path := filepath.Join(r.dir, b.name())
	info, err := stat(path)
	if err != nil {
		return false, err
	}
	unchanged := info == b.File
	continued = (unchanged || info.sameFile(b.File) && info.Size > b.File.Size) && !r.reread(b)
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
		continued = err == nil && le.Uint64(sum[:]) == b.Checksum
	}
	if continued {
		b.Witnesses, b.Grown, b.Fault = slices.Clone(b.Witnesses), true, ""
	} else {
		*b = block{Index: b.Index, Read: r.now}
	}
	b.File = info
	err = readRecords(io.NewSectionReader(f, b.Valid, maxFileLen), blockKey(r.name, b.Index), func(rec *record) {
		b.Valid, b.Checksum, b.Highest = b.Valid+rec.size, rec.checksum, max(b.Highest, rec.seq)
		if rec.message {
			if b.Last = rec.seq; b.First == 0 {
				b.First = rec.seq
			}
			r.visit(b, rec)
		} else {
			b.Tombstones = true
		}
	})
	switch {
	case errors.Is(err, errTorn), errors.Is(err, errBadRecord):
		b.Fault, err = err.Error(), nil
	case errors.Is(err, syscall.EIO):
		b.Fault, err = "the disk cannot read it", nil
	}
	return continued, err
}

// maxFileLen is longer than any block. A block is read to its end, even if it has grown since it was measured.
const maxFileLen = 1 << 40

// addWitness makes a message the newest witness of its block.
func (b *block) addWitness(r *record) {
	w := witness{Seq: r.seq, Time: r.time, Size: r.size}
	// One of each subject is enough: the older one is the first to be removed on purpose.
	switch i := slices.IndexFunc(b.Witnesses, func(w witness) bool { return w.Subject == string(r.subject) }); {
	case i >= 0:
		w.Subject = b.Witnesses[i].Subject
		b.Witnesses = slices.Delete(b.Witnesses, i, i+1)
	case len(b.Witnesses) == maxWitnesses:
		b.Witnesses = slices.Delete(b.Witnesses, 0, 1)
		fallthrough
	default:
		w.Subject = string(r.subject)
	}
	b.Witnesses = append(b.Witnesses, w)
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
