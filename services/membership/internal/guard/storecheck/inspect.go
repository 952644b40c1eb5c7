package storecheck

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"
)

// MetaGroup is the Raft group in which the servers agree on the list of streams. It has a log but no messages.
const MetaGroup = "_meta_"

// Part identifies the part of a replica that is damaged.
type Part string

// The parts of a replica.
const (
	PartMessages Part = "messages" // its block files or its settings
	PartLog      Part = "log"      // its Raft log or snapshot
	PartIndex    Part = "index"    // an index.db, which the server rebuilds
	PartTerm     Part = "term"     // the file with its Raft term and vote
	PartPeers    Part = "peers"    // the file with the members of its Raft group, which the server rebuilds
	PartConsumer Part = "consumer" // the state or the Raft log of one of its consumers
	PartEmptied  Part = "emptied"  // all of a stream with one replica, which the server has recreated empty
)

// damage describes one damaged part of a replica.
type damage struct {
	part        Part
	file        string // path of the damaged file, for an index, term or peers file
	description string
	// notCausedByApp means that an earlier check read these bytes intact, so an application can't have caused the
	// finding, as it could by uploading files in a snapshot. It is set only in application accounts.
	notCausedByApp bool

	lost      []SeqRange // messages that the server may not find
	lostBytes int64      // an estimate, for comparing damaged replicas
	// lostKnownThrough is the last message of a block with an invalid record. The lost ranges are complete up to there.
	lostKnownThrough uint64
}

// ledger records the last verified state of one replica. It is stored as JSON.
type ledger struct {
	Stream  string `json:"stream"`
	Account string `json:"account"`
	Group   string `json:"group"`

	GroupCreated time.Time `json:"group_created,omitzero"`

	Term           uint64  `json:"term"`
	Snapshot       uint64  `json:"snapshot"`  // index of the newest snapshot
	CommittedIndex uint64  `json:"committed"` // highest committed index seen; the log must never end before it
	Log            []block `json:"log"`       // the block files of the Raft log

	SyncedSeq    uint64  `json:"synced"`   // messages up to this sequence number are synced, and survive a power cut
	ReplayEndSeq uint64  `json:"replayed"` // a starting server may drop and replay messages up to this sequence number
	Blocks       []block `json:"blocks"`   // the block files with the stream's messages

	ReplayStartSeq    uint64                      `json:"replayed_from,omitempty"` // a starting server truncates the stream here for the replay
	ConsumerPositions map[string]consumerProgress `json:"readers,omitempty"`       // by consumer name

	Config    streamConfig `json:"config,omitzero"`
	StoppedAt time.Time    `json:"stopped_at,omitzero"` // when the stopped server was last checked, which precedes each start

	ConfigModTime     int64  `json:"config_time"`  // modification time of the file with the stream's settings
	ReconfiguredIndex uint64 `json:"reconfigured"` // snapshots before this index predate the last settings change, which may have removed messages

	App accountLedger `json:"app,omitzero"`
}

// replica is the local copy of one stream with its Raft group, or of the meta group. The embedded ledger is its last
// verified state.
type replica struct {
	ledger
	streamDir, raftDir string // streamDir is "" for the meta group, and raftDir is "" for a stream with one replica
	savedAt            time.Time
	unsaved            bool      // the ledger has changed since savedAt
	verifiedAt         time.Time // time of the last inspection without findings; zero if another process did it

	// Files that are parsed again only when they have changed.
	cachedAt       time.Time
	snapshot       snapshot
	settingsFile   cachedFile[streamConfig]
	group          cachedFile[raftGroupMeta]
	indexFiles     [2]cachedFile[uint64] // index files of the stream and of the log
	term           cachedFile[uint64]
	peers          cachedFile[bool]
	consumerStates map[string]*cachedFile[consumerState] // by consumer name

	loggedSeqByConsumer map[string]uint64 // the highest stream sequence in each consumer's Raft log; set only by Check

	appCache accountReplica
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
	r.snapshot = snapshot{}
	r.settingsFile = cachedFile[streamConfig]{}
	r.indexFiles = [2]cachedFile[uint64]{}
	r.term = cachedFile[uint64]{}
	r.peers = cachedFile[bool]{}
	r.appCache.settingsFile = cachedFile[accountConfig]{}
	r.appCache.indexFile = cachedFile[blockIndex]{}
}

// inspection is one check of a replica's files against its ledger, the record of their last verified state. The
// promoted ledger fields, such as Blocks, hold that previous state, and nextLedger holds what is on disk now.
type inspection struct {
	*replica
	now           time.Time
	serverStopped bool // the server is not running, and may have lost power
	shouldReread  func(*block) bool

	nextLedger   ledger
	findings     []damage
	log          *logChanges       // nil until it is needed
	newConsumers map[string]uint64 // consumers that aren't in the ledger yet, with their starting positions

	isComplete     bool // the replica has every message up to its snapshot's last
	needsEndMarker bool // see mayHaveRemovedLastMessages

	account        accountInspection
	allowsLogReset bool // it isn't damage if the Raft log or term has gone backwards
}

