package queues

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// backupWorld has a room with the messages job1 to job10, of which a queue has finished 6, a consumer of the reader 3, and a
// forwarder 4.
type backupWorld struct {
	*world
	file, key string
	leaver    *team.Person // has a push consumer, and is removed after the backup
	rotated   *team.Person // has a forwarder that was saved under an earlier key
}

// listenerConfig is what the reader's program sends at each start.
var listenerConfig = jetstream.ConsumerConfig{Durable: "listener", AckPolicy: jetstream.AckExplicitPolicy}

// Queues, the durable consumers of members and the cursors of forwarders keep their positions through a refilled node, a lost
// stream and the loss of all nodes.
func TestQueueBackup(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	dir := t.TempDir()
	b := &backupWorld{
		world: newWorld(t, cluster.Options{Long: true, Lease: cluster.ShortLease}),
		file:  filepath.Join(dir, "nightly.backup"), key: filepath.Join(dir, "backup.key"),
	}
	b.setUp(t)
	for _, s := range []struct {
		name string
		test func(*backupWorld, *testing.T)
	}{
		{"nightly backup", (*backupWorld).checkNightlyBackup},
		{"merge", (*backupWorld).checkMerge},
		{"lost stream", (*backupWorld).checkLostStream},
		{"refilled node", (*backupWorld).checkRefilledNode},
		{"all nodes lost", (*backupWorld).checkAllNodesLost},
	} {
		t.Run(s.name, func(t *testing.T) {
			in := *b
			in.world = b.in(t)
			s.test(&in, t)
		})
	}
}

func (b *backupWorld) setUp(t *testing.T) {
	room := b.addRoom("jobs", jobRoom)
	publish(t, room, "work", numbered("job", 10)...)
	queue := must(room.CreateQueue(timeout(t), sdk.QueueConfig{Name: "work", MaxDeliver: 7, AckWait: time.Hour}))(t)
	for range 6 {
		check(t, must(queue.Next(timeout(t)))(t).Ack(timeout(t)))
	}
	must(queue.Next(timeout(t)))(t) // job7 is in progress during the backup
	must(room.CreateQueue(timeout(t), sdk.QueueConfig{Name: "dropped"}))(t)
	b.addQueue(b.addRoom("empty", bus.Retention{}), "work") // as an earlier release has left it, outside a job room

	listener := must(b.stock(b.reader).CreateOrUpdateConsumer(timeout(t), "ROOM_jobs", listenerConfig))(t)
	for range 3 {
		check(t, nextStock(t, listener).DoubleAck(timeout(t)))
	}
	b.leaver = b.AddUser("leaver")
	b.Join("jobs", b.leaver, bus.Reader)
	must(b.stock(b.leaver).CreatePushConsumer(timeout(t), "ROOM_jobs", jetstream.ConsumerConfig{
		Durable: "pushed", DeliverSubject: protocol.InboxPrefix(b.leaver.Key()) + ".pushed",
	}))(t)

	// Two users have a forwarder of the same name, and one of them gets a new key while it is stopped.
	b.rotated = b.AddUser("rotated")
	b.Join("jobs", b.rotated, bus.Reader)
	for _, p := range []*team.Person{b.writer, b.rotated} {
		_, _, err := b.SDK(t, p).UpdateForwarder(timeout(t), "jobs", "mail", bus.Forward{Next: 5, Since: time.Now(), Holder: "m1/1"}, 0)
		check(t, err)
	}
	b.rotated = b.rotate(b.Admin, b.rotated)
}

func (b *backupWorld) restore(words string, flags ...string) cluster.Result {
	b.T.Helper()
	signer := team.PublicKey(b.T, b.Seed("membership-ctrl"))
	return b.run(b.Admin, 0, words, append([]string{"--direct", "restore", b.file, "--signer", signer, "--age-identity", b.key, "--yes"}, flags...)...)
}

// A backup with the key of a node has the cursors, and an entry in the audit log.
func (b *backupWorld) checkNightlyBackup(t *testing.T) {
	b.run(b.Admin, 0, "", "backup", "key", "--out", b.key)
	b.run(b.Admin, 0, "consumers 5, forwarders 2", "backup", "create", "--membership-seed", b.Seed("membership-ctrl"),
		"--out", b.file, "--recipients-file", b.key+".pub")
	b.run(b.Admin, 0, `"instance": "unibusctl-backup"`, "audit", "list", "--action", "backup.create", "--json")
	b.run(b.Admin, 0, "", "audit", "verify")
	if cluster.Full {
		b.run(b.Admin, 0, "room jobs: 4 consumers written", "backup", "drill", b.file, "--age-identity", b.key,
			"--signer", team.PublicKey(t, b.Seed("membership-ctrl")))
	}
}

// A merge into a room that has kept its stream brings back nothing that was deleted since.
func (b *backupWorld) checkMerge(t *testing.T) {
	b.run(b.owner, 0, "", "queue", "delete", "jobs", "dropped", "--yes")
	b.run(b.owner, 0, "", "room", "remove", "jobs", "leaver", "--yes")
	r := b.restore("room jobs: 1 consumers skipped: deleted here since", "--merge")
	if !strings.Contains(r.Stdout, "room jobs: 2 consumers there already") {
		t.Errorf("the restore says:\n%s", r.Stdout)
	}
}

