package storecheck

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"
)

// MetaGroup is the Raft group in which the servers agree on the list of streams. It has a log and no messages.
const MetaGroup = "_meta_"

// Part is the part of a replica that is damaged.
type Part string

// The parts of a replica.
const (
	Messages  Part = "messages" // its block files or its settings
	Log       Part = "log"      // its Raft log or snapshot
	PartIndex Part = "index"    // an index.db, which the server rebuilds
	Term      Part = "term"     // the file with its Raft term and vote
	PartPeers Part = "peers"    // the file with the members of its Raft group, which the server rebuilds
)

// damage describes one damaged part of a replica.
type damage struct {
	part        Part
	file        string // path of the damaged file, for an index, term or peers file
	description string
}

// ledger records the last verified state of one replica. It is stored as JSON.
type ledger struct {
	Stream  string `json:"stream"`
	Account string `json:"account"`
	Group   string `json:"group"`

	Term      uint64  `json:"term"`
	Snapshot  uint64  `json:"snapshot"`  // index of the newest snapshot
	Committed uint64  `json:"committed"` // highest committed index seen; the log must never end before it
	Log       []block `json:"log"`

	Synced   uint64  `json:"synced"`   // messages up to this sequence number are synced, and survive a power cut
	Replayed uint64  `json:"replayed"` // a starting server may drop and replay messages up to this sequence number
	Blocks   []block `json:"blocks"`

	ConfigTime   int64  `json:"config_time"`  // modification time of the file with the stream's settings
	Reconfigured uint64 `json:"reconfigured"` // snapshots before this index predate the last change of the settings, which may have removed messages
}

// replica is one stream with its Raft group, or the meta group.
type replica struct {
	ledger
	streamDir, raftDir string // streamDir is "" for the meta group
	savedAt            time.Time
	unsaved            bool // the ledger has changed since savedAt

	// Files that are parsed again only when they have changed.
	cachedAt time.Time
	snapshot snapshot
	config   cachedFile[streamConfig]
	indexes  [2]cachedFile[uint64] // index files of the stream and of the log
	term     cachedFile[uint64]
	peers    cachedFile[bool]
}

// cachedFile is the parsed content of a small file.
type cachedFile[T any] struct {
	file  fileInfo
	value T
	err   error
}

// load returns the parsed contents of the file at path, parsing it again only if it has changed. It returns an error
// matching fs.ErrNotExist if the file is missing, and otherwise any I/O or parse error.
func (c *cachedFile[T]) load(path string, parse func([]byte) (T, error)) (value T, err error) {
	info, err := stat(path)
	if err != nil {
		return value, err
	}
	if info != c.file {
		data, err := os.ReadFile(path)
		if err != nil {
			return value, err
		}
		c.value, c.err = parse(data)
		c.file = info
	}
	return c.value, c.err
}

func (r *replica) dropCaches() {
	r.snapshot, r.config, r.indexes = snapshot{}, cachedFile[streamConfig]{}, [2]cachedFile[uint64]{}
	r.term, r.peers = cachedFile[uint64]{}, cachedFile[bool]{}
}

// inspection is one check of a replica's files against its ledger, the record of their last verified state.
type inspection struct {
	*replica
	now           time.Time
	serverStopped bool // the server is not running, and may have lost power
	shouldReread  func(*block) bool

	nextLedger ledger
	findings   []damage
}

// errSnapshotChanged means that the server wrote a snapshot during the inspection, so the findings are unreliable.
var errSnapshotChanged = errors.New("the server has changed the files meanwhile")

func (in *inspection) addDamage(part Part, file, format string, args ...any) {
	in.findings = append(in.findings, damage{part, file, fmt.Sprintf(format, args...)})
}

// run checks the replica's files for damage. It stores what it finds in findings and the files' new state in
// nextLedger, leaving the current ledger unchanged.
//
// The order of reads matters while the server is running. Each file is read before the one that would explain a change
// in it: the index before the blocks, the blocks before the log, and the log before the snapshot.
func (in *inspection) run() error {
	in.nextLedger = in.ledger
	for _, dir := range []string{in.raftDir, in.streamDir} {
		if dir != "" && exists(filepath.Join(dir, "meta.key")) {
			return errors.New("its files are encrypted")
		}
	}
	messages, err := in.readMessages()
	if err != nil {
		return err
	}
	if err := in.checkRaft(); err != nil || messages == nil || in.hasDamage(Log) {
		return err
	}
	return in.checkMessages(messages)
}

func (in *inspection) hasDamage(part Part) bool {
	return slices.ContainsFunc(in.findings, func(d damage) bool { return d.part == part })
}

