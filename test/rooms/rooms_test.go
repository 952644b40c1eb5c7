package rooms

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/openapi"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// TestRooms uses and attacks durable rooms on one live cluster. Three subtests cannot run alone: the one on
// retention needs the messages of the one on history paging, erasure needs the deleted message, and draining
// needs the recorder delay of the subtest before it.
func TestRooms(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	r := &roomsWorld{World: openapi.Start(t, cluster.Options{Long: true, Points: true})}
	r.mallory = r.AddUser("mallory")
	for _, id := range []string{"log", "other"} {
		r.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": id, "durable": true})
		r.AdminClient.MustChange(t, "PUT", "/v1/rooms/"+id+"/members/alice", jsonObject{"role": "writer"})
	}
	r.AdminClient.MustChange(t, "PUT", "/v1/rooms/log/members/mallory", jsonObject{"role": "writer"})
	r.AdminClient.MustChange(t, "PUT", "/v1/rooms/log/members/bob", jsonObject{"role": "reader"})
	for _, s := range []struct {
		name string
		test func(*testing.T)
	}{
		{"foreign headers are dropped", r.testForeignHeadersAreDropped},
		{"recorder replies only to own inbox", r.testRecorderRepliesOnlyToOwnInbox},
		{"foreign subjects are denied", r.testForeignSubjectsAreDenied},
		{"history paging", r.testHistoryPaging},
		{"retention applies at once", r.testRetentionAppliesAtOnce},
		{"subscribe from any cursor", r.testSubscribeFromAnyCursor},
		{"deleted message is not delivered", r.testDeletedMessageIsNotDelivered},
		{"overlapping deletions all succeed", r.testOverlappingDeletionsAllSucceed},
		{"recreated stream keeps sequence", r.testRecreatedStreamKeepsSequence},
		{"pub and sub commands", r.testPubAndSubCommands},
		{"text and order are preserved", r.testTextAndOrderArePreserved},
		{"denial and removal are reported", r.testDenialAndRemovalAreReported},
		{"removed member is not recorded", r.testRemovedMemberIsNotRecorded},
		{"recorder drains on shutdown", r.testRecorderDrainsOnShutdown},
		{"publish streams keep order and access", r.testPublishStreamsKeepOrderAndAccess},
		{"removal closes publish stream", r.testRemovalClosesPublishStream},
		{"archive keeps messages until purge", r.testArchiveKeepsMessagesUntilPurge},
		{"deleted message is erased from disk", r.testDeletedMessageIsErasedFromDisk},
		{"deleting a file's message says that the file stays", r.testDeletedMessageLeavesItsFile},
		{"pipe matches documentation", r.testPipeMatchesDocumentation},
		{"pipe drops archived rooms", r.testPipeDropsArchivedRooms},
		{"forwarder delivers every message", r.testForwarderDeliversEveryMessage},
		{"forwarder keeps its backlog", r.testForwarderKeepsItsBacklog},
		{"pager escalates until acknowledged", r.testPagerEscalatesUntilAcknowledged},
	} {
		t.Run(s.name, s.test)
	}
}

type roomsWorld struct {
	*openapi.World
	mallory       *team.Person
	eraseDeadline time.Time // when the deleted message must be gone from all files
}

func (r *roomsWorld) mustPublish(t *testing.T, nc *nats.Conn, room bus.RoomID, p *team.Person, topic, text string, header nats.Header) uint64 {
	t.Helper()
	ack, err := team.PublishDurable(nc, room, p, topic, "", text, header)
	if err != nil || ack.Seq == 0 {
		t.Fatalf("%s into %s: %+v %v", text, room, ack, err)
	}
	return ack.Seq
}

// storedMessages returns all stored messages of a room, as alice reads them.
func (r *roomsWorld) storedMessages(t *testing.T, room string) []bus.StoredMessage {
	t.Helper()
	var all []bus.StoredMessage
	for after := uint64(0); ; {
		var page struct{ Messages []bus.StoredMessage }
		r.API(2, r.Alice).Want(t, http.StatusOK, "GET",
			fmt.Sprintf("/v1/rooms/%s/messages?limit=500&after=%d", room, after), nil).Decode(t, &page)
		if len(page.Messages) == 0 {
			return all
		}
		all = append(all, page.Messages...)
		after = all[len(all)-1].Seq
	}
}

