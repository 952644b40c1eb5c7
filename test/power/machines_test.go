package power

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// machines is a cluster whose nodes have a disk each, and are supervised as by their units.
type machines struct {
	*team.World
	t     *testing.T
	disks map[int]*cluster.Disk

	isOff      map[int]bool // the test has stopped the node
	isHalted   map[int]bool // the node has stopped its server
	halts      int          // how often a node has done so, apart from endsMarked
	endsMarked int          // how often all replicas of an account's stream lacked its last sequence, so that a node had to restart
	atCut      string       // the directory with copies of the disks as power cuts have left them
}

func startMachines(t *testing.T, o cluster.Options) *machines {
	t.Helper()
	cluster.RequireDisks(t)
	m := &machines{t: t, disks: map[int]*cluster.Disk{}, isOff: map[int]bool{}, isHalted: map[int]bool{}, atCut: cluster.TempDir(t)}
	touch, err := exec.LookPath("touch")
	check(t, err)
	o.Env = map[cluster.Service]map[string]string{cluster.Membership: {"UNIBUS_STOP_SERVER": touch}}
	o.Edit = func(l *cluster.Layout) error {
		for i := 1; i <= len(l.Ports); i++ {
			if err := moveLogs(l, i); err != nil {
				return err
			}
			m.disks[i] = cluster.NewDisk(t, l.NodeDir(i))
		}
		t.Cleanup(func() { m.keepEvidence(l) })
		return nil
	}
	m.World = team.Start(t, o)
	m.WriteAdminSeed(m.Admin)
	return m
}

// logDir returns the directory with the logs of a node. It is also the working directory of its services.
func logDir(l *cluster.Layout, node int) string { return l.NodeDir(node) + "-log" }

// moveLogs keeps the logs of a node off its disk, where a power cut would take their last lines.
func moveLogs(l *cluster.Layout, node int) error {
	usual := filepath.Dir(l.LogFile(node, cluster.NATS))
	return errors.Join(os.Rename(usual, logDir(l, node)), os.Symlink(logDir(l, node), usual))
}

func (m *machines) keepEvidence(l *cluster.Layout) {
	if !m.t.Failed() {
		return
	}
	dir, err := os.MkdirTemp("", "unibus-"+m.t.Name()+"-")
	if err == nil {
		err = errors.Join(run("cp", "-a", m.atCut, filepath.Join(dir, "at-cut")), run("cp", "-a", l.Dir, filepath.Join(dir, "at-end")))
	}
	m.t.Logf("the disks and logs are kept in %s (errors: %v)", dir, err)
}

// cutPower stops the nodes in the same instant, and drops what their disks have not stored.
func (m *machines) cutPower(nodes ...int) {
	m.t.Helper()
	for _, i := range nodes {
		m.freeze(i) // otherwise the services would see their disk fail, which a real power cut does not allow
	}
	for _, i := range nodes {
		check(m.t, m.disks[i].CutPower())
	}
	for _, i := range nodes {
		m.kill(i)
		m.disks[i].Remount(m.t)
		m.keepDisk(i)
		check(m.t, os.RemoveAll(m.ordersFile(i))) // a real node has it in /run
	}
}

// keepDisk copies a disk before any check has seen it. A round can have two power cuts, so the previous copy stays too.
func (m *machines) keepDisk(node int) {
	m.t.Helper()
	kept := filepath.Join(m.atCut, m.Node(node))
	check(m.t, os.RemoveAll(kept+"-before"))
	_ = os.Rename(kept, kept+"-before") // there may be none
	check(m.t, run("cp", "-a", m.NodeDir(node), kept))
}

// processes returns what runs on a node.
func (m *machines) processes(node int) (running []cluster.Service) {
	for _, s := range append(cluster.Services(), cluster.StoreCheck) {
		if m.Alive(node, s) {
			running = append(running, s)
		}
	}
	return running
}

func (m *machines) freeze(node int) {
	m.t.Helper()
	m.Pause(node, m.processes(node)...)
}

func (m *machines) thaw(node int) {
	m.t.Helper()
	m.Resume(node, m.processes(node)...)
}

func (m *machines) kill(nodes ...int) {
	m.t.Helper()
	for _, i := range nodes {
		m.isOff[i] = true
		m.Kill(i)
	}
}

