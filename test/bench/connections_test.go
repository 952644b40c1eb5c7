package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

// The replicas of one service get in, come back after a crash and after a restart of all nodes, and are revoked. They keep
// nobody else out.
func TestReplicasStopNoLogins(t *testing.T) {
	tier.Long(t, tier.Alone)
	s := startCrowdedUnibus(t, 2000, true)
	var f crowdFigures
	s.measure(&f, func(_ string, step crowdStep) { step(s, &f) })
	t.Logf("%+v", f)
}

// BenchmarkConnections compares many connections to an application account with as many to bare servers. Only one cluster runs at
// a time. Each round has a new one, because a restart spreads the clients unevenly. It needs root, nftables and -benchtime 1x.
//
// The parts are named SIZE/USERS/SIDE/ROUND/STEP. To run one, use for example -bench Connections/10000/each/unibus/1/crash.
// To restrict it to one core, run it under taskset -c 0.
func BenchmarkConnections(b *testing.B) {
	type scale struct{ size, rounds int }
	out := table{os.Stdout}
	out.head("Many connections, with a crash and a restart.")
	for _, at := range sized([]scale{{1000, 3}, {3000, 3}, {10_000, 5}, {20_000, 1}}, []scale{{200, 1}}) {
		for _, users := range []string{"shared", "each"} {
			name := fmt.Sprintf("%d/%s", at.size, users)
			isShared := users == "shared"
			if isShared && at.size > 3000 { // to limit the running time
				continue
			}
			var bare, ours, older crowdFigures
			for round := 1; round <= at.rounds; round++ {
				b.Run(fmt.Sprint(name, "/bare/", round), func(b *testing.B) { startCrowdedBare(b, at.size, isShared).benchmark(b, &bare) })
				b.Run(fmt.Sprint(name, "/unibus/", round), func(b *testing.B) { startCrowdedUnibus(b, at.size, isShared).benchmark(b, &ours) })
				b.Run(fmt.Sprint(name, "/older/", round), func(b *testing.B) {
					startCrowdedRelease(b, cluster.Released(b, olderRelease), at.size, isShared).benchmark(b, &older)
				})
			}
			bare.print(out, "bare servers, "+name)
			ours.print(out, "unibus, "+name)
			older.print(out, "unibus"+olderLabel+", "+name)
			if len(bare.restart) == at.rounds && len(ours.restart) == at.rounds {
				out.ratioRow("all back after a restart / bare, "+name, "at most 3x", ours.restart, bare.restart)
			}
			if len(bare.crash) == at.rounds && len(ours.crash) == at.rounds {
				out.ratioRow("all back after a crash / bare, "+name, "at most 2x", ours.crash, bare.crash)
			}
		}
	}
}

// crowdedSite is a cluster with a crowd of clients, and two other users. A login is a token or USER:PASSWORD.
type crowdedSite struct {
	*world
	services []cluster.Service
	logins   []string // one for each client of the crowd
	other    string   // the bystander's login
	crowd    *crowd

	leaver, leaverToken string // the user who is revoked during a crash
}

func startCrowdedUnibus(t testing.TB, size int, isShared bool) *crowdedSite {
	return startCrowdedRelease(t, "", size, isShared)
}

// startCrowdedRelease uses the programs in the directory bin, or this build if it is empty.
func startCrowdedRelease(t testing.TB, bin string, size int, isShared bool) *crowdedSite {
	users := size
	if isShared {
		users = 1
	}
	b := &bench{world: newWorld(t, cluster.Options{Bin: bin, Networks: true, Accounts: []string{fmt.Sprint("shop connections=", size*5/4)}})}
	b.EnablePacing()
	b.WriteAdminSeed(b.Admin)
	b.seedRooms()
	b.users = b.seedUsers(0, users+2, 0)
	tokens := b.grantShop()
	s := &crowdedSite{
		world: b.world, services: cluster.Services(), crowd: &crowd{}, other: tokens[b.users[users]],
		leaver: b.users[users+1].Name, leaverToken: tokens[b.users[users+1]],
	}
	for n := range size {
		s.logins = append(s.logins, tokens[b.users[n%users]])
	}
	return s
}