// The recorder must store only the headers that it knows. Otherwise a member could give
// commands to the server by a header, or use up the message ids of somebody else.
func (r *roomsWorld) testForeignHeadersAreDropped(t *testing.T) {
	alice := r.ConnectNATS(t, 1, r.Alice)
	mallory := r.ConnectNATS(t, 2, r.mallory)
	bob := r.ConnectNATS(t, 3, r.Bob)
	feed, err := bob.SubscribeSync(protocol.FeedSubscribe("log"))
	if err == nil {
		err = bob.Flush()
	}
	if err != nil {
		t.Fatal(err)
	}
	foreign := []nats.Header{
		{"Content-Type": {"text/plain"}},
		{"Traceparent": {"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"}},
		{"Unibus": {"x"}, "X-Unibus-A": {"x"}, "unibus-a": {"x"}},
		{"Nats-Msg-Id": {r.Alice.Key().NKey() + ":mine"}},
	}
	var want uint64
	for i, h := range foreign {
		if seq := r.mustPublish(t, mallory, "log", r.mallory, "x", fmt.Sprint("foreign ", i), h); want != 0 && seq != want+1 {
			t.Fatalf("%v: stored as %d behind %d", h, seq, want)
		}
		want = r.mustPublish(t, alice, "log", r.Alice, "x", fmt.Sprint("after ", i), nil)
	}
	// mallory tried to use this id of alice. It must still be free for alice.
	ack, err := team.PublishDurable(alice, "log", r.Alice, "x", "mine", "mine", nil)
	if err != nil || ack.Duplicate || ack.Seq != want+1 {
		t.Errorf("alice's own id: %+v %v", ack, err)
	}
	if again, err := team.PublishDurable(alice, "log", r.Alice, "x", "mine", "mine", nil); err != nil || !again.Duplicate ||
		again.Seq != ack.Seq {
		t.Errorf("the same id again: %+v %v", again, err)
	}
	if other, err := team.PublishDurable(mallory, "log", r.mallory, "x", "mine", "hers", nil); err != nil ||
		other.Duplicate || other.Seq != ack.Seq+1 {
		t.Errorf("the same id of somebody else: %+v %v", other, err)
	}
	ours := []string{"Nats-Sequence", "Nats-Last-Sequence", "Nats-Stream", "Nats-Subject", "Nats-Time-Stamp", "Nats-Msg-Id"}
	ours = append(ours, "Content-Type", "Traceparent")
	for seq := uint64(1); seq <= ack.Seq+1; {
		m, err := feed.NextMsg(cluster.Patience)
		if err != nil {
			t.Fatalf("the feed ends before %d: %v", seq, err)
		}
		if m.Subject == protocol.StreamHeadSubject("log") {
			continue
		}
		for name, values := range m.Header {
			if (!slices.Contains(ours, name) && !strings.HasPrefix(name, bus.HeaderPrefix)) || len(values) != 1 {
				t.Errorf("message %d has the header %s: %q", seq, name, values)
			}
		}
		if got := m.Header.Get("Nats-Sequence"); got != strconv.FormatUint(seq, 10) || m.Header.Get("Nats-Stream") != "ROOM_log" {
			t.Fatalf("message %s of %s, want %d of ROOM_log", got, m.Header.Get("Nats-Stream"), seq)
		}
		seq++
	}
	if kept := r.storedMessages(t, "log"); len(kept) != int(ack.Seq+1) {
		t.Errorf("%d messages are stored, want %d", len(kept), ack.Seq+1)
	}
}

