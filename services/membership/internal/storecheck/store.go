package storecheck

import (
	"cmp"
	"context"
	"encoding/json"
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

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// Store checks the JetStream files of one nats-server for damage. Several processes may use the same store at once, but
// a Store is not safe for concurrent use by multiple goroutines.
type Store struct {
	root     string // the directory "jetstream" in the server's store_dir
	stateDir string // ledgers and notices
	report   string // the file for the Report
	log      *slog.Logger
	now      func() time.Time

	replicas map[string]*replica      // replicas by stream name
	ledgers  map[string]fileInfo      // the ledger files, as this process last read or wrote them
	groups   map[string]raftGroupMeta // Raft groups by directory name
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

// isOfApp reports whether the group is in an application account. The check leaves those alone: their streams may have the names
// of ours, no second copy, and settings whose effect on the files it cannot tell from damage.
func (g raftGroupMeta) isOfApp() bool {
	_, isApp := bus.AppAccountOf(g.Metadata.Account)
	return isApp
}

// Open returns a Store for the nats-server whose store_dir is dir. reportPath is the file for the Report, by which it
// also finds the Orders. Open does no I/O.
func Open(dir, reportPath string, log *slog.Logger, now func() time.Time) *Store {
	root := filepath.Join(dir, "jetstream")
	return &Store{
		root: root, stateDir: filepath.Join(root, "_unibus"), report: reportPath, log: log, now: now,
		replicas: map[string]*replica{}, ledgers: map[string]fileInfo{}, groups: map[string]raftGroupMeta{},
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

func (s *Store) readOrders() Orders { return ReadOrders(OrdersPath(s.report)) }

func (s *Store) ledgerPath(stream string) string {
	return filepath.Join(s.stateDir, "ledger", stream+".json")
}

// ledgerFile is the on-disk form of a ledger, the record of a replica's last verified state. It has a checksum because
// it shares the disk with the files it describes, and a corrupt ledger would make good files look damaged.
type ledgerFile struct {
	Version  int             `json:"version"`
	Checksum uint64          `json:"checksum"`
	Ledger   json.RawMessage `json:"ledger"`
}

func ledgerChecksum(data []byte) uint64 {
	h := newHash("ledger")
	_, _ = h.Write(data)
	return h.Sum64()
}

func (s *Store) saveLedger(r *replica) error {
	data, err := json.Marshal(r.ledger)
	if err != nil {
		return err
	}
	path := s.ledgerPath(r.Stream)
	if err := s.mkdir(filepath.Dir(path)); err != nil {
		return err
	}
	if err := writeJSON(path, ledgerFile{1, ledgerChecksum(data), data}, 0o600, true); err != nil {
		return err
	}
	s.ledgers[r.Stream], err = stat(path)
	return err
}

// loadLedgers reads the ledgers that another process has written. An unreadable ledger is treated as missing.
func (s *Store) loadLedgers() error {
	files, err := listDir(filepath.Dir(s.ledgerPath("")))
	if err != nil {
		return err
	}
	for name := range s.ledgers {
		if _, found := slices.BinarySearch(files, name+".json"); !found { // somebody has emptied the store
			delete(s.ledgers, name)
			delete(s.replicas, name)
		}
	}
	for _, file := range files {
		name, ok := strings.CutSuffix(file, ".json")
		info, err := stat(s.ledgerPath(name))
		if !ok || err != nil || info == s.ledgers[name] {
			continue
		}
		s.ledgers[name] = info
		var f ledgerFile
		r := &replica{}
		if readJSON(s.ledgerPath(name), &f) != nil || f.Version != 1 || f.Checksum != ledgerChecksum(f.Ledger) ||
			json.Unmarshal(f.Ledger, &r.ledger) != nil {
			s.log.Warn("cannot read a ledger; starting a new one", "stream", name)
			delete(s.replicas, name)
			continue
		}
		s.replicas[name] = r
	}
	return nil
}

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
	newest := map[string]string{} // the server may leave the group of a deleted stream behind
	for _, name := range names {
		g, known := s.groups[name]
		if name == MetaGroup {
			g.Metadata.Stream = MetaGroup
		} else if !known && (readJSON(filepath.Join(raftRoot, name, "meta.inf"), &g) != nil || !g.isValid()) {
			continue
		}
		s.groups[name] = g
		if g.Metadata.Type == "consumer" || g.isOfApp() {
			continue
		}
		if other, ok := newest[g.Metadata.Stream]; !ok || g.Created.After(s.groups[other].Created) {
			newest[g.Metadata.Stream] = name
		}
	}
	for stream, name := range newest {
		if r := s.replicas[stream]; r == nil || r.Group != name {
			s.replicas[stream] = &replica{ledger: ledger{Stream: stream, Account: s.groups[name].Metadata.Account, Group: name}}
		}
	}
	for name, r := range s.replicas {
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
	return nil
}

func (s *Store) removeLedger(stream string) error {
	delete(s.replicas, stream)
	delete(s.ledgers, stream)
	return ignoreMissing(os.Remove(s.ledgerPath(stream)))
}

// inspect checks a replica's files against their last verified state. stopped means that the server is not running.
// reread selects the blocks to read again from the beginning.
func (s *Store) inspect(r *replica, stopped bool, reread func(*block) bool) (*inspection, error) {
	in := &inspection{replica: r, now: s.now(), serverStopped: stopped, shouldReread: reread}
	err := in.run()
	if errors.Is(err, errNotReplicated) {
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
	_, stored := s.ledgers[in.Stream]
	in.unsaved = in.unsaved || !stored || !reflect.DeepEqual(in.ledger, in.nextLedger)
	sameWitnesses := func(a, b block) bool { return slices.Equal(a.Witnesses, b.Witnesses) }
	urgent := !stored || in.serverStopped || in.streamDir == "" || in.Term != in.nextLedger.Term || in.Snapshot != in.nextLedger.Snapshot ||
		!slices.EqualFunc(in.Blocks, in.nextLedger.Blocks, sameWitnesses)
	in.ledger = in.nextLedger
	in.verifiedAt = in.now
	isDue := urgent || in.now.Sub(in.savedAt).Abs() >= saveInterval
	if !in.unsaved || !isDue {
		return nil
	}
	err := s.saveLedger(in.replica)
	if err == nil {
		in.unsaved = false
		in.savedAt = in.now
	}
	return err
}

// replicasByPriority returns the replicas, starting with the streams on which access decisions depend.
func (s *Store) replicasByPriority() []*replica {
	all := slices.Collect(maps.Values(s.replicas))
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
