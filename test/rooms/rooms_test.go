package rooms

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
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

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/history"
	"unibus.internal/bus/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/openapi"
	"unibus.internal/test/team"
)

// TestRooms uses and attacks durable rooms on one live cluster.
func TestRooms(t *testing.T) {
	t.Parallel()
	r := &rooms{World: openapi.Start(t, cluster.Options{Long: true, Points: true})}
	r.mallory = r.AddUser("mallory")
	for _, id := range []string{"log", "other"} {
		r.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", dict{"room": id, "durable": true})
		r.AdminClient.MustChange(t, "PUT", "/v1/rooms/"+id+"/members/alice", dict{"role": "writer"})
	}
	r.AdminClient.MustChange(t, "PUT", "/v1/rooms/log/members/mallory", dict{"role": "writer"})
	r.AdminClient.MustChange(t, "PUT", "/v1/rooms/log/members/bob", dict{"role": "reader"})
	for _, s := range []struct {
		name string
		test func(*testing.T)
	}{
		{"headers", r.headers},
		{"replies", r.replies},
		{"names", r.names},
		{"history", r.history},
		{"retention", r.retention},
		{"programs", r.programs},
		{"hidden", r.hidden},
		{"anew", r.anew},
		{"commands", r.commands},
		{"as typed", r.asTyped},
		{"told", r.told},
		{"removed", r.removed},
		{"drained", r.drained},
		{"lined", r.lined},
		{"line ends", r.lineEnds},
		{"archive", r.archived},
		{"erased", r.erased},
		{"piped", r.piped},
		{"piped for months", r.pipedForMonths},
		{"forwarded", r.forwarded},
		{"called", r.called},
	} {
		t.Run(s.name, s.test)
	}
}

type rooms struct {
	*openapi.World
	mallory *team.Person
	gone    time.Time // when the hidden message must be gone from all files
}

func (r *rooms) stores(t *testing.T, nc *nats.Conn, room bus.RoomID, p *team.Person, topic, text string, header nats.Header) uint64 {
	t.Helper()
	said, err := team.PublishDurable(nc, room, p, topic, "", text, header)
	if err != nil || said.Seq == 0 {
		t.Fatalf("%s into %s: %+v %v", text, room, said, err)
	}
	return said.Seq
}

// stored returns all stored messages of a room, as alice reads them.
func (r *rooms) stored(t *testing.T, room string) []bus.StoredMessage {
	t.Helper()
	var all []bus.StoredMessage
	for after := uint64(0); ; {
		var page struct{ Messages []bus.StoredMessage }
		r.API(2, r.Alice).Want(t, http.StatusOK, "GET", fmt.Sprintf("/v1/rooms/%s/messages?limit=500&after=%d", room, after), nil).Decode(t, &page)
		if len(page.Messages) == 0 {
			return all
		}
		all = append(all, page.Messages...)
		after = all[len(all)-1].Seq
	}
}

// The recorder must store only the headers of unibus. Otherwise a member could give
// commands to the server by a header, or use up the message ids of somebody else.
func (r *rooms) headers(t *testing.T) {
	alice, mallory, bob := r.ConnectNATS(t, 1, r.Alice), r.ConnectNATS(t, 2, r.mallory), r.ConnectNATS(t, 3, r.Bob)
	feed, err := bob.SubscribeSync(bus.FeedSubscribe("log"))
	if err == nil {
		err = bob.Flush()
	}
	if err != nil {
		t.Fatal(err)
	}
	foreign := []nats.Header{
		{"Content-Type": {"text/plain"}},
		{"Traceparent": {"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"}},
		{"Nats-Anything": {"x"}},
		{"Unibus": {"x"}, "X-Unibus-A": {"x"}, "unibus-a": {"x"}},
		{"Nats-Msg-Id": {r.Alice.Key().NKey() + ":mine"}},
	}
	var want uint64
	for i, h := range foreign {
		if seq := r.stores(t, mallory, "log", r.mallory, "x", fmt.Sprint("foreign ", i), h); want != 0 && seq != want+1 {
			t.Fatalf("%v: stored as %d behind %d", h, seq, want)
		}
		want = r.stores(t, alice, "log", r.Alice, "x", fmt.Sprint("after ", i), nil)
	}
	// mallory tried to use this id of alice. It must still be free for alice.
	said, err := team.PublishDurable(alice, "log", r.Alice, "x", "mine", "mine", nil)
	if err != nil || said.Duplicate || said.Seq != want+1 {
		t.Errorf("alice's own id: %+v %v", said, err)
	}
	if again, err := team.PublishDurable(alice, "log", r.Alice, "x", "mine", "mine", nil); err != nil || !again.Duplicate || again.Seq != said.Seq {
		t.Errorf("the same id again: %+v %v", again, err)
	}
	if other, err := team.PublishDurable(mallory, "log", r.mallory, "x", "mine", "hers", nil); err != nil || other.Duplicate || other.Seq != said.Seq+1 {
		t.Errorf("the same id of somebody else: %+v %v", other, err)
	}
	ours := []string{"Nats-Sequence", "Nats-Last-Sequence", "Nats-Stream", "Nats-Subject", "Nats-Time-Stamp", "Nats-Msg-Id"}
	for seq := uint64(1); seq <= said.Seq+1; {
		m, err := feed.NextMsg(5 * time.Second)
		if err != nil {
			t.Fatalf("the feed ends before %d: %v", seq, err)
		}
		if m.Subject == bus.FeedTip("log") {
			continue
		}
		for name, values := range m.Header {
			if !slices.Contains(ours, name) && !strings.HasPrefix(name, bus.HeaderPrefix) || len(values) != 1 {
				t.Errorf("message %d has the header %s: %q", seq, name, values)
			}
		}
		if got := m.Header.Get("Nats-Sequence"); got != strconv.FormatUint(seq, 10) || m.Header.Get("Nats-Stream") != "ROOM_log" {
			t.Fatalf("message %s of %s, want %d of ROOM_log", got, m.Header.Get("Nats-Stream"), seq)
		}
		seq++
	}
	if kept := r.stored(t, "log"); len(kept) != int(said.Seq+1) {
		t.Errorf("%d messages are stored, want %d", len(kept), said.Seq+1)
	}
}

