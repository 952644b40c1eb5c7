package rooms

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/room/history"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// TestLastValue checks stock publishing, last values and state rooms on one cluster.
func TestLastValue(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{})
	w.WriteAdminSeed(w.Admin)
	for _, s := range []struct {
		name string
		test func(*world, *testing.T)
	}{
		{"stock publish", (*world).stockPublishWorks},
		{"stock publish elsewhere", (*world).stockPublishFailsInOtherRooms},
		{"kept headers", (*world).headersAreKept},
		{"compare and set", (*world).compareAndSetCounts},
		{"state room readers", (*world).stateReadersSeeNoLoss},
		{"state room settings", (*world).stateRoomRefusesSettings},
		{"full state room", (*world).fullStateRoomKeepsValues},
		{"state room with a greedy sender", (*world).greedySenderLeavesAShare},
		{"state room backup", (*world).busyStateRoomIsRestored},
		{"state room restore with a topic twice", (*world).laterValueIsRestored},
		{"state room store check", (*world).replacedValuesAreNoDamage}, // last, because it restarts a server
	} {
		t.Run(s.name, func(t *testing.T) { s.test(&world{w.In(t)}, t) })
	}
}

// stockPublisher returns a function that publishes with nats.go's JetStream API, once the room is recorded.
func (w *world) stockPublisher(
	t *testing.T, room bus.RoomID, p *team.Person,
) func(topic string, h nats.Header, o ...jetstream.PublishOpt) (*jetstream.PubAck, error) {
	js, err := jetstream.New(w.stockClient(t, 1, p))
	noError(t, err)
	return func(topic string, h nats.Header, o ...jetstream.PublishOpt) (*jetstream.PubAck, error) {
		m := &nats.Msg{Subject: "room." + string(room) + "." + p.Key().NKey() + "." + topic, Header: h, Data: []byte("x")}
		return js.PublishMsg(timeoutContext(t), m, o...)
	}
}

func wantAPIError(t *testing.T, what string, err error, code jetstream.ErrorCode, text string) {
	t.Helper()
	if e, ok := errors.AsType[*jetstream.APIError](err); !ok || e.ErrorCode != code || !strings.Contains(e.Description, text) {
		t.Errorf("%s: %v, want error %d with %q", what, err, code, text)
	}
}

func (w *world) stockPublishWorks(t *testing.T) {
	w.mustRun(t, "room", "create", "stock", "--durable")
	alice := w.stockPublisher(t, "stock", w.addMember("stock", "alice", bus.Writer))
	bob := w.stockPublisher(t, "stock", w.addMember("stock", "bob", bus.Writer))
	want := func(seq uint64, duplicate bool) func(*jetstream.PubAck, error) {
		return func(ack *jetstream.PubAck, err error) {
			t.Helper()
			if err != nil || *ack != (jetstream.PubAck{Stream: "ROOM_stock", Sequence: seq, Duplicate: duplicate}) {
				t.Fatalf("%+v %v, want message %d, duplicate: %t", ack, err, seq, duplicate)
			}
		}
	}
	id := jetstream.WithMsgID("order 1 of müller")
	want(1, false)(alice("a", nil, id))
	want(1, true)(alice("a", nil, id))
	want(2, false)(bob("a", nil, id))
	want(3, false)(bob("b", nil, jetstream.WithExpectStream("ROOM_stock"), jetstream.WithExpectLastSequence(2)))
	want(4, false)(alice("a", nil, jetstream.WithExpectLastSequencePerSubject(1)))
	want(5, false)(bob("a", nil, jetstream.WithExpectLastSequenceForSubject(4, "store.stock.*.a")))

	_, err := alice("a", nil, jetstream.WithExpectLastSequence(2))
	wantAPIError(t, "an old sequence", err, 10071, "wrong last sequence: 5")
	_, err = alice("b", nil, jetstream.WithExpectLastSequenceForSubject(0, "store.stock.*.b"))
	wantAPIError(t, "the topic of another sender", err, 10071, "wrong last sequence: 3")
	_, err = alice("a", nil, jetstream.WithExpectStream("ROOM_other"))
	wantAPIError(t, "another stream", err, 10060, "does not match")
	_, err = alice("a", nats.Header{"Nats-Rollup": {"all"}})
	wantAPIError(t, "a rollup", err, 10003, "Nats-Rollup")
	_, err = alice("db1:9100", nil)
	wantAPIError(t, "a bad topic", err, 10003, "topic")
	if stored, err := w.history(t, "stock"); err != nil || len(stored) != 5 {
		t.Errorf("%d messages are stored, want 5: %v", len(stored), err)
	}
}

