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
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// The kinds of file in a replica, for ReplicaFile.
const (
	NewestBlock  = "newest block"
	OlderBlock   = "older block"
	IndexFile    = "index"
	RaftLog      = "Raft log"
	RaftSnapshot = "snapshot"
)

// ReplicaDirs returns the directories in which a node stores the named stream and its Raft group.
func ReplicaDirs(c *cluster.Cluster, node int, name string) (streamDir, raftDir string) {
	root := filepath.Join(c.StoreDir(node), "jetstream")

	// The internal buckets are in account CTRL, and the rooms' streams in BUS.
	account := "BUS"
	if slices.Contains(stream.Names(), name) {
		account = "CTRL"
	}

	// Look for the Raft group whose metadata names the stream. If there is none, assume that the group has the stream's
	// name.
	raftDir = filepath.Join(root, "SYS", "_js_", name)
	groups, _ := filepath.Glob(filepath.Join(root, "SYS", "_js_", "S-*", "meta.inf"))
	for _, path := range groups {
		if data, _ := os.ReadFile(path); strings.Contains(string(data), `"stream":"`+name+`"`) {
			raftDir = filepath.Dir(path)
		}
	}

	return filepath.Join(root, account, "streams", name), raftDir
}

// ReplicaFile returns the path of one of a stream's files on a node, or "" if there is no such non-empty file. kind is
// a constant such as NewestBlock.
func ReplicaFile(c *cluster.Cluster, node int, name, kind string) string {
	streamDir, raftDir := ReplicaDirs(c, node, name)
	pattern := map[string]string{
		NewestBlock: streamDir + "/msgs/*.blk", OlderBlock: streamDir + "/msgs/*.blk", IndexFile: streamDir + "/msgs/index.db",
		RaftLog: raftDir + "/msgs/*.blk", RaftSnapshot: raftDir + "/snapshots/snap.*[0-9]",
	}[kind]

	paths, _ := filepath.Glob(pattern)
	paths = slices.DeleteFunc(paths, func(path string) bool { info, err := os.Stat(path); return err != nil || info.Size() == 0 })

	// The files are numbered, so sorting by length first puts the oldest first.
	slices.SortFunc(paths, func(a, b string) int { return cmp.Or(len(a)-len(b), strings.Compare(a, b)) })

	switch {
	case len(paths) == 0, kind == OlderBlock && len(paths) == 1:
		return ""
	case kind == OlderBlock:
		return paths[0]
	}
	return paths[len(paths)-1]
}

// DamageFile corrupts a file in place, at about its middle. kind is "truncate", "zero" (up to 4 KiB), "flip" (one bit)
// or "delete".
func DamageFile(t *testing.T, kind, path string) {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatalf("no file to %s: %v", kind, err)
	}

	offset := len(data) / 2
	switch kind {
	case "truncate":
		// A crash can leave an index that ends at a sector boundary or in zeros, so that wouldn't count as corruption.
		// Cut it elsewhere.
		const sector = 512
		for filepath.Base(path) == "index.db" && offset > 0 && (offset%sector == 0 || data[offset-1] == 0) {
			offset--
		}
		err = os.Truncate(path, int64(offset))
	case "zero":
		for offset < len(data)-1 && data[offset] == 0 { // much of a snapshot is zeros already
			offset++
		}
		Overwrite(t, path, offset, make([]byte, min(4096, len(data)/4, len(data)-offset)))
	case "flip":
		Overwrite(t, path, offset, []byte{data[offset] ^ 1})
	case "delete":
		err = os.Remove(path)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// Overwrite writes data into an existing file at the given offset.
func Overwrite(t *testing.T, path string, offset int, data []byte) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err == nil {
		_, err = f.WriteAt(data, int64(offset))
		err = cmp.Or(err, f.Close())
	}
	if err != nil {
		t.Fatal(err)
	}
}

// AllowServerStop lets a node's membership service stop its nats-server, by installing a script that sends the given
// signal and then SIGKILL 2 s later. A real installation sends TERM, which makes a server with a working disk hand over
// its leaderships.
//
// Call started after each start of that server, to tell the script the new PID.
func AllowServerStop(t *testing.T, w *team.World, node int, signal string) (started func()) {
	t.Helper()
	dir := t.TempDir()
	pidFile, scriptFile := filepath.Join(dir, "pid"), filepath.Join(dir, "command")

	// The service calls the script with "start" or "stop". It does nothing for "start".
	script := "#!/bin/sh\n[ \"$1\" = start ] && exit\np=$(cat " + pidFile + ")\nkill -" +
		signal + " \"$p\" && sleep 2 && kill -KILL \"$p\" 2>/dev/null\nexit 0\n"
	if err := os.WriteFile(scriptFile, []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}

	w.SetEnv(node, cluster.Membership, "UNIBUS_STOP_SERVER", scriptFile)
	return func() {
		if err := os.WriteFile(pidFile, fmt.Append(nil, w.PID(node, cluster.NATS)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// CutOffReplicas blocks the Raft messages of one room's stream on the given nodes, until heal is called. All other
// traffic still reaches them. It restarts those nodes' servers (see CutOffGroup).
func CutOffReplicas(t *testing.T, w *team.World, room bus.RoomID, nodes ...int) (heal func()) {
	t.Helper()
	s, err := stream.JetStream(team.ConnectRoomsAccount(t, w.Cluster)).Stream(t.Context(), protocol.RoomStream(room))
	if err != nil {
		t.Fatal(err)
	}
	return CutOffGroup(t, w, s.CachedInfo().Cluster.RaftGroup, nodes...)
}

// CutOffGroup blocks one Raft group's messages to and from the given nodes, by denying its subjects in their route
// permissions. heal removes the block. Both restart the nodes' servers, one at a time.
func CutOffGroup(t *testing.T, w *team.World, group string, nodes ...int) (heal func()) {
	t.Helper()
	deny := fmt.Sprintf("{ deny: [%q] }", "$NRG.*."+group)
	permissions := fmt.Sprintf("permissions { import: %s, export: %[1]s }\n", deny)

	editAndRestart := func(change func(string) string) {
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

			// Check only the two unibus services, because nats-server's own health check fails while the group is
			// blocked.
			cluster.WaitFor(t, cluster.StartTimeout, "the node to serve", func() error {
				return errors.Join(w.Healthy(t.Context(), i), w.CalloutReady(t.Context(), i))
			})
		}
	}

	editAndRestart(func(text string) string { return text + permissions })
	return func() { editAndRestart(func(text string) string { return strings.TrimSuffix(text, permissions) }) }
}
