package storecheck

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// State says what has happened to the files of a damaged replica.
type State string

// The states of a Notice.
const (
	StateInUse       State = "in_use"    // the server still uses the damaged files; its next start quarantines them
	StateQuarantined State = "set_aside" // the damaged files were moved away, and the server gets new ones
	StateRestored    State = "put_back"  // an operator has restored the damaged files for the server to use
)

// DamageNotice records that a replica was found damaged. It stays until Clear is called.
type DamageNotice struct {
	Stream string    `json:"stream"` // name of the stream, or MetaGroup
	Part   Part      `json:"part"`
	What   string    `json:"what"`
	Since  time.Time `json:"since"` // time of the first finding
	State  State     `json:"state"`
	Forced bool      `json:"forced,omitempty"` // quarantine the replica even if the next check finds nothing
}

// Report is the result of the background check, which the membership service reads.
type Report struct {
	Notices []DamageNotice `json:"notices"`
	Problem string         `json:"problem,omitempty"` // why some files are not checked
}

// ReadReport reads the report file that Store.Watch writes. It also returns the time of the last check, which is the
// file's modification time.
func ReadReport(path string) (r Report, checked time.Time, err error) {
	info, err := os.Stat(path)
	if err != nil {
		return r, checked, err
	}
	err = readJSON(path, &r)
	return r, info.ModTime(), err
}

func (s *Store) noticeDir(stream string) string { return filepath.Join(s.stateDir, "damaged", stream) }

// notices returns the stored damage notices, keyed by stream name. A notice that cannot be read is replaced by a
// placeholder, so that the damage is still reported.
func (s *Store) notices() (map[string]DamageNotice, error) {
	names, err := listDir(s.noticeDir(""))
	out := map[string]DamageNotice{}
	for _, name := range names {
		var n DamageNotice
		if err := readJSON(filepath.Join(s.noticeDir(name), "notice.json"), &n); err != nil {
			n = DamageNotice{Part: Messages, What: "the notice of its damage cannot be read", State: StateQuarantined}
		}
		n.Stream = name
		out[name] = n
	}
	return out, err
}

func (s *Store) saveNotice(n DamageNotice) error {
	if err := s.mkdir(s.noticeDir(n.Stream)); err != nil {
		return err
	}
	return writeJSON(filepath.Join(s.noticeDir(n.Stream), "notice.json"), n, 0o600, true)
}

// addFindings returns a replica's damage notice updated with newly found damage. old is the existing notice, or the
// zero value if there is none.
func addFindings(old DamageNotice, stream string, found []damage, now time.Time) DamageNotice {
	n := old
	if n.Since.IsZero() {
		n.Stream, n.Since = stream, now.UTC().Truncate(time.Millisecond)
	}
	severity := func(p Part) int { return slices.Index([]Part{PartIndex, PartPeers, Term, Log, Messages}, p) }
	worst := slices.MaxFunc(found, func(a, b damage) int { return severity(a.part) - severity(b.part) })
	switch {
	case n.State == StateRestored, n.State == StateInUse && severity(n.Part) >= severity(worst.part):
	case worst.part != PartIndex:
		n.Part, n.What, n.State = worst.part, worst.description, StateInUse
	case n.State == "":
		n.Part, n.What, n.State = worst.part, worst.description, StateQuarantined
	}
	return n
}

// backupDirNames names the two subdirectories in which a replica's quarantined files are kept: one for the first time
// it was damaged, and one for the most recent.
var backupDirNames = [2]string{"first", "latest"}

// movedPaths returns the files and directories to move when quarantining the replica, as pairs of quarantine name and
// store path. It includes the Raft log if log is true. The stream directory comes first, so that an interrupted move
// never leaves an empty log next to old messages.
func (r *replica) movedPaths(log bool) (paths [][2]string) {
	if r.streamDir != "" {
		paths = append(paths, [2]string{"stream", r.streamDir})
	}
	if log {
		for _, name := range []string{"snapshots", "msgs", "commit.idx"} {
			paths = append(paths, [2]string{"raft-" + name, filepath.Join(r.raftDir, name)})
		}
	}
	return paths
}

// quarantine moves the messages of a replica out of the store, and also its Raft log if log is set.
// The server must be stopped.
func (s *Store) quarantine(r *replica, log bool) error {
	paths := r.movedPaths(log)
	to := filepath.Join(s.noticeDir(r.Stream), backupDirNames[0])
	if slices.ContainsFunc(paths, func(p [2]string) bool { return exists(p[1]) && exists(filepath.Join(to, p[0])) }) {
		to = filepath.Join(s.noticeDir(r.Stream), backupDirNames[1])
		if err := os.RemoveAll(to); err != nil {
			return err
		}
	}
	if err := s.mkdir(to); err != nil {
		return err
	}
	for _, p := range paths {
		if err := moveDurably(p[1], filepath.Join(to, p[0])); err != nil {
			return err
		}
	}
	r.Blocks, r.Synced, r.Replayed, r.ConfigTime = nil, 0, 0, 0
	if log {
		r.Log, r.Snapshot, r.Committed = nil, 0, 0
	}
	r.dropCaches()
	return nil
}

