package accounts

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/internal/natsd/appstream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// TestRestoreOfOneStream restores single streams into a cluster that runs.
func TestRestoreOfOneStream(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startBackupSite(t, "shop streams=40", "full disk=3MB")
	for _, step := range []struct {
		name string
		run  func(*testing.T)
	}{
		{"beside its successor", s.restoreBesideSuccessor},
		{"copies are at rest", s.restoreCopiesAtRest},
		{"copies of buckets", s.restoreCopiesOfBuckets},
		{"changed settings", s.restoreChangedSettings},
		{"headers", s.restoreUnwelcomeHeaders},
		{"behind its mirror", s.restoreQueueBehindMirror},
		{"interrupted", s.repeatInterruptedRestore},
		{"full account", s.restoreFullAccount},
		{"a room with other messages", s.skipRoomWithOtherMessages},
	} {
		t.Run(step.name, step.run)
	}
}

func (s *backupSite) restoreStream(file, name string, more ...string) []string {
	return s.restore(file, append([]string{"--account", "shop", "--stream", name}, more...)...)
}

func waitForMessages(t *testing.T, js jetstream.JetStream, name string, count uint64) {
	t.Helper()
	cluster.WaitFor(t, time.Minute, "the messages in "+name, func() error {
		s, err := js.Stream(t.Context(), name)
		if err == nil && s.CachedInfo().State.Msgs != count {
			err = fmt.Errorf("%+v, want %d", s.CachedInfo().State, count)
		}
		return err
	})
}

func (s *backupSite) restoreBesideSuccessor(t *testing.T) {
	shop := s.enter(t, 1, "shop")
	orders := fillStream(t, shop, jetstream.StreamConfig{Name: "ORDERS", Replicas: 3}, 5)
	before := dumpStream(t, shop, "ORDERS")
	s.want(t, 0, s.create("orders.backup"))
	s.want(t, 0, s.restoreStream("orders.backup", "ORDERS"), "there already")
	noError(t, orders.Purge(t.Context()))
	for range 2 {
		_, err := shop.Publish(t.Context(), "ORDERS.new", nil)
		noError(t, err)
	}
	successor := dumpStream(t, shop, "ORDERS")
	for _, more := range [][]string{nil, {"--dry-run"}, {"--json"}} {
		s.want(t, 1, s.restoreStream("orders.backup", "ORDERS", more...), "stream ORDERS of account shop is not restored", "--as NAME")
	}
	s.want(t, 0, s.restore("orders.backup", "--account", "shop"), "skipped: it exists with 2 messages")
	s.want(t, 2, s.restore("orders.backup", "--account", "shop", "--as", "OLD"), "--as needs --stream")
	s.want(t, 0, s.restoreStream("orders.backup", "ORDERS", "--as", "OLD"), "5 messages, 0 consumers written as OLD, read back")
	s.want(t, 0, s.restoreStream("orders.backup", "ORDERS", "--as", "OLD"), "there already as OLD")
	if copied := dumpStream(t, shop, "OLD"); !slices.Equal(copied[1:], before[1:]) {
		t.Errorf("the copy has %q, want %q", copied, before)
	}
	if now := dumpStream(t, shop, "ORDERS"); !slices.Equal(now, successor) {
		t.Errorf("the successor has become %q", now)
	}
	fillStream(t, shop, jetstream.StreamConfig{Name: "TAKEN"}, 1)
	s.want(t, 1, s.restoreStream("orders.backup", "ORDERS", "--as", "TAKEN"), "stream TAKEN of account shop is not restored")

	noError(t, shop.DeleteStream(t.Context(), "ORDERS"))
	s.want(t, 0, s.restoreStream("orders.backup", "ORDERS"), "restart the programs that read these streams")
}

func (s *backupSite) skipRoomWithOtherMessages(t *testing.T) {
	mustRun(t, s.World, "room", "create", "ops", "--durable")
	for _, text := range []string{"first", "second", "third"} {
		mustRun(t, s.World, "pub", "ops", text)
	}
	s.mustCreate(t, "room.backup")
	s.want(t, 0, s.restore("room.backup", "--room", "ops"), "there already")
	rooms, err := sys.Connect(sys.ConnectOptions{
		URL: s.NATSURL(1), SeedFile: s.Seed("membership-bus"), CAFile: s.CA(), Inbox: "_INBOX_membership", Timeout: time.Minute, Once: true,
	})
	noError(t, err)
	defer rooms.Close()
	_, err = rooms.Request("$JS.API.STREAM.MSG.DELETE.ROOM_ops", []byte(`{"seq":2}`), time.Minute)
	noError(t, err)
	s.WaitForReplicas(t, "ops", 2)
	s.want(t, 1, s.restore("room.backup", "--room", "ops"), "the messages of room ops are not restored")
}