// A restore that refills a lost stream restores its consumers, except those of former members. A queue that was created on the
// empty stream in between stays.
func (b *backupWorld) checkLostStream(t *testing.T) {
	servers := b.roomsAccount()
	check(t, servers.DeleteStream(timeout(t), "ROOM_jobs"))
	b.run(b.Admin, 0, "has an empty stream", "--direct", "cluster", "repair", "ROOM_jobs", "--empty", "--yes")
	b.run(b.owner, 0, "", "queue", "create", "jobs", "meanwhile", "--topic", "work")
	r := b.restore("consumers written", "--merge")
	if !strings.Contains(r.Stdout, "room jobs: 4 consumers written") {
		t.Errorf("the restore says:\n%s", r.Stdout)
	}
	_, err := servers.PushConsumer(timeout(t), "ROOM_jobs", b.leaver.Key().NKey()+"~pushed")
	if !errors.Is(err, jetstream.ErrConsumerNotFound) || !strings.Contains(r.Stdout, "1 consumers skipped: their user is no longer a member") {
		t.Errorf("the consumer of a former member is restored: %v\n%s", err, r.Stdout)
	}
	b.run(b.reader, 0, `"waiting": 0`, "queue", "info", "jobs", "meanwhile", "--json")
	b.wantPositions(t, 7, 4)
}

// A node whose store was emptied gets the consumers from the others, so that it can stand in for one of them.
func (b *backupWorld) checkRefilledNode(t *testing.T) {
	b.Kill(3)
	check(t, os.RemoveAll(filepath.Dir(b.StoreDir(3))))
	b.StartNode(3)
	b.WaitHealthy(90 * time.Second)
	servers := b.roomsAccount()
	for _, name := range []string{"jobs~shared-work", b.reader.Key().NKey() + "~listener"} {
		cluster.WaitFor(t, time.Minute, "three replicas of "+name, func() error {
			c, err := servers.Consumer(timeout(t), "ROOM_jobs", name)
			if err == nil && (len(c.CachedInfo().Cluster.Replicas) != 2 ||
				slices.ContainsFunc(c.CachedInfo().Cluster.Replicas, func(p *jetstream.PeerInfo) bool { return !p.Current })) {
				err = fmt.Errorf("it has %+v", c.CachedInfo().Cluster)
			}
			return err
		})
	}
	b.Kill(1)
	defer b.StartNode(1)
	cluster.WaitFor(t, time.Minute, "the failover", func() error {
		_, err := b.SDK(t, b.owner).Me(timeout(t))
		return err
	})
	b.wantPositions(t, 8, 5)
}

func (b *backupWorld) checkAllNodesLost(t *testing.T) {
	b.loseAllNodes(t)
	b.restore("room jobs: 4 consumers would be written", "--dry-run")
	b.restore("room jobs: 3 consumers written", "--revoked", "leaver")
	b.restore("room jobs: 2 forwarders there already", "--revoked", "leaver")
	b.WaitForLogin(b.reader, b.Nodes()...)
	b.wantPositions(t, 7, 4)
	b.run(b.reader, 0, "work in room empty", "queue", "info", "empty", "work")
	b.run(b.owner, 0, "unibusctl room set empty --jobs", "queue", "create", "empty", "work", "--ack-wait", "1h")
	b.waitForUnprotected(t, 1)
	for _, p := range []*team.Person{b.writer, b.rotated} {
		if f, _, err := b.SDK(t, p).Forwarder(timeout(t), "jobs", "mail"); err != nil || f.Next != 5 || f.Holder != "" {
			t.Errorf("the forwarder of %s is %+v: %v", p.Name, f, err)
		}
	}
}

// wantPositions checks and finishes the next job of the queue and the next message of the listener. Their programs start
// with the same configuration as before.
func (b *backupWorld) wantPositions(t *testing.T, job, message int) {
	t.Helper()
	config := sdk.QueueConfig{Name: "work", MaxDeliver: 7, AckWait: time.Hour}
	queue := must(b.OpenRoom(t, b.owner, "jobs").CreateQueue(timeout(t), config))(t)
	next := must(queue.Next(timeout(t)))(t)
	check(t, next.Ack(timeout(t)))
	var listener jetstream.Consumer
	js := b.stock(b.reader)
	cluster.WaitFor(t, time.Minute, "the listener", func() (err error) {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		listener, err = js.CreateOrUpdateConsumer(ctx, "ROOM_jobs", listenerConfig)
		return err
	})
	m := nextStock(t, listener)
	check(t, m.DoubleAck(timeout(t)))
	if got, want := fmt.Sprintf("%s %s", next.Data, m.Data()), fmt.Sprintf("job%d job%d", job, message); got != want {
		t.Errorf("the queue and the listener go on with %s, want %s", got, want)
	}
}
