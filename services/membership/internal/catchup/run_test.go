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

type storeFacts struct {
	groups       int
	isRecovering bool
}

func (s storeFacts) CountRaftGroups() int      { return s.groups }
func (s storeFacts) IsRecoveringReplica() bool { return s.isRecovering }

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
		Server: "false", ConfigDir: t.TempDir(), RecordsDir: t.TempDir(), Store: storeFacts{groups: 300},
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
		TooLarge:   func(r *Run, _ net.Listener) { r.Store = storeFacts{groups: 301} },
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

// A crash loop doesn't get slower, but a later start is protected again.
func TestFailedRunIsRetriedAfterAMinute(t *testing.T) {
	r, _ := newRun(t)
	want := func(result Result, wantErr error) {
		t.Helper()
		err := r.Do(t.Context())
		if got := readRecord(r.RecordsDir).Result; got != result || !errors.Is(err, wantErr) {
			t.Fatalf("got %q and %v, want %q and %v", got, err, result, wantErr)
		}
	}

	want(Failed, ErrUncleanExit)
	want(Repeated, nil)
	want(Repeated, nil)

	r.save(record{Result: Repeated, FailedAt: time.Now().Add(-time.Minute)})
	want(Failed, ErrUncleanExit)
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
