package cluster

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// A process of a node runs in the node's namespace, has the recorded pid, and
// reaches the other nodes until it is cut off, for each kind of Cut.
func TestNetworkCutAndHeal(t *testing.T) {
	requireNamespaces(t)
	base := ReservePorts(t)
	w := startNetwork(t, (base-firstBlock)/blockSize, 2)
	n := newProcessSpawner()
	defer n.close()
	c := sleepCommand(t)
	ch, err := n.start(c, w, 1)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = ch.Signal(syscall.SIGKILL); <-ch.exited }()
	var space, its, ours syscall.Stat_t
	for path, st := range map[string]*syscall.Stat_t{
		filepath.Join(netnsDir, w.namespaceName(1)): &space, fmt.Sprintf("/proc/%d/ns/net", ch.PID): &its, "/proc/self/ns/net": &ours,
	} {
		if err := syscall.Stat(path, st); err != nil {
			t.Fatal(err)
		}
	}
	if its.Ino != space.Ino || its.Ino == ours.Ino || ch.Exe != c.Path {
		t.Errorf("%s runs in namespace %d, want %d and not ours, %d", ch.Exe, its.Ino, space.Ino, ours.Ino)
	}
	// Nothing listens on port 9. A reset shows that the packets arrive; a timeout shows a cut.
	isReachable := func(from, to int) bool {
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		_, err := w.dial(ctx, from, "tcp", net.JoinHostPort(w.host(to), "9"))
		return err != nil && strings.Contains(err.Error(), "refused")
	}
	wantReachable := func(from, to int, when string) {
		t.Helper()
		WaitFor(t, 5*time.Second, fmt.Sprintf("node %d to reach node %d %s", from, to, when), func() error {
			if !isReachable(from, to) {
				return errors.New("it does not")
			}
			return nil
		})
	}
	wantReachable(1, 2, "at first")
	wantReachable(2, 1, "at first")
	for _, how := range []Cut{CutBoth, CutOut, CutIn} {
		if err := w.cut(1, how); err != nil {
			t.Fatal(err)
		}
		if isReachable(1, 2) || isReachable(2, 1) {
			t.Errorf("%s: the nodes reach each other", how)
		}
		wantReachable(1, 1, fmt.Sprint("during ", how))
		if err := w.heal(1, how); err != nil {
			t.Fatal(err)
		}
		wantReachable(1, 2, fmt.Sprint("after ", how))
		wantReachable(2, 1, fmt.Sprint("after ", how))
	}
}

// Nothing that an isolated node sends reaches this process, but the other node's packets still do.
func TestCutAlsoIsolatesANodeFromThisProcess(t *testing.T) {
	requireNamespaces(t)
	w := startNetwork(t, (ReservePorts(t)-firstBlock)/blockSize, 2)
	listener, err := net.ListenPacket("udp", net.JoinHostPort(w.host(Outside), "0"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = listener.Close() }()

	send := func(from int, text string) error {
		conn, err := w.dial(t.Context(), from, "udp", listener.LocalAddr().String())
		if err != nil {
			return err
		}
		_, err = conn.Write([]byte(text))
		return errors.Join(err, conn.Close())
	}
	wantReceived := func(want string) {
		t.Helper()
		buf := make([]byte, 100)
		_ = listener.SetReadDeadline(time.Now().Add(Patience))
		if n, _, err := listener.ReadFrom(buf); err != nil || string(buf[:n]) != want {
			t.Fatalf("received %q and %v, want %q", buf[:n], err, want)
		}
	}

	for isolated, other := range map[int]int{1: 2, 2: 1} {
		// The nodes learn the bridge's hardware address before the cut.
		for _, node := range []int{isolated, other} {
			if err := send(node, "before"); err != nil {
				t.Fatal(err)
			}
			wantReceived("before")
		}

		if err := errors.Join(w.cut(isolated, CutBoth), send(isolated, "isolated"), send(other, "other")); err != nil {
			t.Fatal(err)
		}
		wantReceived("other")
		if err := w.heal(isolated, CutBoth); err != nil {
			t.Fatal(err)
		}
	}
}

// A killed test leaves its network behind. The next test removes it.
func TestStaleNetworkIsRemoved(t *testing.T) {
	requireNamespaces(t)
	if os.Getenv("UNIBUS_TEST_NETWORK") != "" {
		w := startNetwork(t, blockNumberOfTest, 1)
		fmt.Fprintf(os.Stdout, "name=%s\n", w.name)
		select {}
	}
	cmd := exec.Command(os.Args[0], "-test.run=^TestStaleNetworkIsRemoved$")
	cmd.Env = append(os.Environ(), "UNIBUS_TEST_NETWORK=1")
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	name := ""
	for lines := bufio.NewScanner(out); name == "" && lines.Scan(); {
		if s, ok := strings.CutPrefix(lines.Text(), "name="); ok {
			name = s
		}
	}
	if name == "" {
		t.Fatal("the other process made no network")
	}
	left := func() (found int) {
		for _, path := range []string{filepath.Join(netnsDir, name+"n1"), "/sys/class/net/" + name + "v1", "/sys/class/net/" + name + "b"} {
			if _, err := os.Stat(path); err == nil {
				found++
			}
		}
		return found
	}
	removeStaleNetworks()
	if n := left(); n != 3 {
		t.Errorf("%d of 3 parts of a living process's network are there", n)
	}
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = cmd.Wait()
	removeStaleNetworks()
	if n := left(); n != 0 {
		t.Errorf("%d parts of a dead process's network are left", n)
	}
}

// blockNumberOfTest is outside of the range of ReservePorts, so no other network
// has its addresses.
const blockNumberOfTest = 511
