package fault

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// The files of a replica.
const (
	NewestBlock  = "newest block"
	OlderBlock   = "older block"
	IndexFile    = "index"
	RaftLog      = "Raft log"
	RaftSnapshot = "snapshot"
)

// ReplicaDirs returns the directories of a stream and of its Raft group on a node.
func ReplicaDirs(c *cluster.Cluster, node int, name string) (streamDir, raftDir string) {
	root := filepath.Join(c.StoreDir(node), "jetstream")
	account := "BUS"
	if slices.Contains(stream.Names(), name) {
		account = "CTRL"
	}
	raftDir = filepath.Join(root, "SYS", "_js_", name)
	groups, _ := filepath.Glob(filepath.Join(root, "SYS", "_js_", "S-*", "meta.inf"))
	for _, path := range groups {
		if data, _ := os.ReadFile(path); strings.Contains(string(data), `"stream":"`+name+`"`) {
			raftDir = filepath.Dir(path)
		}
	}
	return filepath.Join(root, account, "streams", name), raftDir
}

// ReplicaFile returns the path of a file of a stream on a node, such as NewestBlock, or "" if it has none.
func ReplicaFile(c *cluster.Cluster, node int, name, file string) string {
	streamDir, raftDir := ReplicaDirs(c, node, name)
	pattern := map[string]string{
		NewestBlock: streamDir + "/msgs/*.blk", OlderBlock: streamDir + "/msgs/*.blk", IndexFile: streamDir + "/msgs/index.db",
		RaftLog: raftDir + "/msgs/*.blk", RaftSnapshot: raftDir + "/snapshots/snap.*[0-9]",
	}[file]
	found, _ := filepath.Glob(pattern)
	found = slices.DeleteFunc(found, func(path string) bool { info, err := os.Stat(path); return err != nil || info.Size() == 0 })
	slices.SortFunc(found, func(a, b string) int { return cmp.Or(len(a)-len(b), strings.Compare(a, b)) })
	switch {
	case len(found) == 0, file == OlderBlock && len(found) == 1:
		return ""
	case file == OlderBlock:
		return found[0]
	}
	return found[len(found)-1]
}

// DamageFile damages the middle of a file, in place.
func DamageFile(t *testing.T, kind, path string) {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatalf("no file to %s: %v", kind, err)
	}
	at := len(data) / 2
	switch kind {
	case "truncate":
		// A crash can leave an index that ends with a sector or in zeros, so that is no damage.
		const sector = 512
		for filepath.Base(path) == "index.db" && at > 0 && (at%sector == 0 || data[at-1] == 0) {
			at--
		}
		err = os.Truncate(path, int64(at))
	case "zero":
		for at < len(data)-1 && data[at] == 0 { // much of a snapshot is zeros already
			at++
		}
		Overwrite(t, path, at, make([]byte, min(4096, len(data)/4, len(data)-at)))
	case "flip":
		Overwrite(t, path, at, []byte{data[at] ^ 1})
	case "delete":
		err = os.Remove(path)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// Overwrite changes bytes of a file in place.
func Overwrite(t *testing.T, path string, at int, with []byte) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err == nil {
		_, err = f.WriteAt(with, int64(at))
		err = cmp.Or(err, f.Close())
	}
	if err != nil {
		t.Fatal(err)
	}
}

// AllowServerStop lets the membership service of a node end its nats-server with a signal,
// and after 2 s with SIGKILL. An installed package begins with TERM, on which a server
// with a working disk hands over its leaders. Call started after each start of that
// server.
func AllowServerStop(t *testing.T, w *team.World, node int, signal string) (started func()) {
	t.Helper()
	dir := t.TempDir()
	pid, command := filepath.Join(dir, "pid"), filepath.Join(dir, "command")
	script := "#!/bin/sh\n[ \"$1\" = start ] && exit\np=$(cat " + pid + ")\nkill -" + signal + " \"$p\" && sleep 2 && kill -KILL \"$p\" 2>/dev/null\nexit 0\n"
	if err := os.WriteFile(command, []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	w.SetEnv(node, cluster.Membership, "UNIBUS_STOP_SERVER", command)
	return func() {
		if err := os.WriteFile(pid, fmt.Append(nil, w.PID(node, cluster.NATS)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// CutOffReplicas keeps the Raft messages of one room from these nodes, through the permissions of their routes. Everything else
// still reaches them.
func CutOffReplicas(t *testing.T, w *team.World, room bus.RoomID, nodes ...int) (heal func()) {
	t.Helper()
	s, err := stream.JetStream(team.ConnectRoomsAccount(t, w.Cluster)).Stream(t.Context(), bus.RoomStream(room))
	if err != nil {
		t.Fatal(err)
	}
	return CutOffGroup(t, w, s.CachedInfo().Cluster.RaftGroup, nodes...)
}

// CutOffGroup is CutOffReplicas for any Raft group.
func CutOffGroup(t *testing.T, w *team.World, group string, nodes ...int) (heal func()) {
	t.Helper()
	deny := fmt.Sprintf("{ deny: [%q] }", "$NRG.*."+group)
	permissions := fmt.Sprintf("permissions { import: %s, export: %[1]s }\n", deny)
	edit := func(change func(string) string) {
		for _, i := range nodes {
			file := filepath.Join(w.Etc(i), "nats", "conf.d", "cluster.conf")
			text, err := os.ReadFile(file)
			if err == nil {
				err = os.WriteFile(file, []byte(change(string(text))), 0o600)
			}
			if err != nil {
				t.Fatal(err)
			}
			w.Term(i, cluster.NATS)
			w.StartNode(i, cluster.NATS)
			cluster.WaitFor(t, cluster.StartTimeout, "the node to serve", func() error { // its server's own health check fails
				return errors.Join(w.Healthy(t.Context(), i), w.CalloutReady(t.Context(), i))
			})
		}
	}
	edit(func(text string) string { return text + permissions })
	return func() { edit(func(text string) string { return strings.TrimSuffix(text, permissions) }) }
}
