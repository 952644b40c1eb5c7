package nodes

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// How long the cluster may take for each step.
const (
	failoverTimeout       = 10 * time.Second // one node lost
	quorumLossTimeout     = 11 * time.Second // lease + 1 s
	quorumRecoveryTimeout = 30 * time.Second // quorum restored
)

// TestStart checks that the first start of a cluster waits for all three nodes, that
// later starts work in every order, and that nodes do not serve with wrong streams.
func TestStart(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c := cluster.Start(t, cluster.Options{Long: true, Membership: true, Start: []int{1, 2}, NoWait: true})
	runInOrder(t, c,
		[]clusterStep{{"first start waits for the third node", firstStartWaits}, {"later start orders", laterStartOrders}, {"wrong buckets", checkMisconfiguredBuckets}, {"a lost bucket", checkLostBucket}})
}

// TestQuorum stops one node, and then the servers of two. Only a timed run demands that the
// others serve without a gap: a lease lasts only a second longer than the longest election (9 s),
// and a slow machine uses up that second.
func TestQuorum(t *testing.T) {
	tier.Slow(t, tier.Timed)
	t.Parallel()
	// keepAdmitting logs one user in 80 times a second, which the usual pace would stop.
	w := team.Start(t,
		cluster.Options{Long: true, Quiet: true, Env: map[cluster.Service]map[string]string{cluster.Authcallout: {"UNIBUS_USER_CONNECTS": "1000:1000"}}})
	alice := w.AddUser("alice")
	w.WaitForLogin(alice, w.Nodes()...)
	old := t.TempDir()
	parts := []clusterStep{
		{"one node killed", func(t *testing.T, c *cluster.Cluster) { oneNodeKilled(t, c, w, alice) }},
		{"two servers killed", func(t *testing.T, c *cluster.Cluster) { twoServersKilled(t, c, old) }},
	}
	if cluster.Full { // nats-server can need minutes to fill the third node after this
		parts = append(parts, clusterStep{"two disks lost", func(t *testing.T, c *cluster.Cluster) { twoDisksLost(t, c, w, alice) }})
		parts = append(parts,
			clusterStep{"two nodes from old snapshots", func(t *testing.T, c *cluster.Cluster) { twoNodesFromSnapshots(t, c, w, alice, old) }})
	}
	runInOrder(t, w.Cluster, parts)
}

type clusterStep struct {
	name string
	run  func(*testing.T, *cluster.Cluster)
}

// runInOrder runs the parts one after the other. It stops at the first failure, because
// each part needs the state that the last one left.
func runInOrder(t *testing.T, c *cluster.Cluster, parts []clusterStep) {
	t.Helper()
	for _, p := range parts {
		if !t.Run(p.name, func(t *testing.T) { p.run(t, c.In(t)) }) {
			return
		}
	}
}

func firstStartWaits(t *testing.T, c *cluster.Cluster) {
	const waiting = "waiting for node 3/3 (first start)"
	for _, i := range []int{1, 2} {
		cluster.WaitFor(t, cluster.StartTimeout, fmt.Sprintf("n%d to say what it waits for", i), func() error {
			return cluster.CheckUnavailable(t.Context(), c, i, waiting)
		})
		if log := c.LogTail(i, cluster.Membership, 100); !strings.Contains(log, waiting) {
			t.Errorf("the log of n%d does not say %q:\n%s", i, waiting, log)
		}
	}
	cluster.Hold(t, 3*time.Second, "503 with two of three nodes", func() error {
		return errors.Join(cluster.CheckUnavailable(t.Context(), c, 1, waiting), cluster.CheckUnavailable(t.Context(), c, 2, waiting))
	})
	c.StartNode(3)
	cluster.WaitFor(t, cluster.StartTimeout, "all nodes to serve", func() (err error) {
		for _, i := range c.Nodes() {
			if cluster.CheckUnavailable(t.Context(), c, i, "does not exist any more") == nil {
				t.Errorf("n%d calls a stream lost that it has yet to make", i)
			}
			err = errors.Join(err, c.Healthy(t.Context(), i))
		}
		return err
	})
}

