package programs

import (
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// These tests run the same programs on unibus and on three bare servers, through the same events at the same time. Whatever comes
// back on the bare servers must come back on unibus.

// Programs come back after their node has crashed or has hung, and can log in beside a node that hangs.
func TestDifferentialOneNodeFails(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	startDifferential(t, cluster.Options{}).failOneNode()
}

func (d differential) failOneNode() {
	d.gatherAt(1)
	d.kill(1)
	d.compare("a crashed node")
	d.start(1)
	d.WaitHealthy(time.Minute)
	d.compare("the return of a crashed node")

	d.gatherAt(2)
	d.onBoth(func(s *site) { s.Pause(2) })
	d.outlast(70 * time.Second) // beyond the lease, the routes' pings and the server's timeout for a login
	d.onBoth(func(s *site) { s.Resume(2) })
	d.compare("a frozen node")
	d.WaitHealthy(time.Minute)
	d.outlast(35 * time.Second) // the old connections respond at once, but a ping or a sweep may still end them
	d.compare("the recovery of a frozen node")

	d.gatherAt(3)
	d.onBoth(func(s *site) { s.Pause(1) })
	d.onBoth(func(s *site) { s.dropConnections(3) })
	d.compare("a reconnect beside a frozen node")
	d.onBoth(func(s *site) { s.Resume(1) }) // the figures of all nodes are judged
	d.WaitHealthy(time.Minute)
	d.checkNoAlerts()
}

// Programs come back after a power cut from which one node returns long before the others.
func TestDifferentialPowerCut(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	startDifferential(t, cluster.Options{}).cutPower()
}

func (d differential) cutPower() {
	d.kill(1, 2, 3)
	d.start(1)
	d.outlast(75 * time.Second)
	d.start(2, 3)
	d.compare("a power cut with one node back first")
	d.checkNoAlerts()
}

// Without a quorum, open connections go on. Programs that lose theirs come back with the quorum.
func TestDifferentialWithoutQuorum(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	startDifferential(t, cluster.Options{}).outlastQuorum()
}

func (d differential) outlastQuorum() {
	d.loseQuorum()
	cluster.Hold(d.t, 15*time.Second, "the open connections", d.unibus.requestAll)
	d.onBoth(func(s *site) { s.dropConnections(1) })
	d.outlast(2 * time.Minute)
	d.start(2, 3)
	d.compare("two minutes without a quorum")
}

// Programs come back although the only remaining server has reloaded its configuration while they tried to log in. A server handles
// no other request of the system account during a reload that came as such a request, so it differs from a reload by a signal.
func TestDifferentialReloadWithoutQuorum(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	startDifferential(t, cluster.Options{}).reloadWithoutQuorum()
}

func (d differential) reloadWithoutQuorum() {
	for earlier, reload := range []struct {
		by    string
		begin func(*site)
	}{
		{"signal", func(s *site) { s.Reload(1, cluster.NATS) }},
		{"request", func(s *site) { s.ReloadServer(1) }},
	} {
		d.loseQuorum()
		d.onBoth(func(s *site) { s.dropConnections(1) })
		d.outlast(15 * time.Second)
		d.onBoth(reload.begin)
		d.onBoth(func(s *site) { s.waitForReloads(1, earlier+1) })
		d.outlast(30 * time.Second)
		d.start(2, 3)
		d.compare("a reload by " + reload.by + " without a quorum")
	}
}

// Over what would be three sessions, no program is disconnected and no request is lost, as on the bare servers.
func TestDifferentialWithoutSessions(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	startDifferential(t, withoutMachineSessions()).stayConnected()
}

func (d differential) stayConnected() {
	before := d.unibus.countReconnects()
	rounds := 0
	cluster.Hold(d.t, 3*shortSession, "the responses of all programs", func() error {
		rounds++
		return errors.Join(d.unibus.requestAll(), d.bare.requestAll())
	})
	for i, count := range d.unibus.countReconnects() {
		if count != before[i] {
			d.t.Errorf("%s has reconnected %d times", d.unibus.echoes[i].name, count-before[i])
		}
	}
	d.t.Logf("each of %d programs has answered all %d requests", len(before), rounds)
}

// Programs come back after the end of their session, also if the cluster has no quorum at that time. A bare server ends no session.
func TestDifferentialSessionEnds(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	startDifferential(t, withShortSessions()).endSessions()
}

func (d differential) endSessions() {
	before := d.unibus.countReconnects()
	cluster.WaitFor(d.t, shortSession+returnTimeout, "the end of each session", func() error {
		for i, count := range d.unibus.countReconnects() {
			if e := d.unibus.echoes[i]; count == before[i] && !e.hasEnded() {
				return fmt.Errorf("%s has not reconnected", e.name)
			}
		}
		return nil
	})
	d.compare("a session's end")

	d.loseQuorum()
	d.outlast(shortSession + 15*time.Second)
	if open := d.unibus.listConnections(1); len(open) > 0 {
		d.t.Errorf("%d connections have outlasted their sessions", len(open))
	}
	d.start(2, 3)
	d.compare("a session's end without a quorum")
	d.checkNoAlerts()
}

// Programs come back after all disks were lost, and the empty cluster has waited for its restore. The bare servers have their users
// in their configuration, and only start again.
func TestDifferentialRestore(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	startDifferential(t, cluster.Options{}).restore()
}

func (d differential) restore() {
	key := filepath.Join(d.t.TempDir(), "backup.key")
	backup := filepath.Join(d.t.TempDir(), "site.backup")
	d.administer("backup", "key", "--out", key)
	d.administer("--direct", "backup", "create", "--out", backup, "--recipients-file", key+".pub")

	d.kill(1, 2, 3)
	for _, i := range d.Nodes() {
		d.must(os.RemoveAll(filepath.Join(d.NodeDir(i), "state")))
	}
	d.start(1, 2, 3)
	d.WaitHealthy(time.Minute)
	d.outlast(45 * time.Second)
	d.administer("--direct", "restore", backup, "--age-identity", key, "--revoked", "none", "--revive-tokens", "all", "--yes")
	d.compare("a restore")
}

// shortSession is the shortest UNIBUS_USER_TTL.
const shortSession = time.Minute

func withShortSessions() cluster.Options {
	return cluster.Options{Env: map[cluster.Service]map[string]string{cluster.Authcallout: {"UNIBUS_USER_TTL": shortSession.String()}}}
}

// withoutMachineSessions makes a cluster treat shortSession as it treats 12 hours by default.
func withoutMachineSessions() cluster.Options {
	o := withShortSessions()
	o.Env[cluster.Authcallout]["UNIBUS_MACHINE_SESSIONS"] = "off"
	return o
}

// differential is an account of unibus and three bare servers, with the same programs.
type differential struct {
	*account
	unibus, bare *site
}

func startDifferential(t *testing.T, o cluster.Options) differential {
	t.Helper()
	libraries := installedLibraries(t)
	o.Long = true
	a := startAccountWith(t, o)
	d := differential{account: a, unibus: a.site(), bare: a.startBareSite()}
	d.onBoth(func(s *site) {
		for _, l := range libraries {
			s.add(l.name, l.with(a.passwordVariables()...))
			if l.name == natsGo || l.name == natsJS { // the auth service has its own path for nkeys, which is the same for each library
				s.add(l.name+"+nkey", l.with(a.nkeyVariables()...))
			}
		}
		s.startEchoes()
	})
	return d
}

func (d differential) onBoth(do func(*site)) {
	do(d.unibus)
	do(d.bare)
}

func (d differential) kill(nodes ...int) {
	for _, i := range nodes {
		d.onBoth(func(s *site) { s.Kill(i) })
	}
}

func (d differential) start(nodes ...int) {
	for _, i := range nodes {
		d.onBoth(func(s *site) { s.StartNode(i) })
	}
}

// gatherAt prepares the next event: all nodes are healthy, and all programs run and use one node.
func (d differential) gatherAt(node int) {
	d.t.Helper()
	d.onBoth(func(s *site) {
		s.WaitHealthy(time.Minute)
		s.startEchoes()
		s.gatherAt(node)
	})
}

// loseQuorum leaves only n1, with all programs, and returns when its auth service can decide no login.
func (d differential) loseQuorum() {
	d.t.Helper()
	d.gatherAt(1)
	d.kill(2, 3)
	cluster.WaitFor(d.t, waitTimeout, "the end of the lease", func() error {
		if d.CalloutReady(d.t.Context(), 1) == nil {
			return fmt.Errorf("the auth service of %s is ready", d.Node(1))
		}
		return nil
	})
}

// outlast lets an outage last.
func (a *account) outlast(outage time.Duration) { cluster.Wait(a.t.Context(), outage) }

// compare fails the test for each program that comes back on the bare servers, and not on unibus.
func (d differential) compare(event string) {
	d.t.Helper()
	var onUnibus, onBare map[string]outcome
	var group sync.WaitGroup
	group.Go(func() { onUnibus = d.unibus.waitForOutcomes() })
	group.Go(func() { onBare = d.bare.waitForOutcomes() })
	group.Wait()

	var table strings.Builder
	for _, e := range d.unibus.echoes {
		fmt.Fprintf(&table, "%-13s unibus: %-16s bare NATS: %s\n", e.name, onUnibus[e.name], onBare[e.name])
		switch {
		case !onBare[e.name].isBack:
			d.t.Logf("after %s, %s is not back on the bare servers: %v", event, e.name, onBare[e.name].err)
		case !onUnibus[e.name].isBack:
			d.t.Errorf("after %s, %s is back only on the bare servers: %v", event, e.name, onUnibus[e.name].err)
		}
	}
	d.t.Logf("after %s:\n%s", event, &table)
	if !onBare[natsGo].isBack {
		d.t.Fatalf("after %s, not even nats.go is back on the bare servers, so there is nothing to compare", event)
	}
}

// waitForReloads waits until the server of a node has finished count reloads, and accepts connections. A reload asks the auth
// service again about each login that waits, and holds up all new connections meanwhile.
func (s *site) waitForReloads(node, count int) {
	s.t.Helper()
	cluster.WaitReady(s.t, cluster.Patience, "the reload on "+s.name, func() error {
		if strings.Count(s.LogTail(node, cluster.NATS, math.MaxInt), "Reloaded server configuration") < count {
			return fmt.Errorf("%s has not logged it", s.Node(node))
		}
		_, err := s.dialSystem(node)
		return err
	})
}
