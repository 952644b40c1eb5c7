package bench

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"unibus.internal/test/cluster"
)

const (
	// crowdPatience is how long a crowd may take to connect.
	crowdPatience = 5 * time.Minute
	// clientsPerProcess keeps a process below the limit on open files, and its clients from timing out behind each other's handshakes.
	clientsPerProcess = 2500
)

// crowd is many clients, in processes that report as test/cmd/unibus-crowd does.
type crowd struct {
	size int

	mu     sync.Mutex
	latest []crowdCounts // by process
}

type crowdCounts struct{ connected, drops, gaveUp, refusals, sockets int }

// crowdCommand builds unibus-crowd, and returns the command that connects it to all nodes.
func crowdCommand(w *world) []string {
	path := filepath.Join(w.Dir, "unibus-crowd")
	if out, err := exec.Command("go", "build", "-o", path, "../cmd/unibus-crowd").CombinedOutput(); err != nil {
		w.T.Fatalf("build unibus-crowd: %v\n%s", err, out)
	}
	return []string{path, "-servers", w.URLs(w.NATSURL), "-ca", w.CA()}
}

// add starts a client for each login, and waits until all are connected.
func (c *crowd) add(t testing.TB, command, logins []string) {
	t.Helper()
	for part := range slices.Chunk(logins, clientsPerProcess) {
		c.startProcess(t, command, part)
	}
	c.size += len(logins)
	cluster.WaitFor(t, crowdPatience, "all clients to connect", c.checkConnected)
}

func (c *crowd) startProcess(t testing.TB, command, logins []string) {
	cmd := exec.CommandContext(t.Context(), command[0], command[1:]...)
	cmd.Stdin = strings.NewReader(strings.Join(logins, "\n"))
	cmd.Stderr = os.Stderr
	output, err := cmd.StdoutPipe()
	if err = errors.Join(err, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() })
	c.mu.Lock()
	defer c.mu.Unlock()
	process := len(c.latest)
	c.latest = append(c.latest, crowdCounts{})
	go func() {
		lines := bufio.NewReader(output)
		for isRunning := true; isRunning; {
			var n crowdCounts // a process that has ended has no clients
			_, err := fmt.Fscanln(lines, &n.connected, &n.drops, &n.gaveUp, &n.refusals, &n.sockets)
			isRunning = err == nil
			c.mu.Lock()
			c.latest[process] = n
			c.mu.Unlock()
		}
	}()
}

func (c *crowd) byProcess() []crowdCounts {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.latest)
}

func (c *crowd) total() (sum crowdCounts) {
	for _, n := range c.byProcess() {
		sum.connected += n.connected
		sum.drops += n.drops
		sum.gaveUp += n.gaveUp
		sum.refusals += n.refusals
		sum.sockets += n.sockets
	}
	return sum
}

func (c *crowd) checkConnected() error {
	if out := c.size - c.total().connected; out > 0 {
		return fmt.Errorf("%d are not connected: %+v", out, c.byProcess())
	}
	return nil
}

// timeReturn calls event, which must disconnect clients of every process. It returns the seconds from the end of event until all
// clients are connected again.
func (c *crowd) timeReturn(t testing.TB, event func()) float64 {
	t.Helper()
	before := c.byProcess()
	event()
	began := time.Now()
	var course []int
	defer func() { t.Logf("disconnected clients, every 2 s: %v", course) }()
	cluster.WaitFor(t, crowdPatience, "all clients to be back", func() error {
		if time.Since(began) > time.Duration(len(course)+1)*2*time.Second {
			course = append(course, c.size-c.total().connected)
		}
		for process, n := range c.byProcess() {
			if n.drops == before[process].drops {
				return fmt.Errorf("process %d has lost no connection", process)
			}
		}
		return c.checkConnected()
	})
	return time.Since(began).Seconds()
}