// oneNodeKilled kills the node that leads both the cluster and the bucket of users. At
// full numbers it then also kills the leader of the cluster, and the leader of the
// bucket. The other two nodes must answer 200 and admit p the whole time.
func oneNodeKilled(t *testing.T, c *cluster.Cluster, w *team.World, p *team.Person) {
	ops := c.Ops()
	type victim struct {
		what   string
		leader func(context.Context, *cluster.Cluster) (int, error)
	}
	victims := []victim{{"leader of all", leaderOfAll(ops)}}
	if cluster.Full {
		victims = append(victims, victim{"meta leader", team.MetaLeader}, victim{"leader of KV_UNIBUS_users", team.UsersLeader})
	}
	for _, v := range victims {
		lost := 0
		cluster.WaitFor(t, cluster.StartTimeout, "a "+v.what, func() (err error) {
			lost, err = v.leader(t.Context(), c)
			return err
		})
		t.Logf("kill n%d, the %s", lost, v.what)
		group := usersRaftGroup(t, ops)
		f := &failover{t: t, c: c, survivors: otherNodes(c, lost)}
		stop := f.keepServing()
		w.WaitForLogin(p, otherNodes(c, lost)...)
		c.Kill(lost)
		admitting := f.keepAdmitting(w, p)
		f.waitForWrite(ops, group, "a write without the "+v.what)
		for _, leader := range []func(context.Context, *cluster.Cluster) (int, error){team.MetaLeader, team.UsersLeader} {
			cluster.WaitFor(t, cluster.StartTimeout, "another "+v.what, func() error {
				now, err := leader(t.Context(), c)
				if err == nil && now == lost {
					err = fmt.Errorf("still n%d", lost)
				}
				return err
			})
		}
		// The last lease from before the kill has now expired, so the nodes serve with
		// leases that only the two of them have proven.
		cluster.Hold(t, quorumLossTimeout, "writes with one node down", func() error {
			if err := writeProbeRecord(ops); err != nil {
				f.reportGap("a write with one node down: %v", err)
			}
			return nil
		})
		cluster.WaitFor(t, cluster.StartTimeout, "a write after the lease", func() error { return writeProbeRecord(ops) })
		c.WaitHealthy(cluster.StartTimeout, otherNodes(c, lost)...)
		w.In(t).WaitForLogin(p, otherNodes(c, lost)...)
		t.Logf("%d admissions since n%d was killed", admitting(), lost)
		c.StartNode(lost)
		waitRecovered(t, c)
		stop()
		f.checkNoGap()
		for _, s := range []cluster.Service{cluster.Authcallout, cluster.Membership} {
			if log := c.LogTail(lost, s, 1000); strings.Contains(log, "has lost records") {
				t.Errorf("%s of n%d blames a replica that only had to catch up:\n%s", s, lost, log)
			}
		}
	}
}

// leaderOfAll returns a function that finds the leader of the cluster. If another node
// leads the bucket of users, that function moves the bucket and returns an error, so
// that the caller tries again.
func leaderOfAll(ops *nats.Conn) func(context.Context, *cluster.Cluster) (int, error) {
	return func(ctx context.Context, c *cluster.Cluster) (int, error) {
		meta, err := team.MetaLeader(ctx, c)
		if err != nil {
			return 0, err
		}
		users, err := team.UsersLeader(ctx, c)
		if err != nil || users == meta {
			return meta, err
		}
		output, err := ops.RequestWithContext(ctx, "$JS.API.STREAM.LEADER.STEPDOWN.KV_UNIBUS_users",
			fmt.Appendf(nil, `{"placement":{"preferred":%q}}`, c.Node(meta)))
		if err != nil {
			return 0, err
		}
		return 0, fmt.Errorf("n%d led the bucket, n%d is asked to: %s", users, meta, output.Data)
	}
}

