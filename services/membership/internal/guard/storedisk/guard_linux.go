package storedisk

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// guardInterval is how often to poll for changes that the kernel doesn't announce, such as a renamed parent
	// directory.
	guardInterval = time.Second
	// firstStartInterval is the first wait for the directory that a new server is about to create.
	firstStartInterval = 10 * time.Millisecond
	// recordTimeout is the longest that a server stays frozen while its disk swap is being recorded.
	recordTimeout = time.Second
)

// Guard watches for a disk being mounted, unmounted or moved at the store's path while the nats-server with the given
// pid is running. If that happens, it kills the server and returns a description of the swap (an Exchange), with an
// error if that couldn't be saved. It returns nil when the server exits. The caller must see the same mounts as the
// server.
func (r Records) Guard(storeDir string, pid int, now func() time.Time) (*Exchange, error) {
	g, err := newGuard(pid)
	if err != nil {
		return nil, err
	}
	defer g.close()

	store, err := g.waitForRoot(rootOf(storeDir))
	if store == nil {
		return nil, err
	}
	defer store.close()

	// Also wake up for renames in the store's directory. If the watch fails, polling every guardInterval still finds
	// them.
	_, _ = unix.InotifyAddWatch(g.renamesFD, storeDir, unix.IN_MOVE_SELF|unix.IN_MOVE|unix.IN_DELETE)

	for {
		if store.isExchanged() && g.isServerRunning() { // once the server has stopped, its store may be changed
			return r.killServer(g, store, now())
		}
		if hasExited, err := g.wait(guardInterval); hasExited || err != nil {
			return nil, err
		}
	}
}

// killServer stops the server from writing to a swapped disk, and returns the saved description of the swap. It freezes
// the server immediately, but delays killing it: the supervisor restarts a killed server, and only the saved record
// blocks that start. If saving takes longer than recordTimeout, it kills the server anyway.
func (r Records) killServer(g *guard, store *openStore, now time.Time) (*Exchange, error) {
	g.signal(unix.SIGSTOP)
	defer g.signal(unix.SIGKILL)
	defer time.AfterFunc(recordTimeout, func() { g.signal(unix.SIGKILL) }).Stop()

	markErr := r.markExchange() // an empty record, which fits even on a full disk
	e := store.describeExchange(now)
	return e, errors.Join(markErr, r.write(r.exchangeFile(), e))
}

// guard holds the file descriptors through which the kernel announces that the server has exited, the mounts have
// changed, or a directory was renamed. They aren't os.Files, whose poller would consume the events.
type guard struct{ serverFD, mountsFD, renamesFD int }

// newGuard opens the descriptors for watching the process with the given pid, the mount table, and renames.
func newGuard(pid int) (*guard, error) {
	server, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return nil, fmt.Errorf("open process %d: %w", pid, err)
	}
	mounts, err := unix.Open(mountInfoFile, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open %s: %w", mountInfoFile, err), unix.Close(server))
	}

	// A user has only a few inotify instances, so this may fail. That is harmless, because poll ignores the resulting
	// -1.
	renames, _ := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	return &guard{server, mounts, renames}, nil
}

func (g *guard) close() {
	for _, fd := range []int{g.serverFD, g.mountsFD, g.renamesFD} {
		_ = unix.Close(fd) // nothing was written
	}
}

// wait blocks until the server exits, the mounts change, something is renamed in the store's directory, or the timeout
// passes.
func (g *guard) wait(timeout time.Duration) (hasServerExited bool, err error) {
	events := []unix.PollFd{
		{Fd: int32(g.serverFD), Events: unix.POLLIN},
		{Fd: int32(g.mountsFD), Events: unix.POLLPRI},
		{Fd: int32(g.renamesFD), Events: unix.POLLIN},
	}
	if _, err := unix.Poll(events, int(timeout.Milliseconds())); err != nil && !errors.Is(err, unix.EINTR) {
		return false, fmt.Errorf("wait for a change of the mounts: %w", err)
	}

	if events[2].Revents != 0 {
		_, _ = unix.Read(g.renamesFD, make([]byte, 4096)) // drain the events, whose details don't matter
	}
	return events[0].Revents != 0, nil
}

// waitForRoot opens the server's JetStream directory, waiting until the server has created it. It returns nil if the
// server exits first.
func (g *guard) waitForRoot(path string) (*openStore, error) {
	for pause := firstStartInterval; ; pause = min(2*pause, guardInterval) {
		if store, err := openRoot(path); !errors.Is(err, fs.ErrNotExist) {
			return store, err
		}
		if hasExited, err := g.wait(pause); hasExited || err != nil {
			return nil, err
		}
	}
}

func (g *guard) isServerRunning() bool {
	hasExited, _ := g.wait(0) // on error, assume that it is running
	return !hasExited
}

func (g *guard) signal(sig unix.Signal) {
	_ = unix.PidfdSendSignal(g.serverFD, sig, nil, 0) // fails if the server has exited
}

// openStore is an open handle on the directory that the server is running on. It stays readable after the directory has
// been covered by a mount, unmounted or moved.
type openStore struct {
	path     string
	root     *os.Root
	dirInfo  fs.FileInfo
	realPath string // without symbolic links
	mount    mount
}

// openRoot opens the server's JetStream directory, and records its identity and mount so that a swap can be detected
// later.
func openRoot(path string) (*openStore, error) {
	root, err := os.OpenRoot(path)
	if err != nil {
		return nil, err
	}

	s := &openStore{path: path, root: root, realPath: resolveSymlinks(path)}
	if s.dirInfo, err = root.Stat("."); err != nil {
		return nil, errors.Join(err, root.Close())
	}

	mounts, _ := ProcessMounts() // only needed to describe a swap
	s.mount = mounts.containing(s.realPath)
	return s, nil
}

func (s *openStore) close() { _ = s.root.Close() }

// isExchanged reports whether the store's path now leads to a different directory, or to none. Other errors, as from a
// failing disk, don't count.
func (s *openStore) isExchanged() bool {
	present, err := os.Stat(s.path)
	if err != nil {
		return errors.Is(err, fs.ErrNotExist)
	}
	return !os.SameFile(present, s.dirInfo)
}

// describeExchange returns the record of a disk swap: where the server's files are now, what has taken their place, and
// which streams are affected.
func (s *openStore) describeExchange(now time.Time) *Exchange {
	mounts, _ := ProcessMounts() // without them, the description just has plain paths
	currentPath := resolveSymlinks(s.path)
	currentMount := mounts.containing(currentPath)

	// If the mount is the same, then the directory itself was moved or deleted.
	formerPath := s.realPath
	if currentMount == s.mount {
		formerPath = s.movedPath()
	}

	e := &Exchange{At: now.UTC(), FormerLocation: s.mount.describe(formerPath), Present: currentMount.describe(currentPath)}
	e.addStreams(s.root)
	return e
}

// movedPath returns the current path of the server's JetStream directory, which s holds open and which may have been
// moved since. It returns the original path if the current one can't be determined. If the directory was deleted, the
// kernel adds a suffix that says so.
func (s *openStore) movedPath() string {
	dir, err := s.root.Open(".")
	if err != nil {
		return s.realPath
	}
	defer dir.Close() //nolint:errcheck // nothing was written

	path, err := os.Readlink(fmt.Sprint("/proc/self/fd/", dir.Fd()))
	if err != nil {
		return s.realPath
	}
	return path
}
