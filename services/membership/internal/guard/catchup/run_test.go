package catchup

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"
)

type storeFacts struct{ isRecovering bool }

func (s storeFacts) IsRecoveringReplica() bool { return s.isRecovering }

func (storeFacts) SaveTerms(context.Context) (func() error, func(), error) {
	return func() error { return nil }, func() {}, nil
}

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600)); err != nil {
		t.Fatal(err)
	}
}

// newRun returns a run that has no reason to be skipped, and whose server exits at once with an error.
func newRun(t *testing.T) (r Run, peer net.Listener) {
	t.Helper()
	peer, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = peer.Close() })

	r = Run{
		Server: "false", ConfigDir: t.TempDir(), RecordsDir: t.TempDir(), Store: storeFacts{},
		Guard: func(int) {}, ServerLog: io.Discard, Log: slog.New(slog.DiscardHandler),
	}
	write(t, r.configFile(), "")
	write(t, filepath.Join(r.ConfigDir, "node.env"), "UNIBUS_API_URL=https://self,https://"+peer.Addr().String()+"\n")
	return r, peer
}

func TestRunIsSkipped(t *testing.T) {
	for want, change := range map[Result]func(r *Run, peer net.Listener){
		TurnedOff:  func(r *Run, _ net.Listener) { write(t, filepath.Join(r.ConfigDir, "node.env"), "CATCH_UP=off\n") },
		NoConfig:   func(r *Run, _ net.Listener) { _ = os.Remove(r.configFile()) },
		Recovering: func(r *Run, _ net.Listener) { r.Store = storeFacts{isRecovering: true} },
		NoPeers:    func(_ *Run, peer net.Listener) { _ = peer.Close() },
	} {
		r, peer := newRun(t)
		change(&r, peer)

		err := r.Do(t.Context())
		if got := readRecord(r.RecordsDir).Result; err != nil || got != want || got.Reason() == "" {
			t.Errorf("got %q and %v, want %q with a reason", got, err, want)
		}
	}
}

// A run that has failed doesn't keep the next start from having one.
func TestFailedRunIsRepeated(t *testing.T) {
	r, _ := newRun(t)
	for range 2 {
		err := r.Do(t.Context())
		if got := readRecord(r.RecordsDir).Result; got != Failed || !errors.Is(err, ErrUncleanExit) {
			t.Fatalf("got %q and %v, want %q and an unclean exit", got, err, Failed)
		}
	}
}

func TestWaitForExitWaitsForTheLock(t *testing.T) {
	dir := t.TempDir()
	held, err := lock(t.Context(), dir)
	if err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if WaitForExit(ctx, dir) == nil {
		t.Error("it returned while the lock was held")
	}

	if err := errors.Join(held.Close(), WaitForExit(t.Context(), dir), WaitForExit(t.Context(), filepath.Join(dir, "missing"))); err != nil {
		t.Error(err)
	}
}