// The recorder must answer a member only in the member's own inbox: not in another
// room, under another name or in another inbox.
func (r *roomsWorld) testRecorderRepliesOnlyToOwnInbox(t *testing.T) {
	alice, mallory := r.ConnectNATS(t, 1, r.Alice), r.ConnectNATS(t, 2, r.mallory)
	var mu sync.Mutex
	var received []string
	for _, subject := range []string{
		protocol.InboxSubscribe(r.Alice.Key()), protocol.NoticeSubscribe(r.Alice.Key()),
		protocol.FeedSubscribe("other"), protocol.FeedSubscribe("log"),
	} {
		if _, err := alice.Subscribe(subject, func(m *nats.Msg) {
			mu.Lock()
			defer mu.Unlock()
			received = append(received, m.Subject+" "+string(m.Data))
		}); err != nil {
			t.Fatal(err)
		}
	}
	noError(t, alice.Flush())
	before := len(r.storedMessages(t, "log"))
	own := "room.log." + r.mallory.Key().NKey() + ".sent"
	elsewhere := []string{
		"room.other." + r.Alice.Key().NKey() + ".x", "room.log." + r.Alice.Key().NKey() + ".x", "store.other." + r.Alice.Key().NKey() + ".x", "store.log." + r.Alice.Key().NKey() + ".x",
		"feed.other." + r.Alice.Key().NKey() + ".x", "feed.log." + r.Alice.Key().NKey() + ".x", "feed.log._tip", protocol.InboxPrefix(r.Alice.Key()) + ".x", protocol.NoticeSubject(r.Alice.Key(), protocol.NoticeRemoved),
		"_INBOX_membership.x",
		protocol.InboxPrefix(r.mallory.Key()) + ".>", protocol.InboxPrefix(r.mallory.Key()), protocol.InboxPrefix(r.mallory.Key()) + "x.y",
	}
	for _, reply := range elsewhere {
		for _, text := range []string{"{}", strings.Repeat("y", 10)} {
			noError(t, mallory.PublishRequest(own, reply, []byte(text)))
		}
		// Refused messages get an answer too. This topic is too long.
		noError(t, mallory.PublishRequest("room.log."+r.mallory.Key().NKey()+"."+strings.Repeat("z", 65), reply, []byte("refused")))
	}
	// Three recorders share these messages. Only a message that is sent after all of them are stored
	// is sure to come after them.
	cluster.WaitFor(t, 30*time.Second, "the messages to be stored", func() error {
		if n := len(r.storedMessages(t, "log")) - before; n < 2*len(elsewhere) {
			return fmt.Errorf("%d are", n)
		}
		return nil
	})
	last := r.mustPublish(t, mallory, "log", r.mallory, "sent", "the end", nil)
	cluster.WaitFor(t, 10*time.Second, "the feed to have brought all", func() error {
		mu.Lock()
		defer mu.Unlock()
		if len(received) == 0 || !slices.ContainsFunc(received, func(s string) bool { return strings.HasSuffix(s, "the end") }) {
			return fmt.Errorf("heard %d", len(received))
		}
		return nil
	})
	mu.Lock()
	defer mu.Unlock()
	for _, s := range received {
		if subject, _, _ := strings.Cut(s, " "); subject != "feed.log."+r.mallory.Key().NKey()+".sent" && subject != protocol.StreamHeadSubject("log") {
			t.Errorf("alice heard %s", s)
		}
		if strings.HasPrefix(s, protocol.StreamHeadSubject("log")) {
			var tip protocol.StreamHead
			if _, data, _ := strings.Cut(s, " "); json.Unmarshal([]byte(data), &tip) != nil || tip.Seq == 0 || tip.Seq > last {
				t.Errorf("a false tip: %s", s)
			}
		}
	}
	kept := r.storedMessages(t, "log")
	if want := before + 2*len(elsewhere) + 1; len(kept) != want {
		t.Errorf("%d messages are stored, want %d", len(kept), want)
	}
	for _, m := range kept[before:] {
		if m.Sender != r.mallory.Key() {
			t.Errorf("message %d is under the name of %s", m.Seq, m.NKey)
		}
	}
	if other := r.storedMessages(t, "other"); len(other) != 0 {
		t.Errorf("the other room has stored %v", other)
	}
}

