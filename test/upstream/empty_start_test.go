package upstream

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// An empty server takes the number of its routes as the size of the cluster. In unibus, a node has routes only to the other two, so
// two empty nodes can elect a leader that knows no streams. If this test fails, package survivor in unibusctl may no longer
// need its temporary third route.
func TestEmptyServersWithTwoRoutesElectALeader(t *testing.T) {
	tier.Long(t)
	r := loseTwoServers(t)
	for i := range 2 {
		config, err := os.ReadFile(r.config(i))
		if err != nil {
			t.Fatal(err)
		}
		before, after, found := strings.Cut(string(config), fmt.Sprintf("%q, ", "nats://"+r.address(10+i)))
		if !found {
			t.Fatalf("server %d has no route to itself", i)
		}
		r.configure(t, i, before+after)
		r.restart(i)
	}
	cluster.WaitFor(t, time.Minute, "the empty servers to elect a leader", func() error {
		if !r.hasElectedMetaLeader() {
			return errors.New("they have none")
		}
		return nil
	})
}

// With a third route, two empty servers wait for the survivor. If this test fails, the steps for replacing two dead nodes can leave
// the cluster without any streams.
func TestEmptyServersWithThreeRoutesWaitForTheSurvivor(t *testing.T) {
	tier.Long(t)
	r := loseTwoServers(t)
	r.restart(0)
	r.restart(1)
	cluster.Hold(t, 25*time.Second, "no leader", func() error { // long enough for three elections
		if r.hasElectedMetaLeader() {
			return errors.New("the empty servers have elected one")
		}
		return nil
	})
	r.restart(2)
	r.js(2) // waits until the server listens
	if counts := r.waitMessages(); counts[0] != r.stored {
		t.Errorf("the replicas have %v of %d messages", counts, r.stored)
	}
}

// loseTwoServers stops three servers that hold a stream, and deletes the stores and logs of the first two.
func loseTwoServers(t *testing.T) *damagedRoom {
	r := newEmptyRoom(t)
	r.fill(0, 3)
	r.waitMessages()
	for i := range 3 {
		r.stop(i)
	}
	for _, name := range []string{"store0", "store1", "log0", "log1"} {
		if err := os.RemoveAll(filepath.Join(r.dir, name)); err != nil {
			t.Fatal(err)
		}
	}
	return r
}

// hasElectedMetaLeader reports whether either of the first two servers has logged that it leads the cluster.
func (s *servers) hasElectedMetaLeader() bool {
	for _, name := range []string{"log0", "log1"} {
		log, _ := os.ReadFile(filepath.Join(s.dir, name)) // missing until the server has started
		if strings.Contains(string(log), "Self is new JetStream cluster metadata leader") {
			return true
		}
	}
	return false
}
