package fault

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"unibus.internal/test/cluster"
)

// StopDuringReplay runs a nats-server, and sends it SIGTERM while it replays its metadata, so that it forgets all its
// consumers. It returns when the server has exited, and reports whether the server has saved that loss.
//
// The server must have been killed just after a change of the metadata, or it has nothing to save. Another server must
// be running, because the replay begins with the first route. storeDir is its store_dir, and server.Log its log.
//
// A named pipe takes the place of a file that the server reads when it starts a stream. That holds up the replay,
// before any consumer, until the shutdown has begun.
func StopDuringReplay(t testing.TB, storeDir string, server cluster.Command) (hasForgotten bool) {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	// The store check would read from the pipe too. It waits while the store is locked.
	store, err := os.Open(filepath.Join(storeDir, "jetstream"))
	must(err)
	defer func() { _ = store.Close() }()
	must(syscall.Flock(int(store.Fd()), syscall.LOCK_EX))

	termFiles, err := filepath.Glob(filepath.Join(storeDir, "jetstream", "SYS", "_js_", "S-R3F-*", "tav.idx"))
	if len(termFiles) == 0 {
		t.Fatalf("the store has no replicated stream: %v", err)
	}
	path := termFiles[0]
	content, err := os.ReadFile(path)
	must(err)
	must(os.Rename(path, path+".kept"))
	must(syscall.Mkfifo(path, 0o600))

	earlierLog, _ := os.ReadFile(server.Log) // it may not exist yet
	hasLogged := func(words string) bool {
		log, _ := os.ReadFile(server.Log)
		return len(log) > len(earlierLog) && strings.Contains(string(log[len(earlierLog):]), words)
	}
	process, err := cluster.Launch(server)
	must(err)
	t.Cleanup(func() { _ = process.Signal(syscall.SIGKILL) })

	// Opening the pipe fails until the server is reading it.
	var pipe *os.File
	cluster.WaitReady(t, time.Minute, "the replay to reach the stream", func() (err error) {
		pipe, err = os.OpenFile(path, os.O_WRONLY|syscall.O_NONBLOCK, 0)
		return err
	})
	must(os.Rename(path+".kept", path))

	must(process.Signal(syscall.SIGTERM))
	cluster.WaitReady(t, time.Minute, "the shutdown to begin", func() error {
		if !hasLogged("Initiating JetStream Shutdown") {
			return errors.New("the server hasn't logged it")
		}
		return nil
	})
	_, err = pipe.Write(content)
	must(errors.Join(err, pipe.Close()))

	cluster.WaitReady(t, time.Minute, "the server to exit", func() error {
		if process.Alive() {
			return errors.New("it runs")
		}
		return nil
	})
	return hasLogged("consumers: 0,")
}
