package bench

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/wire"
)

// scale says how much a benchmark run measures.
type scale struct {
	stormRounds, users             int // each storm has one connection per user
	rounds                         int // of the other measures
	idle                           time.Duration
	unknownKeys, barriers, changes int
	byRooms                        int // connects for each number of rooms, in each round
	bulkUsers                      int // users in the buckets when memory is measured
}

const (
	benchConcurrency = 32
	roomsPerUser     = 20
	benchRooms       = record.MaxRoomsPerUser
	settleTime       = 500 * time.Millisecond
	roomsPerBulkUser = 2 // of each user who only takes up memory
	// Aims, printed beside the measured figures.
	aimCalloutCPU = "0.42"
)

// BenchmarkUnibus measures a live cluster of three nodes. It prints the figures of
// docs/reference/performance.md, and runs once, regardless of b.N.
func BenchmarkUnibus(b *testing.B) {
	s := scale{stormRounds: 11, rounds: 5, users: 1000, idle: 10 * time.Second, unknownKeys: 1000, barriers: 200, changes: 200, byRooms: 100, bulkUsers: 10_000}
	small := scale{stormRounds: 2, rounds: 2, users: 300, idle: time.Second, unknownKeys: 50, barriers: 5, changes: 5, byRooms: 10, bulkUsers: 1000}
	runBench(b, sized(s, small))
}

// bench is one run. The unibus cluster and the baseline both run all the time, so that each round
// finds the same machine load.
type bench struct {
	*world
	scale
	users    []*team.Person
	baseline *world      // has static users: see startBaseline
	idleCost stormResult // of the leases while nobody connects, in ms per second
	table
}

func runBench(t testing.TB, s scale) {
	b := &bench{world: newWorld(t, cluster.Options{}), scale: s, table: table{os.Stdout}}
	rss := b.memory(cluster.Authcallout)
	b.seedRooms()
	b.users = b.seedUsers(0, s.users, roomsPerUser)
	b.baseline = startBaseline(t, b.users)
	b.head("%d rounds of %d users in %d rooms each, %d at a time.", s.stormRounds, s.users, roomsPerUser, benchConcurrency)
	b.measureConnectStorms()
	b.measureDenials()
	b.measureBarriers()
	b.measureChanges()
	b.measureDisconnects()
	b.measureFullBuckets(rss)
	b.measureConnectsByRooms() // last: its users have more rooms than those whose memory is measured
}

// stormResult is the result of one burst of connections.
type stormResult struct {
	rate              float64 // connections a second
	p50, p99          time.Duration
	callouts, servers float64 // CPU ms per connection, summed over the nodes
	clients           float64 // the same for this process, which has the clients
}

