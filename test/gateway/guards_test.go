package gateway

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
)

// quietPeriod is how long a test waits for a message that must not come, after everything that could cause it is done.
const quietPeriod = 300 * time.Millisecond

// neighbours are a member who owns a room, and another who has rooms and consumers that the first must not touch.
type neighbours struct {
	member, other *client
	own, foreign  bus.RoomID
	plain         bus.RoomID     // a foreign room that is not durable
	heard         chan *nats.Msg // everything that the other may subscribe to, except the responses to their own requests
}

func (w *world) addNeighbours(t *testing.T, name string) *neighbours {
	t.Helper()
	n := &neighbours{own: bus.RoomID(name + "-own"), foreign: bus.RoomID(name + "-foreign"), plain: bus.RoomID(name + "-plain")}
	w.addJobRoom(t, n.own)
	w.addJobRoom(t, n.foreign)
	other := w.addMember(name+"-other", n.foreign, bus.Owner)
	w.AddRoom(n.plain, other, bus.RoomOptions{})
	n.member = w.connect(t, 1, w.addMember(name+"-member", n.own, bus.Owner))
	n.other = w.connect(t, 1, other)
	n.other.publish(t, n.foreign, "jobs", "secret")
	n.other.create(t, n.foreign, queueConfig(n.foreign))
	n.other.create(t, n.foreign, jetstream.ConsumerConfig{Durable: "mine"})
	for range 3 {
		n.member.publish(t, n.own, "jobs", "{}")
	}
	n.member.create(t, n.own, queueConfig(n.own))
	n.member.create(t, n.own, jetstream.ConsumerConfig{Durable: "mine"})
	n.heard = make(chan *nats.Msg, 1024)
	for _, subject := range []string{
		protocol.InboxPrefix(other.Key()) + ".x", protocol.NoticeSubject(other.Key(), "x"), protocol.RoomSubscribe(n.plain),
		"feed." + string(n.foreign) + ".*.x",
		protocol.RequestSubscribe(n.foreign),
	} {
		must(n.other.nc.ChanSubscribe(subject, n.heard))(t)
	}
	if err := n.other.nc.Flush(); err != nil {
		t.Fatal(err)
	}
	return n
}

// foreignSubjects returns subjects on which the member may not publish, and somebody listens.
func (n *neighbours) foreignSubjects() []string {
	other, stream := n.other.Key(), protocol.RoomStream(n.foreign)
	return []string{
		protocol.InboxPrefix(other) + ".x", protocol.NoticeSubject(other, "x"), protocol.RoomSubject(n.plain, other, "x"),
		protocol.StoreSubject(n.foreign, other, "x"), "feed." + string(n.foreign) + "." + other.NKey() + ".x", protocol.RequestSubject(n.foreign,
			other, "x"),
		"$JS.API.CONSUMER.DELETE." + stream + "." + other.NKey() + "~mine", "$JS.API.STREAM.DELETE." + stream,
	}
}

// wantUntouched fails the test if the other has received anything, or if their stream or consumers have changed.
func (n *neighbours) wantUntouched(t *testing.T, w *world) {
	t.Helper()
	n.member.call(t, "INFO", "") // the gateway has seen all earlier requests
	cluster.Hold(t, quietPeriod, "silence in the foreign rooms", func() error {
		select {
		case m := <-n.heard:
			return fmt.Errorf("a member has written outside their rooms, on %s: %s", m.Subject, m.Data)
		default:
			return nil
		}
	})
	if state := must(w.service.Stream(t.Context(), protocol.RoomStream(n.foreign)))(t).CachedInfo().State; state.LastSeq != 1 {
		t.Errorf("a member has written outside their rooms: the foreign stream ends at %d", state.LastSeq)
	}
	wantEqual(t, "the foreign consumers", w.serverConsumers(t, n.foreign), n.other.Key().NKey()+"~mine", string(n.foreign)+"~shared-jobs")
}

