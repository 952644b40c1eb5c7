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
	// guardInterval is for what the kernel does not announce, such as a renamed parent directory.
	guardInterval = time.Second
	// firstStartInterval is the first wait for the directory that a new server is about to make.
	firstStartInterval = 10 * time.Millisecond
	// recordTimeout is the longest that a frozen server waits for the record of its exchange.
	recordTimeout = time.Second
)

// Guard waits until the server with this pid ends, and returns nil. If the store is exchanged before that, it kills the server,
// and returns the Exchange, with an error if that could not be recorded. It must see the same mounts as the server.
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
	_, _ = unix.InotifyAddWatch(g.renamesFD, storeDir, unix.IN_MOVE_SELF|unix.IN_MOVE|unix.IN_DELETE) // else guardInterval must do
	for {
		if store.isExchanged() && g.isServerRunning() { // whoever has stopped the server may change its store
			return r.killServer(g, store, now())
		}
		if hasEnded, err := g.wait(guardInterval); hasEnded || err != nil {
			return nil, err
		}
	}
}

// killServer freezes the server at once, and kills it when the exchange is recorded, because its supervisor then starts it again.
func (r Records) killServer(g *guard, store *openStore, now time.Time) (*Exchange, error) {
	g.signal(unix.SIGSTOP)
	defer g.signal(unix.SIGKILL)
	defer time.AfterFunc(recordTimeout, func() { g.signal(unix.SIGKILL) }).Stop()
	markErr := r.markExchange()
	e := store.describeExchange(now)
	return e, errors.Join(markErr, r.write(r.exchangeFile(), e))
}

// guard has the descriptors by which the kernel announces changes. They are no os.File, whose poller would consume the events.
type guard struct{ serverFD, mountsFD, renamesFD int }

func newGuard(pid int) (*guard, error) {
	server, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return nil, fmt.Errorf("open process %d: %w", pid, err)
	}
	mounts, err := unix.Open(mountInfoFile, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open %s: %w", mountInfoFile, err), unix.Close(server))
	}
	renames, _ := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK) // a user has only few; poll ignores the -1 of a failure
	return &guard{server, mounts, renames}, nil
}

func (g *guard) close() {
	for _, fd := range []int{g.serverFD, g.mountsFD, g.renamesFD} {
		_ = unix.Close(fd) // nothing was written
	}
}

// wait returns when something may have changed, or after the timeout.
func (g *guard) wait(timeout time.Duration) (hasServerEnded bool, err error) {
	events := []unix.PollFd{
		{Fd: int32(g.serverFD), Events: unix.POLLIN},
		{Fd: int32(g.mountsFD), Events: unix.POLLPRI},
		{Fd: int32(g.renamesFD), Events: unix.POLLIN},
	}
	if _, err := unix.Poll(events, int(timeout.Milliseconds())); err != nil && !errors.Is(err, unix.EINTR) {
		return false, fmt.Errorf("wait for a change of the mounts: %w", err)
	}
	if events[2].Revents != 0 {
		_, _ = unix.Read(g.renamesFD, make([]byte, 4096)) // which name it was does not matter
	}
	return events[0].Revents != 0, nil
}

// waitForRoot opens the directory of the server, once that has made it. It returns nil if the server ends before.
func (g *guard) waitForRoot(path string) (*openStore, error) {
	for pause := firstStartInterval; ; pause = min(2*pause, guardInterval) {
		if store, err := openRoot(path); !errors.Is(err, fs.ErrNotExist) {
			return store, err
		}
		if hasEnded, err := g.wait(pause); hasEnded || err != nil {
			return nil, err
		}
	}
}

func (g *guard) isServerRunning() bool {
	hasEnded, _ := g.wait(0) // in doubt it runs
	return !hasEnded
}

func (g *guard) signal(sig unix.Signal) {
	_ = unix.PidfdSendSignal(g.serverFD, sig, nil, 0) // it fails if the server has ended
}

// openStore is the directory on which the server runs. It stays readable after it was covered, unmounted or moved.
type openStore struct {
	path     string
	root     *os.Root
	dirInfo  fs.FileInfo
	realPath string // without symbolic links
	mount    mount
}

func openRoot(path string) (*openStore, error) {
	root, err := os.OpenRoot(path)
	if err != nil {
		return nil, err
	}
	s := &openStore{path: path, root: root, realPath: resolveSymlinks(path)}
	if s.dirInfo, err = root.Stat("."); err != nil {
		return nil, errors.Join(err, root.Close())
	}
	mounts, _ := OwnMounts() // only for the words of an Exchange
	s.mount = mounts.containing(s.realPath)
	return s, nil
}

func (s *openStore) close() { _ = s.root.Close() }

// isExchanged reports whether the path leads elsewhere. The errors of a failing disk are no exchange.
func (s *openStore) isExchanged() bool {
	present, err := os.Stat(s.path)
	if err != nil {
		return errors.Is(err, fs.ErrNotExist)
	}
	return !os.SameFile(present, s.dirInfo)
}

func (s *openStore) describeExchange(now time.Time) *Exchange {
	mounts, _ := OwnMounts() // only for the words
	presentPath := resolveSymlinks(s.path)
	present := mounts.containing(presentPath)
	formerPath := s.realPath
	if present == s.mount {
		formerPath = s.movedPath()
	}
	e := &Exchange{At: now.UTC(), FormerLocation: s.mount.describe(formerPath), Present: present.describe(presentPath)}
	e.addStreams(s.root)
	return e
}

// movedPath returns the path that the directory has now. The kernel marks that of a deleted one.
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