// Nothing stores the message, so there must be no acknowledgement, even if another writer tries to forge one.
func (w *world) stockPublishFailsInOtherRooms(t *testing.T) {
	w.mustRun(t, "room", "create", "sealed", "--durable", "--encrypted")
	_, err := w.stockPublisher(t, "sealed", w.Admin)("a", nil)
	wantAPIError(t, "an encrypted room", err, 10003, "the room is encrypted")

	w.mustRun(t, "room", "create", "unstored")
	forger := w.stockClient(t, 1, w.addMember("unstored", "forger", bus.Writer))
	js, err := jetstream.New(w.stockClient(t, 1, w.Admin))
	noError(t, err)
	subject := protocol.RoomSubject("unstored", w.Admin.Key(), "a")
	if _, err := js.Publish(timeoutContext(t), subject, nil); !errors.Is(err, jetstream.ErrNoStreamResponse) {
		t.Errorf("a plain room without subscribers: %v", err)
	}
	_, err = forger.Subscribe("room.unstored.>", func(m *nats.Msg) { _ = m.Respond([]byte(`{"stream":"ROOM_unstored","seq":1}`)) })
	noError(t, errors.Join(err, forger.Flush()))
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if _, err := js.Publish(ctx, subject, nil); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a plain room with a subscriber: %v", err)
	}
}

func (w *world) headersAreKept(t *testing.T) {
	w.mustRun(t, "room", "create", "traced", "--durable")
	kept := nats.Header{
		"traceparent": {"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"}, "Tracestate": {"a=b"}, "Content-Type": {"text/csv"},
	}
	check := func(path string, m sdk.Message) {
		t.Helper()
		for name := range kept {
			if m.Header.Get(name) != kept.Get(name) {
				t.Fatalf("%s: message %d has the headers %v", path, m.Seq, m.Header)
			}
		}
	}
	room := w.OpenRoom(t, w.Admin, "traced")
	ctx := timeoutContext(t)
	live := make(chan sdk.Message, 1000)
	sub, err := room.Subscribe(ctx, sdk.SubscribeOptions{}, func(m sdk.Message) { live <- m })
	noError(t, err)
	defer sub.Unsubscribe()
	_, err = w.stockPublisher(t, "traced", w.Admin)("a", kept)
	noError(t, err)
	check("stock client", <-live)
	cluster.WaitFor(t, time.Minute, "a message over a publish stream", func() error {
		for range 20 {
			_, err := room.PublishAsync(ctx, sdk.OutgoingMessage{Topic: "a", Header: kept}).Wait(ctx)
			noError(t, err)
			check("SDK", <-live)
		}
		open, err := w.SDK(t, w.Admin).Connections(ctx, bus.ConnectionQuery{User: "admin"})
		if err == nil && !slices.ContainsFunc(open.Connections, func(c bus.ConnectionInfo) bool { return c.Line && c.InMsgs > 0 }) {
			err = errors.New("there was none")
		}
		return err
	})
	stored, err := room.History(ctx, sdk.MessageQuery{})
	noError(t, err)
	for _, m := range stored {
		check("history", m)
	}
	if out := w.mustRun(t, "room", "last", "traced", "a", "--json"); !strings.Contains(out, `{"name":"Content-Type","value":"text/csv"}`) {
		t.Errorf("room last: %s", out)
	}
}