// No allowed call makes the gateway or the server publish on a reply subject outside the caller's inbox.
func testForeignReplySubjects(t *testing.T, w *world) {
	n := w.addNeighbours(t, "reply")
	stream := protocol.RoomStream(n.own)
	for _, reply := range n.foreignSubjects() {
		for subject, body := range map[string]string{
			"INFO": "", "STREAM.NAMES": "", "STREAM.LIST": "", "STREAM.INFO." + stream: "", "STREAM.DELETE." + stream: "",
			"STREAM.MSG.GET." + stream: `{"seq":1}`, "DIRECT.GET." + stream: `{"seq":1}`, "DIRECT.GET." + stream + ".store.none": "",
			"CONSUMER.CREATE." + stream + ".new": "", "CONSUMER.DURABLE.CREATE." + stream + ".new": "",
			"CONSUMER.INFO." + stream + ".mine":   "",
			"CONSUMER.DELETE." + stream + ".none": "", "CONSUMER.NAMES." + stream: "", "CONSUMER.LIST." + stream: "",
			"CONSUMER.MSG.NEXT." + stream + ".mine": "1", "CONSUMER.MSG.NEXT." + stream + ".shared-jobs": "1",
		} {
			if err := n.member.nc.PublishRequest(n.member.apiSubject(subject), reply, []byte(body)); err != nil {
				t.Fatal(err)
			}
		}
	}
	n.wantUntouched(t, w)
}

// No deliver subject, filter, stream or name in a request reaches another room or another user's consumer.
func testForeignConfiguration(t *testing.T, w *world) {
	n := w.addNeighbours(t, "config")
	own, foreign, other := protocol.RoomStream(n.own), protocol.RoomStream(n.foreign), n.other.Key().NKey()
	create, inbox := "CONSUMER.CREATE."+own+".new", protocol.InboxPrefix(n.member.Key())+".loot"
	loot := must(n.member.nc.SubscribeSync(inbox))(t)
	for _, subject := range append(n.foreignSubjects(), inbox+".*", inbox+".>", protocol.InboxPrefix(n.member.Key())) {
		n.member.wantRefusal(t, 400, "must be in your inbox", create, fmt.Sprintf(`{"config":{"deliver_subject":%q}}`, subject))
		// The server would read the second spelling, and a check of the first would miss it.
		n.member.wantRefusal(t, 400, "must be in your inbox", create,
			fmt.Sprintf(`{"config":{"deliver_subject":%q,"DELIVER_SUBJECT":%q}}`, inbox, subject))
	}
	n.member.wantRefusal(t, 400, "is a pull consumer", "CONSUMER.CREATE."+own+".shared-push",
		fmt.Sprintf(`{"config":{"deliver_subject":%q}}`, inbox))
	for _, filter := range []string{"store." + string(n.foreign) + ".>", "store.*.>", "store." + string(n.own) + "x.>", "$O.>"} {
		n.member.wantRefusal(t, 400, "a filter begins with", create, fmt.Sprintf(`{"config":{"filter_subject":%q}}`, filter))
		n.member.wantRefusal(t, 400, "a filter begins with", create, fmt.Sprintf(`{"config":{"filter_subjects":[%q]}}`, filter))
		n.member.wantRefusal(t, 404, "no message found", "STREAM.MSG.GET."+own, fmt.Sprintf(`{"last_by_subj":"store.%s.>"}`, n.foreign))
	}
	for _, name := range []string{other + "~mine", string(n.foreign) + "~shared-jobs", "*", ">", "a/b", "_answer"} {
		n.member.wantRefusal(t, 400, "the name of a consumer", "CONSUMER.CREATE."+own, fmt.Sprintf(`{"config":{"durable_name":%q}}`, name))
		n.member.wantRefusal(t, 400, "the name of a consumer", "CONSUMER.DELETE."+own+"."+name, "")
	}
	for _, subject := range []string{
		"STREAM.INFO.%s", "STREAM.MSG.GET.%s", "CONSUMER.CREATE.%s.new", "CONSUMER.INFO.%s.shared-jobs",
		"CONSUMER.DELETE.%s.shared-jobs", "CONSUMER.NAMES.%s", "CONSUMER.LIST.%s",
	} {
		n.member.wantRefusal(t, 404, "stream not found", fmt.Sprintf(subject, foreign), "")
	}
	n.member.wantSilence(t, "DIRECT.GET."+foreign, `{"seq":1}`)
	n.member.wantSilence(t, "DIRECT.GET."+foreign+".store.>", "")
	for _, name := range []string{"mine", "shared-jobs", other + "~mine"} {
		if err := n.member.nc.PublishRequest(n.member.apiSubject("CONSUMER.MSG.NEXT."+foreign+"."+name), inbox, nil); err != nil {
			t.Fatal(err)
		}
	}
	// The stream in the subject counts, whatever the body says.
	r := n.member.call(t, create, fmt.Sprintf(`{"stream_name":%q,"config":{"deliver_subject":%q,"deliver_policy":"last"}}`, foreign, inbox))
	if !strings.Contains(string(r.raw), `"stream_name":"`+own+`"`) {
		t.Errorf("another stream in the body: %s", r.raw)
	}
	if m := must(loot.NextMsg(patience))(t); string(m.Data) != "{}" {
		t.Errorf("a member has read outside their rooms: %s", m.Data)
	}
	n.wantUntouched(t, w)
	if waiting, _, _ := loot.Pending(); waiting > 0 {
		t.Errorf("a member has read outside their rooms: %d more messages", waiting)
	}
}

