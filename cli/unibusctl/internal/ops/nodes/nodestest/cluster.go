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
	"unibus.internal/internal/condition"
	"unibus.internal/internal/healthz"
)

const size = 3

// cluster is what the nodes respond.
type cluster struct {
	health  map[int]*nodes.Health // by the number of each running node
	report  bus.Cluster
	isOlder bool
}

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

func (c *cluster) kill(numbers ...int) {
	for _, i := range numbers {
		delete(c.health, i)
		c.node(i).Status = bus.NodeUnresponsive
	}
}

func (c *cluster) fail(i int, reason, why string) {
	c.health[i] = &nodes.Health{Node: c.node(i).Node, Reason: reason, Error: why}
	c.node(i).Status = bus.NodeUnavailable
	c.node(i).Why = why
}

// notify gives a serving node problems that its services have found.
func (c *cluster) notify(i int, notices ...bus.NodeFault) {
	c.node(i).Notices = notices
	c.health[i].Conditions = condition.ListPublic(notices, nil)
	if first := healthz.FirstNotice(notices); first != nil {
		c.node(i).Notice = first
		c.health[i].Reason = "warning"
		c.health[i].Code = first.Code
		c.health[i].Error = first.What
	}
}

func (c *cluster) handler(i int) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if c.health[i] == nil {
			panic(http.ErrAbortHandler) // a closed port might be given to another test
		}
		health := *c.health[i]
		if !c.isOlder {
			health.Overview = healthz.OverviewOf(c.report, time.Now())
		}
		w.Header().Set("Content-Type", "application/json")
		if !health.Ready {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		_ = json.NewEncoder(w).Encode(map[string]any{"/healthz": health, "/v1/cluster": c.report}[r.URL.Path])
	}
}

// Case is one way to ask a cluster that has a Fault.
type Case struct {
	Fault
	Reach    nodes.Reach
	SeedFile string // of an admin; empty if the caller has no identity, and then Words is empty too
}

// Run calls check for each fault: with three addresses and with one, as an admin and without an identity.
func Run(t *testing.T, check func(*testing.T, Case)) {
	t.Helper()
	key, err := nkeys.CreateUser()
	if err != nil {
		t.Fatal(err)
	}
	seed, _ := key.Seed() // a new key has one
	seedFile := writeFile(t, seed)
	// One at a time: on a busy machine, many handshakes at once would outlast the longest timeout of a step.
	run := func(name string, c Case) { t.Run(name, func(t *testing.T) { check(t, c) }) }
	for _, f := range faults() {
		c := newCluster()
		f.cause(c)
		reach := c.serve(t)
		for _, addresses := range []int{size, 1} {
			reach.API = reach.API[:addresses]
			name := fmt.Sprintf("%s/%d addresses", f.Name, addresses)
			run(name+"/admin", Case{f, reach, seedFile})
			if !c.isOlder {
				anybody := Case{Fault: f, Reach: reach}
				anybody.Words = ""
				run(name+"/anybody", anybody)
			}
		}
	}
}

func (c *cluster) serve(t *testing.T) (reach nodes.Reach) {
	reach.Timeout = time.Minute // or a busy machine makes a node look silent
	t.Helper()
	for i := 1; i <= size; i++ {
		s := httptest.NewUnstartedServer(c.handler(i))
		s.Config.ErrorLog = log.New(io.Discard, "", 0)
		s.StartTLS()
		t.Cleanup(s.Close)
		reach.API = append(reach.API, s.URL)
		reach.CA = writeFile(t, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw})) // the same for all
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