// shutDown stops the nodes in the order of their units.
func (m *machines) shutDown(nodes ...int) {
	m.t.Helper()
	for _, i := range nodes {
		m.isOff[i] = true
		m.Term(i, cluster.Membership, cluster.Authcallout)
	}
	m.endServers(5*time.Second, nodes...)
}

// endServers stops servers with SIGTERM, and kills those that hang, as one without a quorum often does. Then their stores
// are checked.
func (m *machines) endServers(grace time.Duration, nodes ...int) {
	m.t.Helper()
	for _, i := range nodes {
		if m.Alive(i, cluster.NATS) {
			check(m.t, unix.Kill(m.PID(i, cluster.NATS), unix.SIGTERM))
		}
	}
	ctx, cancel := context.WithTimeout(m.t.Context(), grace)
	defer cancel()
	for _, i := range nodes {
		_ = cluster.Poll(ctx, func(context.Context) error {
			if m.Alive(i, cluster.NATS) {
				return errors.New("it runs")
			}
			return nil
		})
		m.Kill(i, cluster.NATS)
		m.Term(i, cluster.NATS) // only runs the check
	}
}

func (m *machines) boot(nodes ...int) {
	m.t.Helper()
	for _, i := range nodes {
		m.isOff[i], m.isHalted[i] = false, false
		m.wasAskedTo(i, "stop") // a reboot empties /run
		m.StartNode(i, cluster.NATS)
	}
	m.supervise()
}

// supervise does what systemd does on a node: it restarts what has ended, and obeys the node's requests to halt its
// server and to start it again.
func (m *machines) supervise() {
	m.t.Helper()
	for _, i := range m.Nodes() {
		if m.isOff[i] {
			continue
		}
		if m.wasAskedTo(i, "start") && m.acceptsWrites(i) {
			m.isHalted[i] = false
		}
		if m.wasAskedTo(i, "stop") {
			orders, _ := os.ReadFile(m.ordersFile(i)) // there may be none
			m.t.Logf("%s halts its server, with the orders %s", m.Node(i), orders)
			m.isHalted[i] = true
			m.countHalt(orders)
			m.endServers(2*time.Second, i)
		}
		if !m.isHalted[i] {
			m.StartNode(i, cluster.NATS)
		}
		m.StartNode(i, cluster.Authcallout, cluster.Membership)
	}
}

// countHalt notes why a node halts its server.
func (m *machines) countHalt(orders []byte) {
	if bytes.Contains(orders, []byte(`"mark_end"`)) {
		m.endsMarked++
	} else {
		m.halts++
	}
}

// ordersFile has what the nodes have agreed that a node does at the next start of its server.
func (m *machines) ordersFile(node int) string {
	return filepath.Join(filepath.Dir(m.StoreReport(node)), "store-orders.json")
}

// wasAskedTo reports whether a node has touched this file since the last call.
func (m *machines) wasAskedTo(node int, verb string) bool {
	return os.Remove(filepath.Join(logDir(m.Layout, node), verb)) == nil
}

func (m *machines) acceptsWrites(node int) bool {
	probe := filepath.Join(m.StoreDir(node), ".probe")
	return errors.Join(os.WriteFile(probe, make([]byte, 8<<20), 0o600), os.Remove(probe)) == nil
}

// waitFor is cluster.WaitFor with supervised nodes.
func (m *machines) waitFor(timeout time.Duration, what string, cond func() error) {
	m.t.Helper()
	cluster.WaitWithin(m.t, timeout, what, func() error { m.supervise(); return cond() })
}

// runFor lets the supervised nodes run.
func (m *machines) runFor(d time.Duration) {
	m.t.Helper()
	cluster.Hold(m.t, d, "the nodes run", func() error { m.supervise(); return nil })
}

// writeBack sends some of a node's files to its disk, as the kernel may at any time. That promises nothing: neither the
// journal nor the other files follow.
func (m *machines) writeBack(node int, random *rand.Rand) {
	_ = filepath.WalkDir(m.StoreDir(node), func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || random.IntN(3) != 0 {
			return nil
		}
		if f, err := os.Open(path); err == nil { // the server may have deleted it
			_ = unix.SyncFileRange(int(f.Fd()), 0, 0, unix.SYNC_FILE_RANGE_WRITE)
			_ = f.Close()
		}
		return nil
	})
}

func run(program string, args ...string) error {
	if out, err := exec.Command(program, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", program, err, out)
	}
	return nil
}