// twoServersKilled kills two of three nats-servers, but none of the membership
// services. No node may serve then, not even the one whose server still runs. It copies
// the stores of the two to old.
func twoServersKilled(t *testing.T, c *cluster.Cluster, old string) {
	ops := c.Ops()
	killed := time.Now()
	for _, i := range []int{1, 2} {
		c.Kill(i, cluster.NATS)
		if err := os.CopyFS(filepath.Join(old, c.Node(i)), os.DirFS(storeDir(c, i))); err != nil {
			t.Fatal(err)
		}
	}
	for _, i := range c.Nodes() {
		cluster.WaitWithin(t, tier.Limit(quorumLossTimeout, cluster.Patience)-time.Since(killed),
			fmt.Sprintf("503 from n%d", i), func() error { return cluster.CheckUnavailable(t.Context(), c, i, "") })
	}
	cluster.Hold(t, 10*time.Second, "503 everywhere without quorum", func() error {
		return errors.Join(cluster.CheckUnavailable(t.Context(), c, 1, ""), cluster.CheckUnavailable(t.Context(), c, 2, ""), cluster.CheckUnavailable(t.Context(), c, 3, ""))
	})
	if err := writeProbeRecord(ops); err == nil {
		t.Error("a write was acknowledged without quorum")
	}
	if !sys.IsLeaderless(ops, tier.Limit(2*time.Second, cluster.Patience)) { // so --direct prefers another server
		t.Error("a server without the others does not say so")
	}
	if r := c.CLI("--direct", "user", "list"); r.Code != 3 || r.Stdout != "" {
		t.Errorf("user list without quorum: exit %d, want 3 and nothing shown\n%s%s", r.Code, r.Stdout, r.Stderr)
	}
	c.StartNode(1, cluster.NATS)
	c.StartNode(2, cluster.NATS)
	waitRecovered(t, c)
}

// waitRecovered waits until all nodes are healthy again. A timed run allows only the promised time.
func waitRecovered(t *testing.T, c *cluster.Cluster) {
	t.Helper()
	began := time.Now()
	c.WaitHealthy(quorumRecoveryTimeout)
	if took := time.Since(began); tier.IsTimed() && took > quorumRecoveryTimeout {
		tier.GiveUp(t, "the nodes took %s to become healthy, want at most %s", took, quorumRecoveryTimeout)
	}
}

// storeDir returns the directory with the streams of node i.
func storeDir(c *cluster.Cluster, i int) string {
	return filepath.Join(c.NodeDir(i), "state", "jetstream")
}

// twoDisksLost starts two nodes empty, as "Replace two nodes manually" in docs/reference/manual-operations.md says. Although they are a
// majority, the third one fills them.
func twoDisksLost(t *testing.T, c *cluster.Cluster, w *team.World, alice *team.Person) {
	for _, i := range []int{1, 2} {
		c.Kill(i)
		if err := errors.Join(os.RemoveAll(storeDir(c, i)), os.RemoveAll(filepath.Join(c.NodeDir(i), "newest.json"))); err != nil {
			t.Fatal(err)
		}
	}

	// These are the routes that any render gives the nodes of a cluster that has formed.
	team.NoError(t, cluster.WriteFile(c.Inventory()+".formed", nil, 0o644))
	team.NoError(t, c.Prepare(t.Context()))
	c.ReloadServer(3)
	c.StartNode(1)
	c.StartNode(2)
	c.WaitHealthy(10 * time.Minute)
	w.WaitForLogin(alice, c.Nodes()...)
}

