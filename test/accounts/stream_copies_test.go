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

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

func startMove(t *testing.T, o cluster.Options) copySite {
	t.Helper()
	o.Accounts = []string{"shop"}
	site := startBackupSiteWith(t, o)
	return startCopySite(t, site, "shop", filepath.Join(site.Bin, "nats-server"), 1)
}

func sourceOfOrders(name string, retention jetstream.RetentionPolicy) jetstream.StreamConfig {
	return jetstream.StreamConfig{Name: name, Retention: retention, Sources: []*jetstream.StreamSource{{Name: "ORDERS"}}}
}

func (s copySite) delete(names ...string) {
	s.t.Helper()
	for _, name := range names {
		noError(s.t, s.here.DeleteStream(s.t.Context(), name))
	}
}

// wantNextOrder publishes to ORDERS, and wants each reader to store that message under this sequence: later, it has repeated others.
func (s copySite) wantNextOrder(seq uint64, readers ...string) {
	s.t.Helper()
	subject := fmt.Sprint("ORDERS.next", seq)
	s.publish(s.here, subject)
	for _, name := range readers {
		s.waitForLastSeq(s.here, name, seq)
		if m, err := s.stream(s.here, name).GetMsg(s.t.Context(), seq); err != nil || m.Subject != subject {
			s.t.Fatalf("message %d of %s is %+v, want the new order: %v", seq, name, m, err)
		}
	}
}

// wantOrdersUnderEachLeader takes the sequence of the first of three new orders.
func (s copySite) wantOrdersUnderEachLeader(seq uint64, reader string) {
	s.t.Helper()
	for i, node := range s.Nodes() {
		makeLeader(s.t, s.here, "ORDERS", node)
		makeLeader(s.t, s.here, reader, node)
		s.wantNextOrder(seq+uint64(i), reader)
	}
}

// A stream is copied in, backed up, deleted and restored. It has its messages, and its consumer and its source go on where they were.
func TestStreamIsMovedInAndRestored(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	s := startMove(t, cluster.Options{})
	s.take(fillStream(t, s.old, jetstream.StreamConfig{Name: "ORDERS"}, 5), jetstream.ConsumerConfig{Durable: "billing", InactiveThreshold: time.Hour}, 3)
	reports := s.create(sourceOfOrders("REPORTS", jetstream.LimitsPolicy))
	s.waitForLastSeq(s.old, "REPORTS", 5)
	noError(t, reports.DeleteMsg(t.Context(), 5)) // now no message says how far ORDERS has been read
	s.want(t, 0, s.args("copy", "--final"), "ORDERS: 5 messages, 1 consumer: copied, read back")
	s.want(t, 0, s.args("check"), "unibus has all that the old cluster has")

	s.mustCreate(t, "shop.backup")
	s.delete("REPORTS", "ORDERS")
	s.want(t, 0, s.restore("shop.backup", "--account", "shop"), "ORDERS: 5 messages, 1 consumers written, read back", "billing has inactive_threshold 1h")
	s.wantSame("ORDERS", "REPORTS")
	s.wantOrdersUnderEachLeader(6, "REPORTS")
	s.wantLeft("ORDERS", "billing", 4, 5, 6, 7, 8)
}

