package bench

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/controls"
	"unibus.internal/test/team"
)

// The aims for changes over the API. They are printed beside the measured figures.
const (
	aimWriteP50  = "p50 <= 3 ms, p99 <= 8 ms"
	aimWriteRate = ">= 1500"
)

// apiScale is the number of reads that BenchmarkAPI measures: sequential from one client, and
// concurrent from all clients. It measures half as many writes.
type apiScale struct{ rounds, clients, sequential, concurrent int }

// BenchmarkAPI measures the API of a live cluster. It compares the API with raw writes
// on the same cluster, and with a service that does not authenticate requests. It
// runs once, regardless of b.N.
func BenchmarkAPI(b *testing.B) {
	runBenchAPI(b, apiScale{rounds: 5, clients: 32, sequential: 200, concurrent: 1600})
}

// benchAPI is one run. Both clusters run all the time, and are measured in turn.
type benchAPI struct {
	apiScale
	table
	t            testing.TB
	ours, noAuth *apiCluster // noAuth runs the same programs without signature checks and nonces
	ops          *nats.Conn
	put1, putAll []loadResult // raw writes
}

// apiCluster is a cluster with one room for each client. The client owns the room, and
// changes the role of its only member.
type apiCluster struct {
	*world
	owners       []owner
	bodies       [2][]byte // change the role of a member, in turn
	rooms        atomic.Int64
	requestCount atomic.Int64
}

// owner is a client with an SDK for each node.
type owner struct {
	*team.Person
	apis [3]*sdk.Client
}

func runBenchAPI(t testing.TB, s apiScale) {
	b := &benchAPI{apiScale: s, table: table{os.Stdout}, t: t}
	b.ours = newAPICluster(t, s.clients, cluster.Binaries(t))
	b.noAuth = newAPICluster(t, s.clients, cluster.Binaries(t, controls.Without("request-signature", "nonce-once")...))
	b.ops = b.ours.Ops()
	b.head("%d rounds; %d requests of one client, %d of %d clients.", s.rounds, s.sequential, s.concurrent, s.clients)
	for range s.rounds {
		b.put1 = append(b.put1, runLoad(t, 1, s.sequential, b.put))
		b.putAll = append(b.putAll, runLoad(t, s.clients, s.concurrent, b.put))
	}
	b.row("raw R3 put, 1 client: p50 / p99", "", "%.1f / %.1f ms", p50of(b.put1), p99of(b.put1))
	b.row("raw R3 puts/s, all clients", "", "%.0f", rateOf(b.putAll))
	for _, k := range []struct {
		name  string
		ask   func(s *apiCluster, node, client int) error
		write bool
	}{
		{"GET /v1/me", (*apiCluster).getMe, false},
		{"GET /v1/rooms", (*apiCluster).getRooms, false},
		{"PUT .../members/{user}", (*apiCluster).putMember, true},
		{"POST /v1/rooms", (*apiCluster).postRoom, true},
	} {
		b.measure(k.name, k.write, k.ask)
	}
}

func newAPICluster(t testing.TB, clients int, programs string) *apiCluster {
	env := map[string]string{"UNIBUS_RATE_KEY": "1000000:1000000", "UNIBUS_RATE_ADDRESS": "1000000:1000000"}
	s := &apiCluster{world: newWorld(t, cluster.Options{
		Bin: programs, Env: map[cluster.Service]map[string]string{cluster.Membership: env},
	})}
	for i, role := range []string{"reader", "writer"} {
		s.bodies[i], _ = json.Marshal(dict{"role": role})
	}
	root := s.API(1, s.Admin)
	for i := range clients {
		person := team.NewPerson(t, fmt.Sprintf("owner-%d", i))
		member := team.NewPerson(t, fmt.Sprintf("member-%d", i))
		for p, role := range map[*team.Person]bus.Role{person: bus.Admin, member: bus.Member} { // only admins may do this so often
			root.Want(t, http.StatusCreated, "POST", "/v1/users", dict{"sign_pub": p.Key().NKey(), "handle": p.Name, "role": role})
		}
		s.API(1, person).Want(t, http.StatusCreated, "POST", "/v1/rooms", dict{"room": fmt.Sprintf("bench-%d", i)})
		o := owner{Person: person}
		for n := range o.apis {
			var err error
			if o.apis[n], err = sdk.New(sdk.Config{URLs: []string{s.APIURL(n + 1)}, CAFile: s.CA(), Identity: person.Identity(t)}); err != nil {
				t.Fatal(err)
			}
			t.Cleanup(o.apis[n].Close)
		}
		s.owners = append(s.owners, o)
	}
	return s
}

// request sends a request by the SDK, which may repeat it. The measured time includes all
// tries.
func (c *apiCluster) request(node, client, want int, method, path string, body []byte) error {
	status, _, answer, err := c.owners[client].apis[node-1].Do(context.Background(), method, path, body)
	if err == nil && status != want {
		err = fmt.Errorf("%s %s: %d %s", method, path, status, answer)
	}
	return err
}

func (c *apiCluster) getMe(node, client int) error {
	return c.request(node, client, http.StatusOK, "GET", "/v1/me", nil)
}

func (c *apiCluster) getRooms(node, client int) error {
	return c.request(node, client, http.StatusOK, "GET", "/v1/rooms", nil)
}

func (c *apiCluster) putMember(node, client int) error {
	path := fmt.Sprintf("/v1/rooms/bench-%d/members/member-%d", client, client)
	return c.request(node, client, http.StatusOK, "PUT", path, c.bodies[c.requestCount.Add(1)%2])
}