// restoreCopiesAtRest checks that a copy takes no message, sends none, and loses none.
func (s *backupSite) restoreCopiesAtRest(t *testing.T) {
	ctx := t.Context()
	const lifetime = 10 * time.Second
	shop := s.enter(t, 1, "shop")
	fillStream(t, shop, jetstream.StreamConfig{Name: "ORIGIN"}, 3)
	acknowledge(t, fillStream(t, shop, jetstream.StreamConfig{Name: "JOBS", Retention: jetstream.WorkQueuePolicy}, 3), 0, 1)
	for _, config := range []jetstream.StreamConfig{
		{Name: "MIRROR", Mirror: &jetstream.StreamSource{Name: "ORIGIN"}},
		{Name: "SOURCED", Sources: []*jetstream.StreamSource{{Name: "ORIGIN"}}, RePublish: &jetstream.RePublish{Source: ">", Destination: "again.>"}},
	} {
		_, err := shop.CreateStream(ctx, config)
		noError(t, err)
		waitForMessages(t, shop, config.Name, 3)
	}
	fillStream(t, shop, jetstream.StreamConfig{Name: "BRIEF", MaxAge: lifetime}, 3)
	fillStream(t, shop, jetstream.StreamConfig{Name: "TIMED", AllowMsgSchedules: true, AllowMsgTTL: true}, 1)
	_, err := shop.Publish(ctx, "TIMED.soon", nil, jetstream.WithMsgTTL(lifetime))
	noError(t, err)
	_, err = shop.PublishMsg(ctx, &nats.Msg{Subject: "TIMED.schedule", Header: nats.Header{
		"Nats-Schedule": {"@at " + time.Now().Add(lifetime).UTC().Format(time.RFC3339)}, "Nats-Schedule-Target": {"TIMED.fired"},
	}})
	noError(t, err)
	s.want(t, 0, s.read("verify", s.mustCreate(t, "rest.backup")), "BRIEF: 3 messages", "TIMED: 3 messages")
	waitForMessages(t, shop, "BRIEF", 0)
	waitForMessages(t, shop, "TIMED", 2)
	names := []string{"JOBS", "MIRROR", "SOURCED", "BRIEF", "TIMED"}
	for _, name := range names {
		s.want(t, 0, s.restoreStream("rest.backup", name, "--as", name+"_OLD"), "0 consumers written as "+name+"_OLD, read back")
	}
	_, err = shop.Publish(ctx, "ORIGIN.later", nil)
	noError(t, err)
	waitForMessages(t, shop, "MIRROR", 4)
	jobs, err := shop.Stream(ctx, "JOBS_OLD")
	noError(t, err)
	acknowledge(t, jobs, 3, 0)
	cluster.Hold(t, 3*time.Second, "the copies", func() error {
		for _, name := range names {
			copied, err := shop.Stream(ctx, name+"_OLD")
			if err != nil {
				return err
			}
			info := copied.CachedInfo()
			config := info.Config
			isConnected := config.Mirror != nil || config.Sources != nil || config.RePublish != nil || config.AllowMsgSchedules
			if isConnected || info.State.Msgs != 3 || info.State.LastSeq != 3 || config.Subjects[0] != "$UNIBUS.unused."+config.Name {
				return fmt.Errorf("%+v", info)
			}
		}
		return nil
	})
}

func (s *backupSite) mustCreate(t *testing.T, file string) string {
	t.Helper()
	s.want(t, 0, s.create(file))
	return file
}