// replaceFile repairs a damaged index, peers or term file. It deletes an index or peers file, which the server
// rebuilds. It overwrites a term file with the term after the last one in the ledger, since the replica is not known to
// have voted in that term.
func (r *replica) replaceFile(d damage) error {
	switch d.part {
	case PartIndex, PartPeers:
		return ignoreMissing(os.Remove(d.file))
	case Term:
		if err := os.MkdirAll(r.raftDir, 0o700); err != nil {
			return err
		}
		return writeFile(d.file, littleEndian.AppendUint64(nil, r.Term+1), 0o600, true)
	}
	return nil
}

// IsValidStreamName reports whether a name is valid for a stream, and therefore safe as a directory name.
func IsValidStreamName(stream string) bool {
	return stream != "" && !strings.ContainsAny(stream, "./\\*> \t\r\n\x00")
}

// MarkForQuarantine makes the next Check quarantine a replica and its Raft log, regardless of its findings. The
// caller must know that two other replicas are complete.
func (s *Store) MarkForQuarantine(ctx context.Context, stream string) error {
	return s.updateNotice(ctx, stream, func(n DamageNotice, r *replica) error {
		if r == nil {
			return nil // the server makes a missing replica when it starts
		}
		if n.State == "" {
			n = DamageNotice{Stream: stream, Part: Messages, What: "an operator has asked for a new copy", Since: s.now().UTC()}
		}
		n.State, n.Forced = StateInUse, true
		return s.saveNotice(n)
	})
}

// Clear removes the notice of a replica and its quarantined files. It fails while the server uses
// damaged files, and does nothing if there is no notice.
func (s *Store) Clear(ctx context.Context, stream string) error {
	return s.updateNotice(ctx, stream, func(n DamageNotice, r *replica) error {
		if n.State == StateInUse && r != nil {
			return fmt.Errorf("the server still uses the damaged files of %s: systemctl restart unibus-nats", stream)
		}
		return os.RemoveAll(s.noticeDir(stream))
	})
}

// RestoreQuarantined moves the first quarantined files back into the store. The server must be stopped. The
// files stay in use until MarkForQuarantine or Clear. This is the last resort when no node has an
// undamaged replica.
func (s *Store) RestoreQuarantined(ctx context.Context, stream string) error {
	return s.updateNotice(ctx, stream, func(n DamageNotice, r *replica) error {
		from := filepath.Join(s.noticeDir(stream), backupDirNames[0])
		if r == nil || !exists(from) {
			return fmt.Errorf("no files of %s are set aside here", stream)
		}
		n.State, n.Forced = StateRestored, false
		if err := s.saveNotice(n); err != nil {
			return err
		}
		log := exists(filepath.Join(from, "raft-msgs")) || exists(filepath.Join(from, "raft-snapshots"))
		if err := s.quarantine(r, log); err != nil {
			return err
		}
		for _, p := range r.movedPaths(log) {
			if err := errors.Join(os.MkdirAll(filepath.Dir(p[1]), 0o700), moveDurably(filepath.Join(from, p[0]), p[1])); err != nil {
				return err
			}
		}
		return errors.Join(s.saveLedger(r), os.Remove(from))
	})
}

// updateNotice locks the store and calls do with a stream's damage notice and replica. The notice is the zero value if
// there is none, and the replica is nil if the store has none.
func (s *Store) updateNotice(ctx context.Context, stream string, do func(DamageNotice, *replica) error) error {
	if !IsValidStreamName(stream) {
		return fmt.Errorf("%q is not the name of a stream", stream)
	}
	unlock, err := s.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	if err := s.findReplicas(); err != nil {
		return err
	}
	notices, err := s.notices()
	if err != nil {
		return err
	}
	return do(notices[stream], s.replicas[stream])
}

// moveDurably renames a file or directory, if it exists, and makes that durable.
func moveDurably(from, to string) error {
	if !exists(from) {
		return nil
	}
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return errors.Join(syncDir(filepath.Dir(to)), syncDir(filepath.Dir(from)))
}

func syncDir(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

// mkdir creates a directory inside the store. It never creates the store's own directory.
func (s *Store) mkdir(dir string) error {
	if dir == s.root || exists(dir) {
		return nil
	}
	if err := s.mkdir(filepath.Dir(dir)); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	return syncDir(filepath.Dir(dir))
}

func readJSON(path string, into any) error {
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return json.Unmarshal(data, into)
}

func writeJSON(path string, v any, mode fs.FileMode, sync bool) error {
	data, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return writeFile(path, data, mode, sync)
}

// writeFile replaces a file in one step. With sync, a power cut leaves the old content or the new one.
func writeFile(path string, data []byte, mode fs.FileMode, sync bool) error {
	f, err := os.OpenFile(path+".tmp", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, mode)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	if err == nil && mode != 0o600 {
		err = f.Chmod(mode) // in spite of the umask
	}
	if err == nil && sync {
		err = f.Sync()
	}
	if err := errors.Join(err, f.Close()); err != nil {
		_ = os.Remove(f.Name())
		return err
	}
	return os.Rename(f.Name(), path)
}