func startCrowdedBare(t testing.TB, size int, isShared bool) *crowdedSite {
	users := size
	if isShared {
		users = 1
	}
	var list strings.Builder
	for n := range users + 1 {
		fmt.Fprintf(&list, "{user: u%d, password: p%[1]d}\n", n)
	}
	setAccounts := editAccounts(func([]byte) ([]byte, error) {
		return fmt.Appendf(nil, "authorization {timeout: 25}\nsystem_account: SYS\naccounts {\nSYS {}\nAPP {users: [%s]}\n}\n", &list), nil
	})
	setDefaults := editConfig("local.conf", func([]byte) ([]byte, error) { return []byte("ping_interval: \"2m\"\nmax_connections: 65536\n"), nil })
	c := cluster.Start(t, cluster.Options{Networks: true, Edit: func(l *cluster.Layout) error { return errors.Join(setAccounts(l), setDefaults(l)) }})
	trust, err := wire.LoadTLSConfig(c.CA())
	if err != nil {
		t.Fatal(err)
	}
	login := func(n int) string { return fmt.Sprintf("u%d:p%[1]d", n) }
	s := &crowdedSite{
		world: &world{&team.World{Cluster: c, T: t, TLSConfig: trust}}, services: []cluster.Service{cluster.NATS},
		crowd: &crowd{}, other: login(users),
	}
	for n := range size {
		s.logins = append(s.logins, login(n%users))
	}
	return s
}

func (s *crowdedSite) isBare() bool { return len(s.services) == 1 }

type crowdFigures struct {
	firstLogins           []float64 // seconds, by round
	percent, kib          []float64 // at rest, by service: of a processor on each node; of all nodes for each connection
	crash, lease, restart []float64 // seconds, by round; restart counts from lease
	leaverClosed          []float64 // seconds from the crash, by round
	sockets               []float64 // for each client that the crash has disconnected, by round
	bystander, revoke     []string  // by round
	refusals              int
}

func (f crowdFigures) print(out table, name string) {
	if f.firstLogins == nil {
		return
	}
	out.row(name+": first logins", "", "%.1f s", f.firstLogins)
	out.row("  at rest, % of a processor: server, auth, membership", "services: 3", "%.1f", f.percent)
	out.row("  KiB for each connection, on all nodes together", "", "%.0f", f.kib)
	out.row("  all back after a crash", "", "%.1f s", f.crash)
	out.row("    sockets for each returning client", "", "%.1f", f.sockets)
	out.row("    failed logins of another user", "", "%s", f.bystander)
	out.row("    a revoked user is disconnected", "20 s", "%.1f s", f.leaverClosed)
	out.row("  after a restart: first lease; from then, all back", "", "%.1f; %.1f s", f.lease, f.restart)
	out.row("  revoke of all clients", "15 s", "%s", f.revoke)
	out.row("  refusals", "0", "%d", f.refusals)
}

type crowdStep func(*crowdedSite, *crowdFigures)

// benchmark is measure with a sub-benchmark for each step.
func (s *crowdedSite) benchmark(b *testing.B, f *crowdFigures) {
	s.measure(f, func(name string, step crowdStep) {
		b.Run(name, func(b *testing.B) {
			in := *s
			in.world = &world{s.In(b)}
			step(&in, f)
			in.logPacing()
		})
	})
}

// measure adds one round to f. Only the first round measures the cluster at rest.
func (s *crowdedSite) measure(f *crowdFigures, run func(name string, step crowdStep)) {
	command := crowdCommand(s.world)
	empty := figures(s.services, s.memory)
	began := time.Now()
	s.crowd.add(s.T, command, s.logins)
	f.firstLogins = append(f.firstLogins, time.Since(began).Seconds())
	if f.kib == nil {
		run("rest", (*crowdedSite).measureRest)
		for i, mib := range figures(s.services, s.memory) {
			f.kib = append(f.kib, 3*1024*(mib-empty[i])/float64(s.crowd.size))
		}
	}
	run("crash", (*crowdedSite).measureCrash)
	// On two cores, bare servers don't recover from a full restart at 10,000 connections, and unibus needs half of the time limit.
	if size := s.crowd.size; size < 10_000 || (size == 10_000 && !s.isBare()) {
		run("restart", (*crowdedSite).measureRestart)
	}
	refusals := s.crowd.total().refusals
	f.refusals += refusals
	if s.isBare() {
		return
	}
	if refusals > 0 {
		s.T.Errorf("%d valid logins were refused", refusals)
	}
	if isShared := s.logins[0] == s.logins[1]; isShared {
		run("revoke", (*crowdedSite).measureRevoke)
	}
}

