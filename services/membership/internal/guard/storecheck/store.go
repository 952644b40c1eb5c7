package storecheck

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"syscall"
	"time"

	"unibus.internal/internal/atomicfile"
	"unibus.internal/internal/tick"
)

// stateDirName is the directory inside the store where this package keeps its state.
const stateDirName = "_unibus"

// Store checks the JetStream files of one nats-server for damage. Several processes may use the same store at once, but
// a Store is not safe for concurrent use by multiple goroutines.
type Store struct {
	// ServerBinary is the nats-server that starts after Check. It may be empty.
	ServerBinary string
	// ServerConfig is that server's configuration file, which Watch tests. It may be empty.
	ServerConfig string

	root       string // the directory "jetstream" in the server's store_dir
	stateDir   string // ledgers and notices
	reportPath string // the file for the Report
	log        *slog.Logger
	now        func() time.Time

	replicas    map[string]*replica      // replicas by ID: see streamID
	ledgerFiles map[string]fileInfo      // the ledger files, as this process last read or wrote them
	groups      map[string]raftGroupMeta // Raft groups by directory name
}

// raftGroupMeta is the meta.inf of a Raft group.
type raftGroupMeta struct {
	Created  time.Time `json:"Created"`
	Metadata struct {
		Type, Account, Stream, Consumer string
	} `json:"metadata"`
}

// isValid reports whether the group belongs to a stream or consumer whose names are safe in a path.
func (g raftGroupMeta) isValid() bool {
	m := g.Metadata
	isKnown := m.Type == "stream" || (m.Type == "consumer" && IsValidStreamName(m.Consumer))
	return isKnown && IsValidStreamName(m.Stream) && IsValidStreamName(m.Account)
}

// Open returns a Store for the nats-server whose store_dir is dir. reportPath is the file for the Report, and also
// determines where the Orders are. Open does no I/O.
func Open(dir, reportPath string, log *slog.Logger, now func() time.Time) *Store {
	root := filepath.Join(dir, "jetstream")
	return &Store{
		root: root, stateDir: filepath.Join(root, stateDirName), reportPath: reportPath, log: log, now: now,
		replicas: map[string]*replica{}, ledgerFiles: map[string]fileInfo{}, groups: map[string]raftGroupMeta{},
	}
}

// lock takes an exclusive file lock on the store, waiting until ctx is canceled. It writes nothing, so it works on a
// full disk. It returns an error matching fs.ErrNotExist if the server has never run.
func (s *Store) lock(ctx context.Context) (unlock func(), err error) {
	f, err := os.Open(s.root)
	if err != nil {
		return nil, err
	}

	for {
		err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		if err == nil {
			return func() { _ = f.Close() }, nil
		}
		if errors.Is(err, syscall.EWOULDBLOCK) {
			err = tick.Pause(ctx, 20*time.Millisecond)
		}
		if err != nil {
			_ = f.Close()
			return nil, fmt.Errorf("lock %s: %w", s.root, err)
		}
	}
}

func (s *Store) raftRoot() string { return filepath.Join(s.root, "SYS", "_js_") }

func (s *Store) readOrders() Orders { return ReadOrders(OrdersPath(s.reportPath)) }

// findReplicas scans the store and updates s.replicas, by stream ID. It includes every replica that has a Raft group
// directory, and previously known replicas whose messages are still on disk.
func (s *Store) findReplicas() error {
	// Start with the replicas that earlier checks have saved.
	if err := s.loadLedgers(); err != nil {
		return err
	}

	raftRoot := s.raftRoot()
	groupByStream, err := s.findStreamGroups(raftRoot)
	if err != nil {
		return err
	}

	// Add unibus's own streams that are new or have a new Raft group. Application streams are handled at the end.
	for id, groupName := range groupByStream {
		if r := s.replicas[id]; !IsAccountStream(id) && (r == nil || r.Group != groupName) {
			s.replicas[id] = &replica{Stream: id, Account: s.groups[groupName].Metadata.Account, Group: groupName}
		}
	}

	// Set their directories, and forget those whose files are all gone.
	for streamName, r := range s.replicas {
		if r.isAppStream() {
			continue
		}
		r.raftDir = filepath.Join(raftRoot, r.Group)
		if streamName != MetaGroup {
			r.streamDir = filepath.Join(s.root, r.Account, "streams", streamName)
		}
		if groupByStream[streamName] == "" && !exists(r.raftDir) && !exists(r.streamDir) {
			if err := s.removeLedger(streamName); err != nil {
				return err
			}
		}
	}

	return s.findAccountReplicas(groupByStream)
}

