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

// State says what has become of a damaged replica.
type State string

// The states of a Notice.
const (
	InUse    State = "in_use"    // the server still uses the damaged files; its next start sets them aside
	SetAside State = "set_aside" // the server has got new files, or gets them from the other nodes
	PutBack  State = "put_back"  // an operator wants the server to use the damaged files
)

// Notice says that a replica was found damaged. It stays until Clear.
type Notice struct {
	Stream string    `json:"stream"` // or MetaGroup
	Part   Part      `json:"part"`
	What   string    `json:"what"`
	Since  time.Time `json:"since"` // of the first finding
	State  State     `json:"state"`
	Forced bool      `json:"forced,omitempty"` // set it aside even if the next check finds nothing
}

// Report is what the background check tells the membership service.
type Report struct {
	Notices []Notice `json:"notices"`
	Problem string   `json:"problem,omitempty"` // why some files are not checked
}

// ReadReport reads the file that Watch writes, and returns the time of the last check too.
func ReadReport(path string) (r Report, checked time.Time, err error) {
	info, err := os.Stat(path)
	if err != nil {
		return r, checked, err
	}
	err = readJSON(path, &r)
	return r, info.ModTime(), err
}

func (s *Store) noticeDir(stream string) string { return filepath.Join(s.stateDir, "damaged", stream) }

// notices returns the stored notices by stream. One that cannot be read still counts.
func (s *Store) notices() (map[string]Notice, error) {
	names, err := listDir(s.noticeDir(""))
	out := map[string]Notice{}
	for _, name := range names {
		var n Notice
		if err := readJSON(filepath.Join(s.noticeDir(name), "notice.json"), &n); err != nil {
			n = Notice{Part: Messages, What: "the notice of its damage cannot be read", State: SetAside}
		}
		n.Stream = name
		out[name] = n
	}
	return out, err
}

func (s *Store) saveNotice(n Notice) error {
	if err := s.mkdir(s.noticeDir(n.Stream)); err != nil {
		return err
	}
	return writeJSON(filepath.Join(s.noticeDir(n.Stream), "notice.json"), n, 0o600, true)
}

// addFindings returns the notice of a replica after more findings. old is the zero value if it had none.
func addFindings(old Notice, stream string, found []damage, now time.Time) Notice {
	n := old
	if n.Since.IsZero() {
		n.Stream, n.Since = stream, now.UTC().Truncate(time.Millisecond)
	}
	severity := func(p Part) int { return slices.Index([]Part{Index, Peers, Term, Log, Messages}, p) }
	worst := slices.MaxFunc(found, func(a, b damage) int { return severity(a.part) - severity(b.part) })
	switch {
	case n.State == PutBack, n.State == InUse && severity(n.Part) >= severity(worst.part):
	case worst.part != Index:
		n.Part, n.What, n.State = worst.part, worst.what, InUse
	case n.State == "":
		n.Part, n.What, n.State = worst.part, worst.what, SetAside
	}
	return n
}

// backupDirNames are the directories, inside that of a notice, for the files of the first damage and of the latest one.
var backupDirNames = [2]string{"first", "latest"}

// movedPaths returns the files of a replica that may be set aside, by their names in a copy. The stream comes first:
// if the move is interrupted, an empty log must not stand beside old messages.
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

// setAside moves the messages of a replica away, and with log its Raft log too. The server must be stopped.
func (s *Store) setAside(r *replica, log bool) error {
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
		if err := move(p[1], filepath.Join(to, p[0])); err != nil {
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

// replaceFile removes a damaged file that the server can do without. A lost term is replaced by the next one, in
// which the replica has not voted as far as the ledger knows.
func (r *replica) replaceFile(d damage) error {
	switch d.part {
	case Index, Peers:
		return ignoreMissing(os.Remove(d.file))
	case Term:
		if err := os.MkdirAll(r.raftDir, 0o700); err != nil {
			return err
		}
		return writeFile(d.file, le.AppendUint64(nil, r.Term+1), 0o600, true)
	}
	return nil
}

// ValidName reports whether a name can be that of a stream, and so of a directory.
func ValidName(stream string) bool {
	return stream != "" && !strings.ContainsAny(stream, "./\\*> \t\r\n\x00")
}

// Mark makes the next Check set a replica aside with its Raft log, whatever it finds. The caller must know that two
// other replicas are complete.
func (s *Store) Mark(ctx context.Context, stream string) error {
	return s.updateNotice(ctx, stream, func(n Notice, r *replica) error {
		if r == nil {
			return nil // the server makes a missing replica when it starts
		}
		if n.State == "" {
			n = Notice{Stream: stream, Part: Messages, What: "an operator has asked for a new copy", Since: s.now().UTC()}
		}
		n.State, n.Forced = InUse, true
		return s.saveNotice(n)
	})
}

// Clear removes the notice of a replica and the files that were set aside. It refuses while the server uses damaged
// files. Without a notice it does nothing.
func (s *Store) Clear(ctx context.Context, stream string) error {
	return s.updateNotice(ctx, stream, func(n Notice, r *replica) error {
		if n.State == InUse && r != nil {
			return fmt.Errorf("the server still uses the damaged files of %s: systemctl restart unibus-nats", stream)
		}
		return os.RemoveAll(s.noticeDir(stream))
	})
}

// PutBack returns the files that were set aside first to the server, which must be stopped. They stay in use until
// Mark or Clear. This is the last resort when no node has an undamaged replica.
func (s *Store) PutBack(ctx context.Context, stream string) error {
	return s.updateNotice(ctx, stream, func(n Notice, r *replica) error {
		from := filepath.Join(s.noticeDir(stream), backupDirNames[0])
		if r == nil || !exists(from) {
			return fmt.Errorf("no files of %s are set aside here", stream)
		}
		n.State, n.Forced = PutBack, false
		if err := s.saveNotice(n); err != nil {
			return err
		}
		log := exists(filepath.Join(from, "raft-msgs")) || exists(filepath.Join(from, "raft-snapshots"))
		if err := s.setAside(r, log); err != nil {
			return err
		}
		for _, p := range r.movedPaths(log) {
			if err := errors.Join(os.MkdirAll(filepath.Dir(p[1]), 0o700), move(filepath.Join(from, p[0]), p[1])); err != nil {
				return err
			}
		}
		return errors.Join(s.saveLedger(r), os.Remove(from))
	})
}

// updateNotice calls do with the notice and the replica of a stream, which may be the zero value and nil.
func (s *Store) updateNotice(ctx context.Context, stream string, do func(Notice, *replica) error) error {
	if !ValidName(stream) {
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

// move renames a file or directory, if it exists, and makes that durable.
func move(from, to string) error {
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

// mkdir makes a directory inside the store, but never the store itself.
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