// An ack reaches only the sender's own and shared consumers, is confirmed only into an inbox, and never pulls.
func testForeignAcks(t *testing.T, w *world) {
	n := w.addNeighbours(t, "acks")
	nc, stream, other := n.member.nc, protocol.RoomStream(n.foreign), n.other.Key().NKey()
	for _, name := range []string{"mine", "shared-jobs"} {
		theirs := fetch(t, must(n.other.Consumer(t.Context(), stream, name))(t), 1)[0].Reply()
		numbers := strings.SplitN(theirs, ".", 5)[4]
		for _, subject := range []string{
			theirs, "acked." + strings.TrimPrefix(theirs, "$JS.ACK."),
			fmt.Sprintf("reply.%s.%s.ack.n1.%s.%s", n.own, name, stream, numbers),
			fmt.Sprintf("reply.%s.%s.ack.n1.%s.%s", n.member.Key().NKey(), name, stream, numbers),
			fmt.Sprintf("$JS.ACK.%s.%s~%s~%s.%s", stream, n.member.Key().NKey(), other, name, numbers),
		} {
			if err := nc.Publish(subject, nil); err != nil {
				t.Fatal(err)
			}
		}
		own := fetch(t, must(n.member.Consumer(t.Context(), protocol.RoomStream(n.own), name))(t), 1)[0]
		pulled := must(nc.SubscribeSync(nc.NewInbox()))(t)
		err := nc.PublishRequest(own.Reply(), pulled.Subject, []byte("+NXT"))
		for _, reply := range n.foreignSubjects() {
			err = errors.Join(err, nc.PublishRequest(own.Reply(), reply, []byte("+WPI")))
		}
		if ackAll(t, own); err != nil { // the server has handled the earlier ones too
			t.Fatal(err)
		}
		if info := w.serverInfo(t, n.own, strings.Split(own.Reply(), ".")[3]); info.Delivered.Consumer != 1 {
			t.Errorf("+NXT has pulled a message without a decision: %+v", info.Delivered)
		}
		if info := w.serverInfo(t, n.foreign, strings.Split(theirs, ".")[3]); info.NumAckPending != 1 {
			t.Errorf("a member has acknowledged a message of %s in a foreign room", name)
		}
	}
	n.wantUntouched(t, w)
}
