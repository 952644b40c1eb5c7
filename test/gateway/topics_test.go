package gateway

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/line"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// secret is in the name and the content of everything that the limited member web-1 must not learn.
const (
	secret      = "zebra"
	secretTopic = "cmd.web-2." + secret
)

var hostTopics = &bus.TopicPermissions{Subscribe: []string{"cmd.{handle}.>", "cmd.all.>"}, Publish: []string{"status.{handle}.>"}}

// A limited member reads and writes their own topics in every way, and no other topic in any way.
func TestTopicPermissions(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := startWorld(t, cluster.Options{Long: true})
	f := &fleet{host: w.AddUser("web-1"), other: w.AddUser("web-2")}
	w.addJobRoom(t, "fleet")
	w.AddRoom("live", w.Admin, bus.RoomOptions{})
	for _, room := range []bus.RoomID{"fleet", "live"} {
		w.limit(t, room, f.host, hostTopics)
		w.limit(t, room, f.other, &bus.TopicPermissions{Subscribe: []string{secretTopic}, Publish: []string{"status.web-2.>"}})
	}
	admin := w.connect(t, 1, w.Admin)
	for _, m := range [][2]string{
		{secretTopic, secret}, {"cmd.web-1.run", "mine"}, {secretTopic, secret}, {"cmd.all.run", "ours"}, {secretTopic, secret},
	} {
		admin.publish(t, "fleet", m[0], m[1])
	}
	w.run(t, "stock subjects", f.testStockSubjects)
	w.run(t, "stock JetStream", f.testStockJetStream)
	w.run(t, "HTTP", f.testHTTP)
	w.run(t, "SDK", f.testSDK)
	w.run(t, "denied topic", f.testDeniedTopic)
	w.run(t, "requests", f.testRequests)
	w.run(t, "commands", f.testCommands)
	w.run(t, "largest credential", testLargestCredential)
	w.run(t, "narrowing", testNarrowing)
	w.run(t, "real gaps", f.testRealGaps)
	w.run(t, "no loss", f.testNoLoss) // last, because it kills a node
}

// fleet has two limited writers of the durable room fleet and the plain room live.
type fleet struct{ host, other *team.Person }

// limit makes p a writer with these topics, or with all if topics is nil. The change is confirmed.
func (w *world) limit(t *testing.T, room bus.RoomID, p *team.Person, topics *bus.TopicPermissions) (change bus.Change) {
	t.Helper()
	api := w.SDK(t, w.Admin)
	cluster.WaitFor(t, patience, "the topics of "+p.Name, func() (err error) {
		change, err = api.AdmitMember(t.Context(), room, p.Name, bus.MemberGrant{Role: bus.Writer, Topics: topics, AllTopics: topics == nil})
		if err == nil && !change.Verified {
			err = fmt.Errorf("not confirmed: %+v", change)
		}
		return err
	})
	return change
}

func wantNoSecret(t *testing.T, what string, got any) {
	t.Helper()
	text := fmt.Sprintf("%s", got)
	if strings.Contains(text, secret) || strings.Contains(text, "emVicm") { // also in base64
		t.Errorf("%s reveals another topic: %s", what, text)
	}
}

func wantCode(t *testing.T, what string, err error, code bus.Code) {
	t.Helper()
	if err == nil || bus.CodeOf(err) != code {
		t.Errorf("%s: %v, want %s", what, err, code)
	}
}

// isRefused reports whether the server refuses what do sends.
func (c *client) isRefused(t *testing.T, subject string, do func() error) bool {
	t.Helper()
	if err := errors.Join(do(), c.nc.FlushTimeout(patience)); err != nil {
		t.Fatal(err)
	}
	err := c.nc.LastError()
	return errors.Is(err, nats.ErrPermissionViolation) && strings.Contains(err.Error(), fmt.Sprintf("%q", subject))
}

