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
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/wording"
)

// This file lists backups wherever they are stored, and downloads them when they are needed.

// Source is a remote location that has backups.
type Source interface {
	fmt.Stringer
	List(context.Context) (sizes map[string]int64, err error)
	Fetch(ctx context.Context, name string, w io.Writer) error
}

// Kind is the type of a backup, according to its name and, once it is fetched, its header.
type Kind string

const (
	State      Kind = "state"
	Incomplete Kind = "incomplete"
	Full       Kind = "full"
)

// partialSuffix ends the name of a backup from which the operator has left something out.
const partialSuffix = ".partial.backup"

func kindOf(name string) Kind {
	switch {
	case strings.HasSuffix(name, ".state"):
		return State
	case strings.HasSuffix(name, ".incomplete.backup"), strings.HasSuffix(name, partialSuffix):
		return Incomplete
	}
	return Full
}

// Candidate is a file that may be a backup. Nothing about it is verified.
type Candidate struct {
	Name      string // the path of a local file, or else the name at its source
	Where     string
	Kind      Kind
	Bytes     int64
	CreatedAt time.Time // from its header, or from its name until it is fetched
	Signer    string

	scope    *backup.Scope // nil until it is fetched, and if its header doesn't say
	namedAt  time.Time     // zero if its name contains no time
	source   Source        // nil for a local file
	path     string        // empty until it is fetched
	fetchErr error
}

func (c *Candidate) String() string {
	if c.source == nil {
		return c.Name
	}
	return c.Name + " at " + c.Where
}

// latestDate returns the later of the times in the backup's name and header.
func (c *Candidate) latestDate() time.Time {
	if c.namedAt.After(c.CreatedAt) {
		return c.namedAt
	}
	return c.CreatedAt
}

func (c *Candidate) hasName(name string) bool { return c.Name == name || filepath.Base(c.Name) == name }

var (
	timeInNamePattern = regexp.MustCompile(`[0-9]{8}T[0-9]{6}Z`)
	namePattern       = regexp.MustCompile(`^unibus-[0-9]{8}T[0-9]{6}Z[\w.-]*\.(backup|state)$`)
)

// IsBackupName reports whether name has the form that the nodes give their backups.
func IsBackupName(name string) bool { return namePattern.MatchString(name) }

func timeOfName(name string) (time.Time, error) {
	return time.Parse(timeInName, timeInNamePattern.FindString(filepath.Base(name)))
}

// readHead sets c's date, signer and scope from the file's header. If there is no header, as after a failed upload, c is
// unchanged.
func (c *Candidate) readHead() error {
	head, err := backup.ReadHead(c.path)
	if err == nil {
		c.CreatedAt = head.CreatedAt
		c.Signer = head.Signer
		c.scope = head.Scope
	}
	if c.Kind == Full && c.omits() != "" {
		c.Kind = Incomplete
	}
	return err
}

// omits describes what the backup's header says was left out. It returns "" if that is nothing, or unknown.
func (c *Candidate) omits() string {
	if c.scope == nil {
		return ""
	}
	return c.scope.Omits()
}

// hasNoMessages reports whether the backup's header says that all messages were left out.
func (c *Candidate) hasNoMessages() bool { return c.scope != nil && !c.scope.Messages }

// readCandidate describes a local file. If neither its header nor its name provides a date, the modification time is used.
func readCandidate(path string) (*Candidate, error) {
	info, err := os.Stat(path)
	if err != nil { // list a dangling link to an archived file, so that it doesn't go unnoticed
		info, err = os.Lstat(path)
	}
	if err != nil {
		return nil, err
	}

	c := &Candidate{Name: path, Where: "this machine", Kind: kindOf(path), Bytes: info.Size(), CreatedAt: info.ModTime(), path: path}
	if named, err := timeOfName(path); err == nil {
		c.namedAt = named
		c.CreatedAt = named
	}
	_ = c.readHead() // on error, it has no signer and is rejected later
	return c, nil
}

// isUnrelated reports whether a local file is certainly not a unibus backup, rather than a corrupt one.
func isUnrelated(path string) bool {
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		return true
	}
	return !IsBackupName(filepath.Base(path)) && backup.IsOtherFormat(path)
}

// maxClockError is how far apart two dates must be before we rely on their order, because they come from different clocks.
const maxClockError = 5 * time.Minute

// Catalog lists the backups that a command can choose from. Call Close afterwards.
type Catalog struct {
	Console dialog.Session
	Trust   Trust
	Named   string       // the value of --backups, if any
	List    []*Candidate // newest first; of two copies, the one that was added first

	searched     []string // the directories and sources that could be listed
	unlistedDirs []string // subdirectories that could not be listed
	tempDir      string
}

// IsInFuture reports whether a backup is dated later than now, which means that a clock is or was wrong.
func (c *Catalog) IsInFuture(b *Candidate) bool {
	return b.CreatedAt.After(c.Console.Now().Add(maxClockError))
}