// The recorder must answer a member only in the member's own inbox: not in another
// room, under another name or in another inbox.
func (r *rooms) replies(t *testing.T) {
	alice, mallory := r.ConnectNATS(t, 1, r.Alice), r.ConnectNATS(t, 2, r.mallory)
	var mu sync.Mutex
	var heard []string
	for _, subject := range []string{bus.InboxSubscribe(r.Alice.Key()), bus.NoticeSubscribe(r.Alice.Key()), bus.FeedSubscribe("other"), bus.FeedSubscribe("log")} {
		if _, err := alice.Subscribe(subject, func(m *nats.Msg) {
			mu.Lock()
			defer mu.Unlock()
			heard = append(heard, m.Subject+" "+string(m.Data))
		}); err != nil {
			t.Fatal(err)
		}
	}
	noError(t, alice.Flush())
	before := len(r.stored(t, "log"))
	own := "room.log." + r.mallory.Key().NKey() + ".sent"
	elsewhere := []string{
		"room.other." + r.Alice.Key().NKey() + ".x", "room.log." + r.Alice.Key().NKey() + ".x", "store.other." + r.Alice.Key().NKey() + ".x", "store.log." + r.Alice.Key().NKey() + ".x",
		"feed.other." + r.Alice.Key().NKey() + ".x", "feed.log." + r.Alice.Key().NKey() + ".x", "feed.log._tip", bus.InboxPrefix(r.Alice.Key()) + ".x", bus.NoticeSubject(r.Alice.Key(), bus.NoticeRemoved),
		"_INBOX_membership.x",
		bus.InboxPrefix(r.mallory.Key()) + ".>", bus.InboxPrefix(r.mallory.Key()), bus.InboxPrefix(r.mallory.Key()) + "x.y",
	}
	for _, reply := range elsewhere {
		for _, text := range []string{"{}", strings.Repeat("y", 10)} {
			noError(t, mallory.PublishRequest(own, reply, []byte(text)))
		}
		// Refused messages get an answer too. This topic is too long.
		noError(t, mallory.PublishRequest("room.log."+r.mallory.Key().NKey()+"."+strings.Repeat("z", 65), reply, []byte("refused")))
	}
	last := r.stores(t, mallory, "log", r.mallory, "sent", "the end", nil)
	cluster.WaitFor(t, 10*time.Second, "the feed to have brought all", func() error {
		mu.Lock()
		defer mu.Unlock()
		if len(heard) == 0 || !slices.ContainsFunc(heard, func(s string) bool { return strings.HasSuffix(s, "the end") }) {
			return fmt.Errorf("heard %d", len(heard))
		}
		return nil
	})
	mu.Lock()
	defer mu.Unlock()
	for _, s := range heard {
		if subject, _, _ := strings.Cut(s, " "); subject != "feed.log."+r.mallory.Key().NKey()+".sent" && subject != bus.FeedTip("log") {
			t.Errorf("alice heard %s", s)
		}
		if strings.HasPrefix(s, bus.FeedTip("log")) {
			var tip bus.Tip
			if _, data, _ := strings.Cut(s, " "); json.Unmarshal([]byte(data), &tip) != nil || tip.Seq == 0 || tip.Seq > last {
				t.Errorf("a false tip: %s", s)
			}
		}
	}
	kept := r.stored(t, "log")
	if want := before + 2*len(elsewhere) + 1; len(kept) != want {
		t.Errorf("%d messages are stored, want %d", len(kept), want)
	}
	for _, m := range kept[before:] {
		if m.Sender != r.mallory.Key() {
			t.Errorf("message %d is under the name of %s", m.Seq, m.NKey)
		}
	}
	if other := r.stored(t, "other"); len(other) != 0 {
		t.Errorf("the other room has stored %v", other)
	}
}

