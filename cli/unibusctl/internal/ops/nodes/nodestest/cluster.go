package nodestest

import (
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/health/healthz"
)

const size = 3

// cluster holds the responses that the simulated nodes give.
type cluster struct {
	health map[int]*nodes.Health // by the number of each running node
	report bus.Cluster
}

// newCluster returns a healthy cluster with the nodes n1 to n3.
func newCluster() *cluster {
	c := &cluster{health: map[int]*nodes.Health{}, report: bus.Cluster{Node: "n1", Size: size}}
	for i := 1; i <= size; i++ {
		name := fmt.Sprint("n", i)
		c.health[i] = &nodes.Health{Node: name, Ready: true}
		c.report.Nodes = append(c.report.Nodes, bus.ClusterNode{Node: name, Status: bus.NodeServing, RoutePort: 6250 + i})
	}
	return c
}

func (c *cluster) node(i int) *bus.ClusterNode { return &c.report.Nodes[i-1] }

// kill makes the nodes with the given numbers stop responding.
func (c *cluster) kill(numbers ...int) {
	for _, i := range numbers {
		delete(c.health, i)
		c.node(i).Status = bus.NodeUnresponsive
	}
}

// fail makes node i respond that it isn't ready, with the given reason code and error text.
func (c *cluster) fail(i int, reason, why string) {
	c.health[i] = &nodes.Health{Node: c.node(i).Node, Reason: reason, Error: why}
	c.node(i).Status = bus.NodeUnavailable
	c.node(i).Why = why
}

// notify makes node i, which keeps serving, report the given problems.
func (c *cluster) notify(i int, notices ...bus.NodeFault) {
	c.node(i).Notices = notices
	c.health[i].Conditions = condition.ListPublic(notices, nil)

	// The node's health also summarizes its first notice, as a warning.
	if first := healthz.FirstNotice(notices); first != nil {
		c.node(i).Notice = first
		c.health[i].Reason = "warning"
		c.health[i].Code = first.Code
		c.health[i].Error = first.What
	}
}

// handler serves node i's /healthz and /v1/cluster.
func (c *cluster) handler(i int) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if c.health[i] == nil {
			// Simulate a dead node by aborting the request. If its port were closed, another test might be given it.
			panic(http.ErrAbortHandler)
		}

		health := *c.health[i]
		health.Overview = healthz.OverviewOf(c.report, time.Now())

		w.Header().Set("Content-Type", "application/json")
		if !health.Ready {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		_ = json.NewEncoder(w).Encode(map[string]any{"/healthz": health, "/v1/cluster": c.report}[r.URL.Path])
	}
}

// Case is a simulated cluster with a Fault, and one way of querying it.
type Case struct {
	Fault
	Reach    nodes.Reach
	SeedFile string // an admin's key; empty for an anonymous caller, in which case Words is empty too
}

// Run simulates a cluster with each of the known faults, and calls check for it in a subtest. Each fault is checked
// with the addresses of all nodes and with only one, and both as an admin and anonymously.
func Run(t *testing.T, check func(*testing.T, Case)) {
	t.Helper()
	key, err := nkeys.CreateUser(nkeys.AlgEd25519)
	if err != nil {
		t.Fatal(err)
	}
	seed, _ := key.Seed() // can't fail for a new key
	seedFile := writeFile(t, seed)
	// Run the subtests one at a time: on a busy host, many concurrent TLS handshakes would exceed the longest step
	// timeout.
	run := func(name string, c Case) { t.Run(name, func(t *testing.T) { check(t, c) }) }
	for _, f := range faults() {
		c := newCluster()
		f.cause(c)
		reach := c.serve(t)

		for _, addressCount := range []int{size, 1} {
			reach.API = reach.API[:addressCount]
			name := fmt.Sprintf("%s/%d addresses", f.Name, addressCount)
			run(name+"/admin", Case{f, reach, seedFile})

			anonymous := Case{Fault: f, Reach: reach}
			anonymous.Words = "" // only admins see the details
			run(name+"/anybody", anonymous)
		}
	}
}

// serve starts an HTTPS server for each simulated node, and returns their addresses and CA file.
func (c *cluster) serve(t *testing.T) (reach nodes.Reach) {
	reach.Timeout = time.Minute // otherwise a busy host can make a node look unresponsive
	t.Helper()

	for i := 1; i <= size; i++ {
		s := httptest.NewUnstartedServer(c.handler(i))
		s.Config.ErrorLog = log.New(io.Discard, "", 0)
		s.StartTLS()
		t.Cleanup(s.Close)
		reach.API = append(reach.API, s.URL)

		// All httptest servers use the same certificate.
		reach.CA = writeFile(t, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw}))
	}
	return reach
}

func writeFile(t *testing.T, data []byte) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}