func (s *backupSite) restoreCopiesOfBuckets(t *testing.T) {
	ctx := t.Context()
	shop := s.enter(t, 1, "shop")
	kv, err := shop.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "prices", History: 2, Replicas: 3})
	noError(t, err)
	_, err = kv.PutString(ctx, "eu.tea", "3")
	noError(t, err)
	store, err := shop.CreateObjectStore(ctx, jetstream.ObjectStoreConfig{Bucket: "images"})
	noError(t, err)
	logo := bytes.Repeat([]byte("logo"), 100_000)
	_, err = store.PutBytes(ctx, "logo", logo)
	noError(t, err)
	s.mustCreate(t, "buckets.backup")
	s.want(t, 0, s.restoreStream("buckets.backup", "KV_prices", "--as", "KV_old-prices"), "read back")
	s.want(t, 0, s.restoreStream("buckets.backup", "OBJ_images", "--as", "OBJ_old"), "read back")

	kv, err = shop.KeyValue(ctx, "old-prices")
	noError(t, err)
	price, err := kv.Get(ctx, "eu.tea")
	noError(t, err)
	if keys, err := kv.Keys(ctx); err != nil || !slices.Equal(keys, []string{"eu.tea"}) || string(price.Value()) != "3" {
		t.Errorf("the bucket has %q with the value %q: %v", keys, price.Value(), err)
	}
	store, err = shop.ObjectStore(ctx, "old")
	noError(t, err)
	if object, err := store.GetBytes(ctx, "logo"); err != nil || !bytes.Equal(object, logo) {
		t.Errorf("the object has %d other bytes: %v", len(object), err)
	}
}

func changeStream(t *testing.T, js jetstream.JetStream, s jetstream.Stream, change func(*jetstream.StreamConfig)) {
	t.Helper()
	config := s.CachedInfo().Config
	change(&config)
	_, err := js.UpdateStream(t.Context(), config)
	noError(t, err)
}

// wantOnAllNodes checks that each node has these messages. It does not wait, because the restore must have waited already.
func (s *backupSite) wantOnAllNodes(t *testing.T, name string, messages uint64) {
	t.Helper()
	servers := sys.AppSurvey{Conn: s.In(t).Sys(), IsSystem: true, Nodes: []string{"n1", "n2", "n3"}}
	byNode, err := appstream.ReplicasByNode(t.Context(), servers, "shop")
	noError(t, err)
	for node, replicas := range byNode {
		if !slices.ContainsFunc(replicas, func(r appstream.Replica) bool { return r.Name == name && r.State.Messages == messages }) {
			t.Errorf("%s has %+v", node, replicas)
		}
	}
}

// restoreChangedSettings restores streams whose settings have changed. It covers the changes that TestRandomStreamsSurviveARestore
// lacks, and the most likely change.
func (s *backupSite) restoreChangedSettings(t *testing.T) {
	ctx := t.Context()
	shop := s.enter(t, 1, "shop")
	changeStream(t, shop, fillNumbered(t, shop, jetstream.StreamConfig{Name: "SMALLER", Replicas: 3}), func(c *jetstream.StreamConfig) { c.MaxMsgSize = 100 })
	looped := fillStream(t, shop, jetstream.StreamConfig{Name: "LOOPED"}, 1)
	_, err := looped.CreatePushConsumer(ctx, jetstream.ConsumerConfig{Durable: "pushed", DeliverSubject: "pushed", DeliverPolicy: jetstream.DeliverNewPolicy})
	noError(t, err)
	changeStream(t, shop, looped, func(c *jetstream.StreamConfig) { c.Subjects = append(c.Subjects, "pushed") })
	scaled := fillStream(t, shop, jetstream.StreamConfig{Name: "SCALED", Replicas: 3}, 1)
	_, err = scaled.CreateConsumer(ctx, jetstream.ConsumerConfig{Durable: "single", Replicas: 1})
	noError(t, err)
	changeStream(t, shop, scaled, func(c *jetstream.StreamConfig) { c.Retention = jetstream.InterestPolicy })
	grown := fillStream(t, shop, jetstream.StreamConfig{Name: "GROWN", MaxMsgSize: 1000}, 1)
	_, err = shop.CreateStream(ctx, jetstream.StreamConfig{Name: "NARROW", MaxMsgSize: 1000, Mirror: &jetstream.StreamSource{Name: "GROWN"}})
	noError(t, err)
	waitForMessages(t, shop, "NARROW", 1)
	changeStream(t, shop, grown, func(c *jetstream.StreamConfig) { c.MaxMsgSize = 2000 })
	s.mustCreate(t, "changed.backup")
	for _, name := range []string{"SMALLER", "LOOPED", "SCALED"} {
		before := dumpStream(t, shop, name)
		noError(t, shop.DeleteStream(ctx, name))
		s.want(t, 0, s.restoreStream("changed.backup", name), "written, read back")
		if name == "SMALLER" {
			s.wantOnAllNodes(t, name, 100)
		}
		if after := dumpStream(t, shop, name); !slices.Equal(after, before) {
			t.Errorf("%q, want %q", after[0], before[0])
		}
	}
	noError(t, shop.DeleteStream(ctx, "NARROW"))
	s.want(t, 0, s.restoreStream("changed.backup", "NARROW"), "written, read back", "it has no max_msg_size any more")
}

