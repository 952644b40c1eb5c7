package recovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/term"
)

// This file lists backups wherever they are, and fetches one when it is needed.

// Source has backups on another machine.
type Source interface {
	fmt.Stringer
	List(context.Context) (sizes map[string]int64, err error)
	Fetch(ctx context.Context, name string, w io.Writer) error
}

// Kind is what the name of a backup says about it.
type Kind string

const (
	State      Kind = "state"
	Incomplete Kind = "incomplete"
	Full       Kind = "full"
)

func kindOf(name string) Kind {
	switch {
	case strings.HasSuffix(name, ".state"):
		return State
	case strings.HasSuffix(name, ".incomplete.backup"):
		return Incomplete
	}
	return Full
}

// Candidate is a file that may be a backup. Nothing about it is verified.
type Candidate struct {
	Name      string // the path of a file of this machine, or else the name at its source
	Where     string
	Kind      Kind
	Bytes     int64
	CreatedAt time.Time // by its header, and by its name until it is fetched
	Signer    string

	source   Source // nil on this machine
	path     string // empty until it is fetched
	fetchErr error
}

func (c *Candidate) String() string {
	if c.source == nil {
		return c.Name
	}
	return c.Name + " at " + c.Where
}

func (c *Candidate) hasName(name string) bool { return c.Name == name || filepath.Base(c.Name) == name }

var (
	timeInNamePattern = regexp.MustCompile(`[0-9]{8}T[0-9]{6}Z`)
	namePattern       = regexp.MustCompile(`^unibus-[0-9]{8}T[0-9]{6}Z[\w.-]*\.(backup|state)$`)
)

// IsBackupName reports whether the nodes give their backups such a name.
func IsBackupName(name string) bool { return namePattern.MatchString(name) }

func timeOfName(name string) (time.Time, error) {
	return time.Parse(timeInName, timeInNamePattern.FindString(filepath.Base(name)))
}

// readHead leaves the candidate as it is if an upload has left the file without a header.
func (c *Candidate) readHead() error {
	head, err := backup.ReadHead(c.path)
	if err == nil {
		c.CreatedAt = head.CreatedAt
		c.Signer = head.Signer
	}
	return err
}

func readCandidate(path string) (*Candidate, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	named, nameErr := timeOfName(path)
	c := &Candidate{Name: path, Where: "this machine", Kind: kindOf(path), Bytes: info.Size(), CreatedAt: named, path: path}
	if err := c.readHead(); err != nil && nameErr != nil {
		return nil, err
	}
	return c, nil
}

// Catalog is the backups that a command can choose from. Call Close afterwards.
type Catalog struct {
	Console *term.Console
	Trust   Trust
	Named   string       // the value of --backups, if any
	List    []*Candidate // the newest first; of two copies, the one that was added first

	searched []string // the directories and sources that could be listed
	tempDir  string
}

// Close removes what was fetched.
func (c *Catalog) Close() {
	_ = os.RemoveAll(c.tempDir) // the files are encrypted
}

// ListCommand returns the command that lists the same backups.
func (c *Catalog) ListCommand() bus.ShellLiteral {
	if c.Named == "" {
		return "unibusctl backup list"
	}
	return bus.ShellLiteral(bus.Command("unibusctl backup list --backups %s", c.Named))
}

func (c *Catalog) sort() {
	slices.SortStableFunc(c.List, func(a, b *Candidate) int { return b.CreatedAt.Compare(a.CreatedAt) })
}

// AddDirectory adds the backups in a directory of this machine, and below it.
func (c *Catalog) AddDirectory(dir string) error {
	defer c.sort()
	err := fs.WalkDir(os.DirFS(dir), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || strings.HasPrefix(entry.Name(), ".") {
			return err
		}
		if ext := filepath.Ext(name); ext != ".backup" && ext != ".state" {
			return nil
		}
		found, err := readCandidate(filepath.Join(dir, name))
		if err == nil {
			c.List = append(c.List, found)
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("cannot look for backups in %s: %w", dir, err)
	}
	c.searched = append(c.searched, dir)
	return nil
}

// Add adds the backups of sources, and returns an error for each that cannot be listed.
func (c *Catalog) Add(ctx context.Context, sources ...Source) (failures []error) {
	defer c.sort()
	type listing struct {
		sizes map[string]int64
		err   error
	}
	listings, _ := nodes.MapConcurrently(sources, func(s Source) (l listing, _ error) {
		l.sizes, l.err = s.List(ctx)
		return l, nil
	})
	for i, l := range listings {
		source := sources[i]
		if l.err != nil {
			failures = append(failures, bus.E(bus.Unavailable, "cannot list the backups at %s: %w", source, l.err))
		} else {
			c.searched = append(c.searched, source.String())
		}
		for _, name := range slices.Sorted(maps.Keys(l.sizes)) {
			if at, err := timeOfName(name); err == nil && IsBackupName(name) {
				c.List = append(c.List, &Candidate{Name: name, Where: source.String(), Kind: kindOf(name), Bytes: l.sizes[name], CreatedAt: at, source: source})
			}
		}
	}
	return failures
}

// Ignore takes a backup out of the list.
func (c *Catalog) Ignore(name string) {
	c.List = slices.DeleteFunc(c.List, func(b *Candidate) bool { return b.hasName(name) })
}

// fetchNewest returns the newest backup that fits, or nil. Anybody who can write to a source can give an old backup a new name, so
// the order is decided again once its header is known.
func (c *Catalog) fetchNewest(ctx context.Context, fits func(*Candidate) bool) *Candidate {
	for {
		i := slices.IndexFunc(c.List, fits)
		if i < 0 {
			return nil
		}
		b := c.List[i]
		if b.path != "" || b.fetchErr != nil {
			return b
		}
		if err := c.fetch(ctx, b); err != nil {
			b.fetchErr = bus.E(bus.Unavailable, "cannot fetch %s: %w", b, err).WithHint("repeat the command; TMPDIR needs space for the backup")
		}
		c.sort()
	}
}

func (c *Catalog) fetch(ctx context.Context, b *Candidate) (err error) {
	if c.tempDir == "" {
		if c.tempDir, err = os.MkdirTemp("", "unibus-fetched-"); err != nil {
			return err
		}
	}
	f, err := os.CreateTemp(c.tempDir, "*-"+b.Name)
	if err != nil {
		return err
	}
	c.Console.Infof("Fetching %s (%s).", b, term.FormatSize(b.Bytes))
	w := &download{file: f, size: b.Bytes, progress: c.Console.Progress(b.Name)}
	defer w.progress.Clear()
	if err := cmp.Or(b.source.Fetch(ctx, b.Name, w), f.Close()); err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	b.path = f.Name()
	_ = b.readHead() // without a signer it is refused
	return nil
}

// release frees the space of a fetched backup.
func (c *Candidate) release() {
	if c.source != nil && os.Remove(c.path) == nil {
		c.path = ""
	}
}

// download takes no more than its source has listed.
type download struct {
	file           *os.File
	received, size int64
	progress       *term.Progress
}

// maxSurplusBytes allows for a login shell that prints as it exits.
const maxSurplusBytes = 64 << 10

func (d *download) Write(p []byte) (int, error) {
	wanted := min(int64(len(p)), max(0, d.size-d.received))
	d.received += int64(len(p))
	if d.received > d.size+maxSurplusBytes {
		return 0, errors.New("stopped downloading the backup, because the file has grown since it was listed")
	}
	d.progress.Update(min(d.received, d.size), d.size)
	_, err := d.file.Write(p[:wanted])
	return len(p), err
}
