package gateway

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// Unmodified clients use JetStream in their rooms, and nothing else. The subtests share a cluster, and no room or user.
func TestGateway(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := startWorld(t, cluster.Options{Long: true, Env: map[cluster.Service]map[string]string{
		cluster.Membership: {"UNIBUS_CONSUMER_LIMITS": "6:200:9:2000"},
	}})
	w.run(t, "streams", testStreams)
	w.run(t, "consumers", testConsumers)
	w.run(t, "shared", testSharedConsumer)
	w.run(t, "quotas", testQuotas)
	w.run(t, "reply subjects", testForeignReplySubjects)
	w.run(t, "configuration", testForeignConfiguration)
	w.run(t, "acks", testForeignAcks)
	w.run(t, "remove", testRemove)
	w.run(t, "demote", testDemote)
	w.run(t, "through", testRemoveFromGrantingRoom)
	w.run(t, "expire", testExpire)
	w.run(t, "suspend", testSuspend)
	w.run(t, "rotate", testRotate)
}

// A member lists and reads the streams of their own rooms. Any other stream does not exist for them.
func testStreams(t *testing.T, w *world) {
	ctx := t.Context()
	w.addRoom(t, "news")
	w.addRoom(t, "foreign")
	w.AddRoom("chat", w.Admin, bus.RoomOptions{})
	w.mustRun(t, "room", "create", "safe", "--durable", "--encrypted")
	reader := w.addMember("streams-reader", "news", bus.Reader)
	w.Join("chat", reader, bus.Reader)
	admin, c := w.connect(t, 1, w.Admin), w.connect(t, 2, reader)
	admin.publish(t, "news", "a", "first")
	admin.publish(t, "news", "a", "second")
	admin.publish(t, "news", "b", "third")

	if account := must(c.AccountInfo(ctx))(t); account.API.Level == 0 || account.Streams != 0 || account.Store != 0 {
		t.Errorf("the account: %+v", account)
	}
	var names, listed []string
	for name := range c.StreamNames(ctx).Name() {
		names = append(names, name)
	}
	for info := range c.ListStreams(ctx).Info() {
		listed = append(listed, fmt.Sprint(info.Config.Name, " ", info.State.Msgs))
	}
	wantEqual(t, "names", names, "ROOM_news")
	wantEqual(t, "list", listed, "ROOM_news 3")
	if name := must(c.StreamNameBySubject(ctx, "store.news.*.a"))(t); name != "ROOM_news" {
		t.Errorf("by subject: %s", name)
	}
	if _, err := c.StreamNameBySubject(ctx, "store.foreign.>"); !errors.Is(err, jetstream.ErrStreamNotFound) {
		t.Errorf("a foreign room by subject: %v", err)
	}
	if page := string(admin.call(t, "STREAM.NAMES", `{"offset":1}`).raw); !strings.Contains(page, `"streams":["ROOM_news"],"total":2`) {
		t.Errorf("the second page: %s", page)
	}

	s := must(c.Stream(ctx, "ROOM_news"))(t)
	cluster.WaitFor(t, patience, "the last message of a topic", func() error { // any replica answers a direct get
		m, err := s.GetLastMsgForSubject(ctx, "store.news.*.a")
		if err == nil && (string(m.Data) != "second" || m.Sequence != 2) {
			err = fmt.Errorf("%+v", m)
		}
		return err
	})
	if _, err := s.GetLastMsgForSubject(ctx, "store.news.*.none"); !errors.Is(err, jetstream.ErrMsgNotFound) {
		t.Errorf("a topic without messages: %v", err)
	}
	if r := c.call(t, "STREAM.MSG.GET.ROOM_news", `{"seq":3}`); !strings.Contains(string(r.raw), `"data":"dGhpcmQ="`) {
		t.Errorf("a message by its number: %s", r.raw)
	}
	w.mustRun(t, "room", "delete-message", "news", "3", "--yes")
	if _, err := s.GetMsg(ctx, 3); !errors.Is(err, jetstream.ErrMsgNotFound) {
		t.Errorf("a deleted message: %v", err)
	}

	foreign := c.call(t, "STREAM.INFO.ROOM_foreign", "")
	absent := c.call(t, "STREAM.INFO.ROOM_absent", "")
	if string(foreign.raw) != string(absent.raw) || foreign.Error == nil || foreign.Error.ErrorCode != jetstream.JSErrCodeStreamNotFound {
		t.Errorf("a foreign room: %s; an absent one: %s", foreign.raw, absent.raw)
	}
	c.wantRefusal(t, 404, "stream not found", "STREAM.INFO.OBJ_UNIBUS_blobs", "")
	c.wantRefusal(t, 400, "not durable", "STREAM.INFO.ROOM_chat", "")
	c.wantSilence(t, "DIRECT.GET.ROOM_news", `{"seq":1,"batch":10}`)
	admin.wantRefusal(t, 403, "encrypted", "STREAM.INFO.ROOM_safe", "")
	admin.wantRefusal(t, 403, "encrypted", "CONSUMER.CREATE.ROOM_safe.x", `{"config":{}}`)
	for _, subject := range []string{
		"STREAM.DELETE.ROOM_news", "STREAM.PURGE.ROOM_news", "STREAM.UPDATE.ROOM_news", "STREAM.CREATE.mine", "STREAM.MSG.DELETE.ROOM_news",
		"STREAM.SNAPSHOT.ROOM_news", "STREAM.LEADER.STEPDOWN.ROOM_news", "CONSUMER.PAUSE.ROOM_news.x", "CONSUMER.RESET.ROOM_news.x",
	} {
		admin.wantRefusal(t, 403, "not available in unibus", subject, "{}")
	}
}