// Members may publish only to their own subjects: not to stored messages, to the feed
// or under another name. Invalid topics must be refused.
func (r *roomsWorld) testForeignSubjectsAreDenied(t *testing.T) {
	raw := r.ConnectRaw(1, r.mallory)
	for _, subject := range []string{
		"store.log." + r.mallory.Key().NKey() + ".x", "feed.log." + r.mallory.Key().NKey() + ".x", "feed.log._tip", "room.log." + r.Alice.Key().NKey() + ".x",
		"room.other." + r.mallory.Key().NKey() + ".x", "$JS.API.STREAM.INFO.ROOM_log", "$JS.API.DIRECT.GET.ROOM_log", "$O.UNIBUS_blobs.C.x",
	} {
		if err := raw.Pub(subject, "", "{}"); err == nil {
			t.Errorf("mallory may publish %s", subject)
		}
	}
	for _, subject := range []string{"room.log.>", "store.log.>", "feed.other.>", "room.*.>", "$JS.EVENT.>"} {
		if err := raw.Sub(subject, "", "1"); err == nil {
			t.Errorf("mallory may subscribe to %s", subject)
		}
	}
	mallory, bob := r.ConnectNATS(t, 2, r.mallory), r.ConnectNATS(t, 2, r.Bob)
	for what, ack := range map[string]func() (protocol.Recorded, error){
		"a long token": func() (protocol.Recorded, error) {
			return team.PublishDurable(mallory, "log", r.mallory, strings.Repeat("x", 65), "", "x", nil)
		},
		"another alphabet": func() (protocol.Recorded, error) {
			return team.PublishDurable(mallory, "log", r.mallory, "ä", "", "x", nil)
		},
		"an id": func() (protocol.Recorded, error) {
			return team.PublishDurable(mallory, "log", r.mallory, "x", "a b", "x", nil)
		},
		"a header": func() (protocol.Recorded, error) {
			return team.PublishDurable(mallory, "log", r.mallory, "x", "", "x", nats.Header{"Unibus-Long": {strings.Repeat("x", 5000)}})
		},
	} {
		if got, err := ack(); err != nil || got.Code != bus.Invalid || got.Seq != 0 {
			t.Errorf("%s: %+v %v", what, got, err)
		}
	}
	if _, err := team.PublishDurable(bob, "log", r.Bob, "x", "", "a reader speaks", nil); err == nil {
		t.Error("a reader may write")
	}
}

// Members can read the history in pages, from a sequence or a time, or the newest
// messages. Everybody else, admins included, gets NotFound.
func (r *roomsWorld) testHistoryPaging(t *testing.T) {
	alice := r.ConnectNATS(t, 3, r.Alice)
	var from time.Time
	for i := range 7 {
		r.mustPublish(t, alice, "other", r.Alice, "n."+fmt.Sprint(i), fmt.Sprint(i), nats.Header{"Unibus-Mark": {fmt.Sprint(i)}})
		if i == 2 {
			from = r.storedMessages(t, "other")[2].Time
		}
	}
	type page struct {
		Messages []bus.StoredMessage
		Last     uint64
	}
	get := func(query string) (p page) {
		t.Helper()
		r.API(1, r.Alice).Want(t, http.StatusOK, "GET", "/v1/rooms/other/messages"+query, nil).Decode(t, &p)
		return p
	}
	for query, want := range map[string][]uint64{
		"": {1, 2, 3, 4, 5, 6, 7}, "?after=4": {5, 6, 7}, "?after=4&limit=2": {5, 6}, "?after=7": {}, "?after=9": {}, "?newest=true&limit=2": {6, 7},
		"?since=" + from.Format(time.RFC3339Nano): {3, 4, 5, 6, 7}, "?since=2090-01-01T00:00:00Z": {},
	} {
		p := get(query)
		seqs := []uint64{}
		for _, m := range p.Messages {
			seqs = append(seqs, m.Seq)
			if i := m.Seq - 1; string(m.Data) != fmt.Sprint(i) || m.Topic != "n."+fmt.Sprint(i) ||
				m.Sender != r.Alice.Key() || len(m.Headers) != 1 ||
				m.Headers[0] != (bus.MessageHeader{Name: "Unibus-Mark", Value: fmt.Sprint(i)}) {
				t.Errorf("message %+v", m)
			}
		}
		if !slices.Equal(seqs, want) {
			t.Errorf("%s: %v, want %v", query, seqs, want)
		}
		if last := p.Last; (strings.Contains(query, "newest") && last != 7) || (!strings.Contains(query, "newest") && last != 0) {
			t.Errorf("%s: last is %d", query, last)
		}
	}
	for _, p := range []*team.Person{r.mallory, r.Bob} {
		r.As(p).Want(t, http.StatusNotFound, "GET", "/v1/rooms/other/messages", nil)
	}
	r.AdminClient.MustChange(t, "DELETE", "/v1/rooms/other/members/admin", nil)
	r.AdminClient.Want(t, http.StatusNotFound, "GET", "/v1/rooms/other/messages", nil)
}