// measureConnectStorms connects as many users to this build, to static users and to olderRelease in turn, so that other load on
// the machine affects all alike.
func (b *bench) measureConnectStorms() {
	older := seededBench(b.T, cluster.Options{Bin: cluster.Released(b.T, olderRelease)}, len(b.users))
	b.idleCost = b.measureIdle()
	results := alternate(b.stormRounds,
		func() stormResult { return connectStorm(b.baseline, b.users, nil) },
		func() stormResult { return connectStorm(b.world, b.users, nil) },
		func() stormResult { return connectStorm(older.world, older.users, nil) })
	theirs := results[0]
	ours := results[1]
	var net, olderNet []stormResult
	var byCPU []float64
	for round, static := range theirs {
		n := b.subtractIdle(ours[round])
		net = append(net, n)
		olderNet = append(olderNet, b.subtractIdle(results[2][round]))
		byCPU = append(byCPU, (static.servers+static.clients)/(n.servers+n.callouts+n.clients))
	}
	floor := signatureFloor()
	rate := func(s stormResult) float64 { return s.rate }
	callouts := func(s stormResult) float64 { return s.callouts }
	servers := func(s stormResult) float64 { return s.servers }
	clients := func(s stormResult) float64 { return s.clients }
	p50 := func(s stormResult) float64 { return s.p50.Seconds() * 1000 }
	p99 := func(s stormResult) float64 { return s.p99.Seconds() * 1000 }
	b.row("connects/s, static nkeys", "", "%s", spread(theirs, rate, "%.0f"))
	b.row("connects/s, callout", "", "%s", spread(ours, rate, "%.0f"))
	b.ratioRow("callout / static, same round", "", figures(ours, rate), figures(theirs, rate))
	b.ratioRow("callout / static, same round"+olderLabel, "", figures(results[2], rate), figures(theirs, rate))
	b.row("the same by CPU: what a full machine would do", "", "%.2f (%.2f to %.2f)", median(byCPU), slices.Min(byCPU), slices.Max(byCPU))
	b.row("connect p50 / p99, static nkeys", "", "%.0f / %.0f ms", medianBy(theirs, p50), medianBy(theirs, p99))
	b.row("connect p50 / p99, callout", "", "%.0f / %.0f ms", medianBy(ours, p50), medianBy(ours, p99))
	b.row("authcallout CPU a connect", "<= "+aimCalloutCPU+" ms", "%s ms", spread(net, callouts, "%.2f"))
	b.row("the same, with idle work", "", "%s ms", spread(ours, callouts, "%.2f"))
	b.row("4 ed25519 operations of it: the floor, and how far above", "<= 2.1x", "%.2f ms, %.1fx", floor, medianBy(net, callouts)/floor)
	b.row("4 ed25519 operations of it: the floor, and how far above"+olderLabel, "", "%.2f ms, %.1fx", floor, medianBy(olderNet, callouts)/floor)
	last := ours[len(ours)-1]
	b.row(bottleneckLabel, "", "%s", bottleneck(last.servers*last.rate, last.callouts*last.rate, last.clients*last.rate))
	b.row("servers' CPU a connect, static nkeys", "", "%s ms", spread(theirs, servers, "%.2f"))
	b.row("servers' CPU a connect, callout", "", "%s ms", spread(net, servers, "%.2f"))
	b.row("clients' CPU a connect, static nkeys / callout", "", "%.2f / %.2f ms", medianBy(theirs, clients), medianBy(ours, clients))
	b.row("idle: authcallout / servers", "", "%.1f / %.1f ms CPU a second", b.idleCost.callouts, b.idleCost.servers)
}

// subtractIdle subtracts the processor time that the leases need even if nobody
// connects.
func (b *bench) subtractIdle(s stormResult) stormResult {
	s.callouts -= b.idleCost.callouts / s.rate
	s.servers -= b.idleCost.servers / s.rate
	return s
}

// connectStorm connects every user once, at most benchConcurrency at a time, spread over
// the nodes. It closes the connections after the measurement. want is the result that
// each attempt must have: nil, or wire.ErrDenied.
func connectStorm(w *world, users []*team.Person, want error) stormResult {
	w.T.Helper()
	return w.connectAll(users, benchConcurrency, want)
}

// connectAll is connectStorm with a given concurrency.
func (w *world) connectAll(users []*team.Person, atATime int, want error) stormResult {
	w.T.Helper()
	return w.connectAllWith(toRooms, users, atATime, want)
}

// loginFields returns the fields of CONNECT with which p logs in.
type loginFields func(p *team.Person, nonce string) dict

func toRooms(p *team.Person, nonce string) dict { return wire.AuthFields(p.Pair, nonce) }

