package accounts

import (
	"context"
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

// loseBlock restarts a node whose replicas of the streams have lost a block, and leaves the repair to the operator. It removes
// every reference to the block, so that the check before the start finds nothing. The node still notices the loss when it compares
// its counts with the other nodes, so it comes back without the command that it needs to restart its server.
func (l localCluster) loseBlock(node string, names ...string) {
	l.t.Helper()
	l.run(0, "cluster gate")
	l.run(0, "local node server "+node+" stop")
	store := filepath.Join(l.dir, node, "state", "jetstream")
	for _, name := range names {
		noError(l.t, errors.Join(os.Remove(messageFile(store, name, "2.blk")), os.Remove(messageFile(store, name, "index.db"))))
	}
	noError(l.t, os.RemoveAll(filepath.Join(store, "jetstream", "_unibus", "ledger")))
	noError(l.t, os.WriteFile(filepath.Join(l.dir, "membership.env"), []byte("UNIBUS_STOP_SERVER=\n"), 0o600))
	l.run(0, "local restart "+node)
	l.run(0, "cluster wait")
	l.run(0, "cluster gate --ignore-incomplete-replicas") // this may be the second node to lose the block
}

// wantWhole waits until the stream has all messages of fillBlocks while the node leads it.
func wantWhole(t *testing.T, js jetstream.JetStream, name, node string) {
	t.Helper()
	moveLeader(t, js, name, node)
	wantMessages(t, js, name, 100)
}

// cluster refill --stream replaces the one replica that differs, whatever the stream is called, and no other.
func TestRefillOfAnAccountsStream(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	l := startLocal(t)
	l.run(0, "account add shop")
	js := l.connectShop()
	fillBlocks(t, js, jetstream.StreamConfig{Name: oddStreamName}, "odd", nil)
	fillBlocks(t, js, jetstream.StreamConfig{Name: "JOBS", Retention: jetstream.WorkQueuePolicy}, "jobs", nil)
	odd := "shop/" + oddStreamName
	l.run(0, "cluster refill n3 --stream "+odd+" --json", `"done": false`)

	l.loseBlock("n3", oddStreamName, "JOBS")
	l.run(1, "cluster refill n1 --stream "+odd+" --yes", "a refill could spread a loss")
	l.run(1, "cluster refill n1 --stream shop/JOBS --yes", "a refill could spread a loss")
	l.run(2, "cluster refill n3 --stream shop/JOBS", "needs --yes")
	l.run(0, "cluster refill n3 --stream shop/JOBS --yes", "n3 has the same messages in shop/JOBS", "only counts were compared")
	wantWhole(t, js, "JOBS", "n3")
	l.run(2, "cluster check --deep", "fix: unibusctl cluster refill n3 --stream "+bus.ShellQuote(odd))
	l.run(0, "cluster refill n3 --stream "+odd+" --yes --json", `"done": true`)
	wantWhole(t, js, oddStreamName, "n3")
	l.waitUntilQuiet()
	l.run(0, "cluster check --deep")

	l.run(1, "cluster recover n1 --stream "+odd+" --yes", "does not wait for another node")
	l.run(0, "cluster refill n1 --stream shop/NONE --yes", "there is no stream shop/NONE")
	l.run(2, "cluster refill n1 --stream shop/../x --yes", "needs the name of a stream")
}

// waitUntilQuiet waits until no node warns about a stream of shop.
func (l localCluster) waitUntilQuiet() {
	l.t.Helper()
	cluster.WaitFor(l.t, 2*time.Minute, "the end of the warnings", func() error {
		var status struct{ Cluster bus.Cluster }
		decode(l.t, l.run(0, "status --json"), &status)
		for _, n := range status.Cluster.Nodes {
			if text := fmt.Sprint(n.Warnings); strings.Contains(text, "shop/") {
				return fmt.Errorf("%s: %s", n.Node, text)
			}
		}
		return nil
	})
}

// The refill of a whole node repairs its streams of accounts. It neither copies another node's loss, nor destroys what two others
// have lost.
func TestRefillSpreadsNoLossOfAnAccount(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	l := startLocal(t)
	l.run(0, "account add shop")
	js := l.connectShop()
	fillBlocks(t, js, jetstream.StreamConfig{Name: "ORDERS"}, "orders", nil)
	l.loseBlock("n3", "ORDERS")
	l.run(1, "cluster refill n1 --anyway --yes", "a refill could spread a loss: shop/ORDERS")
	l.run(0, "cluster refill n3 --yes", "shop/ORDERS: n3 lacks messages", "refilled n3")
	wantWhole(t, js, "ORDERS", "n3")

	fillBlocks(t, js, jetstream.StreamConfig{Name: "SPREAD"}, "spread", nil)
	l.loseBlock("n1", "SPREAD")
	l.loseBlock("n2", "SPREAD")
	l.run(3, "cluster gate", "n3 has the only complete copy of shop/SPREAD")
	const rescue = "nats stream cluster step-down SPREAD --preferred n3; nats backup stream SPREAD DIR"
	l.run(2, "cluster check --deep", "only n3 has some messages of shop/SPREAD", rescue)
	l.run(1, "cluster refill n3 --yes", "n3 has messages of shop/SPREAD that no other node has")
	l.run(1, "cluster refill n3 --stream shop/SPREAD --yes", "n3 has messages of shop/SPREAD that no other node has", rescue)
	wantWhole(t, js, "SPREAD", "n3")
	key := filepath.Join(t.TempDir(), "key")
	l.run(0, "backup key --out "+key)
	backUp := "--direct backup create --dir " + t.TempDir() + " --recipients-file " + key + ".pub"
	l.run(3, backUp, "not in the backup: some messages of stream SPREAD of account shop: n3 holds messages that n1 and n2 lack",
		"the backup used the replica on n3", "with 200 messages")
	l.run(0, "cluster refill n3 --stream shop/SPREAD --yes --discard-last-copies", "that only n3 has will be lost", rescue, "n3 has the same messages")
}

// Before it asks, a refill names the consumers that would lose their position. The command that it names keeps the position.
func TestRefillWarnsOfConsumersWithOneReplica(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	l := startLocal(t)
	l.run(0, "account add shop")
	js := l.connectShop()
	fillBlocks(t, js, jetstream.StreamConfig{Name: "ORDERS"}, "orders", nil)
	config := jetstream.ConsumerConfig{Durable: "billing", Replicas: 1}
	consumer, err := js.CreateConsumer(t.Context(), "ORDERS", config)
	noError(t, err)
	first, err := consumer.Next()
	noError(t, err)
	noError(t, first.DoubleAck(t.Context()))
	node := consumer.CachedInfo().Cluster.Leader
	l.loseBlock(node, "ORDERS")
	warning := "in shop/ORDERS, these consumers have their only replica on " + node + ", and will get all messages again: billing."
	for _, refill := range []string{"cluster refill " + node, "cluster refill " + node + " --stream shop/ORDERS"} {
		l.run(2, refill, warning, "nats consumer edit ORDERS billing --replicas 3", "needs --yes")
	}

	config.Replicas = 3
	eventually(t, "three replicas of the consumer", func(ctx context.Context) error {
		_, err := js.UpdateConsumer(ctx, "ORDERS", config)
		return err
	})
	l.run(0, "cluster gate")
	l.run(0, "cluster refill "+node+" --yes", "refilled "+node)
	eventually(t, "the position of the consumer", func(ctx context.Context) error {
		info, err := consumer.Info(ctx)
		if err == nil && (info.AckFloor.Stream != 1 || info.NumPending != 99) {
			err = fmt.Errorf("%+v", info)
		}
		return err
	})
}

// A refill restarts a server. So before it asks, it names the sources that would then copy an uploaded stream again.
func TestRefillWarnsOfRepeatedMessages(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	l := startLocal(t)
	l.run(0, "account add shop")
	js := l.connectShop()
	createStream(t, js, jetstream.StreamConfig{Name: "ORDERS", Replicas: 3}, 5)
	program := &churnProgram{js: js}
	snapshot, err := program.takeSnapshot(t.Context(), "ORDERS")
	noError(t, err)
	noError(t, js.DeleteStream(t.Context(), "ORDERS"))
	noError(t, program.restoreSnapshot(t.Context(), "ORDERS", snapshot))
	reports := sourceOfOrders("REPORTS", jetstream.LimitsPolicy)
	reports.Replicas = 3
	createStream(t, js, reports, 0)
	wantMessages(t, js, "REPORTS", 5)

	const warning = "opt_start_seq 6 for the source ORDERS of REPORTS"
	l.run(0, "cluster gate", warning)
	l.run(2, "cluster refill n3 --anyway", warning, "needs --yes")
}

// With fewer than three replicas, cluster refill --stream changes no file, and ends the warning only after a confirmation.
func TestRefillOnlyEndsTheWarningOfASingleReplica(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	l := startLocal(t)
	l.run(0, "account add shop")
	js := l.connectShop()
	config := jetstream.StreamConfig{Name: "SINGLE", Replicas: 1}
	fillBlocks(t, js, config, "single", nil)
	var owner string
	eventually(t, "the stream's node", func(ctx context.Context) error {
		s, err := js.Stream(ctx, "SINGLE")
		if err == nil {
			owner = s.CachedInfo().Cluster.Leader
		}
		return err
	})
	l.run(0, "local node server "+owner+" stop")
	block := messageFile(filepath.Join(l.dir, owner, "state", "jetstream"), "SINGLE", "2.blk")
	flipBit(t, block)
	l.run(0, "local restart "+owner)
	l.run(0, "cluster wait")
	cluster.WaitFor(t, 3*time.Minute, "the warning", func() error {
		if status := l.run(0, "status --json"); !strings.Contains(status, "its replica of shop/SINGLE") {
			return errors.New(status)
		}
		return nil
	})
	l.run(0, "cluster gate")
	processes := l.run(0, "local status")

	refill := "cluster refill " + owner + " --stream shop/SINGLE"
	l.run(2, refill, "needs --yes", "Only a restore")
	l.run(0, fmt.Sprintf("cluster refill n%d --stream shop/SINGLE --yes", nodeNumber(owner)%3+1), "has no replica", "the stream is on "+owner)
	l.run(0, refill+" --yes", "shop/SINGLE stays as it is")
	l.waitUntilQuiet()
	if _, err := os.Stat(block); err != nil || l.run(0, "local status") != processes {
		t.Errorf("a file was moved, or a process restarted: %v", err)
	}
}