// The room shows its retention, and a change must act at once. Invalid values must be
// refused.
func (r *roomsWorld) testRetentionAppliesAtOnce(t *testing.T) {
	var shown struct{ Room bus.RoomDetail }
	show := func() *bus.Retention {
		r.AdminClient.Want(t, http.StatusOK, "GET", "/v1/rooms/other", nil).Decode(t, &shown)
		return shown.Room.Retention
	}
	if k := show(); k == nil || *k != (bus.Retention{MinAgeSeconds: 600, MaxBytes: 32 << 20}) {
		t.Errorf("kept by default: %+v", k)
	}
	r.AdminClient.MustChange(t, "PATCH", "/v1/rooms/other",
		jsonObject{"retention": bus.Retention{MaxMessages: 3, MaxAgeSeconds: 3600, MaxBytes: 2 << 20}})
	if k := show(); k == nil || *k != (bus.Retention{MinAgeSeconds: 600, MaxMessages: 3, MaxAgeSeconds: 3600, MaxBytes: 2 << 20}) {
		t.Errorf("kept then: %+v", k)
	}
	r.WaitForReplicas(t, "other", 3)
	if kept := r.storedMessages(t, "other"); len(kept) != 3 || kept[0].Seq != 5 {
		t.Errorf("%d messages are left, from %d", len(kept), kept[0].Seq)
	}
	for what, keep := range map[string]bus.Retention{
		"a moment": {MaxAgeSeconds: 1}, "a byte": {MaxBytes: 1},
		"less than nothing": {MaxMessages: -1},
	} {
		if resp := r.AdminClient.Do(t, "PATCH", "/v1/rooms/other",
			jsonObject{"retention": keep}); resp.Status != http.StatusBadRequest &&
			resp.Status != http.StatusUnprocessableEntity {
			t.Errorf("%s: %d", what, resp.Status)
		}
	}
	r.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "plain"})
	r.AdminClient.Want(t, http.StatusBadRequest, "PATCH", "/v1/rooms/plain", jsonObject{"retention": bus.Retention{MaxMessages: 3}})
	r.AdminClient.Want(t, http.StatusConflict, "GET", "/v1/rooms/plain/messages", nil)
}