// readIndex returns the last sequence recorded in the index.db under dir, or 0 if it is missing or corrupt. A corrupt
// index is recorded as damage; of names what the index belongs to, for the description.
func (in *inspection) readIndex(c *cachedFile[uint64], dir, name, of string) (uint64, error) {
	path := filepath.Join(dir, "msgs", "index.db")
	lastSeq, err := c.load(path, func(data []byte) (uint64, error) { return parseIndex(name, data) })
	if errors.Is(err, errBadChecksum) {
		in.addDamage(PartIndex, path, "the index of its %s has a wrong checksum", of)
		return 0, nil
	}
	return lastSeq, ignoreMissing(err)
}

// checkRaft checks the replica's Raft log, snapshot, term file and peers file for damage.
func (in *inspection) checkRaft() (err error) {
	if _, err := in.readIndex(&in.indexes[1], in.raftDir, in.Group, "Raft log"); err != nil {
		return err
	}
	in.nextLedger.Log, _, err = blockReader{
		dir: filepath.Join(in.raftDir, "msgs"), name: in.Group, now: in.now, shouldReread: in.shouldReread,
		visit: func(b *block, r *record) { b.Commit = max(b.Commit, commitIndex(r)) },
	}.update(in.Log)
	if err != nil {
		return err
	}
	switch err := in.loadSnapshot(); {
	case errors.Is(err, errBadChecksum):
		in.addDamage(Log, "", "its Raft snapshot has a wrong checksum")
	case err != nil:
		return err
	case in.snapshot.index < in.Snapshot:
		in.addDamage(Log, "", "its Raft snapshot is gone")
	default:
		in.checkLog()
	}
	return in.checkTermAndPeers()
}

func (in *inspection) checkLog() {
	end, committed := in.snapshot.index, in.Committed
	for i, b := range in.nextLedger.Log {
		// The server syncs each entry, so a crash can spoil only the last one, which the node has not acknowledged.
		last := i == len(in.nextLedger.Log)-1
		switch {
		case b.Fault != "" && (!last || !b.isTorn() && !in.mayBeUnsynced(b)):
			in.addDamage(Log, "", "%s of its Raft log: %s, at byte %d", b.name(), b.Fault, b.Valid)
			return
		case b.First > end+1:
			in.addDamage(Log, "", "its Raft log lacks the entries %d to %d", end+1, b.First-1)
			return
		}
		end, committed = max(end, b.Last), max(committed, b.Commit)
	}
	if end < committed {
		in.addDamage(Log, "", "its Raft log ends at entry %d, and had reached %d", end, committed)
	}
	in.nextLedger.Snapshot, in.nextLedger.Committed = in.snapshot.index, committed
}

// mayBeUnsynced reports whether the invalid tail of the log's last block may be a single entry that
// was torn by a power cut.
func (in *inspection) mayBeUnsynced(b block) bool {
	if !in.serverStopped {
		return in.isKnownTornTail(in.Log, b)
	}
	data, err := os.ReadFile(filepath.Join(in.raftDir, "msgs", b.name()))
	if err != nil || int64(len(data)) <= b.Valid {
		return false
	}
	// A valid record after the bad one proves that the bad one was synced.
	rest, h := data[b.Valid:], newHash(blockKey(in.Group, b.Index))
	for at := 1; at+recordHeaderLen+checksumLen <= len(rest); at++ {
		size := int(littleEndian.Uint32(rest[at:]) &^ hasHeadersBit)
		if size >= recordHeaderLen+checksumLen && size <= len(rest)-at && littleEndian.Uint16(rest[at+20:]) == 0 &&
			littleEndian.Uint64(rest[at+4:])&^tombstoneBit < 1<<40 && new(record).parse(rest[at:at+size], h) {
			return false
		}
	}
	return true
}

// newestSnapshot returns the path of the snapshot that the server would load, or "".
func (in *inspection) newestSnapshot() (path string, err error) {
	dir := filepath.Join(in.raftDir, "snapshots")
	names, err := listDir(dir)
	var newest [2]uint64
	for _, name := range names {
		var at [2]uint64 // term and index
		_, _ = fmt.Sscanf(name, "snap.%d.%d", &at[0], &at[1])
		if name == fmt.Sprintf("snap.%d.%d", at[0], at[1]) && slices.Compare(at[:], newest[:]) > 0 {
			newest, path = at, filepath.Join(dir, name)
		}
	}
	return path, err
}

func (in *inspection) loadSnapshot() error {
	path, err := in.newestSnapshot()
	if path == "" || err != nil {
		in.snapshot = snapshot{}
		return err
	}
	info, err := stat(path)
	if err == nil && path == in.snapshot.path && info == in.snapshot.file {
		return nil
	}
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return errSnapshotChanged
	} else if err != nil {
		return err
	}
	if in.snapshot, err = parseSnapshot(in.Group, data); err != nil {
		return fmt.Errorf("its Raft snapshot: %w", err)
	}
	in.snapshot.path, in.snapshot.file = path, info
	return nil
}