// A consumer outlives its inactive_threshold in a rehearsal's copy and in an interrupted restore. After the restore it expires as ever.
func TestNoConsumerExpiresBeforeTheEnd(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const threshold = 10 * time.Second
	s := startMove(t, cluster.Options{})
	fillStream(t, s.old, jetstream.StreamConfig{Name: "ORDERS", Retention: jetstream.InterestPolicy}, 0)
	// A subscriber keeps a push consumer alive, and the pause keeps its messages.
	subscribe := func(js jetstream.JetStream) *nats.Subscription {
		sub, err := js.Conn().SubscribeSync("deliveries")
		noError(t, err)
		return sub
	}
	subscribe(s.old)
	_, err := s.old.CreatePushConsumer(t.Context(), "ORDERS", jetstream.ConsumerConfig{
		Durable: "brief", DeliverSubject: "deliveries", InactiveThreshold: threshold, PauseUntil: new(time.Now().Add(time.Hour)),
	})
	noError(t, err)
	s.publish(s.old, "ORDERS.0")
	s.create(sourceOfOrders("JOBS", jetstream.WorkQueuePolicy))
	s.waitForLastSeq(s.old, "JOBS", 1)
	isThere := func() error {
		_, err := s.here.PushConsumer(t.Context(), "ORDERS", "brief")
		return err
	}
	s.migrate("copy", 0)
	cluster.Hold(t, 2*threshold, "the consumer of a rehearsal", isThere)
	program := subscribe(s.here)
	s.migrate("copy --final", 0, "ORDERS: consumer brief has inactive_threshold 10s")
	s.mustCreate(t, "shop.backup")
	noError(t, program.Unsubscribe())
	s.delete("JOBS", "ORDERS")

	scaled, err := s.here.Conn().SubscribeSync("$JS.API.STREAM.UPDATE.JOBS")
	noError(t, errors.Join(err, s.here.Conn().Flush()))
	restore := s.CLICommand(nil, s.restore("shop.backup", "--account", "shop")...)
	noError(t, restore.Start())
	_, err = scaled.NextMsg(3 * time.Minute)
	noError(t, errors.Join(err, restore.Process.Kill()))
	_ = restore.Wait() // it was killed
	cluster.Hold(t, 2*threshold, "the consumer of an interrupted restore", isThere)
	s.wantSame("ORDERS")
	s.want(t, 0, s.restore("shop.backup", "--account", "shop"), "consumer brief has inactive_threshold 10s")
	if config := s.stream(s.here, "JOBS").CachedInfo().Config; config.Replicas != 3 || config.Metadata["unibus.restoring"] != "" {
		t.Errorf("the repeated restore has not finished JOBS: %+v", config)
	}
	s.wantNextOrder(2, "JOBS")
	eventually(t, "the consumer to expire", func(context.Context) error {
		if err := isThere(); !errors.Is(err, jetstream.ErrConsumerNotFound) {
			return errors.Join(errors.New("it is still there"), err)
		}
		return nil
	})
}

// An origin and its readers go on together although they are restored one at a time, or a warning says how to achieve that.
func TestOriginsAndReadersAreRestoredApart(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startMove(t, cluster.Options{})
	fillStream(t, s.here, jetstream.StreamConfig{Name: "ORDERS", Replicas: 3}, 5)
	createStream(t, s.here, sourceOfOrders("REPORTS", jetstream.LimitsPolicy), 0)
	createStream(t, s.here, jetstream.StreamConfig{Name: "MIRROR", Mirror: &jetstream.StreamSource{Name: "ORDERS"}}, 0)
	s.wantNextOrder(6, "REPORTS", "MIRROR")
	noError(t, s.stream(s.here, "REPORTS").DeleteMsg(t.Context(), 6))
	s.mustCreate(t, "shop.backup")

	s.delete("REPORTS")
	s.want(t, 0, s.restoreStream("shop.backup", "REPORTS"))
	s.wantNextOrder(7, "REPORTS", "MIRROR")

	full := sourceOfOrders("FULL", jetstream.WorkQueuePolicy) // it is behind, and must not be told to skip the rest
	full.MaxMsgs, full.Discard = 3, jetstream.DiscardNew
	createStream(t, s.here, full, 0)
	s.waitForLastSeq(s.here, "FULL", 3)
	s.delete("ORDERS")
	s.want(t, 0, s.restoreStream("shop.backup", "ORDERS", "--dry-run"),
		"opt_start_seq 8 for the source ORDERS of REPORTS", "opt_start_seq 4 for the source ORDERS of FULL")
	s.delete("FULL")
	changeStream(t, s.here, s.stream(s.here, "REPORTS"), func(c *jetstream.StreamConfig) { c.Sources[0].OptStartSeq = 8 })
	s.want(t, 0, s.restoreStream("shop.backup", "ORDERS"), "so it continues with 8")
	s.wantNextOrder(8, "REPORTS", "MIRROR")

	s.delete("REPORTS", "MIRROR", "ORDERS")
	s.want(t, 0, s.restoreStream("shop.backup", "ORDERS"))
	s.want(t, 0, s.restoreStream("shop.backup", "REPORTS"))
	s.wantNextOrder(7, "REPORTS")

	s.delete("REPORTS", "ORDERS") // and a program makes an empty REPORTS, which must not fill itself from the restored ORDERS
	createStream(t, s.here, sourceOfOrders("REPORTS", jetstream.LimitsPolicy), 0)
	s.want(t, 0, s.restore("shop.backup", "--account", "shop", "--replace-empty"), "REPORTS: 5 messages, 0 consumers written")
	s.wantNextOrder(7, "REPORTS", "MIRROR")

	s.delete("REPORTS", "ORDERS") // and a program makes another ORDERS, of which nothing may be skipped
	fillStream(t, s.here, jetstream.StreamConfig{Name: "ORDERS"}, 0)
	s.want(t, 0, s.restoreStream("shop.backup", "REPORTS", "--dry-run"), "it may get all messages of ORDERS again")
	s.want(t, 0, s.restoreStream("shop.backup", "REPORTS"), "it may get all messages of ORDERS again")
	s.wantNextOrder(7, "REPORTS")
}