func (f *fleet) testStockSubjects(t *testing.T, w *world) {
	host, admin, me := w.connect(t, 2, f.host), w.connect(t, 2, w.Admin), f.host.Key().NKey()
	received := make(chan *nats.Msg, 64)
	for subject, allowed := range map[string]bool{
		"room.live.*.cmd.web-1.>": true, "room.live.*.cmd.all.run": true, "feed.fleet.*.cmd.web-1.>": true, "ask.live.*.cmd.all.>": true,
		"room.live.>": false, "room.live.*.>": false, "room.live.*.cmd.>": false, "room.live.*.cmd.*.>": false, "room.*.*.cmd.all.>": false,
		"room.live.*." + secretTopic: false, "room.live.*.status.web-1.>": false, "room.fleet.*.cmd.web-1.>": false, ">": false,
		"feed.fleet.>": false, "feed.fleet._tip": false, "feed.fleet.*.cmd.web-2.>": false, "store.fleet.*.cmd.web-1.>": false,
		"ask.live.>": false, "ask.live.*.cmd.web-2.>": false, "feed.fleet.*.unibus.dead.>": false,
	} {
		if host.isRefused(t, subject, func() error { _, err := host.nc.ChanSubscribe(subject, received); return err }) == allowed {
			t.Errorf("subscribe %s: allowed is %t", subject, !allowed)
		}
		if allowed {
			continue
		}
		if !host.isRefused(t, subject, func() error { _, err := host.nc.ChanQueueSubscribe(subject, "q", received); return err }) {
			t.Errorf("a queue group on %s is allowed", subject)
		}
	}
	for subject, allowed := range map[string]bool{
		"room.live." + me + ".status.web-1.load": true,
		"room.live." + me + ".status.web-2.load": false, "room.live." + me + ".cmd.all.run": false, "room.fleet." + me + ".cmd.web-1.run": false,
		"room.live." + f.other.Key().NKey() + ".status.web-1.load": false, "reply.live._answer.n1.x": false,
	} {
		if host.isRefused(t, subject, func() error { return host.nc.Publish(subject, nil) }) == allowed {
			t.Errorf("publish %s: allowed is %t", subject, !allowed)
		}
	}
	for _, topic := range []string{secretTopic, "cmd.web-1.run"} {
		must(0, admin.nc.Publish(protocol.RoomSubject("live", w.Admin.Key(), topic), []byte(topic)))(t)
	}
	select {
	case m := <-received:
		wantEqual(t, "the first message", []string{string(m.Data)}, "cmd.web-1.run")
	case <-time.After(patience):
		t.Error("the host's own message does not arrive")
	}

	host.publish(t, "fleet", "status.web-1.load", "1")
	for _, topic := range []string{secretTopic, "cmd.web-2.unused"} { // a condition must not tell which topics exist
		ack, err := team.PublishDurable(host.nc, "fleet", f.host, "status.web-1.load", "", "2", nats.Header{
			jetstream.ExpectedLastSubjSeqHeader: {"0"}, jetstream.ExpectedLastSubjSeqSubjHeader: {protocol.StoreTopic("fleet", topic)},
		})
		if err != nil || ack.Code != bus.Forbidden {
			t.Errorf("a condition on another topic: %+v, %v", ack, err)
		}
	}
}

func (f *fleet) testStockJetStream(t *testing.T, w *world) {
	host, admin := w.connect(t, 3, f.host), w.connect(t, 1, w.Admin)
	admin.create(t, "fleet", jetstream.ConsumerConfig{Durable: "shared-" + secret, FilterSubject: "store.fleet.*." + secretTopic})
	own := host.create(t, "fleet", jetstream.ConsumerConfig{
		Durable: "own", FilterSubjects: []string{"store.fleet.*.cmd.web-1.>", "store.fleet.*.cmd.all.>"},
	})
	messages := fetch(t, own, 2)
	wantEqual(t, "the host's consumer", texts(messages), "mine", "ours")
	ackAll(t, messages...)

	for _, config := range []string{
		``, `"filter_subject":">",`, `"filter_subject":"store.fleet.>",`, `"filter_subject":"store.fleet.*.cmd.>",`,
		`"filter_subject":"store.fleet.*.cmd.*.run",`, `"filter_subjects":["store.fleet.*.cmd.all.>","store.fleet.*.cmd.web-2.>"],`,
		`"filter_subjects":["store.fleet.*.cmd.all.>",""],`,
	} {
		for _, name := range []string{"new", "own"} { // a creation, and an update
			host.wantRefusal(t, 403, "use a filter within store.fleet.*.cmd.web-1.>", "CONSUMER.CREATE.ROOM_fleet."+name,
				`{"stream_name":"ROOM_fleet","config":{`+config+`"durable_name":"`+name+`"}}`)
		}
	}
	for _, call := range [][2]string{
		{"STREAM.INFO.ROOM_fleet", `{"subjects_filter":">"}`},
		{"STREAM.INFO.ROOM_fleet", `{"subjects_filter":"store.fleet.*.cmd.>"}`},
		{"STREAM.MSG.GET.ROOM_fleet", `{"last_by_subj":"store.fleet.*.cmd.web-2.>"}`},
		{"STREAM.MSG.GET.ROOM_fleet", `{"last_by_subj":"store.fleet.*.cmd.web-3.>"}`}, // the same, although it has no message
		{"STREAM.MSG.GET.ROOM_fleet", `{"seq":1,"next_by_subj":"store.fleet.>"}`},
		{"STREAM.MSG.GET.ROOM_fleet", `{"start_time":"2020-01-01T00:00:00Z"}`},
		{"CONSUMER.INFO.ROOM_fleet.shared-" + secret, ``},
		{"CONSUMER.INFO.ROOM_fleet.shared-unused", ``},
		{"CONSUMER.DELETE.ROOM_fleet.shared-" + secret, ``},
	} {
		host.wantRefusal(t, 403, "limited to some topics", call[0], call[1])
	}
	host.wantRefusal(t, 404, "no message found", "STREAM.MSG.GET.ROOM_fleet", `{"seq":1}`)
	host.wantSilence(t, "CONSUMER.MSG.NEXT.ROOM_fleet.shared-"+secret, "1")
	host.wantSilence(t, "DIRECT.GET.ROOM_fleet.store.fleet.*."+secretTopic, "")
	for _, call := range [][3]string{
		{"INFO", ``, "account_info"},
		{"STREAM.LIST", ``, "ROOM_fleet"},
		{"STREAM.INFO.ROOM_fleet", `{"deleted_details":true}`, "ROOM_fleet"},
		{"STREAM.INFO.ROOM_fleet", `{"subjects_filter":"store.fleet.*.cmd.all.>"}`, ".cmd.all.run"},
		{"STREAM.MSG.GET.ROOM_fleet", `{"seq":2}`, ".cmd.web-1.run"},
		{"STREAM.MSG.GET.ROOM_fleet", `{"last_by_subj":"store.fleet.*.cmd.all.>"}`, ".cmd.all.run"},
		{"CONSUMER.NAMES.ROOM_fleet", ``, `["own"]`},
		{"CONSUMER.LIST.ROOM_fleet", ``, `"total":1`},
		{"CONSUMER.INFO.ROOM_fleet.own", ``, `"num_pending":0`},
	} {
		r := host.call(t, call[0], call[1])
		if wantNoSecret(t, call[0], r.raw); r.Error != nil || !bytes.Contains(r.raw, []byte(call[2])) {
			t.Errorf("%s %s: %s, want %s", call[0], call[1], r.raw, call[2])
		}
	}
	stream := must(host.Stream(t.Context(), "ROOM_fleet"))(t) // it uses direct gets
	if m, err := stream.GetMsg(t.Context(), 3); !errors.Is(err, jetstream.ErrMsgNotFound) {
		t.Errorf("a direct get of another topic: %+v, %v", m, err)
	}
	cluster.WaitFor(t, patience, "a direct get of the host's topic", func() error { _, err := stream.GetMsg(t.Context(), 4); return err })
}

