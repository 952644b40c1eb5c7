package accounts

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// comparisonTime is longer than the nodes need to call a replica damaged that only one of them has.
const comparisonTime = 50 * time.Second

// wantUndisturbed fails the test if a node reports any problem within comparisonTime, or if a check or the gate fails afterwards.
func (w shopWorld) wantUndisturbed() {
	w.t.Helper()
	api := w.SDK(w.t, w.Admin)
	cluster.Hold(w.t, comparisonTime, "no node to report a problem", func() error {
		cluster.Wait(w.t.Context(), time.Second) // the API limits the rate of requests
		report, _ := api.Cluster(w.t.Context())  // a busy machine may give no answer
		for _, n := range report.Nodes {
			for _, warning := range n.Warnings {
				if !strings.Contains(warning.What, "its disk has") && !strings.Contains(warning.What, "its clock") {
					return fmt.Errorf("%s is disturbed: %s", n.Node, warning.What)
				}
			}
			for _, s := range n.Streams {
				if s.MaxBytes == foreignMaxBytes {
					return fmt.Errorf("%s is disturbed: it lists %s among ours", n.Node, s.Stream)
				}
			}
		}
		return nil
	})
	w.waitForOutput(0, "cluster gate")
	w.waitForOutput(0, "cluster check --deep")
	w.waitForOutput(0, "doctor")
}

// foreignMaxBytes is a limit that no stream of unibus has.
const foreignMaxBytes = 1<<20 + 7

func (w shopWorld) waitForMetric(series string, want float64) {
	w.t.Helper()
	cluster.WaitFor(w.t, 2*time.Minute, series, func() error {
		if got := w.Metric(cluster.Membership, series); got != want {
			return fmt.Errorf("the nodes add up to %v, want %v", got, want)
		}
		return nil
	})
}

// Streams of an account that have one replica, the names of ours, or files that the store check cannot read, disturb nothing. The
// commands name what depends on one node, also while that is frozen or dead, and none destroys it unasked.
func TestForeignStreamsDisturbNothing(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startShop(t, "", cluster.Options{Long: true})
	w.admin("room", "create", "ops", "--durable")
	w.admin("pub", "ops", "ours")
	js := w.jetStream(1)
	owner := createStream(t, js, jetstream.StreamConfig{Name: "SINGLE"}, 5)
	createStream(t, js, jetstream.StreamConfig{Name: "ROOM_ops", MaxBytes: foreignMaxBytes}, 7)
	createStream(t, js, jetstream.StreamConfig{Name: "KV_UNIBUS_users", Replicas: 3, MaxBytes: foreignMaxBytes}, 2)
	createStream(t, js, jetstream.StreamConfig{Name: "PACKED", Replicas: 3, Compression: jetstream.S2Compression}, 3)
	createStream(t, js, jetstream.StreamConfig{Name: "PAIR", Replicas: 2}, 3)
	lone, other := nodeNumber(owner), nodeNumber(owner)%3+1

	t.Run("healthy", func(t *testing.T) {
		w := w.in(t)
		w.waitForOutput(1, "doctor", "which have one replica: ROOM_ops", "SINGLE", "account set shop --single-replicas")
		w.SetAccounts("shop single-replicas=on")
		w.wantUndisturbed()
		for _, i := range w.Nodes() {
			var file struct{ Ledger struct{ Account string } }
			text, err := os.ReadFile(filepath.Join(w.StoreDir(i), "jetstream", "_unibus", "ledger", "KV_UNIBUS_users.json"))
			noError(t, err)
			if noError(t, json.Unmarshal(text, &file)); file.Ledger.Account != "CTRL" {
				t.Errorf("n%d checks the users bucket of %s", i, file.Ledger.Account)
			}
		}
		w.waitForOutput(0, "status", owner+" has the only replica of ", "shop/SINGLE")
		w.waitForMetric("unibus_nats_healthy", 3)
		w.waitForMetric(`unibus_app_account_usage{app_account="shop",resource="streams"}`, 3*5)
		w.waitForMetric(`unibus_app_account_limit{app_account="shop",resource="disk"}`, 3<<30)
		w.waitForMetric(`unibus_app_account_single_replica_streams{app_account="shop"}`, 3*2)
	})
	viaOther := fmt.Sprintf("--api-url %s ", w.APIURL(other))
	t.Run("frozen", func(t *testing.T) {
		w := w.in(t)
		w.Pause(lone)
		w.waitForOutput(3, viaOther+"account show shop", owner+" did not answer", "PACKED")
		w.waitForOutput(0, viaOther+"account grant shop admin")
		w.Resume(lone)
		w.WaitHealthy(2 * time.Minute)
	})
	t.Run("dead", func(t *testing.T) {
		w := w.in(t)
		w.Kill(lone)
		w.waitForOutput(3, "status", "Unavailable until "+owner+" is back", "shop/SINGLE")
		for _, i := range w.Nodes() {
			w.Kill(i)
		}
		for _, i := range w.Nodes() {
			w.StartNode(i)
		}
		w.WaitHealthy(2 * time.Minute)
		js := w.jetStream(other)
		for name, want := range map[string]uint64{"SINGLE": 5, "ROOM_ops": 7, "KV_UNIBUS_users": 2, "PACKED": 3, "PAIR": 3} {
			wantMessages(t, js, name, want)
		}
		w.waitForOutput(0, "cluster gate")
	})
}

// A refill destroys the only copy of a stream only if it is told to, and restores the streams that other nodes have.
func TestRefillKeepsLastCopies(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	l := startLocal(t)
	ctl := l.run
	ctl(0, "account add shop")
	js := l.connectShop()
	owner := createStream(t, js, jetstream.StreamConfig{Name: "SINGLE"}, 5)
	createStream(t, js, jetstream.StreamConfig{Name: "ORDERS", Replicas: 3}, 3)
	refill := "cluster refill " + owner + " --anyway --yes"
	ctl(1, refill, owner+" has the only copy of shop/SINGLE, which a refill would destroy")
	wantMessages(t, js, "SINGLE", 5)

	// The replacement of the node's list of streams must not make the server forget one.
	ctl(0, "local node replace "+owner+" _meta_")
	ctl(0, "cluster wait")
	ctl(0, "cluster refill "+owner+" --stream _meta_ --yes")
	wantMessages(t, js, "SINGLE", 5)

	eventually(t, "three replicas", func(ctx context.Context) error {
		_, err := js.UpdateStream(ctx, jetstream.StreamConfig{Name: "SINGLE", Replicas: 3})
		return err
	})
	cluster.WaitFor(t, 2*time.Minute, "the new replicas, and the end of the node's warning", func() error {
		if status := ctl(0, "status --json"); strings.Contains(status, `"damaged"`) {
			return errors.New(status)
		}
		var shop bus.AppAccountInfo
		decode(t, ctl(0, "account show shop --json"), &shop)
		if len(shop.Streams[1].Nodes) < 3 {
			return fmt.Errorf("%+v", shop.Streams)
		}
		return nil
	})
	ctl(0, "cluster gate")
	ctl(0, refill, "refilled")
	wantMessages(t, js, "SINGLE", 5)
	wantMessages(t, js, "ORDERS", 3)

	owner = createStream(t, js, jetstream.StreamConfig{Name: "SCRATCH"}, 2)
	ctl(0, "cluster refill "+owner+" --anyway --yes --discard-last-copies", "only copy of shop/SCRATCH: those messages will be lost")
	wantMessages(t, js, "SCRATCH", 0)
	wantMessages(t, js, "SINGLE", 5)
}