// twoNodesFromSnapshots revokes alice, and brings two machines back to an older state. As a
// majority they know nothing of the revoke. The services of the third node remember more,
// so nobody may decide until an operator accepts the loss.
func twoNodesFromSnapshots(t *testing.T, c *cluster.Cluster, w *team.World, alice *team.Person, old string) {
	must := func(words string, args ...string) {
		t.Helper()
		if r := c.CLI(args...); r.Code != 0 || !strings.Contains(r.Stdout+r.Stderr, words) {
			t.Fatalf("unibusctl %v: exit %d, want 0 and %q\n%s%s", args, r.Code, words, r.Stdout, r.Stderr)
		}
	}
	ops := c.Ops()
	for range 200 { // so that the old data cannot reach n3's last sequence number before n3 returns, and seem to continue its replica
		if err := writeProbeRecord(ops); err != nil {
			t.Fatal(err)
		}
	}
	must("revoked", "--direct", "user", "revoke", "alice", "--yes")
	c.Kill(3, cluster.NATS) // otherwise it might win the election, and nothing would be lost
	for _, i := range []int{1, 2} {
		c.Kill(i)
		if err := errors.Join(os.RemoveAll(storeDir(c, i)), os.RemoveAll(filepath.Join(c.NodeDir(i), "newest.json")),
			os.CopyFS(storeDir(c, i), os.DirFS(filepath.Join(old, c.Node(i))))); err != nil {
			t.Fatal(err)
		}
		c.StartNode(i, cluster.NATS)
	}
	for range 20 { // more elections than n3 has seen, or it might still become the leader, and nothing would be lost
		cluster.WaitFor(t, cluster.StartTimeout, "a write to the old data", func() error { return writeProbeRecord(ops) })
		if _, err := ops.Request("$JS.API.STREAM.LEADER.STEPDOWN.KV_UNIBUS_users", nil, 5*time.Second); err != nil {
			t.Fatal(err)
		}
	}
	c.StartNode(3)
	c.StartNode(1)
	c.StartNode(2)
	refuses := func() error {
		const why = "n3 remembers records"
		third := cluster.CheckUnavailable(t.Context(), c, 3, why)
		// If n3's replica doesn't follow the others, its service has only seen that their replicas lack records.
		if third != nil && cluster.CheckUnavailable(t.Context(), c, 3, "the replica has lost records") == nil {
			third = nil
		}
		return errors.Join(cluster.CheckUnavailable(t.Context(), c, 1, why), cluster.CheckUnavailable(t.Context(), c, 2, why), third)
	}
	hasRevocationSurvived := false
	cluster.WaitFor(t, cluster.StartTimeout, "all nodes to notice what is lost", func() error {
		logins := w.TryLoginOnAllNodes(alice)
		if slices.Contains(logins[:], team.LoginAccepted) {
			t.Fatalf("a revoked user was admitted: %v", logins)
		}
		hasRevocationSurvived = !slices.ContainsFunc(logins[:], func(v team.LoginResult) bool { return v != team.LoginDenied }) &&
			errors.Join(c.Healthy(t.Context(), 1), c.Healthy(t.Context(), 2), c.Healthy(t.Context(), 3)) == nil
		if hasRevocationSurvived {
			return nil
		}
		return refuses()
	})
	if hasRevocationSurvived {
		tier.GiveUp(t, "n3 has kept its replica, so all nodes serve and deny the revoked user; there is no loss to notice")
	}
	if r := c.CLI("cluster", "status"); r.Code != 3 || !strings.Contains(r.Stderr, "unibusctl --direct cluster accept") {
		t.Errorf("the status does not lead on: exit %d\n%s%s", r.Code, r.Stdout, r.Stderr)
	}
	for i, v := range w.TryLoginOnAllNodes(alice) {
		if v == team.LoginAccepted {
			t.Errorf("n%d has admitted a revoked user", i+1)
		}
	}
	refill := func(i int) { // as the guide says
		t.Helper()
		c.Kill(i, cluster.NATS)
		if err := os.RemoveAll(storeDir(c, i)); err != nil {
			t.Fatal(err)
		}
		c.StartNode(i, cluster.NATS)
		cluster.WaitFor(t, 10*time.Minute, fmt.Sprintf("the server of n%d to be filled", i),
			func() error { return c.NATSHealthy(t.Context(), i) })
	}
	refill(3)
	must("WARNING: two nodes have come back with old data", "--direct", "user", "revoke", "alice", "--yes")
	for range c.Nodes() { // nats-server does not always get an old store to follow
		r := c.CLI("--direct", "cluster", "accept", "--yes")
		behind := slices.IndexFunc(c.Nodes(), func(i int) bool { return strings.Contains(r.Stderr, c.Node(i)+" does not follow") })
		if behind < 0 {
			if r.Code != 0 {
				t.Fatalf("the old data are not accepted: exit %d\n%s", r.Code, r.Stderr)
			}
			break
		}
		refill(c.Nodes()[behind])
	}
	for _, i := range c.Nodes() { // the ops seed does not see the streams of rooms and files
		ctx, cancel := context.WithTimeout(t.Context(), quorumRecoveryTimeout)
		if cluster.Poll(ctx, func(ctx context.Context) error { return c.NATSHealthy(ctx, i) }) != nil {
			refill(i)
		}
		cancel()
	}
	waitRecovered(t, c)
	for i, v := range w.TryLoginOnAllNodes(alice) {
		if v != team.LoginDenied {
			t.Errorf("n%d, after the second revoke: %s", i+1, v)
		}
	}
}