func (f *fleet) testHTTP(t *testing.T, w *world) {
	admin := w.SDK(t, w.Admin)
	must(admin.PutBlob(t.Context(), "fleet", secret, strings.NewReader(secret), sdk.BlobOptions{}))(t)
	must(admin.CreateHook(t.Context(), "fleet", bus.NewHook{Name: "ci", Topic: secretTopic}))(t)
	must(admin.CreateHook(t.Context(), "fleet", bus.NewHook{Name: "deploys", Topic: "cmd.all.deploy"}))(t)
	hidden := string(must(admin.CreateHook(t.Context(), "fleet", bus.NewHook{Name: secret}))(t).Hook.Handle)
	w.MustAdminRequest(t, "PUT", "/v1/rooms/fleet/forwards/mail", map[string]any{"next": 1, "since": time.Now(), "why": secret})
	get := func(method, path, body string, knowsTopics bool) (r *team.Response) {
		q := team.Request{Method: method, Path: path, Body: []byte(body), Header: http.Header{}, Stream: strings.Contains(path, "/blobs/")}
		if knowsTopics {
			q.Header.Set(protocol.FeaturesHeader, protocol.TopicsFeature)
		}
		cluster.WaitFor(t, patience, path, func() (err error) {
			if r, err = w.API(2, f.host).Send(t.Context(), q); err == nil && r.IsRetryable(method) {
				err = errors.New(r.String())
			}
			return err
		})
		wantNoSecret(t, path, r.Body)
		return r
	}
	for _, c := range []struct {
		method, path, body string
		status             int
		has                string
	}{
		{"GET", "/v1/me", "", 200, `cmd.web-1.`},
		{"GET", "/v1/rooms/fleet", "", 200, `cmd.{handle}.`},
		{"GET", "/v1/rooms/fleet/members?all=true", "", 200, `"topics":{}`},
		{"GET", "/v1/rooms/fleet/members?user=web-2", "", 200, `"topics":{}`},
		{"GET", "/v1/rooms/fleet/members", "", 200, `"hook":"deploys"`},
		{"GET", "/v1/rooms/fleet/members", "", 200, `"hook":"` + hidden},
		{"GET", "/v1/users/" + hidden, "", 200, `"hook":"fleet/` + hidden},
		{"GET", "/v1/users/web-2", "", 200, `"rooms":[]`},
		{"GET", "/v1/users/web-2/access", "", 403, ""},
		{"GET", "/v1/rooms/fleet/messages", "", 200, `"topic":"cmd.all.run"`},
		{"GET", "/v1/rooms/fleet/messages?after=4", "", 200, `"messages":[]`},
		{"GET", "/v1/rooms/fleet/messages?newest=true&limit=1", "", 200, `"topic":"cmd.all.run"`},
		{"GET", "/v1/rooms/fleet/messages?since=2020-01-01T00:00:00Z&limit=1", "", 200, `"through":2`},
		{"GET", "/v1/rooms/fleet/last?topic=cmd.web-1.run", "", 200, `"seq":2`},
		{"GET", "/v1/rooms/fleet/last?topic=" + secretTopic, "", 403, "may not read this topic"},
		{"GET", "/v1/rooms/fleet/last?topic=cmd.web-2.unused", "", 403, "may not read this topic"},
		{"DELETE", "/v1/rooms/fleet/messages/1", "", 403, ""},
		{"GET", "/v1/rooms/fleet/blobs", "", 403, "limited to some topics"},
		{"GET", "/v1/rooms/fleet/blobs/" + secret, "", 403, "limited to some topics"},
		{"PUT", "/v1/rooms/fleet/blobs/new", "x", 403, "limited to some topics"},
		{"DELETE", "/v1/rooms/fleet/blobs/" + secret, "", 403, "limited to some topics"},
		{"GET", "/v1/hooks", "", 200, `"hooks":[]`},
		{"GET", "/v1/hooks?room=fleet", "", 403, "limited to some topics"},
		{"POST", "/v1/rooms/fleet/hooks", `{"name":"mine","reads":true}`, 403, ""},
		{"GET", "/v1/forwards", "", 200, `"forwards":[]`},
		{"GET", "/v1/rooms/fleet/forwards/mail", "", 200, `"revision":0`},
		{"GET", "/v1/rooms/fleet/audit", "", 403, ""},
		{"PUT", "/v1/rooms/fleet/members/web-1", `{"role":"writer","all_topics":true}`, 403, ""},
	} {
		if r := get(c.method, c.path, c.body, true); r.Status != c.status || !bytes.Contains(r.Body, []byte(c.has)) {
			t.Errorf("%s %s: %s, want %d with %s", c.method, c.path, r, c.status, c.has)
		}
	}
	for path, has := range map[string]string{
		"/v1/me": `"role":"limited"`, "/v1/rooms/fleet/members": `"role":"limited"`,
		"/v1/rooms/fleet": "this client is too old", "/v1/rooms/fleet/messages": "this client is too old",
	} {
		if r := get("GET", path, "", false); !bytes.Contains(r.Body, []byte(has)) {
			t.Errorf("%s for an older client: %s, want %s", path, r, has)
		}
	}
}

