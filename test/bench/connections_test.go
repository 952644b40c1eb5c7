package bench

import (
	"errors"
	"fmt"
	"os"
	"strings"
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
	const size = 2000
	s := startCrowdedUnibus(t, size, true)
	var f crowdFigures
	s.measure(size, &f)
	t.Logf("%+v", f)
	t.Log(s.revokeCrowd())
}

// BenchmarkConnections compares many connections to an application account with as many to bare servers. Only one cluster runs at
// a time. Each round has a new one, because a restart spreads the clients unevenly. It runs once, regardless of b.N.
func BenchmarkConnections(b *testing.B) {
	rounds := sized(3, 1)
	out := table{os.Stdout}
	out.head("%d clusters of each kind, with a crash and a restart.", rounds)
	for _, size := range sized([]int{1000, 3000, 10_000}, []int{200}) {
		for _, users := range []string{"shared", "each"} {
			name := fmt.Sprintf("%d/%s", size, users)
			isShared := users == "shared"
			var bare, ours crowdFigures
			for round := 1; round <= rounds; round++ {
				b.Run(fmt.Sprint(name, "/bare/", round), func(b *testing.B) { startCrowdedBare(b, size, isShared).measure(size, &bare) })
				b.Run(fmt.Sprint(name, "/unibus/", round), func(b *testing.B) {
					s := startCrowdedUnibus(b, size, isShared)
					s.measure(size, &ours)
					if isShared {
						out.row("revoke, "+name, "15 s", "%s", s.revokeCrowd())
					}
				})
			}
			bare.print(out, "bare servers, "+name)
			ours.print(out, "unibus, "+name)
			if len(bare.restart) == rounds && len(ours.restart) == rounds {
				out.ratioRow("all back after a crash / bare, "+name, "at most 2x", ours.crash, bare.crash)
				out.ratioRow("all back after a restart / bare, "+name, "at most 3x", ours.restart, bare.restart)
			}
		}
	}
}

// crowdedSite is a cluster with a crowd of clients, and one other user.
type crowdedSite struct {
	*world
	services []cluster.Service
	login    func(client int) nats.Option
	other    string // the other user's part of a URL
	crowd    *crowd
}

func startCrowdedUnibus(t testing.TB, size int, isShared bool) *crowdedSite {
	users := size
	if isShared {
		users = 1
	}
	b := &bench{world: newWorld(t, cluster.Options{Accounts: []string{fmt.Sprint("shop connections=", size*5/4)}})}
	b.WriteAdminSeed(b.Admin)
	b.seedRooms()
	b.users = b.seedUsers(0, users+1, 0)
	tokens := b.grantShop()
	return &crowdedSite{
		world: b.world, services: cluster.Services(),
		login: func(client int) nats.Option { return nats.Token(tokens[b.users[client%users]]) },
		other: tokens[b.users[users]],
	}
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
	c := cluster.Start(t, cluster.Options{Edit: func(l *cluster.Layout) error { return errors.Join(setAccounts(l), setDefaults(l)) }})
	trust, err := wire.LoadTLSConfig(c.CA())
	if err != nil {
		t.Fatal(err)
	}
	user := func(n int) nats.Option { return nats.UserInfo(fmt.Sprint("u", n), fmt.Sprint("p", n)) }
	return &crowdedSite{
		world: &world{&team.World{Cluster: c, T: t, TLSConfig: trust}}, services: []cluster.Service{cluster.NATS},
		login: func(client int) nats.Option { return user(client % users) }, other: fmt.Sprintf("u%d:p%[1]d", users),
	}
}

func (s *crowdedSite) isBare() bool { return len(s.services) == 1 }

type crowdFigures struct {
	firstLogins, lag      []float64 // seconds, by round
	percent, kib          []float64 // at rest, by service: of a processor on each node; of all nodes for each connection
	crash, lease, restart []float64 // seconds, by round; restart counts from lease
	refusals              int64
}