// Close removes the downloaded files.
func (c *Catalog) Close() {
	_ = os.RemoveAll(c.tempDir) // a failure is harmless, because the files are encrypted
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

// AddDirectory adds the backups in a local directory and its subdirectories. It warns about other programs' files with a
// backup's extension, and about subdirectories that it can't list.
func (c *Catalog) AddDirectory(dir string) error {
	defer c.sort()
	err := fs.WalkDir(os.DirFS(dir), ".", func(name string, entry fs.DirEntry, err error) error {
		path := filepath.Join(dir, name)
		switch ext := filepath.Ext(name); {
		case name == ".":
			return err
		case err != nil && entry.Name() == "lost+found": // skip it silently; only root can read it
		case err != nil:
			c.Console.WarnAlways("cannot look for backups in %s: %v", path, err)
			c.unlistedDirs = append(c.unlistedDirs, path)
		case entry.IsDir(), strings.HasPrefix(entry.Name(), "."), ext != ".backup" && ext != ".state": // not a backup
		case isUnrelated(path):
			c.Console.WarnAlways("ignoring %s, which is not a unibus backup", path)
		default:
			found, err := readCandidate(path)
			if err != nil {
				return err
			}
			c.List = append(c.List, found)
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("cannot look for backups in %s: %w", dir, err)
	}
	c.searched = append(c.searched, dir)
	return nil
}

// Add lists the remote sources concurrently and adds their backups. It returns an error for each source that can't be
// listed.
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

	for i, result := range listings {
		source := sources[i]
		if result.err != nil {
			failures = append(failures, bus.E(bus.Unavailable, "cannot list the backups at %s: %w", source, result.err))
		} else {
			c.searched = append(c.searched, source.String())
		}

		for _, name := range slices.Sorted(maps.Keys(result.sizes)) {
			if at, err := timeOfName(name); err == nil && IsBackupName(name) { // the name contains the backup's date
				c.List = append(c.List, &Candidate{
					Name: name, Where: source.String(), Kind: kindOf(name), Bytes: result.sizes[name], CreatedAt: at, namedAt: at, source: source,
				})
			}
		}
	}
	return failures
}

// Ignore removes a backup, or a subdirectory that couldn't be listed, from consideration.
func (c *Catalog) Ignore(name string) {
	c.List = slices.DeleteFunc(c.List, func(b *Candidate) bool { return b.hasName(name) })
	c.unlistedDirs = slices.DeleteFunc(c.unlistedDirs, func(dir string) bool { return dir == filepath.Clean(name) })
}

// fetchNewest downloads and returns the newest backup that matches, or returns nil if there is none. If the download
// fails, the result's fetchErr is set.
func (c *Catalog) fetchNewest(ctx context.Context, matches func(*Candidate) bool) *Candidate {
	for {
		i := slices.IndexFunc(c.List, matches)
		if i < 0 {
			return nil
		}
		b := c.List[i]
		if b.path != "" || b.fetchErr != nil { // already downloaded, or the download has failed
			return b
		}

		// c.List is sorted newest first, but until a backup is downloaded, its date comes only from its name. Anybody
		// who can write to a source can give an old backup a new name. fetchOnce reads the real date from the file's
		// header and sorts the list again, so repeat the search.
		c.fetchOnce(ctx, b)
	}
}

const fetchHint = "if the backup is in cold storage, retrieve it first. Otherwise, check that TMPDIR has space for it, and repeat the command"

// fetchOnce downloads a backup, unless it is already here or has failed before. It records a failure in b.
func (c *Catalog) fetchOnce(ctx context.Context, b *Candidate) {
	if b.path != "" || b.fetchErr != nil {
		return
	}
	if err := c.fetch(ctx, b); err != nil {
		b.fetchErr = bus.E(bus.Unavailable, "cannot fetch %s: %w", b, err).WithHint(fetchHint)
	}
	c.sort()
}

// fetch downloads b into a temporary file, sets b.path, and reads its header.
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

	c.Console.Infof("Fetching %s (%s).", b, wording.FormatSize(b.Bytes))
	w := &download{file: f, size: b.Bytes, progress: c.Console.Progress(b.Name)}
	defer w.progress.Clear()
	if err := cmp.Or(b.source.Fetch(ctx, b.Name, w), f.Close()); err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}

	b.path = f.Name()
	_ = b.readHead() // on error, it has no signer and is rejected later
	return nil
}

// release deletes the temporary file of a downloaded backup.
func (c *Candidate) release() {
	if c.source != nil && os.Remove(c.path) == nil {
		c.path = ""
	}
}

// download is a writer for a backup that is being fetched. It stores no more bytes than the source listed.
type download struct {
	file           *os.File
	received, size int64
	progress       dialog.Progress
}

// maxSurplusBytes is how much extra output is ignored. It allows for a login shell that prints something as it exits.
const maxSurplusBytes = 64 << 10

// Write saves the next part of a backup that is being downloaded. It stores only as many bytes as the listing gave as
// the file's size, and ignores a small surplus, such as what a login shell prints as it exits. It fails if far more
// arrives.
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