// restoreUnwelcomeHeaders restores messages that the servers would drop or refuse for a header that came with them from another stream.
func (s *backupSite) restoreUnwelcomeHeaders(t *testing.T) {
	ctx := t.Context()
	shop := s.enter(t, 1, "shop")
	fillStream(t, shop, jetstream.StreamConfig{Name: "EVENTS", AllowMsgTTL: true}, 0)
	for _, config := range []jetstream.StreamConfig{
		{Name: "ARCHIVE", Mirror: &jetstream.StreamSource{Name: "EVENTS"}, Replicas: 3},
		{Name: "ALL", Sources: []*jetstream.StreamSource{{Name: "EVENTS"}}},
	} {
		_, err := shop.CreateStream(ctx, config)
		noError(t, err)
	}
	for n, publish := range []func() (*jetstream.PubAck, error){
		func() (*jetstream.PubAck, error) {
			return shop.Publish(ctx, "EVENTS.largest", make([]byte, shop.Conn().MaxPayload()))
		},
		func() (*jetstream.PubAck, error) {
			return shop.Publish(ctx, "EVENTS.brief", nil, jetstream.WithMsgTTL(3*time.Second))
		},
	} {
		_, err := publish()
		noError(t, err)
		waitForMessages(t, shop, "ARCHIVE", uint64(n+1))
		waitForMessages(t, shop, "ALL", uint64(n+1))
	}
	waitForMessages(t, shop, "EVENTS", 1)
	s.mustCreate(t, "headers.backup")
	for name, note := range map[string]string{"ARCHIVE": "1 messages have Past-TTL", "ALL": "1 messages lack their header Nats-Stream-Source"} {
		noError(t, shop.DeleteStream(ctx, name))
		s.want(t, 0, s.restoreStream("headers.backup", name), "2 messages, 0 consumers written, read back", note)
		s.want(t, 0, s.restoreStream("headers.backup", name), "there already")
		waitForMessages(t, shop, name, 2)
	}
}

// restoreQueueBehindMirror restores a work queue whose mirror has later messages, as when they arrive between the two copies. The mirror
// must get the next message of the restored queue.
func (s *backupSite) restoreQueueBehindMirror(t *testing.T) {
	ctx := t.Context()
	shop := s.enter(t, 1, "shop")
	queue := jetstream.StreamConfig{Name: "TASKS", Retention: jetstream.WorkQueuePolicy, Replicas: 3}
	fillStream(t, shop, queue, 5)
	_, err := shop.CreateStream(ctx, jetstream.StreamConfig{Name: "DONE", Mirror: &jetstream.StreamSource{Name: "TASKS"}, Replicas: 3})
	noError(t, err)
	waitForMessages(t, shop, "DONE", 5)
	noError(t, shop.DeleteStream(ctx, "TASKS"))
	fillStream(t, shop, queue, 2)
	s.mustCreate(t, "behind.backup")
	noError(t, shop.DeleteStream(ctx, "DONE"))
	noError(t, shop.DeleteStream(ctx, "TASKS"))
	s.want(t, 0, s.restoreStream("behind.backup", "TASKS"), "continues with 6")
	s.want(t, 0, s.restoreStream("behind.backup", "DONE"), "5 messages")
	stored, err := shop.Publish(ctx, "TASKS.new", nil)
	noError(t, err)
	if stored.Sequence != 6 {
		t.Errorf("the next message has sequence number %d, want 6", stored.Sequence)
	}
	waitForMessages(t, shop, "DONE", 6)
}