// A reader has durable, ordered and push consumers under names of their own, each with three replicas.
func testConsumers(t *testing.T, w *world) {
	ctx := t.Context()
	w.addRoom(t, "log")
	admin := w.connect(t, 1, w.Admin)
	c := w.connect(t, 2, w.addMember("log-reader", "log", bus.Reader))
	other := w.connect(t, 3, w.addMember("log-other", "log", bus.Reader))
	for i := range 4 {
		admin.publish(t, "log", fmt.Sprint("t", i%2), fmt.Sprint("m", i))
	}

	durable := c.create(t, "log", jetstream.ConsumerConfig{Durable: "mine", MaxAckPending: -1, Replicas: 1})
	if info := durable.CachedInfo(); info.Name != "mine" || info.Config.Durable != "mine" || info.Config.MaxAckPending != 10_000 ||
		info.Config.InactiveThreshold != 30*24*time.Hour {
		t.Errorf("the consumer: %+v", info)
	}
	ackAll(t, fetch(t, durable, 2)...)
	again := must(w.connect(t, 3, c.Person).Consumer(ctx, "ROOM_log", "mine"))(t)
	third := fetch(t, again, 1)[0]
	if err := third.Nak(); err != nil {
		t.Fatal(err)
	}
	rest := texts(fetch(t, again, 2))
	slices.Sort(rest)
	wantEqual(t, "after a nak, on another node", rest, "m2", "m3")
	sameName := other.create(t, "log", jetstream.ConsumerConfig{Durable: "mine", FilterSubject: "store.log.*.t1"})
	wantEqual(t, "another user's consumer of the same name", texts(fetch(t, sameName, 2)), "m1", "m3")

	ordered := must(c.OrderedConsumer(ctx, "ROOM_log", jetstream.OrderedConsumerConfig{}))(t)
	wantEqual(t, "ordered", texts(fetch(t, ordered, 4)), "m0", "m1", "m2", "m3")

	legacy := must(c.nc.JetStream(nats.APIPrefix(protocol.JetStreamPrefix(c.Key()))))(t)
	for name, options := range map[string][]nats.SubOpt{"ordered push": {nats.OrderedConsumer()}, "durable push": {nats.Durable("push")}} {
		sub := must(legacy.SubscribeSync("store.log.*.t0", options...))(t)
		first, second := must(sub.NextMsg(patience))(t), must(sub.NextMsg(patience))(t)
		wantEqual(t, name, []string{string(first.Data), string(second.Data)}, "m0", "m2")
		if name == "durable push" {
			if err := second.AckSync(); err != nil {
				t.Errorf("the ack of a push consumer: %v", err)
			}
		}
	}
	for _, name := range w.serverConsumers(t, "log") {
		if info := w.serverInfo(t, "log", name); len(info.Cluster.Replicas) != 2 ||
			info.Config.MemoryStorage != (info.Config.Durable == "") {
			t.Errorf("%s: %+v on %+v", name, info.Config, info.Cluster)
		}
	}

	s := must(other.Stream(ctx, "ROOM_log"))(t)
	var listed []string
	for info := range s.ListConsumers(ctx).Info() {
		listed = append(listed, info.Name+" "+info.Config.FilterSubject)
	}
	wantEqual(t, "the other user's list", listed, "mine store.log.*.t1")
	if err := s.DeleteConsumer(ctx, "push"); !errors.Is(err, jetstream.ErrConsumerNotFound) {
		t.Errorf("deleting a name that only another user has: %v", err)
	}
	if err := s.DeleteConsumer(ctx, "mine"); err != nil {
		t.Error(err)
	}
	if _, err := again.Info(ctx); err != nil {
		t.Errorf("after another user has deleted the same name: %v", err)
	}

	// The Raft groups of consumers are no replicas of streams, and no faults.
	if out := w.mustRun(t, "cluster", "check", "--deep"); !strings.HasPrefix(out, "OK") {
		t.Errorf("cluster check: %s", out)
	}
	cluster.WaitFor(t, patience, "the audit entries", func() error {
		out := w.mustRun(t, "audit", "list", "--room", "log", "--json")
		if strings.Count(out, `"consumer.create"`) != 3 || strings.Count(out, `"consumer.delete"`) != 1 {
			return errors.New(out)
		}
		return nil
	})
	if n := w.Metric(cluster.Membership, `unibus_gateway_requests_total{operation="ack",result="ok"}`); n < 4 {
		t.Errorf("%v acks are counted", n)
	}
}

