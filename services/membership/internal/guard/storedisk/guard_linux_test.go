package storedisk

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

// guarded is a process in the place of a server, with its store and its guard.
type guarded struct {
	records Records
	dir     string // the store_dir
	server  *exec.Cmd
	result  chan *Exchange
}

func startGuarded(t *testing.T) *guarded {
	t.Helper()
	g := &guarded{records: newRecords(t), dir: filepath.Join(resolveSymlinks(t.TempDir()), "store"), result: make(chan *Exchange, 1)}
	for stream, config := range map[string]string{"APP_shop/streams/KV_carts": `{"num_replicas":1}`, "BUS/streams/ROOM_ops": `{"num_replicas":3}`} {
		check(t, os.MkdirAll(filepath.Join(rootOf(g.dir), stream), 0o700))
		check(t, os.WriteFile(filepath.Join(rootOf(g.dir), stream, "meta.inf"), []byte(config), 0o600))
	}
	g.server = exec.CommandContext(t.Context(), "sleep", "60")
	check(t, g.server.Start())
	go func() {
		e, err := g.records.Guard(g.dir, g.server.Process.Pid, time.Now)
		if err != nil {
			t.Error(err)
		}
		g.result <- e
	}()
	for !isOpen(rootOf(g.dir)) && len(g.result) == 0 {
		<-time.After(time.Millisecond)
	}
	return g
}

func isOpen(path string) bool {
	descriptors, _ := filepath.Glob("/proc/self/fd/*")
	return slices.ContainsFunc(descriptors, func(fd string) bool {
		target, _ := os.Readlink(fd)
		return target == path
	})
}

func (g *guarded) endingSignal() syscall.Signal {
	_ = g.server.Wait()
	return g.server.ProcessState.Sys().(syscall.WaitStatus).Signal()
}

// The exchange is on record by the time that the server is dead, and names the streams and both places.
func TestGuardKillsTheServerOfAMovedStore(t *testing.T) {
	g := startGuarded(t)
	check(t, os.Rename(g.dir, g.dir+".old"))
	check(t, os.MkdirAll(rootOf(g.dir), 0o700))
	if got := g.endingSignal(); got != syscall.SIGKILL {
		t.Fatalf("the server has ended by %v", got)
	}
	if refusal := g.records.FindLocalBlocker(); refusal == nil || refusal.Exchange == nil {
		t.Fatalf("the next start is not refused: %+v", refusal)
	}
	<-g.result
	e := g.records.FindLocalBlocker().Exchange
	if !slices.Equal(e.SingleReplica, []string{"shop/KV_carts"}) || !slices.Equal(e.Replicated, []string{"ROOM_ops"}) {
		t.Errorf("it names %q and %q", e.SingleReplica, e.Replicated)
	}
	if !strings.Contains(e.FormerLocation, "/store.old/jetstream") || !strings.Contains(e.Present, "/store/jetstream") {
		t.Errorf("the places are %q and %q", e.FormerLocation, e.Present)
	}
}

// Neither a change beside the store nor one after the server's end is an exchange.
func TestGuardEndsWithItsServer(t *testing.T) {
	g := startGuarded(t)
	check(t, os.Mkdir(filepath.Join(g.dir, "damaged"), 0o700))
	check(t, os.Remove(filepath.Join(g.dir, "damaged")))
	check(t, g.server.Process.Signal(syscall.SIGTERM))
	if got := g.endingSignal(); got != syscall.SIGTERM {
		t.Errorf("the server has ended by %v", got)
	}
	check(t, os.RemoveAll(g.dir))
	if e := <-g.result; e != nil || g.records.FindLocalBlocker() != nil {
		t.Errorf("an exchange is reported: %+v", e)
	}
}