// inbox collects what a subscription of the SDK gets.
type inbox struct {
	mu   sync.Mutex
	data []string
}

func (i *inbox) add(text string) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.data = append(i.data, text)
}

func (i *inbox) all() []string {
	i.mu.Lock()
	defer i.mu.Unlock()
	return slices.Clone(i.data)
}

// subscribe also records each reported gap, so that a comparison with the expected messages fails.
func subscribe(t *testing.T, room *sdk.Room, from sdk.StartPosition) *inbox {
	t.Helper()
	in := new(inbox)
	sub := must(room.Subscribe(t.Context(), sdk.SubscribeOptions{From: from, OnGap: func(g sdk.Gap) { in.add(g.Err().Error()) }},
		func(m sdk.Message) { in.add(string(m.Data)) }))(t)
	t.Cleanup(sub.Unsubscribe)
	return in
}

// want waits for the last of the texts, and then compares all.
func (i *inbox) want(t *testing.T, what string, texts ...string) {
	t.Helper()
	cluster.WaitFor(t, patience, what, func() error {
		if got := i.all(); !slices.Contains(got, texts[len(texts)-1]) {
			return fmt.Errorf("only %q", got)
		}
		return nil
	})
	wantEqual(t, what, i.all(), texts...)
}

func (f *fleet) testSDK(t *testing.T, w *world) {
	ctx, conn, admin := t.Context(), w.Connect(t, f.host, nil), w.Connect(t, w.Admin, nil)
	for _, id := range []bus.RoomID{"live", "fleet"} {
		room, from := must(conn.Room(ctx, id))(t), must(admin.Room(ctx, id))(t)
		in := subscribe(t, room, sdk.FromNow())
		cluster.WaitReady(t, patience, "the subscription on every node", func() error {
			if must(from.Publish(ctx, "cmd.web-1.ping", []byte("ping")))(t); len(in.all()) == 0 {
				return errors.New("no ping yet")
			}
			return nil
		})
		must(from.Publish(ctx, secretTopic, []byte(secret)))(t)
		must(from.Publish(ctx, "cmd.web-1.run", []byte("last")))(t)
		cluster.WaitFor(t, patience, "the last message", func() error {
			if got := slices.Compact(in.all()); !slices.Equal(got, []string{"ping", "last"}) {
				return fmt.Errorf("%q", got)
			}
			return nil
		})
		for range 3 { // a refusal must not affect the next message
			_, err := room.Publish(ctx, "status.web-2.load", nil)
			wantCode(t, "publish on another topic", err, bus.Forbidden)
			must(room.Publish(ctx, "status.web-1.load", nil))(t)
		}
		_, err := room.Subscribe(ctx, sdk.SubscribeOptions{Topic: "cmd.web-2.>"}, func(sdk.Message) {})
		wantCode(t, "subscribe to another topic", err, bus.Forbidden)
	}
	fresh := w.Connect(t, f.host, nil) // it may not know its limits yet
	wantCode(t, "Conn.Publish on another topic", fresh.Publish(ctx, "live", "cmd.all.run", nil), bus.Forbidden)
	must(0, fresh.Publish(ctx, "live", "status.web-1.load", nil))(t)

	room := must(conn.Room(ctx, "fleet"))(t)
	for _, q := range []sdk.MessageQuery{{}, {Newest: true}, {Since: time.Unix(1, 0)}} {
		page, gaps, err := room.HistoryPage(ctx, q)
		var got []string
		for _, m := range page {
			got = append(got, string(m.Data))
		}
		if wantEqual(t, fmt.Sprintf("the history %+v", q), slices.Compact(got), "mine", "ours", "ping", "last"); err != nil || gaps != nil {
			t.Errorf("the history %+v: gaps %v, %v", q, gaps, err)
		}
	}
	_, _, err := room.Last(ctx, secretTopic)
	wantCode(t, "the last value of another topic", err, bus.Forbidden)
	_, err = room.Queue(ctx, secret)
	wantCode(t, "a queue", err, bus.Forbidden)
	_, err = room.Queues(ctx)
	wantCode(t, "the queues", err, bus.Forbidden)
	_, err = w.SDK(t, f.host).GetBlob(ctx, "fleet", secret, io.Discard, sdk.BlobOptions{})
	wantCode(t, "a file", err, bus.Forbidden)
	f.testPublishStream(t, w)
}