// Three users increment one counter at the same time. No increment may be lost or counted twice.
func (w *world) compareAndSetCounts(t *testing.T) {
	const each = 15
	w.mustRun(t, "room", "create", "counter", "--durable")
	ctx := timeoutContext(t)
	var wg sync.WaitGroup
	for _, name := range []string{"a", "b", "c"} {
		room := w.OpenRoom(t, w.addMember("counter", name, bus.Writer), "counter")
		wg.Go(func() {
			for done := 0; done < each; {
				m, _, err := room.Last(ctx, "n")
				if n, _ := strconv.Atoi(string(m.Data)); err == nil {
					_, err = room.CompareAndPublish(ctx, "n", []byte(strconv.Itoa(n+1)), m.Seq)
				}
				if err == nil {
					done++
				} else if !errors.Is(err, sdk.ErrTopicChanged) {
					t.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
	w.mustRun(t, "room", "pub", "counter", "newer", "--topic", "other", "--if-last", "0")
	if got := w.mustRun(t, "room", "last", "counter", "n", "--raw"); got != "45" {
		t.Errorf("the counter is at %q, want 45", got)
	}
	// A refused message must not make subscribers wait for it.
	if got := w.mustRun(t, "room", "sub", "counter", "--from", "start", "--follow", "--count", "46"); strings.Count(got, "\n") != 46 {
		t.Errorf("a subscriber gets:\n%s", got)
	}
	w.mustRun(t, "room", "create", "counter-plain")
	for text, args := range map[string][]string{
		"is number 45":   {"room", "pub", "counter", "x", "--topic", "n", "--if-last", "44"},
		"has no message": {"room", "last", "counter", "unused"},
		"is not durable": {"room", "pub", "counter-plain", "x", "--if-last", "0"},
	} {
		if r := w.CLI(args...); r.Code != 1 || !strings.Contains(r.Stderr, text) {
			t.Errorf("%v: exit %d: %s%s", args, r.Code, r.Stdout, r.Stderr)
		}
	}
}

// publishValues sends the values from first to last to each topic, without waiting in between.
func publishValues(t *testing.T, room *sdk.Room, first, last int, topics ...string) {
	t.Helper()
	ctx := timeoutContext(t)
	var sent []*sdk.PublishFuture
	for n := first; n <= last; n++ {
		for _, topic := range topics {
			sent = append(sent, room.PublishAsync(ctx, sdk.OutgoingMessage{Topic: topic, Data: fmt.Appendf(nil, "%s=%d", topic, n)}))
		}
	}
	for _, s := range sent {
		_, err := s.Wait(ctx)
		noError(t, err)
	}
}

func (w *world) stateReadersSeeNoLoss(t *testing.T) {
	w.mustRun(t, "room", "create", "fleet", "--state")
	room, ctx := w.OpenRoom(t, w.Admin, "fleet"), timeoutContext(t)
	for _, topic := range []string{"a", "quiet", "a"} { // so that the room no longer begins with message 1
		publishValues(t, room, 1, 1, topic)
	}
	next, at, err := room.Cursor(ctx, sdk.FromNow()) // its message will be replaced
	noError(t, err)
	publishValues(t, w.OpenRoom(t, w.addMember("fleet", "other", bus.Writer), "fleet"), 0, 0, "a")
	publishValues(t, room, 2, 150, "a")
	publishValues(t, room, 1, 150, "b")
	all := []string{"quiet=1", "a=0", "a=150", "b=150"}

	for limit := 1; limit <= 5; limit++ {
		cluster.WaitFor(t, 10*time.Second, "the newest messages", func() error { // any replica may answer
			page, gaps, err := room.HistoryPage(ctx, sdk.MessageQuery{Newest: true, Limit: limit})
			var got []string
			for _, m := range page {
				got = append(got, string(m.Data))
			}
			if err != nil || len(gaps) > 0 || !slices.Equal(got, all[max(0, len(all)-limit):]) {
				return fmt.Errorf("limit %d: %v, gaps %v: %w", limit, got, gaps, err)
			}
			return nil
		})
	}
	for from, want := range map[sdk.StartPosition][]string{sdk.FromStart(): all, sdk.FromCursor(next, at): all[1:]} {
		got := make(chan string, 10)
		sub, err := room.Subscribe(ctx, sdk.SubscribeOptions{From: from, OnGap: func(g sdk.Gap) { t.Errorf("a gap: %+v", g) }},
			func(m sdk.Message) { got <- string(m.Data) })
		noError(t, err)
		noError(t, sub.Drain(ctx))
		close(got)
		var values []string
		for v := range got {
			values = append(values, v)
		}
		if !slices.Equal(values, want) || sub.Err() != nil || sub.Stats().Lost > 0 {
			t.Errorf("a subscriber gets %v, want %v: %v %+v", values, want, sub.Err(), sub.Stats())
		}
	}
	for _, args := range [][]string{{"room", "history", "fleet"}, {"room", "sub", "fleet", "--from", "start"}} {
		if r := w.CLI(args...); r.Code != 0 || r.Stderr != "" || strings.Count(r.Stdout, "\n") != len(all) {
			t.Errorf("%v: exit %d: %s%s", args, r.Code, r.Stdout, r.Stderr)
		}
	}
	var hook struct{ Secret string }
	noError(t, json.Unmarshal([]byte(w.mustRun(t, "hook", "create", "fleet", "--name", "reader", "--read", "--json")), &hook))
	if body := w.readWithToken(t, hook.Secret, "from=3"); strings.Contains(body, `"missing"`) || strings.Count(body, `"topic"`) != 3 {
		t.Errorf("a read token gets:\n%s", body)
	}
}

func (w *world) stateRoomRefusesSettings(t *testing.T) {
	w.mustRun(t, "room", "create", "fixed", "--state", "--max-bytes", "2MiB")
	w.mustRun(t, "room", "set", "fixed", "--max-bytes", "3MiB")
	for text, args := range map[string][]string{
		"cannot shrink":       {"room", "set", "fixed", "--max-bytes", "2MiB"},
		"no limits of age":    {"room", "set", "fixed", "--max-age", "1d"},
		"age or count":        {"room", "create", "counted", "--state", "--max-messages", "5"},
		"cannot be encrypted": {"room", "create", "secret", "--state", "--encrypted"},
		"has no alerts":       {"alert", "ack", "fixed", "--all"},
		"cannot expect":       {"hook", "create", "fixed", "nightly", "--expect", "1h"},
	} {
		if r := w.CLI(args...); r.Code == 0 || !strings.Contains(r.Stderr, text) {
			t.Errorf("%v: exit %d: %s%s", args, r.Code, r.Stdout, r.Stderr)
		}
	}
	api, ctx := w.SDK(t, w.Admin), timeoutContext(t)
	_, err := api.PatchRoom(ctx, "fixed", bus.RoomPatch{Retention: &bus.Retention{MaxBytes: 4 << 20}}) // as an earlier release sends it
	noError(t, err)
	if room, err := api.Room(ctx, "fixed"); err != nil || !room.Retention.State {
		t.Errorf("it is no state room any more: %+v %v", room.Retention, err)
	}
	w.mustRun(t, "room", "create", "diary", "--durable")
	if _, err := api.PatchRoom(ctx, "diary", bus.RoomPatch{Retention: &bus.Retention{State: true}}); bus.CodeOf(err) != bus.Conflict {
		t.Errorf("a durable room becomes a state room: %v", err)
	}
}

func (w *world) fullStateRoomKeepsValues(t *testing.T) {
	w.mustRun(t, "room", "create", "tiny", "--state", "--max-bytes", "1MiB")
	room, ctx, value := w.OpenRoom(t, w.Admin, "tiny"), timeoutContext(t), make([]byte, 50<<10)
	publishValues(t, room, 1, 1, "quiet")
	for range 30 { // more than the room's size, which a sender's share would refuse
		_, err := room.Publish(ctx, "t0", value)
		noError(t, err)
	}
	var err error
	topics := 0
	for err == nil && topics < 30 {
		topics++
		_, err = room.Publish(ctx, fmt.Sprint("t", topics), value)
	}
	if !errors.Is(err, sdk.ErrRoomFull) || topics != 17 {
		t.Errorf("topic %d: %v, want that 17 fit into seven eighths of the room", topics+1, err)
	}
	if _, err := room.Publish(ctx, "t0", value); err != nil {
		t.Errorf("a full room refuses an update: %v", err)
	}
	if _, err := room.Publish(ctx, "t0", make([]byte, 300<<10)); !errors.Is(err, sdk.ErrRoomFull) {
		t.Errorf("a growing value that does not fit: %v", err)
	}
	if m, found, err := room.Last(ctx, "quiet"); !found || string(m.Data) != "quiet=1" {
		t.Errorf("the quiet topic has %q: %v", m.Data, err)
	}
	w.mustRun(t, "room", "set", "tiny", "--max-bytes", "2MiB")
	w.mustRun(t, "room", "pub", "tiny", strings.Repeat("x", len(value)), "--topic", "new")
}

// One sender fills the room by enlarging small values. Another can still change, enlarge and add theirs.
func (w *world) greedySenderLeavesAShare(t *testing.T) {
	w.mustRun(t, "room", "create", "shared", "--state", "--max-bytes", "1MiB")
	host := w.AddUser("greedy")
	w.Join("shared", host, bus.Writer)
	greedy := w.OpenRoom(t, host, "shared")
	modest := w.OpenRoom(t, w.Admin, "shared")
	ctx := timeoutContext(t)
	publishValues(t, modest, 1, 1, "disk")
	const topics = 40
	for i := range topics {
		publishValues(t, greedy, 1, 1, fmt.Sprint("t", i))
	}
	for i, size := 0, 512<<10; size >= 16 && i < topics; {
		if _, err := greedy.Publish(ctx, fmt.Sprint("t", i), make([]byte, size)); errors.Is(err, sdk.ErrRoomFull) {
			size /= 2
		} else {
			noError(t, err)
			i++
		}
	}
	for _, topic := range []string{"disk", "new"} {
		if _, err := modest.Publish(ctx, topic, make([]byte, 2<<10)); err != nil {
			t.Errorf("the other sender's topic %s: %v", topic, err)
		}
	}
	if _, err := greedy.Publish(ctx, "t0", nil); err != nil {
		t.Errorf("a value cannot shrink: %v", err)
	}
}

// While topics change all the time, no check reports damage, and a backup has each of them. A restore brings them back,
// and the room takes the very next message.
func (w *world) busyStateRoomIsRestored(t *testing.T) {
	w.mustRun(t, "room", "create", "busy", "--state")
	room, ctx := w.OpenRoom(t, w.Admin, "busy"), timeoutContext(t)
	hot := []string{"h1", "h2", "h3", "h4"}
	publishValues(t, room, 1, 1, append(hot, "quiet")...)
	writing, stop := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	wg.Go(func() {
		for n := 0; writing.Err() == nil; n++ {
			_, _ = room.Publish(writing, hot[n%len(hot)], []byte("newer"))
		}
	})
	service := w.connectAsRecorder(t)
	for range 20 { // history.Read would lack a topic in some rounds
		topics := map[string]bool{}
		_, err := history.ReadRoom(ctx, service, bus.Room{ID: "busy", Retention: bus.Retention{State: true}}, func(m stream.Record) error {
			topics[m.Key] = true
			return nil
		})
		if err != nil || len(topics) != len(hot)+1 {
			t.Errorf("a backup would have the topics %v: %v", topics, err)
		}
	}
	dir := t.TempDir()
	file, key := filepath.Join(dir, "backup"), filepath.Join(dir, "key")
	w.mustRun(t, "backup", "key", "--out", key)
	w.mustRun(t, "--direct", "backup", "create", "--out", file, "--recipients-file", key+".pub")
	var check struct{ Replicas []replica.Comparison }
	deep := w.CLI("--direct", "cluster", "check", "--deep", "--json")
	noError(t, json.Unmarshal([]byte(deep.Stdout), &check))
	if !slices.ContainsFunc(check.Replicas, func(c replica.Comparison) bool { return c.Stream == "ROOM_busy" }) ||
		slices.ContainsFunc(check.Replicas, func(c replica.Comparison) bool { return c.Lost != "" || len(c.Differences) > 0 }) {
		t.Errorf("check --deep: exit %d: %s%s", deep.Code, deep.Stdout, deep.Stderr)
	}
	stop()
	wg.Wait()
	restore := []string{
		"--direct", "restore", file, "--age-identity", key, "--signer", team.PublicKey(t, w.Seed("ops")), "--yes", "--room", "busy",
	}
	if out := w.mustRun(t, restore...); strings.Contains(out, "other messages") {
		t.Errorf("a restore takes replaced values for a difference:\n%s", out)
	}

	noError(t, history.Drop(ctx, service, "busy"))
	nc := w.stockClient(t, 1, w.Admin)
	send := func() (protocol.Recorded, error) {
		return team.PublishDurable(nc, "busy", w.Admin, "after", "", "x", nil)
	}
	cluster.WaitFor(t, time.Minute, "every node to close the room", func() error {
		for range 20 {
			if ack, err := send(); err != nil || !strings.Contains(ack.Detail, "has lost its stored messages") {
				return fmt.Errorf("%+v %w", ack, err)
			}
		}
		return nil
	})
	w.mustRun(t, restore...)
	for range 20 { // so that each node gets one
		if ack, err := send(); err != nil || ack.Seq == 0 {
			t.Fatalf("the restored room refuses a message: %+v %v", ack, err)
		}
	}
	for _, topic := range append(hot, "quiet") {
		if _, found, err := room.Last(ctx, topic); !found {
			t.Errorf("topic %s is not restored: %v", topic, err)
		}
	}
	if stored, err := w.history(t, "busy"); err != nil || len(stored) != len(hot)+2 {
		t.Errorf("the restored room has %v: %v", stored, err)
	}
}

func (w *world) connectAsRecorder(t *testing.T) *nats.Conn {
	nc, err := sys.Connect(sys.ConnectOptions{
		URL: w.URLs(w.NATSURL), SeedFile: w.Seed("membership-bus"), CAFile: w.CA(), Name: "test-rooms",
		Inbox: "_INBOX_membership", Timeout: 5 * time.Second,
	})
	noError(t, err)
	t.Cleanup(nc.Close)
	return nc
}

// A backup has a topic twice if a replica that lags still had the replaced message.
func (w *world) laterValueIsRestored(t *testing.T) {
	nc := w.connectAsRecorder(t)
	ctx := timeoutContext(t)
	room := bus.Room{ID: "twice", Retention: bus.Retention{State: true}}
	extent := stream.Extent{Messages: 3, FirstSeq: 2, LastSeq: 6}
	restore, err := history.BeginRestore(ctx, nc, room.ID, room.Retention, extent, stream.Level8)
	noError(t, err)
	for i, topic := range []string{"a", "b", "a"} {
		subject := protocol.StoreSubject(room.ID, w.Admin.Key(), topic)
		m := stream.Record{Key: subject, Revision: uint64(2 + 2*i), At: time.Now(), Value: []byte("x")}
		noError(t, restore.Write(ctx, m))
	}
	noError(t, restore.Finish(ctx))
	if read, err := history.ReadRoom(ctx, nc, room, func(stream.Record) error { return nil }); err != nil ||
		read.Extent != (stream.Extent{Messages: 2, FirstSeq: 4, LastSeq: 6}) {
		t.Errorf("the room has %+v: %v", read.Extent, err)
	}
	noError(t, history.Drop(ctx, nc, room.ID))
}

// The check of a node's store remembers some messages at one start, and does not find them at the next.
func (w *world) replacedValuesAreNoDamage(t *testing.T) {
	w.mustRun(t, "room", "create", "checked", "--state")
	room := w.OpenRoom(t, w.Admin, "checked")
	publishValues(t, room, 1, 1, "quiet")
	for round, end := range []func(int, ...cluster.Service){w.Term, w.Kill} {
		publishValues(t, room, 10*round, 10*round+9, "a", "b", "c")
		end(3, cluster.NATS)
		w.StartNode(3)
		w.WaitHealthy(time.Minute)
	}
	var report struct{ Notices []json.RawMessage }
	raw, err := os.ReadFile(w.StoreReport(3))
	if err = errors.Join(err, json.Unmarshal(raw, &report)); err != nil || len(report.Notices) > 0 {
		t.Errorf("the store check reports %s: %v", raw, err)
	}
}

func (w *world) readWithToken(t *testing.T, secret, query string) string {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, w.APIURL(1)+"/read?"+query, nil)
	noError(t, err)
	request.Header.Set("Authorization", "Bearer "+secret)
	response, err := w.HTTP.Do(request)
	noError(t, err)
	defer func() { _ = response.Body.Close() }()
	body, err := io.ReadAll(response.Body)
	noError(t, err)
	return string(body)
}