// findStreamGroups returns the name of each stream's Raft group in raftRoot, by stream ID. It also updates s.groups.
func (s *Store) findStreamGroups(raftRoot string) (map[string]string, error) {
	names, err := listDir(raftRoot)
	if err != nil {
		return nil, err
	}

	// Forget the groups whose directory is gone.
	maps.DeleteFunc(s.groups, func(name string, _ raftGroupMeta) bool {
		_, found := slices.BinarySearch(names, name)
		return !found
	})

	groupByStream := map[string]string{}
	for _, name := range names {
		meta, isValid := s.readGroupMeta(raftRoot, name)
		if !isValid {
			continue
		}

		s.groups[name] = meta
		if meta.Metadata.Type == "consumer" {
			continue
		}

		// Take the stream's newest group, because the server may leave a deleted stream's group behind.
		id := streamID(meta.Metadata.Account, meta.Metadata.Stream)
		if other, ok := groupByStream[id]; !ok || meta.Created.After(s.groups[other].Created) {
			groupByStream[id] = name
		}
	}
	return groupByStream, nil
}

// readGroupMeta returns the metadata of the named Raft group, from s.groups if it was read before. isValid is false if it
// can't be read, or the group belongs to no valid stream or consumer.
func (s *Store) readGroupMeta(raftRoot, name string) (meta raftGroupMeta, isValid bool) {
	path := filepath.Join(raftRoot, name, "meta.inf")
	meta, isKnown := s.groups[name]

	// The meta group belongs to no stream, so it is listed under its own name.
	if name == MetaGroup {
		_ = readJSON(path, &meta) // only its creation time is needed
		meta = raftGroupMeta{Created: meta.Created}
		meta.Metadata.Stream = MetaGroup
		return meta, true
	}

	if isKnown {
		return meta, true
	}
	if err := readJSON(path, &meta); err != nil {
		return meta, false
	}
	return meta, meta.isValid()
}

// serverState says whether nats-server is running during an inspection.
type serverState int

const (
	serverRunning serverState = iota
	serverStopped
)

// inspect checks a replica's files against their last verified state. shouldReread selects the blocks to read again
// from the beginning.
func (s *Store) inspect(r *replica, server serverState, shouldReread func(*block) bool) (*inspection, error) {
	return s.inspectWithinBudget(r, server, shouldReread, readAnyFile)
}

// inspectWithinBudget checks a replica's files against their last verified state, like inspect. In an application stream,
// mayRead also limits which new or changed blocks are read.
func (s *Store) inspectWithinBudget(
	r *replica, server serverState, shouldReread func(*block) bool, mayRead func(fileInfo) bool,
) (*inspection, error) {
	result := &inspection{replica: r, now: s.now(), serverStopped: server == serverStopped, shouldReread: shouldReread}
	if r.isAppStream() {
		result.account = accountInspection{mayRead: mayRead, storeCreated: s.groups[MetaGroup].Created}
		return result, result.runForAccount()
	}

	err := result.run()
	if errors.Is(err, errNotReplicated) || s.isHalfDeleted(r) {
		// Don't report damage in a stream that has nothing to be repaired from, or is being deleted. Reset its verified
		// state to an empty one.
		result.nextLedger = ledger{Stream: r.Stream, Account: r.Account, Group: r.Group}
		result.findings = nil
		err = nil
	}
	return result, err
}

// saveInterval is the longest that a minor change to a replica's ledger (its last verified state) stays unsaved. A
// change is minor if, among other things, it adds no sample message. The users bucket is written to constantly, so
// syncing its ledger at every check would dominate the cost of an idle node.
const saveInterval = time.Minute