// The SDK does not send a forbidden topic, so this uses a publish stream by hand.
func (f *fleet) testPublishStream(t *testing.T, w *world) {
	for topic, want := range map[string]bus.Code{"status.web-1.load": "", "status.web-2.load": bus.Forbidden, "cmd.all.run": bus.Forbidden} {
		var ack line.Ack
		cluster.WaitReady(t, patience, "a node that records the room", func() (err error) {
			if ack, err = f.publishOverStream(t, w, topic); err == nil && ack.Code == bus.Unavailable {
				err = errors.New(ack.Detail)
			}
			return err
		})
		if ack.Code != want {
			t.Errorf("a publish stream with the topic %s: %+v, want %q", topic, ack, want)
		}
	}
}

func (f *fleet) publishOverStream(t *testing.T, w *world, topic string) (line.Ack, error) {
	conn := must((&tls.Dialer{Config: w.TLSConfig}).DialContext(t.Context(), "tcp", strings.TrimPrefix(w.APIURL(1), "https://")))(t)
	defer line.ForceClose(conn)
	binding := must(line.ChannelBinding(new(conn.(*tls.Conn).ConnectionState())))(t)
	r := must(w.API(1, f.host).Build(t.Context(), team.Request{Method: "GET", Path: "/v1/line?binding=" + binding + "&node=n1"}))(t)
	r.Header.Set("Connection", "Upgrade")
	r.Header.Set("Upgrade", line.Protocol)
	must(0, errors.Join(conn.SetDeadline(time.Now().Add(patience)), r.Write(conn)))(t)
	in := bufio.NewReader(conn)
	response, err := http.ReadResponse(in, r) //nolint:bodyclose // the connection is closed
	if err != nil {
		return line.Ack{}, err
	}
	if response.StatusCode != http.StatusSwitchingProtocols {
		return line.Ack{}, errors.New(response.Status)
	}
	line.NewOutbox(conn, 1<<20).Put(line.Message{ID: 1, Room: "fleet", Topic: topic})
	frame, err := line.Read(in, nil)
	if err != nil {
		return line.Ack{}, err
	}
	return line.ReadAck(frame)
}

