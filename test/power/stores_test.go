package power

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"unibus.internal/test/cluster"
)

// replicaState is what one server says of its own copy of a stream.
type replicaState struct {
	Messages uint64 `json:"messages"`
	Bytes    uint64 `json:"bytes"`
	FirstSeq uint64 `json:"first_seq"`
	LastSeq  uint64 `json:"last_seq"`
}

// fullName returns ACCOUNT/STREAM for a stream of an application account, and the bare name of any other. natsAccount is the
// server's name for the account.
func fullName(natsAccount, stream string) string {
	if account, isApp := strings.CutPrefix(natsAccount, "APP_"); isApp {
		return account + "/" + stream
	}
	return stream
}

// replicas returns the replicas of a node, by the fullName of their streams.
func (m *machines) replicas(ctx context.Context, node int) (map[string]replicaState, error) {
	body, err := m.Monitor(ctx, node, "/jsz?accounts=1&streams=1")
	if err != nil {
		return nil, err
	}
	var jsz struct {
		Accounts []struct {
			Name    string `json:"name"`
			Streams []struct {
				Name  string       `json:"name"`
				State replicaState `json:"state"`
			} `json:"stream_detail"`
		} `json:"account_details"`
	}
	err = json.Unmarshal(body, &jsz)
	states := map[string]replicaState{}
	for _, account := range jsz.Accounts {
		for _, s := range account.Streams {
			states[fullName(account.Name, s.Name)] = s.State
		}
	}
	return states, err
}

// compareReplicas returns an error unless all nodes have the same rooms, files and other streams. A normal read would not show a
// difference, because it asks only one node.
func (m *machines) compareReplicas(ctx context.Context, others ...string) error {
	var all []map[string]replicaState
	for _, i := range m.Nodes() {
		states, err := m.replicas(ctx, i)
		if err != nil {
			return err
		}
		// This fault comes first, because it also makes the replicas differ.
		for name, s := range states {
			if s.FirstSeq+s.Messages > s.LastSeq+1 {
				return fmt.Errorf("a replica of %s has messages twice: %+v", name, s)
			}
		}
		all = append(all, states)
	}
	for _, states := range all {
		for name := range states {
			isOfUsers := strings.HasPrefix(name, "ROOM_") || strings.HasPrefix(name, "OBJ_") || slices.Contains(others, name)
			if isOfUsers && (all[0][name] != all[1][name] || all[0][name] != all[2][name]) {
				return fmt.Errorf("the replicas of %s are %+v, %+v and %+v", name, all[0][name], all[1][name], all[2][name])
			}
		}
	}
	return nil
}

// waitEmpty waits until no server has a message in these streams.
func (m *machines) waitEmpty(streams ...string) {
	m.t.Helper()
	m.waitFor(2*time.Minute, fmt.Sprint(streams, " to be empty"), func() error {
		found := map[string]bool{}
		for _, i := range m.Nodes() {
			states, err := m.replicas(m.t.Context(), i)
			if err != nil {
				return err
			}
			for _, name := range streams {
				s, ok := states[name]
				if s.Messages > 0 {
					return fmt.Errorf("%s on %s is %+v", name, m.Node(i), s)
				}
				found[name] = found[name] || ok
			}
		}
		if at := slices.IndexFunc(streams, func(name string) bool { return !found[name] }); at >= 0 {
			return fmt.Errorf("no server has %s", streams[at])
		}
		return nil
	})
}

// raftDir returns the directory of a stream's Raft group on a node.
func (m *machines) raftDir(node int, stream string) string {
	root := filepath.Join(m.StoreDir(node), "jetstream", "SYS", "_js_")
	groups, _ := filepath.Glob(filepath.Join(root, "S-*", "meta.inf"))
	for _, path := range groups {
		var group struct {
			Metadata struct{ Account, Stream string }
		}
		text, _ := os.ReadFile(path)
		if json.Unmarshal(text, &group) == nil && fullName(group.Metadata.Account, group.Metadata.Stream) == stream {
			return filepath.Dir(path)
		}
	}
	return filepath.Join(root, stream)
}

// waitRaftSnapshot waits until every server has replaced the log of a stream by a snapshot.
func (m *machines) waitRaftSnapshot(stream string, since time.Time) {
	m.t.Helper()
	m.waitRaftSnapshotOn(len(m.Nodes()), stream, since)
}

// waitRaftSnapshotOn waits until this number of servers have done so.
func (m *machines) waitRaftSnapshotOn(servers int, stream string, since time.Time) {
	m.t.Helper()
	m.waitFor(4*time.Minute, "Raft snapshots of "+stream, func() error {
		var missing []error
		for _, i := range m.Nodes() {
			if err := requireChanged(filepath.Join(m.raftDir(i, stream), "snapshots"), since); err != nil {
				missing = append(missing, err)
			}
		}
		if len(m.Nodes())-len(missing) >= servers {
			return nil
		}
		return errors.Join(missing...)
	})
}

// waitChecked waits until the background check of every node has looked at its store again.
func (m *machines) waitChecked() {
	m.t.Helper()
	since := time.Now()
	m.waitFor(time.Minute, "the stores to be checked", func() error {
		return errors.Join(requireChanged(m.StoreReport(1), since), requireChanged(m.StoreReport(2), since), requireChanged(m.StoreReport(3), since))
	})
}

func requireChanged(path string, since time.Time) error {
	info, err := os.Stat(path)
	if err == nil && info.ModTime().Before(since) {
		return fmt.Errorf("%s has not changed", path)
	}
	return err
}

// findVerdict returns an error if a node reports damage, or has ever logged any.
func (m *machines) findVerdict() error {
	for _, i := range m.Nodes() {
		var report struct{ Notices []json.RawMessage }
		text, _ := os.ReadFile(m.StoreReport(i))
		if json.Unmarshal(text, &report) == nil && len(report.Notices) > 0 {
			return fmt.Errorf("%s reports %s", m.Node(i), text)
		}
		for _, service := range []cluster.Service{cluster.StoreCheck, cluster.Membership} {
			log, _ := os.ReadFile(m.LogFile(i, service))
			lines := strings.Split(string(log), "\n")
			if at := slices.IndexFunc(lines, func(line string) bool { return strings.Contains(line, "damage") }); at >= 0 {
				return fmt.Errorf("%s has logged %s", m.Node(i), lines[at])
			}
		}
	}
	return nil
}

func (m *machines) wantNoVerdict() {
	m.t.Helper()
	if err := m.findVerdict(); err != nil {
		m.t.Fatalf("a false verdict: %v", err)
	}
}
