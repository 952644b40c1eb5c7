package upstream

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// An empty server takes the number of its routes as the size of the cluster. With routes only to the other two, two empty
// nodes can elect a leader that knows no streams. If this test fails, the nodes may no longer need their routes to themselves.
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

// With a third route, two empty servers wait for the survivor. If this test fails, two nodes that boot with empty disks can leave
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

// A route to itself costs a server nothing: it closes that connection, and doesn't try again. It also leaves a directory beside its
// store alone, where a refill keeps the old store. An empty server with that route joins while both others run.
func TestEmptyServerIgnoresItsOwnRouteAndItsOldStore(t *testing.T) {
	tier.Long(t)
	r := newEmptyRoom(t)
	r.fill(0, 3)
	r.waitMessages()
	r.stop(0)
	oldStore := filepath.Join(r.store(0), "before-refill", "old")
	if err := errors.Join(os.Mkdir(filepath.Dir(oldStore), 0o700), os.Rename(filepath.Join(r.store(0), "jetstream"), oldStore)); err != nil {
		t.Fatal(err)
	}
	oldFiles, _ := filepath.Glob(filepath.Join(oldStore, "*/streams/*/msgs/*"))

	r.restart(0)
	r.js(0) // waits until the server listens
	if counts := r.waitMessages(); counts[0] != r.stored {
		t.Errorf("the replicas have %v of %d messages", counts, r.stored)
	}
	if files, _ := filepath.Glob(filepath.Join(oldStore, "*/streams/*/msgs/*")); len(files) == 0 || !slices.Equal(files, oldFiles) {
		t.Errorf("the old store had %v, and now has %v", oldFiles, files)
	}

	countRoutes := func() int {
		log, _ := os.ReadFile(filepath.Join(r.dir, "log0"))
		return strings.Count(string(log), "Route connection created")
	}
	created := countRoutes()
	cluster.Hold(t, 10*time.Second, "no new routes", func() error {
		if now := countRoutes(); now != created || now == 0 {
			return fmt.Errorf("the server has created %d routes, and then %d", created, now)
		}
		return nil
	})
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