// A Conn without the API cannot know its limits, so the server refuses the topic. Other topics still arrive exactly once.
func (f *fleet) testDeniedTopic(t *testing.T, w *world) {
	ctx, admin := t.Context(), w.connect(t, 1, w.Admin)
	conn := w.Connect(t, f.host, func(c *sdk.DialConfig) { c.API = nil })
	sub := must(admin.nc.SubscribeSync("room.live.*.status.web-1.once"))(t)
	cluster.WaitReady(t, patience, "the subscription on the host's node", func() error {
		must(0, conn.Publish(ctx, "live", "status.web-1.once", []byte("ping")))(t)
		_, err := sub.NextMsg(time.Second)
		return err
	})
	wantCode(t, "publish on another topic", conn.Publish(ctx, "live", "status.web-2.once", nil), bus.Forbidden)
	for _, text := range []string{"first", "last"} {
		if err := conn.Publish(ctx, "live", "status.web-1.once", []byte(text)); err != nil {
			t.Errorf("the %s message after a denied topic: %v", text, err)
		}
	}
	var got []string
	for !slices.Contains(got, "last") {
		if text := string(must(sub.NextMsg(patience))(t).Data); text != "ping" {
			got = append(got, text)
		}
	}
	wantEqual(t, "after a denied topic", got, "first", "last")
}

func (f *fleet) testRequests(t *testing.T, w *world) {
	ctx := t.Context()
	host, admin := w.OpenRoom(t, f.host, "live"), w.OpenRoom(t, w.Admin, "live")
	in := new(inbox)
	must(host.SubscribeRequests(ctx, sdk.ResponderOptions{}, func(m sdk.Message) {
		in.add(m.Topic)
		_ = host.Reply(ctx, m, []byte("done")) // the requester notices a failure
	}))(t)
	_, err := host.SubscribeRequests(ctx, sdk.ResponderOptions{Topic: "cmd.web-2.>"}, func(sdk.Message) {})
	wantCode(t, "subscribe to other requests", err, bus.Forbidden)
	must(admin.SubscribeRequests(ctx, sdk.ResponderOptions{Topic: "status.>"}, func(m sdk.Message) { _ = admin.Reply(ctx, m, nil) }))(t)
	for _, r := range []struct {
		from  *sdk.Room
		topic string
		by    *team.Person
	}{{admin, "cmd.all.uptime", f.host}, {host, "status.web-1.check", w.Admin}} {
		cluster.WaitFor(t, patience, "a response to "+r.topic, func() error {
			m, err := r.from.RequestOne(ctx, r.topic, nil)
			if err == nil && m.Sender != r.by.Key() {
				t.Errorf("%s: the response is from %s", r.topic, m.Sender)
			}
			return err
		})
	}
	_, err = host.RequestOne(ctx, "status.web-2.check", nil)
	wantCode(t, "a request on another topic", err, bus.Forbidden)

	// The other host passes on the reply subject of its request. The response that it sends afterwards must be the first.
	stock, other, asker := w.connect(t, 1, f.host), w.connect(t, 1, f.other), w.connect(t, 1, w.Admin)
	requests := must(other.nc.SubscribeSync("ask.live.*." + secretTopic))(t)
	responses := must(asker.nc.SubscribeSync(asker.nc.NewInbox()))(t)
	must(0, errors.Join(other.nc.Flush(), asker.nc.PublishRequest(protocol.RequestSubject("live", w.Admin.Key(), secretTopic), responses.Subject, nil)))(t)
	request := must(requests.NextMsg(patience))(t)
	for _, c := range []*client{stock, other} {
		subject, _ := protocol.ResponseSubject("live", c.Key(), request.Reply)
		must(0, errors.Join(c.nc.Publish(subject, []byte(c.Name)), c.nc.Flush()))(t)
	}
	wantEqual(t, "a host responds to a request that it may not read", []string{string(must(responses.NextMsg(patience))(t).Data)}, "web-2")
	wantEqual(t, "the host's requests", slices.Compact(in.all()), "cmd.all.uptime")
}

// runAs runs unibusctl of the directory bin as p. An empty bin means this release.
func (w *world) runAs(t *testing.T, bin string, p *team.Person, args ...string) (output string, ok bool) {
	t.Helper()
	cmd := w.CLICommand(w.CLIEnv(p.SeedFile(t)), args...)
	if bin != "" {
		cmd.Path = filepath.Join(bin, "unibusctl")
	}
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	must(0, cmd.Start())(t)
	defer time.AfterFunc(patience, func() { _ = cmd.Process.Kill() }).Stop() // room sub waits if it is wrongly allowed
	err := cmd.Wait()
	return out.String(), err == nil
}

func (w *world) topicsOf(room bus.RoomID, p *team.Person) string {
	m, _, _ := w.CurrentView().State().Membership(room, p.Key())
	return fmt.Sprintf("%s %s, %s", m.Status, m.Role, m.Topics)
}

const limitedHost = "present writer, subscribe cmd.{handle}.> cmd.all.>, publish status.{handle}.>"