// connectAllWith is connectAll with a given kind of login.
func (w *world) connectAllWith(login loginFields, users []*team.Person, atATime int, want error) stormResult {
	w.T.Helper()
	conns := make([]*wire.Conn, len(users))
	took := make([]time.Duration, len(users))
	errs := make([]error, len(users))
	callouts, servers, clients := w.cpu(cluster.Authcallout), w.cpu(cluster.NATS), w.ownCPU()
	started := time.Now()
	var next atomic.Int64
	var wg sync.WaitGroup
	for range atATime {
		wg.Go(func() {
			for i := int(next.Add(1)) - 1; i < len(users); i = int(next.Add(1)) - 1 {
				begun := time.Now()
				conns[i], errs[i] = w.connectOnce(i%3+1, users[i], login)
				took[i] = time.Since(begun)
			}
		})
	}
	wg.Wait()
	elapsed := time.Since(started)
	n := float64(len(users))
	callouts = w.cpu(cluster.Authcallout) - callouts
	servers = w.cpu(cluster.NATS) - servers
	clients = w.ownCPU() - clients
	for i, err := range errs {
		if conns[i] != nil {
			conns[i].Close()
		}
		if !errors.Is(err, want) {
			w.T.Fatalf("%s on n%d: %v, want %v", users[i].Name, i%3+1, err, want)
		}
	}
	cluster.Wait(w.T.Context(), settleTime) // or the next storm would include the end of these connections
	return stormResult{rate: n / elapsed.Seconds(), p50: quantile(took, .50), p99: quantile(took, .99), callouts: callouts / n, servers: servers / n, clients: clients / n}
}

func (w *world) connectOnce(i int, p *team.Person, login loginFields) (*wire.Conn, error) {
	c, err := wire.Dial(w.NATSURL(i), w.TLSConfig, 10*time.Second)
	if err != nil {
		return nil, err
	}
	return c, c.Connect(login(p, c.Info.Nonce))
}

// measureIdle returns the processor time that the leases need while nobody connects,
// in ms per second.
func (b *bench) measureIdle() stormResult {
	callouts, servers, started := b.cpu(cluster.Authcallout), b.cpu(cluster.NATS), time.Now()
	cluster.Wait(b.T.Context(), b.idle)
	s := time.Since(started).Seconds()
	return stormResult{callouts: (b.cpu(cluster.Authcallout) - callouts) / s, servers: (b.cpu(cluster.NATS) - servers) / s}
}

// measureConnectsByRooms measures how a connect depends on the number of the user's rooms.
// The users connect one after the other, so that nobody waits in a queue.
func (b *bench) measureConnectsByRooms() {
	type group struct {
		rooms  int
		users  []*team.Person
		storms []stormResult
		// These have one value for each round: the time of the auth service, in ms,
		// and the size of its encrypted answer, in KiB.
		took, answer []float64
	}
	groups, first := []*group{{rooms: 1}, {rooms: roomsPerUser}, {rooms: 100}, {rooms: benchRooms}}, 0
	for _, g := range groups {
		few := b.seedUsers(b.bulkUsers+first, min(b.byRooms, 10), g.rooms)
		first += len(few)
		for i := range b.byRooms { // below the number of connections that one user may have
			g.users = append(g.users, few[i%len(few)])
		}
	}
	calls := func() (n, seconds float64) {
		return b.Metric(cluster.Authcallout, "unibus_auth_duration_seconds_count"), b.Metric(cluster.Authcallout, "unibus_auth_duration_seconds_sum")
	}
	for range b.rounds {
		for _, g := range groups {
			n, seconds := calls()
			answers, size := b.authResponses()
			g.storms = append(g.storms, b.subtractIdle(b.connectAll(g.users, 1, nil)))
			n2, seconds2 := calls()
			answers2, size2 := b.authResponses()
			g.took = append(g.took, (seconds2-seconds)/(n2-n)*1000)
			g.answer = append(g.answer, (size2-size)/(answers2-answers)/1024)
		}
	}
	p50 := func(s stormResult) float64 { return s.p50.Seconds() * 1000 }
	p99 := func(s stormResult) float64 { return s.p99.Seconds() * 1000 }
	ratio := func(g *group, of func(stormResult) float64) float64 {
		ratios := make([]float64, len(g.storms))
		for i := range ratios {
			ratios[i] = of(g.storms[i]) / of(groups[0].storms[i])
		}
		return median(ratios)
	}
	for _, g := range groups {
		b.row(fmt.Sprintf("rooms of a user: %d. Connect p50 / p99, beside 1 room", g.rooms), "",
			"%.1f / %.1f ms, %.1fx / %.1fx", medianBy(g.storms, p50), medianBy(g.storms, p99), ratio(g, p50), ratio(g, p99))
	}
	for _, g := range groups {
		b.row(fmt.Sprintf("  %d: time of the callout; its answer, with the JWT", g.rooms),
			"", "%.2f ms; %.1f KiB", median(g.took), median(g.answer))
	}
	for _, g := range groups {
		b.row(fmt.Sprintf("  %d: CPU of callouts / servers", g.rooms), "", "%.2f / %.2f ms",
			medianBy(g.storms, func(s stormResult) float64 { return s.callouts }),
			medianBy(g.storms, func(s stormResult) float64 { return s.servers }))
	}
}

