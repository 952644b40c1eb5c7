// Package statekeeper keeps a state backup, a copy of the users, rooms and members, on the node's own disk. If the
// cluster loses those records, a restore fetches the copy, and so doesn't bring back access that was removed after the
// backup that it restores.
//
// The copy is made from memory, so it costs the cluster no requests. It isn't encrypted, because nats-server stores the
// same records unencrypted on the same host, and a cluster need not have a backup key.
package statekeeper

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/atomicfile"
	"unibus.internal/internal/backup/nodestate"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/control/rescue"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/tick"
)

const (
	filePattern = "users-*.nodestate"

	// maxFiles limits the state backups on a node. There is one for each users stream that the cluster has had.
	maxFiles = 5

	// After saving, the Keeper pauses for pauseFactor times as long as that took, within these limits. A cluster whose
	// records change nonstop thus spends about 5% of one CPU on them. After an error, it pauses for maxPause.
	pauseFactor = 20
	minPause    = 100 * time.Millisecond
	maxPause    = 10 * time.Second
)

// Keeper writes a node's state backups, and sends them to a restore. It is safe for concurrent use.
type Keeper struct {
	dir, node string
	log       *slog.Logger
	changed   chan struct{}

	mu      sync.Mutex
	pending map[string]lease.Snapshot // the newest records of each users stream, by file name, until they are saved

	diskMu sync.Mutex // held while the files are written or read

	isFailing atomic.Bool // the last attempt to save has failed
}

// New returns a Keeper that stores its files in dir. If dir is empty, it stores none.
func New(dir, node string, log *slog.Logger) *Keeper {
	return &Keeper{dir: dir, node: node, log: log, changed: make(chan struct{}, 1), pending: map[string]lease.Snapshot{}}
}

// Note schedules the records that read returns to be saved, without waiting for the disk.
//
// It skips records that aren't current, which may be those of a cluster that was rolled back, and a cluster without
// users, which may be waiting for its restore.
func (k *Keeper) Note(read func() (_ lease.Snapshot, isCurrent bool)) {
	k.mu.Lock()
	defer k.mu.Unlock()
	records, isCurrent := read() // under the lock, so that older records never replace newer ones
	if k.dir == "" || !isCurrent || records.LastUserSequence() == 0 {
		return
	}

	k.pending[rescue.NodeState{Created: records.Created}.Name()] = records
	k.wake()
}

func (k *Keeper) wake() {
	select {
	case k.changed <- struct{}{}:
	default:
	}
}

// Run saves the noted records and answers requests on nc, until ctx is canceled. It then saves once more.
func (k *Keeper) Run(ctx context.Context, nc *nats.Conn) {
	if _, err := nc.Subscribe(nodestate.RequestSubject, func(m *nats.Msg) { k.handleRequest(nc, m) }); err != nil {
		k.log.Warn("a restore won't find this node's state backups", "err", err)
	}
	if _, err := nc.Subscribe(nodestate.IgnoreSubject, k.handleIgnore); err != nil {
		k.log.Warn("a restore can't mark this node's state backups as ignored", "err", err)
	}

	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-k.changed:
		}

		started := time.Now()
		err := k.save()
		pause := min(max(minPause, pauseFactor*time.Since(started)), maxPause)
		if err != nil {
			k.log.Warn("cannot save the state backup, so a restore may miss recent access changes", "err", err)
			pause = maxPause
			k.wake()
		}
		_ = tick.Pause(ctx, pause) // the loop ends if ctx is canceled
	}

	if err := k.save(); err != nil {
		k.log.Warn("cannot save the state backup before stopping", "err", err)
	}
}

// Conditions returns a problem for as long as the state backup can't be saved. Its message is public.
func (k *Keeper) Conditions() []bus.NodeFault {
	if !k.isFailing.Load() {
		return nil
	}
	return []bus.NodeFault{{
		Code: condition.StateBackupUnsaved, What: "it cannot save its state backup, so a restore may miss recent access changes",
		Next: "journalctl -u unibus-membership",
	}}
}

