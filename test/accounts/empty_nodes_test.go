package accounts

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// Two nodes that start with empty disks elect no leader, and the third fills them when it returns. That needs no step
// after the cluster's first start.
func TestTwoEmptyNodesWaitForTheSurvivor(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	l := startLocal(t)
	processes := l.run(0, "local status")
	l.run(0, "local up")
	if l.run(0, "local status") != processes {
		t.Error("the routes that the first start has added made the second one restart a process")
	}

	l.run(0, "account add shop")
	js := l.connectShop()
	fillBlocks(t, js, jetstream.StreamConfig{Name: "ORDERS"}, "orders", nil)
	l.run(0, "cluster gate")
	l.run(0, "local down")
	for _, node := range []string{"n1", "n2"} {
		noError(t, os.RemoveAll(filepath.Join(l.dir, node, "state", "jetstream", "jetstream")))
	}
	l.run(1, "local up", "n1 and n2 have no data", "local restart")

	l.run(0, "local restart n1")
	l.run(0, "local restart n2")
	cluster.WaitReady(t, patience, "the empty servers", func() error { return errors.Join(l.checkLeaderless(1), l.checkLeaderless(2)) })
	cluster.Hold(t, 25*time.Second, "no leader", func() error { return l.checkLeaderless(1) }) // long enough for three elections

	l.run(0, "local restart n3")
	l.run(0, "cluster wait --timeout 5m")
	l.run(0, "cluster gate --timeout 5m")
	wantWhole(t, js, "ORDERS", "n1")
	l.run(0, "cluster check --deep")
}

// checkLeaderless returns an error unless the server of node i runs, and knows no leader of the metadata.
func (l localCluster) checkLeaderless(i int) error {
	response, err := http.Get("http://" + cluster.Loopback(cluster.BlockPorts(i, l.portBase).Monitor) + "/jsz") //nolint:noctx // on loopback
	if err != nil {
		return err
	}
	defer response.Body.Close() //nolint:errcheck // it is only read

	var jsz struct {
		Meta struct{ Leader string } `json:"meta_cluster"`
	}
	if err := json.NewDecoder(response.Body).Decode(&jsz); err != nil || jsz.Meta.Leader == "" {
		return err
	}
	return fmt.Errorf("%s leads the cluster without the survivor", jsz.Meta.Leader)
}