// authResponses returns the number of answers that all auth services have sent, and their
// size in bytes. The services send nothing else in this account.
func (b *bench) authResponses() (n, size float64) {
	b.T.Helper()
	for _, i := range b.Nodes() {
		var all struct {
			Connections []struct {
				Messages float64 `json:"in_msgs"`
				Bytes    float64 `json:"in_bytes"`
			} `json:"connections"`
		}
		body, err := b.Monitor(b.T.Context(), i, "/connz?acc=AUTH")
		if err == nil {
			err = json.Unmarshal(body, &all)
		}
		if err != nil {
			b.T.Fatal(err)
		}
		for _, c := range all.Connections {
			n, size = n+c.Messages, size+c.Bytes
		}
	}
	return n, size
}

// measureDenials measures the cost of unregistered keys that connect with valid signatures.
func (b *bench) measureDenials() {
	strangers := make([]*team.Person, b.unknownKeys)
	for i := range strangers {
		strangers[i] = team.NewPerson(b.T, "stranger")
	}
	s := b.subtractIdle(connectStorm(b.world, strangers, wire.ErrDenied))
	b.row("strangers refused/s", "", "%.0f", s.rate)
	b.row("refusal p50 / p99", "", "%s / %s", ms(s.p50), ms(s.p99))
	b.row("CPU a refusal: authcallout / servers", "<= 0.25 ms /", "%.2f / %.2f ms", s.callouts, s.servers)
}

// measureBarriers measures one barrier at a time, with longer pauses than those of the View.
func (b *bench) measureBarriers() {
	took := make([]time.Duration, b.barriers)
	for i := range took {
		cluster.Wait(b.T.Context(), 30*time.Millisecond)
		started := time.Now()
		if err := b.View.Barrier(b.T.Context()); err != nil {
			b.T.Fatal(err)
		}
		took[i] = time.Since(started)
	}
	b.row("barrier p50 / p99", "", "%s / %s", ms(quantile(took, .50)), ms(quantile(took, .99)))
}

