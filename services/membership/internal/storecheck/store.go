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

	"unibus.internal/bus/stream"
)

// stateDirName is the directory of the check inside the store.
const stateDirName = "_unibus"

// Store checks the JetStream files of one nats-server for damage. Several processes may use the same store at once, but
// a Store is not safe for concurrent use by multiple goroutines.
type Store struct {
	// ServerBinary is the nats-server that starts after Check. It may be empty.
	ServerBinary string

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

// Open returns a Store for the nats-server whose store_dir is dir. reportPath is the file for the Report, by which it
// also finds the Orders. Open does no I/O.
func Open(dir, reportPath string, log *slog.Logger, now func() time.Time) *Store {
	root := filepath.Join(dir, "jetstream")
	return &Store{
		root: root, stateDir: filepath.Join(root, stateDirName), reportPath: reportPath, log: log, now: now,
		replicas: map[string]*replica{}, ledgerFiles: map[string]fileInfo{}, groups: map[string]raftGroupMeta{},
	}
}

// lock takes an exclusive file lock on the store, waiting until ctx ends. It writes nothing, so it works on a full
// disk. It returns an error matching fs.ErrNotExist if the server has never run.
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
			err = stream.Pause(ctx, 20*time.Millisecond)
		}
		if err != nil {
			_ = f.Close()
			return nil, fmt.Errorf("lock %s: %w", s.root, err)
		}
	}
}

func (s *Store) raftRoot() string { return filepath.Join(s.root, "SYS", "_js_") }

func (s *Store) readOrders() Orders { return ReadOrders(OrdersPath(s.reportPath)) }

// findReplicas scans the store and updates s.replicas. It includes every replica that has a Raft group directory, and
// previously known replicas whose messages are still on disk.
func (s *Store) findReplicas() error {
	if err := s.loadLedgers(); err != nil {
		return err
	}
	raftRoot := s.raftRoot()
	names, err := listDir(raftRoot)
	if err != nil {
		return err
	}
	maps.DeleteFunc(s.groups, func(name string, _ raftGroupMeta) bool { _, found := slices.BinarySearch(names, name); return !found })
	newest := map[string]string{} // by ID; the server may leave the group of a deleted stream behind
	for _, name := range names {
		g, known := s.groups[name]
		if name == MetaGroup {
			_ = readJSON(filepath.Join(raftRoot, name, "meta.inf"), &g) // only for its time
			g.Metadata = raftGroupMeta{}.Metadata
			g.Metadata.Stream = MetaGroup
		} else if !known && (readJSON(filepath.Join(raftRoot, name, "meta.inf"), &g) != nil || !g.isValid()) {
			continue
		}
		s.groups[name] = g
		if g.Metadata.Type == "consumer" {
			continue
		}
		id := streamID(g.Metadata.Account, g.Metadata.Stream)
		if other, ok := newest[id]; !ok || g.Created.After(s.groups[other].Created) {
			newest[id] = name
		}
	}
	for id, name := range newest {
		if r := s.replicas[id]; !IsAccountStream(id) && (r == nil || r.Group != name) {
			s.replicas[id] = &replica{ledger: ledger{Stream: id, Account: s.groups[name].Metadata.Account, Group: name}}
		}
	}
	for name, r := range s.replicas {
		if r.isAppStream() {
			continue
		}
		r.raftDir = filepath.Join(raftRoot, r.Group)
		if name != MetaGroup {
			r.streamDir = filepath.Join(s.root, r.Account, "streams", name)
		}
		if newest[name] == "" && !exists(r.raftDir) && !exists(r.streamDir) {
			if err := s.removeLedger(name); err != nil {
				return err
			}
		}
	}
	return s.findAccountReplicas(newest)
}

// inspect checks a replica's files against their last verified state. stopped means that the server is not running.
// reread selects the blocks to read again from the beginning.
func (s *Store) inspect(r *replica, stopped bool, reread func(*block) bool) (*inspection, error) {
	return s.inspectWithin(r, stopped, reread, nil)
}