// Writers share a consumer that only owners configure. Readers see it, and take nothing from it.
func testSharedConsumer(t *testing.T, w *world) {
	ctx := t.Context()
	w.addJobRoom(t, "work")
	admin := w.connect(t, 1, w.Admin)
	reader := w.connect(t, 1, w.addMember("work-reader", "work", bus.Reader))
	ann := w.connect(t, 2, w.addMember("work-ann", "work", bus.Writer))
	bob := w.connect(t, 3, w.addMember("work-bob", "work", bus.Writer))
	const body = `{"config":{"durable_name":"shared-jobs","filter_subject":"store.work.*.jobs","max_deliver":5}}`
	ann.wantRefusal(t, 403, "only the owners", "CONSUMER.CREATE.ROOM_work.shared-jobs", body)
	admin.create(t, "work", queueConfig("work"))
	ann.wantRefusal(t, 403, "only the owners", "CONSUMER.CREATE.ROOM_work.shared-jobs", body)
	ann.wantRefusal(t, 403, "only the owners", "CONSUMER.DELETE.ROOM_work.shared-jobs", "")
	for i := range 3 {
		admin.publish(t, "work", "jobs", fmt.Sprint("job", i))
	}

	stolen := must(reader.nc.SubscribeSync(reader.nc.NewInbox()))(t)
	if err := reader.nc.PublishRequest(reader.apiSubject("CONSUMER.MSG.NEXT.ROOM_work.shared-jobs"), stolen.Subject,
		[]byte("10")); err != nil {
		t.Fatal(err)
	}
	seen := must(reader.Consumer(ctx, "ROOM_work", "shared-jobs"))(t) // the gateway has handled the pull before this
	first := fetch(t, must(ann.Consumer(ctx, "ROOM_work", "shared-jobs"))(t), 1)
	others := fetch(t, must(bob.Consumer(ctx, "ROOM_work", "shared-jobs"))(t), 2)
	wantEqual(t, "the jobs of two writers", texts(append(first, others...)), "job0", "job1", "job2")
	if n, _, _ := stolen.Pending(); n > 0 {
		t.Errorf("a reader has got %d jobs", n)
	}
	if err := errors.Join(reader.nc.Publish(first[0].Reply(), nil), reader.nc.Flush()); err != nil {
		t.Fatal(err)
	}
	if err := reader.nc.LastError(); !errors.Is(err, nats.ErrPermissionViolation) {
		t.Errorf("a reader's ack: %v", err)
	}
	ackAll(t, others...)
	if info := must(seen.Info(ctx))(t); info.NumAckPending != 1 || info.Name != "shared-jobs" {
		t.Errorf("the consumer: %+v", info)
	}
	if err := admin.DeleteConsumer(ctx, "ROOM_work", "shared-jobs"); err != nil {
		t.Error(err)
	}
}

// Parallel requests do not exceed the quota of an owner, and all users together not that of a room.
func testQuotas(t *testing.T, w *world) {
	w.addRoom(t, "full")
	createMany := func(p *team.Person, n int) int64 {
		c := w.connect(t, 1, p)
		var created atomic.Int64
		var requests sync.WaitGroup
		for i := range n {
			requests.Go(func() {
				// On a busy machine a request can time out in the queue, and is then repeated.
				for range 20 {
					_, err := c.CreateOrUpdateConsumer(t.Context(), "ROOM_full", jetstream.ConsumerConfig{Durable: fmt.Sprint("c", i)})
					if err == nil {
						created.Add(1)
					}
					if api, ok := errors.AsType[*jetstream.APIError](err); err == nil || (ok && api.ErrorCode == 10026) {
						return
					}
				}
			})
		}
		requests.Wait()
		return created.Load()
	}
	greedy := w.addMember("full-greedy", "full", bus.Reader)
	if n := createMany(greedy, 15); n != 6 {
		t.Errorf("one user has created %d consumers, want 6", n)
	}
	late := w.addMember("full-late", "full", bus.Reader)
	if n := createMany(late, 5); n != 3 {
		t.Errorf("another user has created %d consumers, want the 3 that the room has left", n)
	}
	w.connect(t, 2, greedy).wantRefusal(t, 400, "you may have 6 consumers in a room", "CONSUMER.CREATE.ROOM_full.more", "")
	w.connect(t, 2, late).wantRefusal(t, 400, "a room has at most 9 consumers", "CONSUMER.CREATE.ROOM_full.more", "")
	_, name, _ := strings.Cut(slices.DeleteFunc(w.serverConsumers(t, "full"), func(name string) bool {
		return !strings.HasPrefix(name, greedy.Key().NKey())
	})[0], "~")
	w.connect(t, 3, greedy).create(t, "full", jetstream.ConsumerConfig{Durable: name, Description: "an update needs no quota"})
}