// measureChanges measures one change after the other, without other load. All six services
// must hold leases.
func (b *bench) measureChanges() {
	people := make([]*team.Person, b.changes)
	for i := range people {
		people[i] = team.NewPerson(b.T, fmt.Sprintf("changing-%d", i))
	}
	room := benchRoom(0)
	for _, c := range []struct {
		name string
		make func(context.Context, *team.Person) (change.Result, error)
	}{
		{"user add", func(ctx context.Context, p *team.Person) (change.Result, error) {
			return b.Store.AddUser(ctx, p.Key(), bus.Handle(p.Name), bus.Member)
		}},
		{"room add", func(ctx context.Context, p *team.Person) (change.Result, error) {
			return b.Store.SetMember(ctx, room, p.Key(), bus.Writer)
		}},
		{"room remove", func(ctx context.Context, p *team.Person) (change.Result, error) {
			return b.Store.RemoveMember(ctx, room, p.Key())
		}},
		{"user revoke", func(ctx context.Context, p *team.Person) (change.Result, error) {
			return b.Store.RevokeUser(ctx, p.Key())
		}},
	} {
		returned, applied := make([]time.Duration, len(people)), make([]time.Duration, len(people))
		for i, p := range people {
			cluster.Wait(b.T.Context(), 15*time.Millisecond)
			started := time.Now()
			res, err := c.make(b.T.Context(), p)
			returned[i], applied[i] = time.Since(started), res.Elapsed
			if err != nil || res.Holders != 6 || len(res.Expired) > 0 {
				b.T.Fatalf("%s %s: %v, %d holders, waited out %v; want 6 and none", c.name, p.Name, err, res.Holders, res.Expired)
			}
		}
		b.row(c.name+": return p50 / p99", "", "%s / %s", ms(quantile(returned, .50)), ms(quantile(returned, .99)))
		b.row(c.name+": write to 6 of 6 Views p50 / p99", "p99 <= 5 ms", "%s / %s", ms(quantile(applied, .50)), ms(quantile(applied, .99)))
	}
}

// measureDisconnects revokes users who are connected to every node. It measures the time from
// the call until the last of their connections is closed.
func (b *bench) measureDisconnects() {
	took := make([]time.Duration, b.changes)
	for i := range took {
		p := b.AddUser(fmt.Sprintf("closing-%d", i))
		closed := make(chan time.Time, len(b.Nodes()))
		for _, c := range b.ConnectRawToAllNodes(p) {
			go func() {
				_, _ = c.Await(func(wire.Message) bool { return false })
				closed <- time.Now()
			}()
		}
		started := time.Now()
		if _, err := b.Store.RevokeUser(b.T.Context(), p.Key()); err != nil {
			b.T.Fatal(err)
		}
		for range cap(closed) {
			took[i] = max(took[i], (<-closed).Sub(started))
		}
	}
	b.row("revoke to all 3 connections closed p50 / p99", "p99 <= 40 ms", "%s / %s", ms(quantile(took, .50)), ms(quantile(took, .99)))
}

// measureFullBuckets fills the buckets, and measures the memory of services and the time to load a
// View.
func (b *bench) measureFullBuckets(before float64) {
	b.seedUsers(len(b.users), b.bulkUsers-len(b.users), roomsPerBulkUser)
	memberships := len(b.users)*roomsPerUser + (b.bulkUsers-len(b.users))*roomsPerBulkUser
	b.row("authcallout RSS, 1 user", "", "%.0f MiB", before)
	b.row(fmt.Sprintf("authcallout RSS, %d users, %d memberships", b.bulkUsers, memberships), "", "%.0f MiB", b.memory(cluster.Authcallout))
	took, heap := b.loadView()
	b.row("a new View of them: load, to the first barrier", "<= 2 s", "%.2f s", took.Seconds())
	b.row("heap of that View", "<= 400 B a record", "%.0f MiB, %.0f B a record", heap/(1<<20), heap/float64(b.bulkUsers+memberships))
	b.Term(3, cluster.Authcallout)
	started := time.Now()
	b.StartNode(3, cluster.Authcallout)
	b.WaitHealthy(time.Minute, 3)
	b.row("authcallout: start until it answers", "", "%.2f s", time.Since(started).Seconds())
	b.row("authcallout RSS after that", "", "%.0f MiB", b.memory(cluster.Authcallout))
}