// hasAuthMetric reports whether a series is above 0 in any auth service that responds.
func (s *crowdedSite) hasAuthMetric(series string) bool {
	isPositive := regexp.MustCompile("(?m)^" + regexp.QuoteMeta(series) + " [1-9]").MatchString
	for _, i := range s.Nodes() {
		if page, err := s.Metrics(s.T.Context(), i, cluster.Authcallout); err == nil && isPositive(page) {
			return true
		}
	}
	return false
}

func (s *crowdedSite) wantNoUserRateLimited() {
	if s.hasAuthMetric(`unibus_auth_requests_total{reason="pace",result="error"}`) {
		s.T.Error("logins of replicas were taken for a loop")
	}
}

// logPacing logs the rates that each node has loaded so far, and what became of its logins.
func (s *crowdedSite) logPacing() {
	for _, i := range s.Nodes() {
		if log, err := os.ReadFile(s.LogFile(i, cluster.Pacer)); err == nil {
			s.T.Logf("pacing rates of %s: %s", s.Node(i), regexp.MustCompile(`\d+`).FindAll(log, -1))
			page, _ := s.Metrics(s.T.Context(), i, cluster.Authcallout) // the node may be down
			s.T.Log(regexp.MustCompile(`(?m)^unibus_auth_\w+_total\S* [1-9].*`).FindAllString(page, -1))
		}
	}
}

// measureRest measures the percent of a processor that each service uses on one node during one period of the sweeps.
func (s *crowdedSite) measureRest(f *crowdFigures) {
	const period = 30 * time.Second
	before := figures(s.services, s.cpu)
	tries, failures := s.logInBeside(s.Nodes(), func() { cluster.Wait(s.T.Context(), period) })
	if failures > 0 {
		s.T.Errorf("at rest, %d of %d logins of another user have failed", failures, tries)
	}
	for i, ms := range figures(s.services, s.cpu) {
		f.percent = append(f.percent, 100*(ms-before[i])/3/float64(period.Milliseconds()))
	}
}

// findLeader returns the node that leads the users' stream, on which all logins depend, and the other two.
func (s *crowdedSite) findLeader() (leader int, others []int) {
	leader = stormNode
	if !s.isBare() {
		cluster.WaitReady(s.T, cluster.Patience, "a leader of the users' stream", func() (err error) {
			leader, err = team.UsersLeader(s.T.Context(), s.Cluster)
			return err
		})
	}
	return leader, []int{leader%3 + 1, (leader+1)%3 + 1}
}

// measureCrash kills the leader, and immediately tries to revoke a user who is connected to both other nodes.
func (s *crowdedSite) measureCrash(f *crowdFigures) {
	leader, survivors := s.findLeader()
	revoke := func() {}
	if !s.isBare() {
		closed := s.connectLeaver(survivors)
		revoke = func() { f.leaverClosed = append(f.leaverClosed, s.revokeLeaver(closed)) }
	}
	var revoking sync.WaitGroup
	defer revoking.Wait()
	before := s.crowd.total()
	tries, failures := s.logInBeside(survivors, func() {
		f.crash = append(f.crash, s.crowd.timeReturn(s.T, func() {
			s.Kill(leader)
			revoking.Go(revoke)
		}))
	})
	after := s.crowd.total()
	f.sockets = append(f.sockets, float64(after.sockets-before.sockets)/float64(after.drops-before.drops))
	f.bystander = append(f.bystander, fmt.Sprintf("%d/%d", failures, tries))
	s.wantNoUserRateLimited()
}

