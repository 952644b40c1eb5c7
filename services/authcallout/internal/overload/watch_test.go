package overload

import (
	"context"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"
)

// phase is what happens on a simulated node for some seconds.
type phase struct {
	seconds         int
	clients, others int // new connections per second to the client port, and to other ports
	isSlow          bool
}

// simulatedNode plays the kernel and nats-server. It starts with 200 clients.
type simulatedNode struct {
	mu              sync.Mutex
	clients, others int
	crowd           int // the clients that have arrived in the last sample
	isSlow          bool
	logins          int
}

func (n *simulatedNode) Open(name string) (fs.File, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	var sockets []byte
	for peer := range max(200, n.crowd) {
		sockets = fmt.Appendf(sockets, " 0: 0100000A:109A 0900000A:%04X 01\n 1: 0100000A:2116 0800000A:%04X 01\n", n.clients+peer, n.others+peer)
		sockets = fmt.Appendf(sockets, " 2: 0100000A:109A 0700000A:%04X 03\n", n.others+peer) // only a SYN
	}
	counters := fmt.Appendf(nil, "Tcp: ActiveOpens PassiveOpens\nTcp: 7 %d\n", n.clients+n.others)
	return fstest.MapFS{"snmp": {Data: counters}, "tcp": {Data: sockets}}.Open(name)
}

func (n *simulatedNode) logIn(ctx context.Context) {
	n.mu.Lock()
	n.logins++
	isSlow := n.isSlow
	n.mu.Unlock()
	if isSlow {
		<-ctx.Done()
	}
}

func (n *simulatedNode) advance(p phase) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.crowd = p.clients / samplesPerSecond
	n.clients += n.crowd
	n.others += p.others / samplesPerSecond
	n.isSlow = p.isSlow
}

// simulate returns the rates that the request file has held, with 0 for no file, and the state at the end.
func simulate(t *testing.T, maxRate int, phases ...phase) (rates []int, isOverloaded bool, logins int) {
	dir := t.TempDir()
	var node simulatedNode
	var w Watcher
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		var watching sync.WaitGroup
		defer watching.Wait()
		defer cancel()
		watching.Go(func() {
			w.Run(ctx, Config{ProcNet: &node, Port: 4250, LogIn: func() { node.logIn(ctx) }, MaxRate: maxRate, Dir: dir, Log: slog.New(slog.DiscardHandler)})
		})
		<-time.After(sampleInterval / 2)
		reads := map[string]int{}
		for _, p := range phases {
			for range p.seconds * samplesPerSecond {
				node.advance(p)
				<-time.After(sampleInterval)
				request, _ := os.ReadFile(filepath.Join(dir, "pace"))
				rate := 0
				_, _ = fmt.Sscan(string(request), &rate)
				if reads[string(request)]++; rate > 0 && reads[string(request)] > 2*samplesPerSecond {
					t.Errorf("the request %q was not renewed", request)
				}
				rates = append(rates, rate)
			}
		}
		isOverloaded = w.IsOverloaded()
	})
	if left, _ := os.ReadDir(dir); len(left) > 0 {
		t.Errorf("the stopped watcher has left %v", left)
	}
	return slices.Compact(rates), isOverloaded, node.logins
}

func storm(seconds int) phase { return phase{seconds: seconds, clients: 150, isSlow: true} }

func busy(seconds int) phase { return phase{seconds: seconds, clients: 150} }

