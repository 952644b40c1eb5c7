package upgrades

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

func TestUpgradeFromLevel12(t *testing.T) {
	tier.Long(t, tier.Timed)
	testRollingUpgrade(t, cluster.Release12)
}

func TestUpgradeFromLevel12b(t *testing.T) {
	tier.Slow(t, tier.Timed)
	testRollingUpgrade(t, cluster.Release12b)
}

// testRollingUpgrade upgrades a cluster of a release, rolls it back and upgrades it again, one node at a time, while an application
// works in an account and a leaf node is linked to another. No stored message is lost or duplicated, no valid login is rejected, and
// everything the release has stored works in every mix.
func testRollingUpgrade(t *testing.T, release string) {
	t.Parallel()
	now := cluster.Binaries(t)
	w, checks := startRelease(t, release, stream.Level12)
	old := w.Bin
	program := startShopProgram(t, w)
	checks = append(checks, program.checkProgress)
	sender := w.AddUser("sender") // not the admin, who loses the room of each check, and with it their older sessions
	w.Join("counted", sender, bus.Writer)
	before := readableState(t, w, old)

	rollThereAndBack(t, w, old, now, sender, checks...)
	wantLevel(t, w, stream.Level12)
	if after := readableState(t, w, old); after != before {
		t.Errorf("gone: %q\nnew: %q", linesMissingFrom(before, after), linesMissingFrom(after, before))
	}

	wantReleaseRestoresNewBackup(team.GrantWorld{World: w, T: t}, old)
	checkFinished := tryLevel13(team.GrantWorld{World: w, T: t}, old)
	checkOwners := tryOwners(team.GrantWorld{World: w, T: t}, old)
	mustRun(w, "cluster", "rollout", "finish", "--yes")
	wantLevel(t, w, stream.NewestLevel)
	checkFinished()
	for _, check := range checks {
		check()
	}
	checkOwners()
	program.stopAndCheck()
}

// rollThereAndBack takes a cluster from the release old to now, back, and forward again, while people and programs use it. It runs
// the checks in each mix of releases.
func rollThereAndBack(t *testing.T, w *team.World, old, now string, sender *team.Person, checks ...func()) {
	t.Helper()
	var restarting atomic.Int64
	roll := func(bin string, nodes ...int) {
		t.Helper()
		w.Bin = bin
		if err := w.Prepare(t.Context()); err != nil {
			t.Fatal(err)
		}
		stop := keepUsing(t, w, old, sender, &restarting)
		restartNodes(w, &restarting, nodes...)
		t.Logf("longest silence while %v restart: %s", nodes, stop())
		for _, check := range checks {
			check()
		}
		team.MustSucceed(t, team.RetryCommand(func() cluster.Result { return w.CLI("cluster", "status") }))
	}
	roll(now, 1)
	roll(now, 2, 3)
	roll(old, w.Nodes()...)
	roll(now, w.Nodes()...)
}

// restartNodes restarts all processes of one node after the other. restarting names the node that is down.
func restartNodes(w *team.World, restarting *atomic.Int64, nodes ...int) {
	for _, i := range nodes {
		restarting.Store(int64(i))
		w.Term(i, cluster.Membership, cluster.Authcallout)
		w.Term(i, cluster.NATS)
		w.StartNode(i)
		w.WaitHealthy(cluster.StartTimeout)
	}
	restarting.Store(0)
}

// readableState returns everything that people can read, as the older release shows it.
func readableState(t *testing.T, w *team.World, old string) string {
	t.Helper()
	defer func(bin string) { w.Bin = bin }(w.Bin)
	w.Bin = old
	out := &strings.Builder{}
	for _, args := range [][]string{
		{"access", "export"},
		{"user", "list", "--json"},
		{"invite", "list", "--json"},
		{"hook", "list", "--json"},
		{"room", "show", "kept", "--json"},
		{"room", "history", "kept", "--json", "--limit", "1000"},
		{"room", "history", "safe", "--json", "--limit", "1000"},
		{"room", "get", "kept", "notes.txt", "-"},
	} {
		fmt.Fprintf(out, "%s\n%s\n", strings.Join(args, " "), team.MustSucceed(t, w.CLI(args...)))
	}
	return out.String()
}

// linesMissingFrom returns the lines of a text that another one lacks.
func linesMissingFrom(text, other string) (out []string) {
	there := strings.Split(other, "\n")
	for line := range strings.Lines(text) {
		if line = strings.TrimSuffix(line, "\n"); !slices.Contains(there, line) {
			out = append(out, line)
		}
	}
	return out
}

// wantLevel waits until every stream has the settings of a level, those of rooms and
// files included.
func wantLevel(t *testing.T, w *team.World, level stream.Level) {
	t.Helper()
	for nc, names := range map[*nats.Conn][]string{w.Ops(): stream.Names(), team.ConnectRoomsAccount(t, w.Cluster): {"ROOM_kept", "ROOM_safe", "OBJ_UNIBUS_blobs"}} {
		js := stream.JetStream(nc)
		for _, name := range names {
			cluster.WaitFor(t, 30*time.Second, "the new settings of "+name, func() error {
				s, err := js.Stream(t.Context(), name)
				if err != nil {
					return err
				}
				if is, err := stream.LevelOf(s.CachedInfo().Config); is != level || err != nil {
					return errors.Join(fmt.Errorf("it has level %d", is), err)
				}
				return nil
			})
		}
	}
}