func (f *fleet) testCommands(t *testing.T, w *world) {
	w.mustRun(t, "alert", "test", "fleet")
	for _, c := range []struct {
		line, has string
		ok        bool
	}{
		{"room history fleet", "ours", true},
		{"room history fleet --grep r", "ours", true},
		{"room history fleet --from start --limit 0", "mine", true},
		{"room sub fleet --from start --follow --count 2", "ours", true},
		{"room last fleet cmd.all.run", "ours", true},
		{"room pub fleet --topic status.web-1.load 1", "", true},
		{"room pub fleet --topic cmd.all.run 1", "you may not publish on cmd.all.run", false},
		{"room members fleet", "cmd.{handle}.>", true},
		{"room show fleet", "fleet", true},
		{"alert list fleet --json", `[]`, true},
		{"acl explain web-1", "feed.fleet.*.cmd.web-1.>", true},
		{"acl can-i web-1 subscribe feed.fleet.>", "no:", false},
		{"acl can-i web-1 publish " + protocol.RequestSubject("live", f.host.Key(), "cmd.all.run"), "is limited in room live", false},
	} {
		out, ok := w.runAs(t, "", f.host, strings.Fields(c.line)...)
		if wantNoSecret(t, c.line, out); ok != c.ok || !strings.Contains(out, c.has) || strings.Contains(out, "WARNING") {
			t.Errorf("unibusctl %s: succeeds: %t\n%s", c.line, ok, out)
		}
	}

	w.AddRoom("vault", w.Admin, bus.RoomOptions{Encrypted: true})
	for command, has := range map[string]string{
		"room add vault web-1 --subscribe a":               "is encrypted",
		"room add fleet web-1 --role owner":                "--all-topics",
		"room add fleet web-1 --subscribe cmd.*":           `write "cmd.>"`,
		"room add fleet web-1 --subscribe x --expires 1h":  "has a permanent role",
		"room add fleet web-1 --role reader --publish x.>": "a reader cannot publish",
		"user set web-1 --handle web-9":                    "depend on the handle",
	} {
		if out, ok := w.runAs(t, "", w.Admin, strings.Fields(command)...); ok || !strings.Contains(out, has) {
			t.Errorf("unibusctl %s: %s, want a refusal with %s", command, out, has)
		}
	}
	file := filepath.Join(t.TempDir(), "access.yaml")
	must(0, os.WriteFile(file, []byte(w.mustRun(t, "access", "export")), 0o600))(t)
	w.mustRun(t, "room", "add", "live", "web-1", "--all-topics")
	wantEqual(t, "after --all-topics", []string{w.topicsOf("live", f.host)}, "present writer, all topics")
	w.mustRun(t, "apply", file, "--yes")
	wantEqual(t, "after apply", []string{w.topicsOf("live", f.host)}, limitedHost)
	if out := w.mustRun(t, "audit", "list", "--room", "live", "--json"); !strings.Contains(out, "subscribe cmd.{handle}.") {
		t.Errorf("the audit log lacks the patterns: %s", out)
	}
}

// A user with as many long patterns as allowed can connect, in the kind of room that needs the most rules for each.
func testLargestCredential(t *testing.T, w *world) {
	p, api, topics := w.AddUser(strings.Repeat("h", 32)), w.SDK(t, w.Admin), new(bus.TopicPermissions)
	for n := range bus.MaxTopicPatterns {
		topics.Subscribe = append(topics.Subscribe, fmt.Sprintf("%064d.%052d.{handle}.>", n, n))
	}
	for n := range bus.MaxTopicPatternsPerUser / bus.MaxTopicPatterns {
		room := bus.RoomID(fmt.Sprintf("%032d", n))
		w.AddRoom(room, w.Admin, bus.RoomOptions{})
		must(api.PatchRoom(t.Context(), room, bus.RoomPatch{Durable: true, Retention: &bus.Retention{MaxBytes: 1 << 20}}))(t)
		w.limit(t, room, p, topics)
	}
	w.WaitForLogin(p, w.Nodes()...)
	_, err := api.AdmitMember(t.Context(), "live", p.Name, bus.MemberGrant{Role: bus.Reader, Topics: topics})
	wantCode(t, "more patterns", err, bus.Conflict)
}