func TestPacingFollowsTheOverload(t *testing.T) {
	isBetweenLimits := func(rate int) bool { return rate > 20 && rate < 90 }
	for name, c := range map[string]struct {
		phases []phase
		want   []int
	}{
		"many prompt logins":                   {[]phase{busy(30)}, []int{0}},
		"single pauses":                        {[]phase{busy(3), storm(1), busy(3), storm(1), busy(3)}, []int{0}},
		"a slow server and a busy API":         {[]phase{{seconds: 30, clients: 5, others: 150, isSlow: true}}, []int{0}},
		"a lasting storm":                      {[]phase{storm(200)}, []int{0, 20}},
		"a slow server beside a very busy API": {[]phase{{seconds: 5, others: 4000}, {seconds: 5, others: 4000, isSlow: true}}, []int{0}},
		"a slow server and a crowd at the API": {[]phase{{seconds: 1, others: 4000, isSlow: true}}, []int{0}},
		"a sudden crowd that the node takes":   {[]phase{{seconds: 1, clients: 4000}, {seconds: 5}}, []int{0}},
		"a sudden crowd that is too large":     {[]phase{{seconds: 1, clients: 4000, isSlow: true}}, []int{0, 20}},
		"clients are still returning":          {[]phase{storm(3), busy(170)}, []int{0, 20, 90}},
		"the rate is too high":                 {[]phase{storm(3), busy(20), storm(10)}, []int{0, 20, 90, 20}},
		"all clients are back":                 {[]phase{storm(3), busy(2), {seconds: 8}, {seconds: 1, others: 40}, {seconds: 8}}, []int{0, 20, 90, 0}},
		"somebody keeps using the limit":       {[]phase{storm(3), busy(182)}, []int{0, 20, 90, 0}},
	} {
		if got, _, _ := simulate(t, 90, c.phases...); !slices.Equal(slices.DeleteFunc(got, isBetweenLimits), c.want) {
			t.Errorf("%s: the rates are %v, want %v", name, got, c.want)
		}
	}
}

func TestRateFallsBeforeLoginsAreLate(t *testing.T) {
	for took, want := range map[time.Duration]int{400 * time.Millisecond: 50, 600 * time.Millisecond: 42} {
		c := controller{maxRate: 100, isActive: true, rate: 50, idealRate: 50, lastLoginTime: took}
		for range 2 {
			c.observe(sample{arrivals: atRate(50), loginTime: took})
		}
		if c.rate != want {
			t.Errorf("logins take %s: the rate is %d, want %d", took, c.rate, want)
		}
	}
}

func TestOverloadIsReportedWithPacingOff(t *testing.T) {
	if rates, isOverloaded, _ := simulate(t, 0, storm(20)); !isOverloaded || !slices.Equal(rates, []int{0}) {
		t.Errorf("overloaded: %t, rates: %v", isOverloaded, rates)
	}
}

func TestQuietNodeMakesNoTestLogins(t *testing.T) {
	if _, _, logins := simulate(t, 100, phase{seconds: 30, clients: 10}); logins > 0 {
		t.Errorf("%d test logins", logins)
	}
}

// A busy port of another service rarely makes the node list all sockets, and doesn't delay the detection of a storm.
func TestBusyOtherPortIsExaminedRarely(t *testing.T) {
	peers, listings, logins := map[string]bool{}, 0, 0
	s := sampler{listPeers: func() map[string]bool { listings++; return peers }, logIn: func() { logins++ }}
	for range 55 * samplesPerSecond {
		s.take(atRate(500), false)
	}
	if listings != 6 || logins != 0 {
		t.Errorf("%d listings and %d test logins in 55 seconds, want 6 and 0", listings, logins)
	}

	for peer := range 100 {
		peers[fmt.Sprint(peer)] = true
	}
	if s.take(atRate(600), false); logins != 1 {
		t.Errorf("%d test logins after a burst on the client port, want 1", logins)
	}
}

func TestEarlierSpikeOnAnotherPortHidesNoStorm(t *testing.T) {
	peers, logins := map[string]bool{}, 0
	s := sampler{listPeers: func() map[string]bool { return peers }, logIn: func() { logins++ }}
	s.take(atRate(5000), false)
	s.take(atRate(0), false)

	for peer := range 100 {
		peers[fmt.Sprint(peer)] = true
	}
	if s.take(atRate(100), false); logins != 1 {
		t.Errorf("%d test logins, want 1", logins)
	}
}

// The real kernel shows a connection even if the server is too busy to accept it.
func TestKernelCountsUnacceptedConnections(t *testing.T) {
	procNet := os.DirFS(ProcNet)
	before, err := countOpened(procNet)
	if err != nil {
		t.Fatal(err)
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = ln.Close() }()
	conn, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	peer := fmt.Sprintf("0100007F:%04X", conn.LocalAddr().(*net.TCPAddr).Port)
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); {
		if after, _ := countOpened(procNet); after > before && listPeers(procNet, ln.Addr().(*net.TCPAddr).Port)[peer] {
			return
		}
	}
	t.Error("the connection is not counted or not listed")
}