// checkTermAndPeers checks the Raft term file (tav.idx) and peers file (peers.idx) for damage. Neither has a checksum,
// but the server replaces them atomically, so a malformed one is not the result of a crash.
func (in *inspection) checkTermAndPeers() error {
	path := filepath.Join(in.raftDir, "tav.idx")
	term, err := in.term.load(path, func(data []byte) (uint64, error) {
		if len(data) != 8 && len(data) != 16 { // without and with a vote
			return 0, errUnknownFormat
		}
		return littleEndian.Uint64(data), nil
	})
	switch unreadable := errors.Is(err, errUnknownFormat); {
	case !unreadable && ignoreMissing(err) != nil:
		return err
	case unreadable, term < in.Term:
		in.addDamage(Term, path, "its Raft term is lost; it was %d", in.Term)
	default:
		in.nextLedger.Term = term
	}
	path = filepath.Join(in.raftDir, "peers.idx")
	valid, err := in.peers.load(path, func(data []byte) (bool, error) { return isValidPeersFile(data), nil })
	if err == nil && !valid {
		in.addDamage(PartPeers, path, "the list of its Raft peers cannot be read")
	}
	return ignoreMissing(err)
}

// messageFiles is the result of reading the directory of a stream.
type messageFiles struct {
	config       streamConfig
	indexLastSeq uint64          // last sequence number according to the index
	stale        []block         // known blocks that were deleted or read again from the beginning
	seen         map[uint64]bool // whether each known sample was found again
}

// errNotReplicated is returned for a stream that has only one replica. Such a stream is not checked, because there is
// no other copy from which to repair it.
var errNotReplicated = errors.New("the stream has no other replica")

// readMessages reads the stream's settings, index and blocks. It returns nil if there are no messages to check.
func (in *inspection) readMessages() (*messageFiles, error) {
	if in.streamDir == "" {
		return nil, nil
	}
	config, err := in.config.load(filepath.Join(in.streamDir, "meta.inf"), func(data []byte) (c streamConfig, err error) {
		if json.Unmarshal(data, &c) != nil {
			err = errBadChecksum
		}
		return c, err
	})
	switch missing := errors.Is(err, fs.ErrNotExist); {
	case missing && len(in.Blocks) == 0: // the server has not made the stream yet
		return nil, nil
	case missing, errors.Is(err, errBadChecksum):
		in.addDamage(Messages, "", "the file with its settings is gone or cannot be read")
		return nil, nil
	case err != nil:
		return nil, err
	case config.Replicas < 2:
		return nil, errNotReplicated
	case config.Compression != "" && config.Compression != "none":
		return nil, errors.New("its files are compressed")
	}
	m := &messageFiles{config: config, seen: map[uint64]bool{}}
	if m.indexLastSeq, err = in.readIndex(&in.indexes[0], in.streamDir, in.Stream, "messages"); err != nil {
		return nil, err
	}
	for _, b := range in.Blocks {
		for _, w := range b.Witnesses {
			m.seen[w.Seq] = false
		}
	}
	in.nextLedger.Blocks, m.stale, err = blockReader{
		dir: filepath.Join(in.streamDir, "msgs"), name: in.Stream, now: in.now, shouldReread: in.shouldReread,
		visit: func(b *block, r *record) {
			if _, known := m.seen[r.seq]; known {
				m.seen[r.seq] = true
			}
			if !r.hasTTL() && !in.snapshot.isRemoved(r.seq) {
				b.addSample(r)
			}
		},
	}.update(in.Blocks)
	return m, err
}

// willReplay reports whether the server will store this message again from its log, regardless of
// the blocks. A starting server does so for all messages after its snapshot.
func (in *inspection) willReplay(seq uint64) bool {
	return seq > in.snapshot.lastSeq && (in.serverStopped || seq <= in.Replayed)
}