// killRestoreOf runs a restore, and kills it when the servers have all of the stream.
func (s *backupSite) killRestoreOf(t *testing.T, js jetstream.JetStream, file, name string) {
	t.Helper()
	uploaded, err := js.Conn().SubscribeSync("$JS.EVENT.ADVISORY.STREAM.RESTORE_COMPLETE." + name)
	noError(t, err)
	noError(t, js.Conn().Flush())
	restore := s.In(t).CLICommand(nil, s.restoreStream(file, name)...)
	noError(t, restore.Start())
	_, err = uploaded.NextMsg(time.Minute)
	noError(t, errors.Join(err, restore.Process.Kill()))
	if restore.Wait() == nil {
		t.Fatal("the restore has ended before it was killed")
	}
}

func (s *backupSite) repeatInterruptedRestore(t *testing.T) {
	ctx := t.Context()
	shop := s.enter(t, 1, "shop")
	random := rand.NewChaCha8([32]byte{})
	large := make([]byte, 512<<10) // to read so much back takes long enough for the kill
	for _, config := range []jetstream.StreamConfig{{Name: "QUEUE", Retention: jetstream.WorkQueuePolicy}, {Name: "LOWERED"}} {
		config.Replicas = 3
		made := fillStream(t, shop, config, 0)
		for range 40 {
			_, _ = random.Read(large)
			_, err := shop.Publish(ctx, config.Name+".large", large)
			noError(t, err)
		}
		if config.Name == "LOWERED" {
			changeStream(t, shop, made, func(c *jetstream.StreamConfig) { c.MaxMsgSize = 100 })
		}
	}
	before := dumpStream(t, shop, "LOWERED")
	s.mustCreate(t, "large.backup")
	for _, name := range []string{"QUEUE", "LOWERED"} {
		noError(t, shop.DeleteStream(ctx, name))
		s.killRestoreOf(t, shop, "large.backup", name)
		waitForMessages(t, shop, name, 40)
	}
	s.want(t, 0, s.restoreStream("large.backup", "LOWERED"), "there already")
	if after := dumpStream(t, shop, "LOWERED"); !slices.Equal(after, before) {
		t.Errorf("%q, want %q", after[0], before[0])
	}
	queue, err := shop.Stream(ctx, "QUEUE")
	noError(t, err)
	acknowledge(t, queue, 3, 0)
	s.want(t, 0, s.restoreStream("large.backup", "QUEUE"), "there already; its limits or consumers have removed 3 of them since")
	// That restore has finished, so the next one no longer takes the stream for its own, and fails because messages are missing.
	s.want(t, 1, s.restoreStream("large.backup", "QUEUE"), "it exists with 37 messages")
}

// restoreFullAccount fills an account, which the servers let go a little beyond its limit, and follows what the restore says.
func (s *backupSite) restoreFullAccount(t *testing.T) {
	full := s.enter(t, 1, "full")
	fillStream(t, full, jetstream.StreamConfig{Name: "ALL", Replicas: 3}, 0)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var err error
	for err == nil {
		_, err = full.Publish(ctx, "ALL.more", make([]byte, 300_000))
	}
	if !strings.Contains(err.Error(), "resource limits exceeded") {
		t.Fatal(err)
	}
	before := dumpStream(t, full, "ALL")
	s.mustCreate(t, "full.backup")
	noError(t, full.DeleteStream(t.Context(), "ALL"))
	restore := s.restore("full.backup", "--account", "full")
	cluster.WaitFor(t, time.Minute, "the deleted stream's space", func() error {
		info, err := full.AccountInfo(t.Context())
		if err == nil && info.Store > 0 {
			err = fmt.Errorf("%d bytes are stored", info.Store)
		}
		return err
	})
	refusal := s.want(t, 1, restore, "it needs at least disk=", "a full account exceeds its limit a little").Stderr
	s.In(t).SetAccounts("shop streams=40", "full "+regexp.MustCompile(`disk=[0-9]+MB`).FindString(refusal))
	s.want(t, 0, restore, "written, read back")
	if after := dumpStream(t, s.enter(t, 1, "full"), "ALL"); !slices.Equal(after, before) {
		t.Errorf("%q, want %q", after[0], before[0])
	}
}