// laterStartOrders restarts the whole cluster, with each node once as the first, the
// second and the last. A single node must not serve. Two must serve without waiting
// for the third.
func laterStartOrders(t *testing.T, c *cluster.Cluster) {
	waitForStoreOfFiles(t, c)
	orders := [][3]int{{1, 2, 3}, {2, 3, 1}, {3, 1, 2}}
	if cluster.Full {
		orders = append(orders, [3]int{3, 2, 1}, [3]int{2, 1, 3}, [3]int{1, 3, 2})
	}
	for _, order := range orders {
		for _, i := range c.Nodes() {
			c.Kill(i)
		}
		c.StartNode(order[0])
		cluster.WaitFor(t, cluster.StartTimeout, fmt.Sprintf("n%d to answer, alone", order[0]),
			func() error { return cluster.CheckUnavailable(t.Context(), c, order[0], "") })
		cluster.Hold(t, 2*time.Second, "503 of a lone node", func() error { return cluster.CheckUnavailable(t.Context(), c, order[0], "") })
		c.StartNode(order[1])
		c.WaitHealthy(cluster.StartTimeout, order[0], order[1])
		c.StartNode(order[2])
		c.WaitHealthy(cluster.StartTimeout)
	}
}

// waitForStoreOfFiles waits until each replica of the store of files has an entry in its log. Nodes serve before they have made that
// stream, and a replica that is killed with an empty log elects a leader only together with both others.
func waitForStoreOfFiles(t *testing.T, c *cluster.Cluster) {
	t.Helper()
	system := c.Sys()
	defer system.Close()
	for _, i := range c.Nodes() {
		request := fmt.Sprintf(`{"account":"BUS","server_name":"n%d"}`, i)
		cluster.WaitFor(t, cluster.StartTimeout, fmt.Sprintf("the store of files on n%d", i), func() error {
			m, err := system.Request("$SYS.REQ.SERVER.PING.RAFTZ", []byte(request), 2*time.Second)
			if err != nil {
				return err
			}
			if groups := string(m.Data); !strings.Contains(groups, `"committed":`) || strings.Contains(groups, `"committed":0`) {
				return fmt.Errorf("its Raft groups are %s", groups)
			}
			return nil
		})
	}
}

func otherNodes(c *cluster.Cluster, but int) (nodes []int) {
	for _, i := range c.Nodes() {
		if i != but {
			nodes = append(nodes, i)
		}
	}
	return nodes
}

// writeProbeRecord publishes a record to the bucket of users, which needs a quorum.
func writeProbeRecord(ops *nats.Conn) error {
	js, err := ops.JetStream(nats.MaxWait(2 * time.Second))
	if err != nil {
		return err
	}
	_, err = js.Publish("$KV.UNIBUS_users._test", []byte("{}"))
	return err
}