// Programs must be able to subscribe to a durable room from any cursor, and to send requests and replies. They
// must get an error for a forbidden action.
func (r *roomsWorld) testSubscribeFromAnyCursor(t *testing.T) {
	r.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "sdk", "durable": true})
	r.AdminClient.MustChange(t, "PUT", "/v1/rooms/sdk/members/alice", jsonObject{"role": "writer"})
	r.AdminClient.MustChange(t, "PUT", "/v1/rooms/sdk/members/mallory", jsonObject{"role": "writer"})
	r.AdminClient.MustChange(t, "PUT", "/v1/rooms/sdk/members/bob", jsonObject{"role": "reader"})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	alice, bob := r.OpenRoom(t, r.Alice, "sdk"), r.OpenRoom(t, r.Bob, "sdk")
	var at time.Time
	for i := range 6 {
		seq, err := alice.Publish(ctx, fmt.Sprintf("n.%d", i%2), []byte(fmt.Sprint(i)))
		if err != nil || seq != uint64(i+1) {
			t.Fatalf("message %d: stored as %d, %v", i, seq, err)
		}
	}
	at = r.storedMessages(t, "sdk")[3].Time
	var received []func()
	for what, c := range map[string]struct {
		hear sdk.SubscribeOptions
		want []uint64
	}{
		"from the start":  {sdk.SubscribeOptions{From: sdk.FromStart()}, []uint64{1, 2, 3, 4, 5, 6, 7}},
		"from a sequence": {sdk.SubscribeOptions{From: sdk.FromSequence(5)}, []uint64{5, 6, 7}},
		"from a time":     {sdk.SubscribeOptions{From: sdk.FromTime(at)}, []uint64{4, 5, 6, 7}},
		"from now":        {sdk.SubscribeOptions{}, []uint64{7}},
		"one topic":       {sdk.SubscribeOptions{From: sdk.FromStart(), Topic: "n.1"}, []uint64{2, 4, 6}},
		"from what comes": {sdk.SubscribeOptions{From: sdk.FromSequence(7)}, []uint64{7}},
	} {
		var mu sync.Mutex
		var got []uint64
		subscription, err := bob.Subscribe(ctx, c.hear, func(m sdk.Message) {
			mu.Lock()
			defer mu.Unlock()
			if (m.Seq < 7 && string(m.Data) != fmt.Sprint(m.Seq-1)) || m.Sender != r.Alice.Key() || m.Room != "sdk" || m.Time.IsZero() {
				t.Errorf("heard %+v", m)
			}
			got = append(got, m.Seq)
		})
		if err != nil {
			t.Fatalf("%s: %v", what, err)
		}
		received = append(received, func() {
			cluster.WaitFor(t, 20*time.Second, what, func() error {
				mu.Lock()
				defer mu.Unlock()
				if !slices.Equal(got, c.want) {
					return fmt.Errorf("%v, want %v; %+v", got, c.want, subscription.Stats())
				}
				return nil
			})
			subscription.Unsubscribe()
		})
	}
	if _, err := alice.Publish(ctx, "n.0", []byte("6")); err != nil {
		t.Fatal(err)
	}
	for _, check := range received {
		check()
	}

	mallory := r.OpenRoom(t, r.mallory, "sdk")
	answering, err := mallory.Subscribe(ctx, sdk.SubscribeOptions{Topic: "ask"}, func(m sdk.Message) {
		if !m.IsRequest() {
			t.Errorf("%+v asks for nothing", m)
		}
		go func() {
			if err := mallory.Reply(ctx, m, append([]byte("answer to "), m.Data...)); err != nil {
				t.Errorf("reply: %v", err)
			}
		}()
	})
	if err != nil {
		t.Fatal(err)
	}
	for i := range 3 {
		response, err := alice.Request(ctx, "ask", []byte(fmt.Sprint(i)))
		if err != nil || response.Sender != r.mallory.Key() || string(response.Data) != fmt.Sprintf("answer to %d", i) {
			t.Errorf("request %d: %+v %v", i, response, err)
		}
	}
	answering.Unsubscribe()

	if _, err := bob.Publish(ctx, "n.0", nil); bus.CodeOf(err) != bus.Forbidden {
		t.Errorf("a reader publishes: %v", err)
	}
	if _, err := r.Connect(t, r.Bob, nil).Room(ctx, "other"); bus.CodeOf(err) != bus.NotFound {
		t.Errorf("a foreign room: %v", err)
	}
	history, err := bob.History(ctx, sdk.MessageQuery{Newest: true, Limit: 2})
	if members, err2 := bob.Members(ctx); err != nil || err2 != nil || len(history) != 2 || len(members) != 4 {
		t.Errorf("history %v %v, members %v %v", history, err, members, err2)
	}
	r.AdminClient.MustChange(t, "PATCH", "/v1/rooms/sdk", jsonObject{"retention": bus.Retention{MaxMessages: 2}})
	r.WaitForReplicas(t, "sdk", 2)
	lost, first := make(chan [2]uint64, 1), make(chan uint64, 100)
	subscription, err := bob.Subscribe(ctx, sdk.SubscribeOptions{
		From: sdk.FromSequence(3), Topic: ">",
		OnLost: func(first, last uint64) { lost <- [2]uint64{first, last} },
	}, func(m sdk.Message) { first <- m.Seq })
	if err != nil {
		t.Fatal(err)
	}
	defer subscription.Unsubscribe()
	select {
	case got := <-lost:
		if next := <-first; got[0] != 3 || next != got[1]+1 {
			t.Errorf("lost %v, and heard from %d on", got, next)
		}
	case <-ctx.Done():
		t.Errorf("nothing is said to be lost: %+v", subscription.Stats())
	}
}