// commitInspection accepts the result of an inspection as the replica's last verified state, called its ledger. Until
// then, result.ledger and its promoted fields (Term, Blocks and so on) are the old state, and result.nextLedger is the
// new one.
//
// The new ledger always takes effect in memory. Writing it to disk depends on three questions: has it changed, is the
// write due, and does it need an fsync?
func (s *Store) commitInspection(result *inspection) error {
	// Has it changed since it was last written?
	_, isOnDisk := s.ledgerFiles[result.id()]
	result.unsaved = result.unsaved || !isOnDisk || !reflect.DeepEqual(result.ledger, result.nextLedger)

	sameSamples := func(a, b block) bool { return slices.Equal(a.Samples, b.Samples) }

	// Most changes are due only after saveInterval. They are due at once for a new ledger, while the server is stopped,
	// and for the meta group. So are changes to the Raft term, the snapshot, the remembered sample messages, or key
	// facts about an application stream.
	isUrgent := !isOnDisk || result.serverStopped ||
		result.streamDir == "" || // this is the meta group
		result.Term != result.nextLedger.Term || result.Snapshot != result.nextLedger.Snapshot ||
		!slices.EqualFunc(result.Blocks, result.nextLedger.Blocks, sameSamples) || result.hasUrgentAccountChange()

	// Skip the fsync for routine changes of application streams. There may be thousands, and a sync for each would
	// delay every start of the server.
	needsSync := !result.isAppStream() || !isOnDisk || result.hasUrgentAccountChange()

	result.ledger = result.nextLedger
	result.verifiedAt = result.now

	isDue := isUrgent || result.now.Sub(result.savedAt).Abs() >= saveInterval
	if !result.unsaved || !isDue {
		return nil
	}

	sync := atomicfile.SyncNothing
	if needsSync {
		sync = atomicfile.SyncFile
	}
	err := s.writeLedger(result.replica, sync)
	if err == nil {
		result.unsaved = false
		result.savedAt = result.now
	}
	return err
}

// hasUrgentAccountChange reports whether the inspection changed a part of an application stream's ledger (its last
// verified state) that a check after a crash depends on, so that it must be saved immediately. The fields of in hold
// the previous ledger, and in.nextLedger the new one.
func (in *inspection) hasUrgentAccountChange() bool {
	previous := in.App
	next := in.nextLedger.App
	hasFirstMessage := previous.NewestSeq == 0 && next.NewestSeq != 0

	// The stream's settings file is seen for the first time.
	isNewStream := in.ConfigModTime == 0 && in.nextLedger.ConfigModTime != 0
	// SyncedSeq covers the messages that are known to survive a power cut.
	syncedSeqChanged := in.SyncedSeq != in.nextLedger.SyncedSeq
	// Reported lists the losses that have already been reported.
	historyChanged := previous.WasReplicated != next.WasReplicated || len(previous.Reported) != len(next.Reported)

	return in.isAppStream() && (hasFirstMessage || isNewStream || syncedSeqChanged || historyChanged)
}

// replicasByPriority returns the replicas of unibus's own streams, starting with those that access decisions depend on.
func (s *Store) replicasByPriority() []*replica {
	all := slices.DeleteFunc(slices.Collect(maps.Values(s.replicas)), func(r *replica) bool { return r.isAppStream() })
	slices.SortFunc(all, func(a, b *replica) int {
		return cmp.Or(-strings.Compare(a.Account, b.Account), strings.Compare(a.Stream, b.Stream)) // CTRL before BUS
	})
	return all
}

// failurePath returns the file that says why the last Check failed.
func (s *Store) failurePath() string { return filepath.Join(s.stateDir, "failure") }

// IsValidStreamName reports whether a name is valid for a stream, and therefore safe as a directory name.
func IsValidStreamName(stream string) bool {
	return stream != "" && !strings.ContainsAny(stream, "./\\*> \t\r\n\x00")
}

func firstLine(err error) string {
	line, _, _ := strings.Cut(err.Error(), "\n")
	return line
}