// connectLeaver returns a context that ends when the leaver's connections to all these nodes are closed.
func (s *crowdedSite) connectLeaver(nodes []int) context.Context {
	var open sync.WaitGroup
	for _, i := range nodes {
		open.Add(1)
		if _, err := s.Dial(i, nats.Token(s.leaverToken), nats.NoReconnect(), nats.ClosedHandler(func(*nats.Conn) { open.Done() })); err != nil {
			s.T.Fatal(err)
		}
	}
	closed, cancel := context.WithTimeout(s.T.Context(), crowdPatience)
	go func() {
		defer cancel()
		open.Wait()
	}()
	return closed
}

// revokeLeaver repeats the revocation until the leaver is disconnected, and returns how many seconds that took.
func (s *crowdedSite) revokeLeaver(closed context.Context) float64 {
	began := time.Now()
	took := make(chan time.Duration, 1)
	context.AfterFunc(closed, func() { took <- time.Since(began) })
	for ; closed.Err() == nil; cluster.Wait(closed, time.Second) {
		_ = s.CLICommand(nil, "user", "revoke", s.leaver, "--yes").Run() // it can't be confirmed while a node is down
	}
	if errors.Is(closed.Err(), context.DeadlineExceeded) {
		s.T.Error("the revoked user is still connected")
	}
	return (<-took).Seconds()
}

func (s *crowdedSite) measureRestart(f *crowdFigures) {
	f.restart = append(f.restart, s.crowd.timeReturn(s.T, func() { f.lease = append(f.lease, s.restartAll()) }))
	s.wantNoUserRateLimited()
	s.WaitHealthy(time.Minute)
}

// restartAll kills and starts all nodes. It returns the seconds from their start until an auth service has a lease.
func (s *crowdedSite) restartAll() float64 {
	for _, i := range s.Nodes() {
		s.Pause(i) // so that no client moves to a node that is about to die
	}
	for _, i := range s.Nodes() {
		s.Kill(i)
	}
	for _, i := range s.Nodes() {
		s.StartNode(i)
	}
	began := time.Now()
	cluster.WaitFor(s.T, crowdPatience, "a lease", func() error {
		if !s.isBare() && !s.hasAuthMetric("unibus_lease_held") {
			return errors.New("no auth service has one")
		}
		return nil
	})
	return time.Since(began).Seconds()
}

// measureRevoke revokes the user whom the whole crowd shares, and waits until its clients stop reconnecting.
func (s *crowdedSite) measureRevoke(f *crowdFigures) {
	var confirmed, ended time.Duration
	revoke := func() {
		began := time.Now()
		if r := s.CLI("user", "revoke", "bench-0", "--yes"); r.Code != 0 {
			s.T.Errorf("the revoke is not confirmed: %s%s", r.Stdout, r.Stderr)
		}
		confirmed = time.Since(began)
		cluster.WaitFor(s.T, cluster.Patience, "all clients to have lost their connections", func() error {
			if left := s.crowd.total().connected; left > 0 {
				return fmt.Errorf("%d have not", left)
			}
			return nil
		})
		cluster.WaitFor(s.T, crowdPatience, "all clients to give up", func() error {
			if left := s.crowd.size - s.crowd.total().gaveUp; left > 0 {
				return fmt.Errorf("%d have not", left)
			}
			return nil
		})
		ended = time.Since(began)
	}

	// Pacing can tell another user from the revoked clients only by their address.
	var remoteTries, remoteFailures int
	tries, failures := s.logInBeside(s.Nodes(), func() {
		remoteTries, remoteFailures = s.logInFrom(s.AddClientAddress(), s.Nodes(), revoke)
	})
	if failures == tries {
		s.T.Errorf("all %d logins of another user have failed during the revoke", tries)
	}
	f.revoke = append(f.revoke, fmt.Sprintf("%.1f s; retries for %.0f s; other logins failed: %d of %d from the same address, %d of %d from another",
		confirmed.Seconds(), ended.Seconds(), failures, tries, remoteFailures, remoteTries))
}