func (f crowdFigures) print(out table, name string) {
	if f.firstLogins == nil {
		return
	}
	out.row(name+": first logins", "", "%.1f s", f.firstLogins)
	out.row("  at rest, % of a processor: server, auth, membership", "services: 3", "%.1f", f.percent)
	out.row("  KiB for each connection, on all nodes together", "", "%.0f", f.kib)
	out.row("  all back after a crash", "", "%.1f s", f.crash)
	out.row("  after a restart: first lease; from then, all back", "", "%.1f; %.1f s", f.lease, f.restart)
	out.row("  longest wait inside the clients' own process", "", "%.1f s", f.lag)
	out.row("  refusals", "0", "%d", f.refusals)
}

// measure adds one round to f. Only the first round measures the cluster at rest.
func (s *crowdedSite) measure(size int, f *crowdFigures) {
	empty := figures(s.services, s.memory)
	began := time.Now()
	s.crowd = connectCrowd(s.T, s.world, size, s.login)
	f.firstLogins = append(f.firstLogins, time.Since(began).Seconds())
	if f.percent == nil {
		f.percent = s.measureRest()
		for i, mib := range figures(s.services, s.memory) {
			f.kib = append(f.kib, 3*1024*(mib-empty[i])/float64(size))
		}
	}
	f.crash = append(f.crash, s.crowd.timeReturn(s.T, s.crowd.countOn(s.Node(stormNode)), func() { s.Kill(stormNode) }))
	s.wantNobodyPaced()
	f.restart = append(f.restart, s.crowd.timeReturn(s.T, size, func() { f.lease = append(f.lease, s.restartAll()) }))
	s.wantNobodyPaced()
	s.WaitHealthy(time.Minute)
	f.lag = append(f.lag, s.crowd.lag.Seconds())
	refusals := s.crowd.refusals.Load()
	f.refusals += refusals
	if refusals > 0 && !s.isBare() {
		s.T.Errorf("%d valid logins were refused", refusals)
	}
}

func (s *crowdedSite) wantNobodyPaced() {
	if n := s.Metric(cluster.Authcallout, `unibus_auth_requests_total{reason="pace",result="error"}`); n > 0 {
		s.T.Errorf("%.0f logins of replicas were taken for a loop", n)
	}
}

// measureRest returns the percent of a processor that each service uses on one node during one period of the sweeps.
func (s *crowdedSite) measureRest() (percent []float64) {
	const period = 30 * time.Second
	before := figures(s.services, s.cpu)
	tries, failures := s.logInBeside(func() { cluster.Wait(s.T.Context(), period) })
	if failures > 0 {
		s.T.Errorf("at rest, %d of %d logins of another user have failed", failures, tries)
	}
	for i, ms := range figures(s.services, s.cpu) {
		percent = append(percent, 100*(ms-before[i])/3/float64(period.Milliseconds()))
	}
	return percent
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
		if !s.isBare() && s.Metric(cluster.Authcallout, "unibus_lease_held") == 0 {
			return errors.New("no auth service has one")
		}
		return nil
	})
	return time.Since(began).Seconds()
}

// revokeCrowd revokes the user whom the whole crowd shares, and describes how that went.
func (s *crowdedSite) revokeCrowd() string {
	var r cluster.Result
	var took time.Duration
	want := s.crowd.drops.Load() + int64(len(s.crowd.conns))
	tries, failures := s.logInBeside(func() {
		began := time.Now()
		r = s.CLI("user", "revoke", "bench-0", "--yes")
		took = time.Since(began)
	})
	if r.Code != 0 {
		s.T.Errorf("the revoke is not confirmed: %s%s", r.Stdout, r.Stderr)
	}
	if failures == tries {
		s.T.Errorf("all %d logins of another user have failed during the revoke", tries)
	}
	cluster.WaitFor(s.T, cluster.Patience, "all clients to have lost their connections", func() error {
		if left := want - s.crowd.drops.Load(); left > 0 {
			return fmt.Errorf("%d have not", left)
		}
		return nil
	})
	return fmt.Sprintf("%.1f s; %d of %d other logins failed", took.Seconds(), failures, tries)
}