// loadView loads a new View. It returns how long that took, and the size of its heap
// in bytes.
func (b *bench) loadView() (time.Duration, float64) {
	b.T.Helper()
	nc, err := sys.Connect(sys.ConnectOptions{
		URL: b.URLs(b.NATSURL), SeedFile: b.Seed("ops"), CAFile: b.CA(), Name: "test-load", Inbox: "_INBOX_ops", Timeout: 2 * time.Second,
	})
	if err != nil {
		b.T.Fatal(err)
	}
	defer nc.Close()
	view, err := lease.New(lease.Config{Conn: nc, Service: "unibusctl", Node: "load", Keep: access.Keep{EncryptionKeys: true}})
	if err != nil {
		b.T.Fatal(err)
	}
	before := heapInUse()
	ctx, cancel := context.WithTimeout(b.T.Context(), time.Minute)
	done := make(chan struct{})
	started := time.Now()
	go func() { view.Run(ctx); close(done) }()
	err = view.Barrier(ctx)
	took := time.Since(started)
	heap := heapInUse() - before
	users := view.State().UserRecordCount()
	cancel()
	<-done
	if err != nil || users < b.bulkUsers {
		b.T.Fatalf("a new View holds %d users, want %d: %v", users, b.bulkUsers, err)
	}
	return took, heap
}

func heapInUse() float64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc)
}

// signatureFloor returns the processor time, in ms, of the signatures that every
// connect needs. The auth service verifies two (the server's and the client's) and
// makes two (for the user's JWT and for the answer). It is measured on one thread.
func signatureFloor() float64 {
	pub, priv, _ := ed25519.GenerateKey(rand.Reader)
	text := make([]byte, 2000)
	sig := ed25519.Sign(priv, text)
	const n = 300
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	before := threadCPU()
	for range n {
		for range 2 {
			ed25519.Verify(pub, text, sig)
			sig = ed25519.Sign(priv, text)
		}
	}
	return (threadCPU() - before) / n
}

func threadCPU() float64 {
	const thisThread = 1 // RUSAGE_THREAD of getrusage(2)
	var u syscall.Rusage
	_ = syscall.Getrusage(thisThread, &u)
	return float64(u.Utime.Nano()+u.Stime.Nano()) / 1e6
}

// cpu returns the processor time, in ms, that a service has used on all nodes. It is 0
// for a service that the cluster does not have.
func (w *world) cpu(s cluster.Service) (sum float64) {
	w.T.Helper()
	for _, i := range w.Nodes() {
		pid := w.PID(i, s)
		if pid == 0 {
			continue
		}
		ms, err := processCPU(pid)
		if err != nil {
			w.T.Fatalf("CPU time of %s of n%d: %v", s, i, err)
		}
		sum += ms
	}
	return sum
}

// ownCPU returns the processor time, in ms, that this process has used. It has the
// clients.
func (w *world) ownCPU() float64 {
	w.T.Helper()
	ms, err := processCPU(os.Getpid())
	if err != nil {
		w.T.Fatalf("own CPU time: %v", err)
	}
	return ms
}

// processCPU returns the processor time of a process in ms. It reads the kernel's
// clock of the process, which counts nanoseconds. The ticks in /proc are too coarse:
// for 1,000 connections they cause an error of 0.03 ms each.
func processCPU(pid int) (float64, error) {
	const scheduled = 2 // CPUCLOCK_SCHED of clock_getcpuclockid(3): ^pid<<3 | 2
	var t syscall.Timespec
	clock := uintptr(^pid<<3 | scheduled)
	if _, _, errno := syscall.RawSyscall(syscall.SYS_CLOCK_GETTIME, clock, uintptr(unsafe.Pointer(&t)), 0); errno != 0 {
		return 0, errno
	}
	return float64(t.Nano()) / 1e6, nil
}

// memory returns the mean resident memory of a service over all nodes, in MiB.
func (w *world) memory(s cluster.Service) (mean float64) {
	for _, i := range w.Nodes() {
		kib, err := cluster.ProcessMemoryKiB(w.PID(i, s), "VmRSS")
		if err != nil {
			w.T.Fatal(err)
		}
		mean += float64(kib) / 1024 / 3
	}
	return mean
}