// A restore with a NATS tool gives a stream's replicas different creation times. The deep check finds that, and the manual's repair
// keeps a stream that sources it from repeating its messages.
func TestStreamWithTwoIdentitiesIsRepaired(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startMove(t, cluster.Options{})
	fillStream(t, s.here, jetstream.StreamConfig{Name: "ORDERS", Replicas: 3}, 5)
	tool := &churnProgram{js: s.here}
	snapshot, err := tool.takeSnapshot(t.Context(), "ORDERS")
	noError(t, err)
	s.delete("ORDERS")
	noError(t, tool.restoreSnapshot(t.Context(), "ORDERS", snapshot))
	reports := sourceOfOrders("REPORTS", jetstream.LimitsPolicy)
	reports.Replicas = 3
	createStream(t, s.here, reports, 0)
	s.wantNextOrder(6, "REPORTS")
	noError(t, s.stream(s.here, "REPORTS").DeleteMsg(t.Context(), 6))

	s.want(t, 0, []string{"cluster", "gate"}, "a restart can repeat all its messages")
	deep := []string{"cluster", "check", "--deep"}
	s.want(t, 1, deep, "shop/ORDERS differ in their time of creation, so a restart can repeat all its messages", "opt_start_seq 7 for the source ORDERS of REPORTS")
	s.setSourceStart("REPORTS", 7)
	if r := s.want(t, 1, deep, "restart the nodes in turn"); strings.Contains(r.Stdout+r.Stderr, "first stop") {
		t.Errorf("the check does not see the first step: %+v", r)
	}
	for _, node := range s.Nodes() {
		s.Term(node)
		s.StartNode(node)
		s.WaitHealthy(2 * time.Minute)
	}
	s.here = s.enter(t, 1, "shop")
	s.finishIdentityRepair()
}

func (s copySite) setSourceStart(reader string, seq uint64) {
	s.t.Helper()
	changeStream(s.t, s.here, s.stream(s.here, reader), func(c *jetstream.StreamConfig) { c.Sources[0].OptStartSeq = seq })
}

// finishIdentityRepair takes the manual's steps that follow the restart of all nodes. ORDERS must have had six messages, and REPORTS
// must repeat none of them.
func (s copySite) finishIdentityRepair() {
	t := s.t
	t.Helper()
	makeLeader(t, s.here, "ORDERS", 1)
	changeStream(t, s.here, s.stream(s.here, "ORDERS"), func(c *jetstream.StreamConfig) { c.Description = "repaired" })
	s.wantOrdersUnderEachLeader(7, "REPORTS")
	s.setSourceStart("REPORTS", 0)
	s.wantOrdersUnderEachLeader(10, "REPORTS")
	s.want(t, 0, []string{"cluster", "check", "--deep"})
}

// A stream that release 10 has moved in has two identities. The manual's repair works with the conversion as its restart. A restore
// of that release's backup names what it cannot keep.
func TestStreamsThatLevel10HasWritten(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startMove(t, cluster.Options{Bin: cluster.Released(t, cluster.Release10)})
	s.take(fillStream(t, s.old, jetstream.StreamConfig{Name: "ORDERS"}, 5), jetstream.ConsumerConfig{Durable: "billing", InactiveThreshold: time.Hour}, 3)
	s.create(sourceOfOrders("REPORTS", jetstream.LimitsPolicy))
	s.waitForLastSeq(s.old, "REPORTS", 5)
	s.migrate("copy --final", 0)
	s.wantNextOrder(6, "REPORTS")
	noError(t, s.stream(s.here, "REPORTS").DeleteMsg(t.Context(), 6))
	s.mustCreate(t, "released.backup")

	s.setSourceStart("REPORTS", 7)
	s.Convert()
	s.here = s.enter(t, 1, "shop")
	s.finishIdentityRepair()

	s.delete("REPORTS", "ORDERS")
	s.want(t, 0, s.restore("released.backup", "--account", "shop"),
		"it may get messages of ORDERS again that it has removed")
	s.wantOrdersUnderEachLeader(8, "REPORTS") // 7 is the message that it had removed
	s.want(t, 0, []string{"cluster", "check", "--deep"})
}