// errSnapshotChanged means that the server wrote a snapshot during the inspection, so the findings are unreliable.
var errSnapshotChanged = errors.New("the server has changed the files meanwhile")

// These errors mean that the files have a format that the check cannot read.
var (
	errEncrypted  = errors.New("its files are encrypted")
	errCompressed = errors.New("its files are compressed")
)

func (in *inspection) addDamage(part Part, format string, args ...any) {
	in.findings = append(in.findings, damage{part: part, description: fmt.Sprintf(format, args...)})
}

// addFileDamage adds a finding about a single file, which the repair then deletes or rewrites.
func (in *inspection) addFileDamage(part Part, file, format string, args ...any) {
	in.findings = append(in.findings, damage{part: part, file: file, description: fmt.Sprintf(format, args...)})
}

// run checks the files of one of unibus's own replicas for damage, and stores what it finds in in.findings.
//
// It compares the files with in.ledger, their state at the last check, and stores their current state in in.nextLedger.
// It changes in.ledger only if the server has recreated the Raft group.
func (in *inspection) run() error {
	in.detectGroupReset()
	in.nextLedger = in.ledger

	for _, dir := range []string{in.raftDir, in.streamDir} {
		if dir != "" && exists(filepath.Join(dir, "meta.key")) { // nats-server writes this file only for an encrypted store
			return errEncrypted
		}
	}

	// A running server keeps changing the files, so each must be read before the one that would explain a change in it.
	// For example, the Raft log explains why a message is gone. readMessages must therefore come first: it reads the
	// consumers and the index, and then the message blocks. checkRaft then reads the log, and last the snapshot.
	messages, err := in.readMessages()
	if err != nil {
		return err
	}

	// messages is nil if there are none to check: this is the meta group, or the stream's settings file is missing or
	// corrupt. The Raft files are then all that is checked.
	if err := in.checkRaft(); err != nil || messages == nil {
		return err
	}

	// Without an intact Raft log, a missing message can't be told from one that was removed on purpose. So look only
	// for invalid records, and count everything that has disappeared as lost.
	if in.hasDamage(PartLog) {
		in.checkBlocks()
		in.addVanishedMessages(messages.staleBlocks)
		return nil
	}
	return in.checkMessages(messages)
}

// addVanishedMessages counts as lost all messages that are gone from the given blocks, which are in their state at the
// last check. If a block had messages 11 to 20 and now ends at 15, then 16 to 20 are lost. A deleted block ends at 0, so
// all of its messages are lost.
//
// It attaches the lost ranges to the first finding, which must exist. Any finding would do.
func (in *inspection) addVanishedMessages(previousBlocks []block) {
	finding := &in.findings[0]
	for _, previous := range previousBlocks {
		current := blockAt(in.nextLedger.Blocks, previous.Index)
		if current.Last < previous.Last {
			finding.lost = append(finding.lost, SeqRange{max(previous.First, current.Last+1), previous.Last})
		}
	}
}

// detectGroupReset resets the ledger (the last verified state) if the server has recreated the replica's Raft group.
// The server does that when it can't apply an entry, as on a full disk, and then catches up from the leader.
func (in *inspection) detectGroupReset() {
	group, err := in.group.load(filepath.Join(in.raftDir, "meta.inf"), func(data []byte) (g raftGroupMeta, err error) {
		return g, json.Unmarshal(data, &g)
	})
	if err != nil {
		return
	}

	// A different creation time than the recorded one means that the group was recreated. For unibus's own streams,
	// forget everything but the replica's identity.
	switch isReset := !in.GroupCreated.IsZero() && !in.GroupCreated.Equal(group.Created); {
	case isReset && in.isAppStream(): // an application stream keeps its messages
		in.forgetLog()
	case isReset:
		in.ledger = ledger{Stream: in.Stream, Account: in.Account, Group: in.Group}
	}
	in.GroupCreated = group.Created
}

func (in *inspection) hasDamage(part Part) bool {
	return slices.ContainsFunc(in.findings, func(d damage) bool { return d.part == part })
}

// readIndex returns the last sequence number in the index.db under dir, or 0 if the index is missing or corrupt. A
// corrupt index is recorded as damage. name is the stream or Raft group, and label describes what is indexed.
func (in *inspection) readIndex(cache *cachedFile[uint64], dir, name, label string) (uint64, error) {
	path := filepath.Join(dir, "msgs", "index.db")
	lastSeq, err := cache.load(path, func(data []byte) (uint64, error) { return parseIndex(name, data) })
	if errors.Is(err, errBadChecksum) {
		in.addFileDamage(PartIndex, path, "the index of its %s has a wrong checksum", label)
		return 0, nil
	}
	return lastSeq, ignoreMissing(err)
}

// firstFinding returns the description of the first finding, or "".
func (in *inspection) firstFinding() string {
	if len(in.findings) == 0 {
		return ""
	}
	return in.findings[0].description
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}