// inspectWithin is like inspect. Of a replica of an application account it reads only the new blocks that mayRead allows.
func (s *Store) inspectWithin(r *replica, stopped bool, reread func(*block) bool, mayRead func(fileInfo) bool) (*inspection, error) {
	in := &inspection{replica: r, now: s.now(), serverStopped: stopped, shouldReread: reread}
	if r.isAppStream() {
		in.account = accountInspection{mayRead: mayRead, storeCreated: s.groups[MetaGroup].Created}
		return in, in.runForAccount()
	}
	err := in.run()
	if errors.Is(err, errNotReplicated) || s.isHalfDeleted(r) {
		in.nextLedger = ledger{Stream: r.Stream, Account: r.Account, Group: r.Group}
		in.findings = nil
		err = nil
	}
	return in, err
}

// saveInterval is the longest that a minor change to a replica's ledger (its last verified state) stays unsaved. A
// change is minor if, among other things, it adds no sample message. The users bucket is written to constantly, so
// syncing its ledger at every check would dominate the cost of an idle node.
const saveInterval = time.Minute

// commitInspection adopts the state found by an inspection as the replica's last verified state. It writes the state to
// disk at once if the change is important, and otherwise at most once per saveInterval.
func (s *Store) commitInspection(in *inspection) error {
	_, stored := s.ledgerFiles[in.id()]
	in.unsaved = in.unsaved || !stored || !reflect.DeepEqual(in.ledger, in.nextLedger)
	sameWitnesses := func(a, b block) bool { return slices.Equal(a.Samples, b.Samples) }
	urgent := !stored || in.serverStopped || in.streamDir == "" || in.Term != in.nextLedger.Term || in.Snapshot != in.nextLedger.Snapshot ||
		!slices.EqualFunc(in.Blocks, in.nextLedger.Blocks, sameWitnesses) || in.hasUrgentAccountChange()
	// Accounts may have thousands of streams, and a sync for each would delay every start of the server.
	needsSync := !in.isAppStream() || !stored || in.hasUrgentAccountChange()
	in.ledger = in.nextLedger
	in.verifiedAt = in.now
	isDue := urgent || in.now.Sub(in.savedAt).Abs() >= saveInterval
	if !in.unsaved || !isDue {
		return nil
	}
	err := s.writeLedger(in.replica, needsSync)
	if err == nil {
		in.unsaved = false
		in.savedAt = in.now
	}
	return err
}

// hasUrgentAccountChange reports whether the ledger of a replica of an account has changed in what a check after a crash needs.
func (in *inspection) hasUrgentAccountChange() bool {
	was := in.App
	next := in.nextLedger.App
	hasFirstMessage := was.NewestSeq == 0 && next.NewestSeq != 0
	isNewStream := in.ConfigModTime == 0 && in.nextLedger.ConfigModTime != 0
	hasOtherEnd := in.SyncedSeq != in.nextLedger.SyncedSeq
	hasNewHistory := was.WasReplicated != next.WasReplicated || len(was.Reported) != len(next.Reported)
	return in.isAppStream() && (hasFirstMessage || isNewStream || hasOtherEnd || hasNewHistory)
}

// replicasByPriority returns the replicas of unibus itself, starting with the streams on which access decisions depend.
func (s *Store) replicasByPriority() []*replica {
	all := slices.DeleteFunc(slices.Collect(maps.Values(s.replicas)), func(r *replica) bool { return r.isAppStream() })
	slices.SortFunc(all, func(a, b *replica) int {
		return cmp.Or(-strings.Compare(a.Account, b.Account), strings.Compare(a.Stream, b.Stream)) // CTRL before BUS
	})
	return all
}

func (s *Store) failurePath() string { return filepath.Join(s.stateDir, "failure") }

// IsValidStreamName reports whether a name is valid for a stream, and therefore safe as a directory name.
func IsValidStreamName(stream string) bool {
	return stream != "" && !strings.ContainsAny(stream, "./\\*> \t\r\n\x00")
}

func firstLine(err error) string {
	line, _, _ := strings.Cut(err.Error(), "\n")
	return line
}
