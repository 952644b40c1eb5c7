package recovery

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"filippo.io/age"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/term"
)

// Candidate is a file that may be a backup. Nothing about it is verified.
type Candidate struct {
	Path      string
	CreatedAt time.Time
	Signer    string
	kind      backupKind
}

type backupKind int

const (
	stateBackup backupKind = iota
	partialBackup
	completeBackup
)

var timeInNamePattern = regexp.MustCompile(`[0-9]{8}T[0-9]{6}Z`)

// ListBackups returns the backups in dir and below it, the newest first.
func ListBackups(dir string) ([]Candidate, error) {
	var found []Candidate
	err := fs.WalkDir(os.DirFS(dir), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || strings.HasPrefix(entry.Name(), ".") {
			return err
		}
		if ext := filepath.Ext(name); ext != ".backup" && ext != ".state" {
			return nil
		}
		c, err := ReadCandidate(filepath.Join(dir, name))
		found = append(found, c)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("look for backups in %s: %w", dir, err)
	}
	slices.SortStableFunc(found, func(a, b Candidate) int { return b.CreatedAt.Compare(a.CreatedAt) })
	return found, nil
}

// ReadCandidate describes one file. If an upload has left it without a header, its name tells its age.
func ReadCandidate(path string) (Candidate, error) {
	head, headErr := backup.ReadHead(path)
	c := Candidate{Path: path, CreatedAt: head.CreatedAt, Signer: head.Signer, kind: completeBackup}
	switch {
	case strings.HasSuffix(path, ".state"):
		c.kind = stateBackup
	case strings.HasSuffix(path, ".incomplete.backup"):
		c.kind = partialBackup
	}
	if headErr == nil {
		return c, nil
	}
	var err error
	if c.CreatedAt, err = time.Parse(timeInName, timeInNamePattern.FindString(filepath.Base(path))); err != nil {
		return c, headErr
	}
	return c, nil
}

// Choice has the backups from which a cluster is restored.
type Choice struct {
	Full  Candidate  // gives the messages
	State *Candidate // gives the users and their rights; nil if Full does
}

// Access returns the backup that gives the users and their rights.
func (c Choice) Access() Candidate {
	if c.State != nil {
		return *c.State
	}
	return c.Full
}

// ChooseFull returns the newest complete backup of a sorted list, or else the newest incomplete one.
func ChooseFull(list []Candidate) (Candidate, bool) {
	for _, kind := range []backupKind{completeBackup, partialBackup} {
		if i := slices.IndexFunc(list, func(c Candidate) bool { return c.kind == kind }); i >= 0 {
			return list[i], true
		}
	}
	return Candidate{}, false
}

// Trust says which backups are those of the cluster.
type Trust struct {
	Signers []string
	Keys    []age.Identity
}

// Trust returns the keys that sign and read the cluster's backups.
func (f *File) Trust() Trust {
	t := Trust{Keys: f.Secrets.BackupKeys()}
	for _, k := range nodeconf.Keys() {
		if k.Name != "ops" && k.Name != "membership-ctrl" {
			continue
		}
		for _, name := range generations(k.File()) {
			if public, err := k.Public(bus.NormalizeText(f.Secrets[name])); err == nil {
				t.Signers = append(t.Signers, public)
			}
		}
	}
	return t
}

// Open opens full, with the users and rights of the newest file of a sorted list. It never passes over a newer file that it cannot
// use, because that file may hold a revoke.
func (t Trust) Open(full Candidate, list []Candidate) (*backup.Restorable, Choice, error) {
	choice := Choice{Full: full}
	r, err := t.open(full)
	if err != nil {
		return nil, choice, err
	}
	// The clocks of the nodes differ, so a state backup that seems older is tried too. Overlay compares revisions.
	i := slices.IndexFunc(list, func(c Candidate) bool { return c.kind == stateBackup || c.CreatedAt.After(full.CreatedAt) })
	if i < 0 {
		return r, choice, nil
	}
	switch err := t.overlay(r, list[i]); {
	case err == nil:
		choice.State = &list[i]
	case list[i].CreatedAt.After(full.CreatedAt):
		r.Close()
		return nil, choice, err
	}
	return r, choice, nil
}

func (t Trust) overlay(r *backup.Restorable, c Candidate) error {
	state, err := t.open(c)
	if err != nil {
		return err
	}
	defer state.Close()
	if err := r.Overlay(state); err != nil {
		return unusableError(fmt.Errorf("%s: %w", c.Path, err))
	}
	return nil
}

func (t Trust) open(c Candidate) (*backup.Restorable, error) {
	if c.Signer == "" {
		return nil, unusableError(fmt.Errorf("%s cannot be read, or is not a backup", c.Path))
	}
	if !slices.Contains(t.Signers, c.Signer) {
		return nil, bus.E(bus.Invalid, "%s is not signed by a key of the recovery file, but claims %s", c.Path, term.Quote(c.Signer)).
			WithHint("use the newest recovery file; move a foreign backup away; only for a key that you know as the cluster's: --signer KEY")
	}
	f, err := backup.Open(c.Path, c.Signer)
	if err != nil {
		return nil, unusableError(err)
	}
	r, err := backup.Read(c.Path, f, t.Keys)
	if err != nil {
		f.Close()
		return nil, unusableError(err)
	}
	return r, nil
}

func unusableError(err error) error {
	return bus.E(bus.Invalid, "%w", err).
		WithHint("get a complete copy, and the newest recovery file. Or move that backup away to use an older one, and name with --revoked who was revoked since")
}