// Members may publish only to their own subjects: not to stored messages, to the feed
// or under another name. Invalid topics must be refused.
func (r *rooms) names(t *testing.T) {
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
	for what, said := range map[string]func() (bus.Recorded, error){
		"a long token": func() (bus.Recorded, error) {
			return team.PublishDurable(mallory, "log", r.mallory, strings.Repeat("x", 65), "", "x", nil)
		},
		"another alphabet": func() (bus.Recorded, error) {
			return team.PublishDurable(mallory, "log", r.mallory, "ä", "", "x", nil)
		},
		"an id": func() (bus.Recorded, error) {
			return team.PublishDurable(mallory, "log", r.mallory, "x", "a b", "x", nil)
		},
		"a header": func() (bus.Recorded, error) {
			return team.PublishDurable(mallory, "log", r.mallory, "x", "", "x", nats.Header{"Unibus-Long": {strings.Repeat("x", 5000)}})
		},
	} {
		if got, err := said(); err != nil || got.Code != bus.Invalid || got.Seq != 0 {
			t.Errorf("%s: %+v %v", what, got, err)
		}
	}
	if _, err := team.PublishDurable(bob, "log", r.Bob, "x", "", "a reader speaks", nil); err == nil {
		t.Error("a reader may write")
	}
}

// Members can read the history in pages, from a sequence or a time, or the newest
// messages. Everybody else, admins included, gets NotFound.
func (r *rooms) history(t *testing.T) {
	alice := r.ConnectNATS(t, 3, r.Alice)
	var from time.Time
	for i := range 7 {
		r.stores(t, alice, "other", r.Alice, "n."+fmt.Sprint(i), fmt.Sprint(i), nats.Header{"Unibus-Mark": {fmt.Sprint(i)}})
		if i == 2 {
			from = r.stored(t, "other")[2].Time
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
			if i := m.Seq - 1; string(m.Data) != fmt.Sprint(i) || m.Topic != "n."+fmt.Sprint(i) || m.Sender != r.Alice.Key() || len(m.Headers) != 1 || m.Headers[0] != (bus.MessageHeader{Name: "Unibus-Mark", Value: fmt.Sprint(i)}) {
				t.Errorf("message %+v", m)
			}
		}
		if !slices.Equal(seqs, want) {
			t.Errorf("%s: %v, want %v", query, seqs, want)
		}
		if last := p.Last; strings.Contains(query, "newest") && last != 7 || !strings.Contains(query, "newest") && last != 0 {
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
func (r *rooms) retention(t *testing.T) {
	var shown struct{ Room bus.RoomDetail }
	show := func() *bus.Retention {
		r.AdminClient.Want(t, http.StatusOK, "GET", "/v1/rooms/other", nil).Decode(t, &shown)
		return shown.Room.Retention
	}
	if k := show(); k == nil || *k != (bus.Retention{MinAgeSeconds: 600, MaxBytes: 32 << 20}) {
		t.Errorf("kept by default: %+v", k)
	}
	r.AdminClient.MustChange(t, "PATCH", "/v1/rooms/other", dict{"retention": bus.Retention{MaxMessages: 3, MaxAgeSeconds: 3600, MaxBytes: 2 << 20}})
	if k := show(); k == nil || *k != (bus.Retention{MinAgeSeconds: 600, MaxMessages: 3, MaxAgeSeconds: 3600, MaxBytes: 2 << 20}) {
		t.Errorf("kept then: %+v", k)
	}
	if kept := r.stored(t, "other"); len(kept) != 3 || kept[0].Seq != 5 {
		t.Errorf("%d messages are left, from %d", len(kept), kept[0].Seq)
	}
	for what, keep := range map[string]bus.Retention{"a moment": {MaxAgeSeconds: 1}, "a byte": {MaxBytes: 1}, "less than nothing": {MaxMessages: -1}} {
		if resp := r.AdminClient.Do(t, "PATCH", "/v1/rooms/other", dict{"retention": keep}); resp.Status != http.StatusBadRequest && resp.Status != http.StatusUnprocessableEntity {
			t.Errorf("%s: %d", what, resp.Status)
		}
	}
	r.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", dict{"room": "plain"})
	r.AdminClient.Want(t, http.StatusBadRequest, "PATCH", "/v1/rooms/plain", dict{"retention": bus.Retention{MaxMessages: 3}})
	r.AdminClient.Want(t, http.StatusConflict, "GET", "/v1/rooms/plain/messages", nil)
}

// Programs must be able to subscribe to a durable room from any place, and to send
// requests and answers. They must get an error for a forbidden action.
func (r *rooms) programs(t *testing.T) {
	r.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", dict{"room": "sdk", "durable": true})
	r.AdminClient.MustChange(t, "PUT", "/v1/rooms/sdk/members/alice", dict{"role": "writer"})
	r.AdminClient.MustChange(t, "PUT", "/v1/rooms/sdk/members/mallory", dict{"role": "writer"})
	r.AdminClient.MustChange(t, "PUT", "/v1/rooms/sdk/members/bob", dict{"role": "reader"})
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
	at = r.stored(t, "sdk")[3].Time
	var heard []func()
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
		hearing, err := bob.Subscribe(ctx, c.hear, func(m sdk.Message) {
			mu.Lock()
			defer mu.Unlock()
			if m.Seq < 7 && string(m.Data) != fmt.Sprint(m.Seq-1) || m.Sender != r.Alice.Key() || m.Room != "sdk" || m.Time.IsZero() {
				t.Errorf("heard %+v", m)
			}
			got = append(got, m.Seq)
		})
		if err != nil {
			t.Fatalf("%s: %v", what, err)
		}
		heard = append(heard, func() {
			cluster.WaitFor(t, 20*time.Second, what, func() error {
				mu.Lock()
				defer mu.Unlock()
				if !slices.Equal(got, c.want) {
					return fmt.Errorf("%v, want %v; %+v", got, c.want, hearing.Stats())
				}
				return nil
			})
			hearing.Unsubscribe()
		})
	}
	if _, err := alice.Publish(ctx, "n.0", []byte("6")); err != nil {
		t.Fatal(err)
	}
	for _, check := range heard {
		check()
	}

	mallory := r.OpenRoom(t, r.mallory, "sdk")
	answering, err := mallory.Subscribe(ctx, sdk.SubscribeOptions{Topic: "ask"}, func(m sdk.Message) {
		if !m.Asked() {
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
		answer, err := alice.Request(ctx, "ask", []byte(fmt.Sprint(i)))
		if err != nil || answer.Sender != r.mallory.Key() || string(answer.Data) != fmt.Sprintf("answer to %d", i) {
			t.Errorf("request %d: %+v %v", i, answer, err)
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
	r.AdminClient.MustChange(t, "PATCH", "/v1/rooms/sdk", dict{"retention": bus.Retention{MaxMessages: 2}})
	lost, first := make(chan [2]uint64, 1), make(chan uint64, 100)
	hearing, err := bob.Subscribe(ctx, sdk.SubscribeOptions{From: sdk.FromSequence(3), Topic: ">", OnLost: func(first, last uint64) { lost <- [2]uint64{first, last} }}, func(m sdk.Message) { first <- m.Seq })
	if err != nil {
		t.Fatal(err)
	}
	defer hearing.Unsubscribe()
	select {
	case got := <-lost:
		if next := <-first; got[0] != 3 || next != got[1]+1 {
			t.Errorf("lost %v, and heard from %d on", got, next)
		}
	case <-ctx.Done():
		t.Errorf("nothing is said to be lost: %+v", hearing.Stats())
	}
}

const pasted = "correct-horse-battery-staple"

// The servers also keep hidden messages in their replication logs. These bytes must be
// gone by the time that the API promised.
func (r *rooms) erased(t *testing.T) {
	if !cluster.Full || r.gone.IsZero() {
		t.Skip("UNIBUS_FULL is not set: make chaos")
	}
	cluster.WaitFor(t, time.Until(r.gone), "the bytes to be gone from all files", func() error {
		return errors.Join(lacks(r.NodeDir(1), "", pasted), lacks(r.NodeDir(2), "", pasted), lacks(r.NodeDir(3), "", pasted))
	})
}

// No node may return a hidden message, and no file of the room may contain it. A
// subscriber must not report it as lost.
func (r *rooms) hidden(t *testing.T) {
	r.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", dict{"room": "leak", "durable": true})
	for name, role := range map[string]bus.RoomRole{"alice": bus.Writer, "mallory": bus.Writer, "bob": bus.Reader} {
		r.AdminClient.MustChange(t, "PUT", "/v1/rooms/leak/members/"+name, dict{"role": role})
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	alice, bob := r.OpenRoom(t, r.Alice, "leak"), r.OpenRoom(t, r.Bob, "leak")
	say := func(text string) {
		t.Helper()
		if _, err := alice.Publish(ctx, "x", []byte(text)); err != nil {
			t.Fatal(err)
		}
	}
	for _, text := range []string{"1", "2", pasted, "4", pasted + "!"} {
		say(text)
	}
	// Only the sender, an owner and an admin may hide a message. A non-member gets
	// NotFound.
	r.As(r.mallory).Want(t, http.StatusForbidden, "DELETE", "/v1/rooms/leak/messages/3", nil)
	r.As(r.Bob).Want(t, http.StatusForbidden, "DELETE", "/v1/rooms/leak/messages/3", nil)
	r.As(r.Add(t, "outsider")).Want(t, http.StatusNotFound, "DELETE", "/v1/rooms/leak/messages/3", nil)
	r.As(r.Alice).Want(t, http.StatusNotFound, "DELETE", "/v1/rooms/leak/messages/99", nil)
	first := r.As(r.Alice).Want(t, http.StatusOK, "DELETE", "/v1/rooms/leak/messages/3", nil).Change(t)
	if first.Already || first.GoneBy == nil || !first.GoneBy.After(time.Now()) {
		t.Errorf("hidden by its sender: %+v", first)
	}
	if again := r.As(r.Alice).Want(t, http.StatusOK, "DELETE", "/v1/rooms/leak/messages/3", nil).Change(t); !again.Already || again.GoneBy == nil {
		t.Errorf("hidden again: %+v", again)
	}
	r.WriteAdminSeed(r.Admin)
	if said := r.CLI("room", "hide", "leak", "5", "--yes"); said.Code != 0 || !strings.Contains(said.Stdout, "the servers will have erased its data by") {
		t.Errorf("room hide: exit %d: %s%s", said.Code, said.Stdout, said.Stderr)
	}
	if last := r.CLIEnvironment(map[string]string{"UNIBUS_IDENTITY": r.Bob.SeedFile(t)}, nil, "room", "history", "leak", "--limit", "1"); !strings.HasSuffix(last.Stdout, " x: 4\n") {
		t.Errorf("the newest message that is not hidden: %+v", last)
	}
	for _, i := range r.Nodes() {
		var page struct {
			Messages []bus.StoredMessage
			Hidden   []uint64
		}
		r.API(i, r.Bob).Want(t, http.StatusOK, "GET", "/v1/rooms/leak/messages", nil).Decode(t, &page)
		if len(page.Messages) != 3 || !slices.Equal(page.Hidden, []uint64{3, 5}) {
			t.Errorf("n%d gives %d messages, and calls %v hidden", i, len(page.Messages), page.Hidden)
		}
		cluster.WaitFor(t, 5*time.Second, "the bytes to be gone from the files of the room", func() error {
			return lacks(r.NodeDir(i), string(filepath.Separator)+"ROOM_leak"+string(filepath.Separator)+"msgs", pasted)
		})
	}
	r.gone = *first.GoneBy
	// A subscriber from the start must skip both hidden messages, also the one that
	// was the newest.
	var mu sync.Mutex
	var heard []string
	told := make(chan uint64, 8)
	hearing, err := bob.Subscribe(ctx, sdk.SubscribeOptions{
		From: sdk.FromStart(), OnHidden: func(seq uint64) { told <- seq }, OnLost: func(first, last uint64) { t.Errorf("messages %d to %d are said to be lost", first, last) },
	}, func(m sdk.Message) {
		mu.Lock()
		defer mu.Unlock()
		heard = append(heard, string(m.Data))
	})
	if err != nil {
		t.Fatal(err)
	}
	say("6")
	cluster.WaitFor(t, 20*time.Second, "the other messages", func() error {
		mu.Lock()
		defer mu.Unlock()
		if s := hearing.Stats(); !slices.Equal(heard, []string{"1", "2", "4", "6"}) || s.Hidden != 2 || s.Lost != 0 {
			return fmt.Errorf("%q; %+v", heard, s)
		}
		return nil
	})
	// A program that still works on a message hears that it was hidden, or asks.
	say("7")
	r.As(r.Alice).Want(t, http.StatusOK, "DELETE", "/v1/rooms/leak/messages/7", nil)
	select {
	case seq := <-told:
		if seq != 7 {
			t.Errorf("message %d is said to be hidden", seq)
		}
	case <-time.After(10 * time.Second):
		t.Error("nobody is told of the hidden message")
	}
	for seq, want := range map[uint64]bool{7: true, 3: true, 4: false} {
		if is, err := bob.Hidden(ctx, seq); err != nil || is != want {
			t.Errorf("message %d is hidden: %v, %v", seq, is, err)
		}
	}
	hearing.Unsubscribe()
	if history, err := bob.History(ctx, sdk.MessageQuery{}); err != nil || len(history) != 4 {
		t.Errorf("history: %d messages, %v", len(history), err)
	}
	if said := r.CLI("cluster", "check", "--deep"); said.Code != 0 {
		t.Errorf("cluster check --deep: exit %d: %s%s", said.Code, said.Stdout, said.Stderr)
	}
}

// If the stream of a room was lost, no new message gets the number of a hidden one,
// because it would be hidden too.
func (r *rooms) anew(t *testing.T) {
	r.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", dict{"room": "anew", "durable": true})
	r.AdminClient.MustChange(t, "PUT", "/v1/rooms/anew/members/alice", dict{"role": "writer"})
	alice := r.ConnectNATS(t, 1, r.Alice)
	r.stores(t, alice, "anew", r.Alice, "x", "1", nil)
	r.stores(t, alice, "anew", r.Alice, "x", "2", nil)
	r.As(r.Alice).Want(t, http.StatusOK, "DELETE", "/v1/rooms/anew/messages/2", nil)
	service, err := sys.Connect(sys.Link{
		URL: r.URLs(r.NATSURL), SeedFile: r.Seed("membership-bus"), CAFile: r.CA(), Name: "test-rooms", Inbox: "_INBOX_membership", Timeout: 5 * time.Second,
	})
	if err != nil {
		t.Fatal(err)
	}
	defer service.Close()
	if err := history.Drop(t.Context(), service, "anew"); err != nil {
		t.Fatal(err)
	}
	said := func() (bus.Recorded, error) { return team.PublishDurable(alice, "anew", r.Alice, "x", "", "3", nil) }
	cluster.WaitFor(t, 30*time.Second, "the loss to be noticed", func() error {
		if now, err := said(); err != nil || !strings.Contains(now.Detail, "has lost its stored messages") {
			return fmt.Errorf("%+v %w", now, err)
		}
		return nil
	})
	cluster.WaitFor(t, time.Minute, "the repair", func() error {
		if res := r.CLI("--direct", "cluster", "repair", "ROOM_anew", "--empty", "--yes"); res.Code != 0 {
			return errors.New(res.Stderr)
		}
		return nil
	})
	cluster.WaitFor(t, 30*time.Second, "the room to store again", func() error {
		now, err := said()
		if err == nil && now.Seq == 0 {
			err = errors.New(now.Detail)
		}
		return err
	})
	if all := r.stored(t, "anew"); len(all) != 1 || all[0].Seq < 3 {
		t.Errorf("the room has %+v, want one message with a new number", all)
	}
}

// lacks returns an error if a file below dir contains text. It reads the files whose
// path contains part. There must be at least one.
func lacks(dir, part, text string) error {
	looked := 0
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() || !strings.Contains(path, part) {
			return nil //nolint:nilerr // files come and go under a running server
		}
		data, err := os.ReadFile(path)
		if err != nil {
			return nil //nolint:nilerr // the same
		}
		if looked++; bytes.Contains(data, []byte(text)) {
			return fmt.Errorf("%s has it", path)
		}
		return nil
	})
	if err == nil && looked == 0 {
		err = errors.New("there is no file")
	}
	return err
}

// Users must be able to send and receive messages with unibusctl, and to check the
// bus.
func (r *rooms) commands(t *testing.T) {
	r.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", dict{"room": "cli", "durable": true})
	r.AdminClient.MustChange(t, "PUT", "/v1/rooms/cli/members/alice", dict{"role": "writer"})
	seed := r.Alice.SeedFile(t)
	run := func(code int, stdin, line string) cluster.Result {
		t.Helper()
		res := r.CLIEnvironment(map[string]string{"UNIBUS_IDENTITY": seed}, strings.NewReader(stdin), strings.Fields(line)...)
		if res.Code != code {
			t.Fatalf("%s: exit %d, want %d\n%s%s", line, res.Code, code, res.Stdout, res.Stderr)
		}
		return res
	}
	if res := run(0, "", "room pub cli hello --topic greet"); res.Stdout != "1\n" {
		t.Errorf("stored as %q", res.Stdout)
	}
	if res := run(0, "a\nb b\nc\n", "room pub cli"); res.Stdout != "2\n3\n4\n" {
		t.Errorf("stored as %q", res.Stdout)
	}
	run(0, `{"topic":"j.x","text":"from json","headers":[{"name":"Unibus-Mark","value":"1"}]}`+"\n"+`{"data":"/w=="}`+"\n", "room pub cli --lines json --json")
	if res := run(1, "{\n", "room pub cli --lines json"); !strings.Contains(res.Stderr, "no message") {
		t.Errorf("not JSON: %s", res.Stderr)
	}
	for line, want := range map[string][]string{
		"room history cli --limit 2":                      {"alice j.x: from json", "alice text: \uFFFD"},
		"room history cli --limit 1 --topic greet":        {"alice greet: hello"},
		"room history cli --limit 2 --topic text":         {"alice text: c", "alice text: \uFFFD"},
		"room history cli --from start --topic text":      {"alice text: a", "alice text: b b", "alice text: c", "alice text: \uFFFD"},
		"room sub cli --from 2 --count 2":                 {"alice text: a", "alice text: b b"},
		"room sub cli --from 10m --follow --count 1":      {"alice greet: hello"},
		"room history cli --from start --limit 1 --json":  {`"seq":1,`},
		"room sub cli --from 5 --follow --count 1 --json": {`"headers":[{"name":"Unibus-Mark","value":"1"}`},
		"room history cli --from 2090-01-01 --limit 0":    {},
	} {
		got := strings.Split(strings.TrimSuffix(run(0, "", line).Stdout, "\n"), "\n")
		if len(want) == 0 && got[0] == "" {
			continue
		}
		if len(got) != len(want) {
			t.Errorf("%s: %q", line, got)
			continue
		}
		for i := range want {
			if !strings.Contains(got[i], want[i]) {
				t.Errorf("%s: line %d is %q, want %q in it", line, i, got[i], want[i])
			}
		}
	}
	run(2, "", "room sub cli --direct")
	run(1, "", "room sub cli --from yesterday")
	if res := run(1, "", "room history sdk-no"); !strings.Contains(res.Stderr, "no room sdk-no") {
		t.Errorf("a foreign room: %s", res.Stderr)
	}
	var report struct {
		Status       string
		Room         bus.RoomID
		Sent, Stored uint64
		CleanedUp    bool `json:"cleaned_up"`
		Nodes        []struct {
			Reached                               bool
			Received, Lost, Duplicated, Reordered uint64
		}
	}
	res := run(0, "", "check --duration 2s --rate 25 --json")
	if err := json.Unmarshal([]byte(res.Stdout), &report); err != nil {
		t.Fatalf("%v: %s", err, res.Stdout)
	}
	if report.Status != "ok" || report.Sent < 10 || report.Stored != report.Sent || len(report.Nodes) != 3 || !report.CleanedUp {
		t.Errorf("check: %s", res.Stdout)
	}
	for _, n := range report.Nodes {
		if !n.Reached || n.Received != report.Sent || n.Lost+n.Duplicated+n.Reordered != 0 {
			t.Errorf("check: %+v", n)
		}
	}
	var shown struct{ Room bus.RoomDetail }
	r.API(1, r.Alice).Want(t, http.StatusOK, "GET", "/v1/rooms/"+string(report.Room), nil).Decode(t, &shown)
	if shown.Room.Status != bus.RoomArchived || !shown.Room.Purged {
		t.Errorf("the room of the check is left: %+v", shown.Room)
	}

	// Two checks may use the same room at the same time.
	other := r.CLICommand(map[string]string{"UNIBUS_IDENTITY": seed}, "check", "--room", "cli", "--duration", "1m")
	before := len(r.stored(t, "cli"))
	if err := other.Start(); err != nil {
		t.Fatal(err)
	}
	cluster.WaitFor(t, 20*time.Second, "the messages of the other check", func() error {
		if len(r.stored(t, "cli")) == before {
			return errors.New("there are none")
		}
		return nil
	})
	run(0, "", "check --room cli --duration 500ms")
	_ = other.Process.Kill()
	_ = other.Wait()
}

// A sender must learn whether the room accepted a message. A subscriber must be
// notified when the subscription ends.
func (r *rooms) told(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	alice := map[string]string{"UNIBUS_IDENTITY": r.Alice.SeedFile(t)}
	bob := map[string]string{"UNIBUS_IDENTITY": r.Bob.SeedFile(t)}
	run := func(code int, words string, who map[string]string, stdin string, args ...string) cluster.Result {
		t.Helper()
		began := time.Now()
		res := r.CLIEnvironment(who, strings.NewReader(stdin), args...)
		if took := time.Since(began); res.Code != code || !strings.Contains(res.Stdout+res.Stderr, words) || took > 10*time.Second {
			t.Errorf("%q: exit %d after %s, want %d and %q\n%s%s", args, res.Code, took, code, words, res.Stdout, res.Stderr)
		}
		return res
	}
	for id, options := range map[bus.RoomID]dict{"passing": {}, "stored": {"durable": true}} {
		options["room"] = id
		r.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", options)
		r.AdminClient.MustChange(t, "PUT", "/v1/rooms/"+string(id)+"/members/alice", dict{"role": "writer"})
		r.AdminClient.MustChange(t, "PUT", "/v1/rooms/"+string(id)+"/members/bob", dict{"role": "reader"})
		if _, err := r.OpenRoom(t, r.Bob, id).Publish(ctx, "x", []byte("x")); bus.CodeOf(err) != bus.Forbidden {
			t.Errorf("a reader publishes into %s: %v", id, err)
		}
		run(1, "you may not write into room "+string(id), bob, "", "room", "pub", string(id), "hi")
		run(1, "you may not write into room "+string(id), bob, "a\nb\n", "room", "pub", string(id))
		run(2, "the message is empty", alice, "", "room", "pub", string(id), "")
		run(2, "the message is empty", alice, "", "room", "pub", string(id), "--lines", "all")
		run(0, "nothing was sent", alice, "\n", "room", "pub", string(id), "-")
	}
	if err := r.Connect(t, r.Bob, nil).Publish(ctx, "passing", "x", nil); bus.CodeOf(err) != bus.Forbidden {
		t.Errorf("a reader publishes by Conn.Publish: %v", err)
	}
	run(0, "1\n", alice, "one\n\ntwo\n", "room", "pub", "stored", "-")
	run(0, "3\n", alice, "a report\nof two lines", "room", "pub", "stored", "--lines", "all", "--id", "report")
	kept := r.stored(t, "stored")
	if len(kept) != 3 || string(kept[0].Data) != "one" || string(kept[1].Data) != "two" || string(kept[2].Data) != "a report\nof two lines" {
		t.Errorf("stored: %+v", kept)
	}

	missed := make(chan error, 10)
	program := r.Connect(t, r.Bob, func(cfg *sdk.DialConfig) { cfg.OnMissed = func(_ bus.RoomID, why error) { missed <- why } })
	room, err := program.Room(ctx, "passing")
	if err != nil {
		t.Fatal(err)
	}
	hearing, err := room.Subscribe(ctx, sdk.SubscribeOptions{}, func(sdk.Message) {})
	if err != nil {
		t.Fatal(err)
	}
	defer hearing.Unsubscribe()
	listens := r.CLICommand(bob, "room", "sub", "passing")
	var said cluster.Buffer
	listens.Stdout, listens.Stderr = &said, &said
	noError(t, listens.Start())
	speaker := r.OpenRoom(t, r.Alice, "passing")
	const lines = 1000
	cluster.WaitFor(t, 20*time.Second, "the command to hear", func() error {
		if _, err := speaker.Publish(ctx, "x", []byte("hello")); err != nil {
			return err
		}
		if !strings.Contains(said.String(), "hello") {
			return fmt.Errorf("it says %q", said.String())
		}
		return nil
	})
	asks := r.CLICommand(alice, "room", "pub", "passing", "--json")
	in, err := asks.StdinPipe()
	out, err2 := asks.StdoutPipe()
	noError(t, errors.Join(err, err2, asks.Start()))
	late := time.AfterFunc(20*time.Second, func() { _ = asks.Process.Kill() })
	answers := bufio.NewScanner(out)
	for n := range 3 { // a program may wait for each answer before it writes the next line
		if _, err := io.WriteString(in, "asked\n"); err != nil || !answers.Scan() {
			t.Fatalf("line %d has no answer: %v", n+1, err)
		}
	}
	noError(t, errors.Join(in.Close(), asks.Wait()))
	late.Stop()
	run(0, "", alice, strings.Repeat("many\n", lines), "room", "pub", "passing")
	cluster.WaitFor(t, 10*time.Second, "all lines to be heard", func() error {
		if n := strings.Count(said.String(), "many"); n != lines {
			return fmt.Errorf("%d", n)
		}
		return nil
	})
	r.AdminClient.MustChange(t, "DELETE", "/v1/rooms/passing/members/bob", nil)
	if err := listens.Wait(); listens.ProcessState.ExitCode() != 1 || !strings.Contains(said.String(), "you are no longer a member of room passing") {
		t.Errorf("removed: %v, %q", err, said.String()[max(0, len(said.String())-500):])
	}
	select {
	case why := <-missed:
		if bus.CodeOf(why) != bus.Forbidden || bus.CodeOf(hearing.Err()) != bus.Forbidden {
			t.Errorf("the program is told %v, and then %v", why, hearing.Err())
		}
	case <-ctx.Done():
		t.Error("the program is not told")
	}
}

// After a removal has returned, no message of the removed user may be stored, not even
// one that already waits for a recorder.
func (r *rooms) removed(t *testing.T) {
	p := r.AddUser("leaver")
	r.AdminClient.MustChange(t, "PUT", "/v1/rooms/log/members/leaver", dict{"role": "writer"})
	for _, i := range r.Nodes() {
		r.SetEnv(i, cluster.Membership, "UNIBUS_DELAY_RECORD", "300ms")
		r.Term(i, cluster.Membership)
		r.StartNode(i, cluster.Membership)
	}
	r.WaitHealthy(30*time.Second, r.Nodes()...)
	alice, leaver := r.ConnectNATS(t, 1, r.Alice), r.ConnectNATS(t, 1, p)
	cluster.WaitFor(t, 20*time.Second, "the slow recorders to hear the room", func() error {
		started := time.Now()
		if said, err := team.PublishDurable(alice, "log", r.Alice, "x", "", "x", nil); err != nil || said.Seq == 0 || time.Since(started) < 300*time.Millisecond {
			return fmt.Errorf("%+v after %s: %w", said, time.Since(started), err)
		}
		return nil
	})
	seen := func() (n int) {
		for _, m := range r.stored(t, "log") {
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
				noError(t, leaver.Publish(bus.RoomSubject("log", p.Key(), "flood"), []byte("x")))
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
// rolling restart. The recorders are as slow as in removed until they are restarted.
func (r *rooms) drained(t *testing.T) {
	const sent = 12 // three recorders need more than a second for them
	alice := r.ConnectNATS(t, 1, r.Alice)
	inbox := alice.NewInbox()
	answers, err := alice.SubscribeSync(inbox + ".*")
	noError(t, err)
	for _, i := range r.Nodes() {
		for n := range sent {
			noError(t, alice.PublishRequest(bus.RoomSubject("log", r.Alice.Key(), "drain"), fmt.Sprintf("%s.%d", inbox, n), []byte("x")))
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
			m, err := answers.NextMsg(10 * time.Second)
			if err != nil {
				t.Fatalf("n%d was stopped, and a message is not answered for: %v", i, err)
			}
			var said bus.Recorded
			if err := json.Unmarshal(m.Data, &said); err != nil || said.Seq == 0 {
				t.Errorf("n%d was stopped: %s", i, m.Data)
			}
		}
		r.SetEnv(i, cluster.Membership, "UNIBUS_DELAY_RECORD", "")
		r.StartNode(i, cluster.Membership)
		r.WaitHealthy(30*time.Second, r.Nodes()...)
	}
}

// An archived room must keep its messages for its members until they are purged.
func (r *rooms) archived(t *testing.T) {
	for _, id := range []bus.RoomID{"kept", "gone"} {
		r.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", dict{"room": id, "durable": true})
		r.AdminClient.MustChange(t, "PUT", "/v1/rooms/"+string(id)+"/members/alice", dict{"role": "writer"})
		r.stores(t, r.ConnectNATS(t, 1, r.Alice), id, r.Alice, "x", "x", nil)
	}
	r.AdminClient.MustChange(t, "DELETE", "/v1/rooms/kept", nil)
	r.AdminClient.MustChange(t, "DELETE", "/v1/rooms/gone?messages=purge", nil)
	if n := len(r.stored(t, "kept")); n != 1 {
		t.Errorf("%d messages are kept", n)
	}
	if n := len(r.stored(t, "gone")); n != 0 {
		t.Errorf("%d messages are left", n)
	}
	r.AdminClient.MustChange(t, "DELETE", "/v1/rooms/kept?messages=purge", nil) // a later purge works too
	if n := len(r.stored(t, "kept")); n != 0 {
		t.Errorf("%d messages are left afterwards", n)
	}
}