// After a removal has returned, no message of the removed user may be stored, not even
// one that already waits for a recorder.
func (r *roomsWorld) testRemovedMemberIsNotRecorded(t *testing.T) {
	p := r.AddUser("leaver")
	r.AdminClient.MustChange(t, "PUT", "/v1/rooms/log/members/leaver", jsonObject{"role": "writer"})
	for _, i := range r.Nodes() {
		r.SetEnv(i, cluster.Membership, "UNIBUS_DELAY_RECORD", "300ms")
		r.Term(i, cluster.Membership)
		r.StartNode(i, cluster.Membership)
	}
	r.WaitHealthy(30*time.Second, r.Nodes()...)
	alice, leaver := r.ConnectNATS(t, 1, r.Alice), r.ConnectNATS(t, 1, p)
	cluster.WaitFor(t, 20*time.Second, "the slow recorders to hear the room", func() error {
		started := time.Now()
		if ack, err := team.PublishDurable(alice, "log", r.Alice, "x", "", "x", nil); err != nil || ack.Seq == 0 ||
			time.Since(started) < 300*time.Millisecond {
			return fmt.Errorf("%+v after %s: %w", ack, time.Since(started), err)
		}
		return nil
	})
	seen := func() (n int) {
		for _, m := range r.storedMessages(t, "log") {
			if m.Sender == p.Key() {
				n++
			}
		}
		return n
	}
	sent := 0
	cluster.WaitFor(t, 30*time.Second, "some of them to be recorded, and others to wait", func() error {
		n := seen()
		if n > 0 && n <= sent/2 {
			return nil
		}
		if n == sent {
			for range 30 { // three recorders need 3 s for them
				noError(t, leaver.Publish(protocol.RoomSubject("log", p.Key(), "flood"), []byte("x")))
			}
			noError(t, leaver.Flush())
			sent += 30
		}
		return fmt.Errorf("%d of %d", n, sent)
	})
	r.AdminClient.MustChange(t, "DELETE", "/v1/rooms/log/members/leaver", nil)
	cluster.Wait(t.Context(), 200*time.Millisecond) // the replica that answers may lag behind
	before := seen()
	if before == sent {
		t.Fatalf("all %d messages were recorded before the removal: nothing is shown", sent)
	}
	cluster.Hold(t, 4*time.Second, "nothing more of who was removed", func() error {
		if after := seen(); after != before {
			return fmt.Errorf("%d messages were stored when the removal returned, and then %d", before, after)
		}
		return nil
	})
}

// A membership service that stops for an update must first store and confirm the
// messages that it has received. So a sender who repeats nothing misses no answer in a
// rolling restart. This subtest cannot run alone: it relies on the recorder delay that
// testRemovedMemberIsNotRecorded sets, and removes it.
func (r *roomsWorld) testRecorderDrainsOnShutdown(t *testing.T) {
	const sent = 12 // three recorders need more than a second for them
	alice := r.ConnectNATS(t, 1, r.Alice)
	inbox := alice.NewInbox()
	answers, err := alice.SubscribeSync(inbox + ".*")
	noError(t, err)
	for _, i := range r.Nodes() {
		for n := range sent {
			noError(t, alice.PublishRequest(protocol.RoomSubject("log", r.Alice.Key(), "drain"), fmt.Sprintf("%s.%d", inbox, n), []byte("x")))
		}
		noError(t, alice.Flush())
		cluster.WaitFor(t, 10*time.Second, "one of them to be answered", func() error {
			if n, _, err := answers.Pending(); err != nil || n == 0 {
				return fmt.Errorf("%d are: %w", n, err)
			}
			return nil
		})
		r.Term(i, cluster.Membership)
		for range sent {
			m, err := answers.NextMsg(cluster.Patience)
			if err != nil {
				t.Fatalf("n%d was stopped, and a message is not answered for: %v", i, err)
			}
			var ack protocol.Recorded
			if err := json.Unmarshal(m.Data, &ack); err != nil || ack.Seq == 0 {
				t.Errorf("n%d was stopped: %s", i, m.Data)
			}
		}
		r.SetEnv(i, cluster.Membership, "UNIBUS_DELAY_RECORD", "")
		r.StartNode(i, cluster.Membership)
		r.WaitHealthy(30*time.Second, r.Nodes()...)
	}
}

// An testArchiveKeepsMessagesUntilPurge room must keep its messages for its members until they are purged.
func (r *roomsWorld) testArchiveKeepsMessagesUntilPurge(t *testing.T) {
	for _, id := range []bus.RoomID{"kept", "gone"} {
		r.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": id, "durable": true})
		r.AdminClient.MustChange(t, "PUT", "/v1/rooms/"+string(id)+"/members/alice", jsonObject{"role": "writer"})
		r.mustPublish(t, r.ConnectNATS(t, 1, r.Alice), id, r.Alice, "x", "x", nil)
	}
	r.AdminClient.MustChange(t, "DELETE", "/v1/rooms/kept", nil)
	r.AdminClient.MustChange(t, "DELETE", "/v1/rooms/gone?messages=purge", nil)
	if n := len(r.storedMessages(t, "kept")); n != 1 {
		t.Errorf("%d messages are kept", n)
	}
	if n := len(r.storedMessages(t, "gone")); n != 0 {
		t.Errorf("%d messages are left", n)
	}
	r.AdminClient.MustChange(t, "DELETE", "/v1/rooms/kept?messages=purge", nil) // a later purge works too
	if n := len(r.storedMessages(t, "kept")); n != 0 {
		t.Errorf("%d messages are left afterwards", n)
	}
}