// migrate check fails for messages that nothing can have removed, and names those that something can. A second copy is refused.
func TestMigrateClaimsNoMoreThanItKnows(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startMove(t, cluster.Options{})
	fillStream(t, s.old, jetstream.StreamConfig{Name: "YEAR", MaxAge: 365 * 24 * time.Hour}, 20)
	fillStream(t, s.old, jetstream.StreamConfig{Name: "FULL", MaxMsgs: 5}, 5)
	for _, name := range []string{"WORKED", "PURGED"} {
		s.take(fillStream(t, s.old, jetstream.StreamConfig{Name: name, Retention: jetstream.WorkQueuePolicy}, 3), jetstream.ConsumerConfig{Durable: "worker"}, 1)
	}
	everything, err := s.here.Conn().SubscribeSync("$UNIBUS.>") // a program's wildcard is no lock
	noError(t, errors.Join(err, s.here.Conn().Flush()))
	first := s.CLICommand(nil, s.args("copy", "--final")...)
	noError(t, first.Start())
	_, err = everything.NextMsg(time.Minute)
	noError(t, err)
	s.migrate("copy --final", 1, "another migrate copy into account shop is running")
	noError(t, first.Wait())
	s.migrate("check", 0, "unibus has all that the old cluster has\n")
	s.migrate("check --stream FULL", 0, "no others were compared")

	s.publish(s.here, "FULL.new")
	s.wantLeft("WORKED", "worker", 2, 3)
	if r := s.migrate("check", 0, "which max_msgs can explain", "which its consumers can explain"); strings.Contains(r.Stdout, "has all") {
		t.Error("the check claims messages that are gone")
	}
	for _, name := range []string{"YEAR", "FULL", "PURGED"} {
		noError(t, s.stream(s.here, name).Purge(t.Context()))
	}
	s.migrate("check", 1, "YEAR: it has 20 messages in the old cluster, and unibus lacks at least 20", "not moved completely: FULL, PURGED, YEAR")
}

// A work queue that has finished all jobs of its source repeats none when a replica on a new disk leads it.
func TestSourceKeepsItsPositionOnANewDisk(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	s := startMove(t, cluster.Options{})
	fillStream(t, s.here, jetstream.StreamConfig{Name: "ORDERS", Replicas: 3}, 3)
	jobs := sourceOfOrders("JOBS", jetstream.WorkQueuePolicy)
	jobs.Replicas = 3
	createStream(t, s.here, jobs, 0)
	s.take(s.stream(s.here, "JOBS"), jetstream.ConsumerConfig{Durable: "worker"}, 3)
	waitForMessages(t, s.here, "JOBS", 0)
	for _, node := range s.Nodes() { // a server that stops replaces its Raft log, which has the jobs, with a snapshot
		if s.Term(node); node == 3 {
			noError(t, os.RemoveAll(filepath.Join(s.NodeDir(node), "state")))
		}
		s.StartNode(node)
		s.WaitHealthy(2 * time.Minute)
	}
	s.want(t, 0, []string{"cluster", "gate"})
	s.here = s.enter(t, 1, "shop")
	makeLeader(t, s.here, "JOBS", 3)
	s.wantNextOrder(4, "JOBS")
}

// An interest stream is not moved while it keeps messages for a source that is full, because its copy would drop them.
func TestMoveWaitsForTheReadersOfAnInterestStream(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startMove(t, cluster.Options{})
	orders := fillStream(t, s.old, jetstream.StreamConfig{Name: "ORDERS", Retention: jetstream.InterestPolicy}, 0)
	config := sourceOfOrders("REPORTS", jetstream.LimitsPolicy)
	config.MaxMsgs, config.Discard = 1, jetstream.DiscardNew
	reports := s.create(config)
	eventually(t, "the consumer of REPORTS", func(ctx context.Context) error {
		if info, err := orders.Info(ctx); err != nil || info.State.Consumers == 0 {
			return errors.Join(errors.New("there is none"), err)
		}
		return nil
	})
	for range 3 {
		s.publish(s.old, "ORDERS.0")
	}
	s.migrate("copy --final", 1, "it keeps messages for a mirror or source that is behind")
	changeStream(t, s.old, reports, func(c *jetstream.StreamConfig) { c.MaxMsgs = -1 })
	s.waitForLastSeq(s.old, "REPORTS", 3)
	s.migrate("copy --final", 0)
	s.wantNextOrder(4, "REPORTS")
}