// Once a narrowing is confirmed, nothing of the lost topics reaches the user, and what is left keeps working.
func testNarrowing(t *testing.T, w *world) {
	const room = "narrow"
	w.addJobRoom(t, room)
	ctx, admin, p := t.Context(), w.connect(t, 1, w.Admin), w.addMember("bob", room, bus.Owner)
	token := must(w.SDK(t, p).CreateHook(ctx, room, bus.NewHook{Name: "reader", Reads: true}))(t).Secret
	read := func() int {
		q := team.Request{Method: "GET", Path: "/read?wait=0", Header: http.Header{"Authorization": {"Bearer " + token}}}
		r := must(w.API(3, nil).Send(ctx, q))(t)
		return r.Status
	}
	cluster.WaitFor(t, patience, "the read token to work", func() error { // the replicas of a new room serve reads a moment later
		if status := read(); status != http.StatusOK {
			return fmt.Errorf("status %d", status)
		}
		return nil
	})
	l := w.listen(t, 2, p, room, admin)
	l.create(t, room, jetstream.ConsumerConfig{Durable: "kept", FilterSubject: "store.narrow.*.cmd.bob.>"})
	in, raw := subscribe(t, w.OpenRoom(t, p, room), sdk.FromNow()), w.ConnectRawToAllNodes(p)

	if change := w.limit(t, room, p, hostTopics); change.Servers != "3/3" {
		t.Errorf("the narrowing: %+v", change)
	}
	team.WantClosed(t, raw...)
	names := w.serverConsumers(t, room)
	slices.Sort(names)
	wantEqual(t, "the consumers after the narrowing", names, p.Key().NKey()+"~kept", "narrow~shared-jobs")
	if waiting := w.serverInfo(t, room, "narrow~shared-jobs").NumWaiting; waiting != 0 {
		t.Errorf("%d pulls wait at the shared consumer", waiting)
	}
	admin.publish(t, room, "jobs", secret)
	admin.publish(t, room, "cmd.bob.run", "mine")
	in.want(t, "after the narrowing", "mine")

	w.limit(t, room, p, &bus.TopicPermissions{Subscribe: []string{"cmd.all.>", "*.all.run"}}) // they overlap
	wantEqual(t, "the consumers after another narrowing", w.serverConsumers(t, room), "narrow~shared-jobs")
	admin.publish(t, room, "cmd.bob.run", secret)
	admin.publish(t, room, "cmd.all.run", "ours")
	in.want(t, "after another narrowing", "mine", "ours")
	l.mu.Lock()
	wantNoSecret(t, "a stock client", l.received)
	l.mu.Unlock()

	w.limit(t, room, p, nil)
	admin.publish(t, room, "jobs", "again")
	in.want(t, "after the widening", "mine", "ours", "again")
	if status := read(); status == http.StatusOK {
		t.Error("the read token works after its creator was limited")
	}
}

// A limited member is told of expired and of lost messages, and of no other gap.
func (f *fleet) testRealGaps(t *testing.T, w *world) {
	const room = "gaps"
	w.addRoom(t, room)
	w.limit(t, room, f.host, hostTopics)
	admin, host := w.connect(t, 1, w.Admin), w.OpenRoom(t, f.host, room)
	for seq := 1; seq <= 8; seq++ {
		admin.publish(t, room, []string{"cmd.web-1.run", secretTopic}[seq%2], fmt.Sprint(seq))
	}
	stream := must(w.service.Stream(t.Context(), protocol.RoomStream(room)))(t)
	must(0, stream.DeleteMsg(t.Context(), 1))(t) // as retention does
	w.WaitForReplicas(t, room, 7)
	const expired = "message 1 of room gaps is no longer stored"
	subscribe(t, host, sdk.FromSequence(1)).want(t, "after an expiry", expired, "2", "4", "6", "8")
	must(0, stream.DeleteMsg(t.Context(), 4))(t)
	w.WaitForReplicas(t, room, 6)
	subscribe(t, host, sdk.FromSequence(1)).want(t, "after a loss",
		expired, "2", "message 4 of room gaps is lost: neither retention nor a deletion explains the gap", "6", "8")
}

// A limited member gets each of their messages once and in order, and hears of no gap, also if a node dies.
func (f *fleet) testNoLoss(t *testing.T, w *world) {
	const room, count = "steady", 300
	w.addRoom(t, room)
	w.limit(t, room, f.host, hostTopics)
	ctx, cancel := context.WithTimeout(t.Context(), 3*patience)
	defer cancel()
	host, admin := w.OpenRoom(t, f.host, room), w.OpenRoom(t, w.Admin, room)
	live := subscribe(t, host, sdk.FromNow())
	var want []string
	for n := range count {
		if n == count/2 {
			var info struct{ Cluster struct{ Leader string } }
			must(0, json.Unmarshal(must(w.service.Conn().Request("$JS.API.STREAM.INFO.ROOM_"+room, nil, patience))(t).Data, &info))(t)
			w.Kill(int(info.Cluster.Leader[1] - '0'))
		}
		topic := []string{"cmd.web-1.run", secretTopic, "cmd.all.run", secretTopic, secretTopic}[n%5]
		text := fmt.Sprint(n)
		if must(admin.Publish(ctx, topic, []byte(text)))(t); topic != secretTopic {
			want = append(want, text)
		}
	}
	live.want(t, "the running subscription", want...)
	must(w.SDK(t, w.Admin).DeleteMessage(ctx, room, 3))(t)
	subscribe(t, host, sdk.FromStart()).want(t, "a replay after a deletion", slices.Delete(slices.Clone(want), 1, 2)...)
	subscribe(t, host, sdk.FromSequence(count-10)).want(t, "a replay from a cursor", want[len(want)-4:]...)
}