// save writes the pending records. Those that it can't write stay pending.
func (k *Keeper) save() (err error) {
	k.diskMu.Lock()
	defer k.diskMu.Unlock()
	defer func() { k.isFailing.Store(err != nil) }()

	for name, records := range k.copyPending() {
		file, err := nodestate.Encode(rescue.NewNodeState(k.node, records))
		if err != nil {
			return err
		}
		if err := atomicfile.Write(filepath.Join(k.dir, name), file, 0o600, atomicfile.SyncFileAndDir); err != nil {
			return err
		}

		k.mu.Lock()
		if k.pending[name].LastSeq == records.LastSeq {
			delete(k.pending, name)
		}
		k.mu.Unlock()
		if err := k.prune(name); err != nil {
			return err
		}
	}
	return nil
}

func (k *Keeper) copyPending() map[string]lease.Snapshot {
	k.mu.Lock()
	defer k.mu.Unlock()
	return maps.Clone(k.pending)
}

// list returns the names of the files on disk that match pattern, oldest first.
func (k *Keeper) list(pattern string) ([]string, error) {
	if k.dir == "" {
		return nil, nil
	}
	return fs.Glob(os.DirFS(k.dir), pattern)
}

// prune deletes the oldest state backups beyond maxFiles. It spares current, which looks old after a clock was set back.
func (k *Keeper) prune(current string) error {
	names, err := k.list(filePattern)
	others := slices.DeleteFunc(names, func(name string) bool { return name == current })
	for _, name := range others[:max(0, len(others)-(maxFiles-1))] {
		path := filepath.Join(k.dir, name)
		err = errors.Join(err, os.Remove(path), os.RemoveAll(path+nodestate.IgnoredSuffix))
	}
	return err
}

// files returns the state backups and their marks by name. Pending records replace the file on disk, so that the result is current
// even if the disk is full. After an error, the result has the files that could be read.
func (k *Keeper) files() (map[string][]byte, error) {
	k.diskMu.Lock()
	defer k.diskMu.Unlock()

	files := map[string][]byte{}
	names, err := k.list(filePattern)
	marks, marksErr := k.list(filePattern + nodestate.IgnoredSuffix)
	err = errors.Join(err, marksErr)
	for _, name := range append(names, marks...) {
		file, readErr := os.ReadFile(filepath.Join(k.dir, name))
		files[name] = file
		err = errors.Join(err, readErr)
	}
	for name, records := range k.copyPending() {
		file, encodeErr := nodestate.Encode(rescue.NewNodeState(k.node, records))
		files[name] = file
		err = errors.Join(err, encodeErr)
	}
	return files, err
}

func (k *Keeper) handleRequest(nc *nats.Conn, request *nats.Msg) {
	files, err := k.files()
	if err := errors.Join(err, nodestate.Reply(nc, request, k.node, files)); err != nil {
		k.log.Warn("cannot send all state backups to a restore", "err", err)
	}
}

// handleIgnore marks the state backup that m names as ignored. The state backup stays, because it may be the last copy of
// those records.
func (k *Keeper) handleIgnore(m *nats.Msg) {
	if m.Subject != nodestate.IgnoreSubject { // a consumer has delivered someone else's message here
		return
	}
	if err := k.markIgnored(string(m.Data)); err != nil {
		k.log.Warn("cannot mark a state backup as ignored", "err", err)
	}
}

// markIgnored writes the mark for the named state backup, if this node has that backup.
func (k *Keeper) markIgnored(name string) error {
	k.diskMu.Lock()
	defer k.diskMu.Unlock()

	names, err := k.list(filePattern)
	if !slices.Contains(names, name) {
		return err
	}
	const text = "Restores ignore this state backup until you delete this file on every node.\n"
	return atomicfile.Write(filepath.Join(k.dir, name+nodestate.IgnoredSuffix), []byte(text), 0o600, atomicfile.SyncFileAndDir)
}