// postRoom creates a room for each owner in turn, because nobody may be in more than
// 500 rooms.
func (c *apiCluster) postRoom(node, _ int) error {
	i := c.rooms.Add(1)
	body := fmt.Appendf(nil, `{"room":"made-%d"}`, i)
	return c.request(node, int(i)%len(c.owners), http.StatusCreated, "POST", "/v1/rooms", body)
}

// put makes one replicated write of about the size of a record. It writes to a bucket
// that no service keeps in memory.
func (b *benchAPI) put(_, client int) error {
	js, err := b.ops.JetStream(nats.MaxWait(10 * time.Second))
	if err != nil {
		return err
	}
	_, err = js.Publish(fmt.Sprintf("$KV.UNIBUS_nonces.bench-%d-%d", client, b.ours.requestCount.Add(1)), make([]byte, 300))
	return err
}

// loadResult is the result of one run of equal requests.
type loadResult struct {
	rate     float64 // requests per second
	p50, p99 time.Duration
}

// runLoad calls ask n times, from so many clients at a time. Client c uses node c%3+1.
func runLoad(t testing.TB, clients, n int, ask func(node, client int) error) loadResult {
	t.Helper()
	took, errs := make([]time.Duration, n), make([]error, n)
	var next atomic.Int64
	var wg sync.WaitGroup
	started := time.Now()
	for c := range clients {
		wg.Go(func() {
			for i := int(next.Add(1)) - 1; i < n; i = int(next.Add(1)) - 1 {
				begun := time.Now()
				errs[i] = ask(c%3+1, c)
				took[i] = time.Since(begun)
			}
		})
	}
	wg.Wait()
	elapsed := time.Since(started)
	for _, err := range errs {
		if err != nil {
			t.Fatal(err)
		}
	}
	return loadResult{float64(n) / elapsed.Seconds(), quantile(took, .50), quantile(took, .99)}
}

// measure measures one request on both clusters in turn: from one client, from all
// clients on one node, and from all clients on three nodes.
func (b *benchAPI) measure(name string, write bool, ask func(*apiCluster, int, int) error) {
	type pair struct {
		ours, open []loadResult
		bound      string // of ours
	}
	n1, nAll := b.sequential, b.concurrent
	if write {
		n1, nAll = max(1, b.sequential/2), b.concurrent/2
	}
	var alone, node, all pair
	var raw []loadResult // in the same rounds: the speed of a disk changes
	for range b.rounds {
		raw = append(raw, runLoad(b.t, 1, n1, b.put))
		for _, w := range []struct {
			pair       *pair
			clients, n int
			node       int // 0: each client its own
		}{{&alone, 1, n1, 1}, {&node, b.clients, nAll, 1}, {&all, b.clients, nAll, 0}} {
			at := func(s *apiCluster) func(int, int) error {
				return func(node, client int) error {
					if w.node != 0 {
						node = w.node
					}
					return ask(s, node, client)
				}
			}
			w.pair.open = append(w.pair.open, runLoad(b.t, w.clients, w.n, at(b.noAuth)))
			w.pair.bound = b.ours.bottleneckOf(func() { w.pair.ours = append(w.pair.ours, runLoad(b.t, w.clients, w.n, at(b.ours))) })
		}
	}
	aimLatency, aimRate := "", ""
	if write {
		aimLatency, aimRate = aimWriteP50, aimWriteRate
	}
	b.row(name+", 1 client: p50 / p99", aimLatency, "%.1f / %.1f ms", p50of(alone.ours), p99of(alone.ours))
	b.row(bottleneckLabel, "", "%s", alone.bound)
	b.row("  without authentication", "", "%.1f / %.1f ms", p50of(alone.open), p99of(alone.open))
	b.row("  p50 in raw puts", "", "%.1fx", medianRatio(alone.ours, raw, func(l loadResult) float64 { return l.p50.Seconds() }))
	b.row(fmt.Sprintf("%s, %d clients, one node: a second", name, b.clients), "", "%.0f", rateOf(node.ours))
	b.row("  without authentication; ratio", "", "%.0f; %.2f", rateOf(node.open), rateOf(node.ours)/rateOf(node.open))
	b.row(fmt.Sprintf("%s, %d clients, three nodes: a second", name, b.clients), aimRate, "%.0f", rateOf(all.ours))
	b.row(bottleneckLabel, "", "%s", all.bound)
	b.row("  p50 / p99", "", "%.1f / %.1f ms", p50of(all.ours), p99of(all.ours))
	b.row("  without authentication; ratio", "", "%.0f; %.2f", rateOf(all.open), rateOf(all.ours)/rateOf(all.open))
	b.row("  part of raw puts/s", "", "%.2f", rateOf(all.ours)/rateOf(b.putAll))
}

func rateOf(all []loadResult) float64 {
	return medianLoad(all, func(l loadResult) float64 { return l.rate })
}

func p50of(all []loadResult) float64 {
	return medianLoad(all, func(l loadResult) float64 { return l.p50.Seconds() * 1000 })
}

func p99of(all []loadResult) float64 {
	return medianLoad(all, func(l loadResult) float64 { return l.p99.Seconds() * 1000 })
}

func medianLoad(all []loadResult, of func(loadResult) float64) float64 {
	figures := make([]float64, len(all))
	for i, l := range all {
		figures[i] = of(l)
	}
	return median(figures)
}