func (in *inspection) checkMessages(m *messageFiles) error {
	if in.nextLedger.ConfigTime = in.config.file.ModTime; in.ConfigTime != 0 && in.ConfigTime != in.nextLedger.ConfigTime {
		in.nextLedger.Reconfigured = in.snapshot.index + 1
	}
	highest := uint64(0)
	for i, b := range in.nextLedger.Blocks {
		// The server cuts a torn end off, and gets those messages again. If it had synced them, a witness is missing.
		tornEnd := b.isTorn() && i == len(in.nextLedger.Blocks)-1
		unsynced := in.serverStopped && b.Valid == 0 && b.File.ModTime > in.snapshot.file.ModTime
		highest = max(highest, b.Highest)
		if b.Fault != "" && !tornEnd && !unsynced && !in.willReplay(highest+1) && !in.isKnownTornTail(in.Blocks, b) {
			in.addDamage(Messages, "", "%s: %s, at byte %d", b.name(), b.Fault, b.Valid)
			return nil
		}
	}
	// The server would believe its index, and mark the missing end as deleted.
	if end := min(max(m.indexLastSeq, in.Synced), in.snapshot.lastSeq); end > highest {
		in.addDamage(Messages, "", "its messages end at %d, and had reached %d", highest, end)
		return nil
	}
	if highest >= in.snapshot.lastSeq { // otherwise the snapshot is the leader's, and the replica still catches up
		in.nextLedger.Synced = in.snapshot.lastSeq
	}
	if in.serverStopped {
		in.nextLedger.Replayed = highest
	}
	return in.checkSamples(m, highest)
}

// isKnownTornTail reports whether the pre-start check has already accepted the invalid tail of a
// block, which the starting server has not truncated yet.
func (in *inspection) isKnownTornTail(known []block, b block) bool {
	return !in.serverStopped && slices.ContainsFunc(known,
		func(k block) bool { return k.Index == b.Index && k.Fault != "" && k.File == b.File })
}

func (in *inspection) checkSamples(m *messageFiles, highest uint64) error {
	var log *logChanges
	for _, b := range m.stale {
		for _, w := range b.Witnesses {
			if m.seen[w.Seq] || in.willReplay(w.Seq) && !in.lostSyncedPart(b) || in.serverStopped && w.Seq > max(highest, in.Synced) {
				continue
			}
			// To remove messages the server writes a new file. It cuts a file only where it finds damage, and its
			// next snapshot then calls the lost messages deleted.
			if w.Seq <= in.Synced && in.wasTruncated(b) {
				in.addDamage(Messages, "", "%s was cut, and message %d is gone", b.name(), w.Seq)
				return nil
			}
			if in.snapshot.isRemoved(w.Seq) || m.config.mayHaveExpired(w, in.now) {
				continue
			}
			if log == nil {
				var err error
				if log, err = in.readLog(); err != nil {
					return err
				}
			}
			if !in.describeMissing(w, m.config, log, highest).isExplained() {
				in.addDamage(Messages, "", "message %d of %s is gone, and nothing has removed it", w.Seq, b.name())
				return nil
			}
		}
	}
	return nil
}

// lostSyncedPart reports whether a block has lost messages that the server had synced. was is the block's previous
// state. It is true if the server is stopped, and the block began at or before the snapshot's last message but now ends
// before it. The block's missing sample messages then indicate damage, because the Raft log cannot replay messages from
// before the snapshot.
func (in *inspection) lostSyncedPart(was block) bool {
	lastSeq := in.snapshot.lastSeq
	return in.serverStopped && was.First <= lastSeq && !slices.ContainsFunc(in.nextLedger.Blocks, func(b block) bool {
		return b.Index == was.Index && b.Highest >= lastSeq
	})
}

func (in *inspection) wasTruncated(was block) bool {
	return was.File.Born != 0 && slices.ContainsFunc(in.nextLedger.Blocks, func(b block) bool {
		return b.Index == was.Index && b.File.sameFile(was.File) && b.Valid < was.Valid
	})
}

func (in *inspection) describeMissing(w sampleMessage, config streamConfig, log *logChanges, highest uint64) missingSample {
	r := missingSample{
		sampleMessage: w, config: config, log: log, isOldest: true, reconfigured: in.nextLedger.Reconfigured > in.snapshot.index,
		newerSeqs: int64(max(highest, in.snapshot.lastSeq)) - int64(w.Seq),
	}
	for _, b := range in.nextLedger.Blocks {
		if b.Last > w.Seq {
			r.newerBytes += b.File.Size
		}
		// A block with tombstones may outlive its messages, so it proves nothing.
		if b.Last != 0 && b.Last < w.Seq && !b.Tombstones {
			r.isOldest = false
		}
	}
	return r
}

// readLog reads the entries after the snapshot.
func (in *inspection) readLog() (*logChanges, error) {
	log := &logChanges{lastWriteBySubject: map[string]int64{}, deleted: map[uint64]bool{}}
	_, _, err := blockReader{
		dir: filepath.Join(in.raftDir, "msgs"), name: in.Group, shouldReread: func(*block) bool { return true },
		visit: func(_ *block, r *record) {
			if r.seq > in.snapshot.index {
				log.add(r)
			}
		},
	}.update(nil)
	if err != nil {
		return nil, err
	}
	path, err := in.newestSnapshot()
	if err == nil && path != in.snapshot.path {
		err = errSnapshotChanged
	}
	return log, err
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}
