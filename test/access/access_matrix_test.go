package access

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

// userRights lists the subjects that one person of the matrix may use. The lists are
// written by hand from the table in docs/design/protocol.md. The tested code does not compute
// them.
type userRights struct {
	*team.Person
	publish   []string // subject prefixes
	subscribe []string // exact subscriptions, and everything they cover
	onlyReads []string // subject prefixes on which they can't join a queue group
}

func (r userRights) mayPublish(subject string) bool {
	return slices.ContainsFunc(r.publish, func(prefix string) bool {
		return strings.HasPrefix(subject, prefix) && len(subject) > len(prefix) && !strings.ContainsAny(subject, "*>")
	})
}

func (r userRights) maySubscribe(subject string) bool {
	return slices.ContainsFunc(r.subscribe, func(s string) bool {
		return subject == s || (strings.HasPrefix(subject, strings.TrimSuffix(s, ">")) && subject != strings.TrimSuffix(s, ">"))
	})
}

func (r userRights) mayJoinQueue(subject string) bool {
	return r.maySubscribe(subject) && !slices.ContainsFunc(r.onlyReads, func(prefix string) bool { return strings.HasPrefix(subject, prefix) })
}

// forbiddenSubjects lists subjects that nobody in the matrix may use.
var forbiddenSubjects = []string{
	">", "*", "*.>", "*.*", "room.>", "room.*.>", "room.*.*.>", "room.*.*.x", "feed.>", "feed.*.>", "store.>", "store.ops.>", "notice.>", "notice.*.>",
	"_INBOX.>", "_INBOX.x", "_INBOX_*.>", "_INBOX_x.>", "room.secret.>", "room.secret.x.y", "room.ops", "room.", "feed.ops", "room.ops2.x.y", "roo.ops.x.y",
	"$JS.API.>", "$JS.API.INFO", "$JS.API.STREAM.NAMES", "$JS.API.STREAM.INFO.KV_UNIBUS_users", "$JS.API.STREAM.DELETE.KV_UNIBUS_users",
	"$JS.API.STREAM.CREATE.x", "$JS.API.CONSUMER.CREATE.KV_UNIBUS_users", "$JS.API.DIRECT.GET.KV_UNIBUS_users", "$JS.ACK.>", "$JS.ACK.KV_UNIBUS_users.c.1.1.1.1.0",
	"$JS.FC.x", "$KV.>", "$KV.UNIBUS_users.>", "$KV.UNIBUS_users.x", "$O.>", "$O.UNIBUS_blobs.x", "$SYS.>", "$SYS.REQ.USER.AUTH", "$SYS.REQ.USER.INFO",
	"$SYS.REQ.SERVER.PING", "$SYS.REQ.SERVER.PING.CONNZ", "$SYS.REQ.ACCOUNT.PING.CONNZ", "$SYS.ACCOUNT.BUS.CONNECT", "unibus.ack.x.y", "unibus.audit.x", "sys.connz", "$G.x",
}

// createMatrixUsers creates the users of the matrix. alice owns ops and reads dev. bob owns dev and
// writes in ops. carol and dora are members of the durable room log. The user nobody
// has no room.
func createMatrixUsers(w *world) []userRights {
	alice := w.AddUser("alice")
	bob := w.AddUser("bob")
	carol := w.AddUser("carol")
	dora := w.AddUser("dora")
	nobody := w.AddUser("nobody")
	w.AddRoom("ops", alice, bus.RoomOptions{})
	w.AddRoom("dev", bob, bus.RoomOptions{})
	w.AddRoom("log", carol, bus.RoomOptions{Durable: true})
	w.AddRoom("secret", w.Admin, bus.RoomOptions{})
	w.Join("dev", alice, bus.Reader)
	w.Join("ops", bob, bus.Writer)
	w.Join("log", dora, bus.Writer)
	own := func(p *team.Person, publish, subscribe []string) userRights {
		u := p.Key().NKey()
		r := userRights{Person: p, subscribe: append(subscribe, "_INBOX_"+u+".>", "notice."+u+".>")}
		for _, room := range publish {
			r.publish = append(r.publish, "room."+room+"."+u+".")
		}
		return r
	}
	reader := own(alice, []string{"ops"}, []string{"room.ops.>", "room.dev.>"})
	reader.onlyReads = []string{"room.dev."}
	return []userRights{
		reader,
		own(bob, []string{"ops", "dev"}, []string{"room.ops.>", "room.dev.>"}),
		own(carol, []string{"log"}, []string{"feed.log.>"}),
		own(dora, []string{"log"}, []string{"feed.log.>"}),
		own(nobody, nil, nil),
	}
}

// matrixSubjects returns all subjects that the matrix tries as each user.
func matrixSubjects(all []userRights) []string {
	out := slices.Clone(forbiddenSubjects)
	for _, r := range all {
		u := r.Key().NKey()
		for _, room := range []string{"ops", "dev", "log", "secret"} {
			out = append(out, "room."+room+"."+u+".t", "store."+room+"."+u+".t", "feed."+room+"."+u+".t")
		}
		out = append(out, "_INBOX_"+u+".r", "_INBOX_"+u+".>", "notice."+u+".x", "notice."+u+".>", "room.ops."+u, "room.*."+u+".>")
	}
	return append(out, "room.ops.>", "room.dev.>", "room.log.>", "feed.ops.>", "feed.log.>")
}

// TestAccessMatrix subscribes and publishes as each user to every subject of the
// matrix. The server must allow exactly the rights of that user.
func TestAccessMatrix(t *testing.T) {
	tier.Quick(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{})
	all := createMatrixUsers(w)
	cells, leaks := 0, 0
	cell := func(r userRights, verb, subject string, allowed bool, err error) {
		cells++
		denied := errors.Is(err, wire.ErrDenied)
		if err != nil && !denied {
			t.Fatalf("%s %s %q: %v", r.Name, verb, subject, err)
		}
		if denied == allowed {
			leaks++
			t.Errorf("%s %s %q: denied=%v, want %v", r.Name, verb, subject, denied, !allowed)
		}
	}
	for n, r := range all {
		c := w.ConnectRaw(n%3+1, r.Person)
		sid := 0
		try := func(verb, subject, queue string, allowed bool) {
			sid++
			id := fmt.Sprint(sid)
			cell(r, verb, subject, allowed, c.Sub(subject, queue, id))
			if err := c.Unsub(id); err != nil {
				t.Fatal(err)
			}
		}
		for _, s := range matrixSubjects(all) {
			try("subscribes to", s, "", r.maySubscribe(s))
			try("queue-subscribes to", s, "q", r.mayJoinQueue(s))
			if !strings.ContainsAny(s, "*>") && !strings.HasSuffix(s, ".") {
				cell(r, "publishes to", s, r.mayPublish(s), c.Pub(s, "", "x"))
				cell(r, "requests", s, r.mayPublish(s), c.Pub(s, protocol.InboxPrefix(r.Key())+".r", "x"))
			}
		}
	}
	t.Logf("%d cells, %d leaks", cells, leaks)
	if cells < 500 {
		t.Errorf("only %d cells", cells)
	}
	t.Run("reply subject grants no rights", func(t *testing.T) { testReplySubjectGrantsNoRights(t, w, all) })
	t.Run("headers cannot redirect", func(t *testing.T) { testHeadersCannotRedirect(t, w, all[0], all[1]) })
	t.Run("sender cannot be spoofed", func(t *testing.T) { testSenderCannotBeSpoofed(t, w, all[0], all[1]) })
}

// testReplySubjectGrantsNoRights has alice send requests in a room, with every subject of the
// matrix as the reply subject. A request must not give bob the right to answer there.
func testReplySubjectGrantsNoRights(t *testing.T, w *world, all []userRights) {
	alice, bob := all[0], all[1]
	asker := w.ConnectRaw(1, alice.Person)
	answerer := w.ConnectRaw(2, bob.Person)
	witness := w.ConnectRaw(3, alice.Person)
	for i, s := range alice.subscribe {
		if err := witness.Sub(s, "", fmt.Sprint(i)); err != nil {
			t.Fatal(err)
		}
	}
	if err := answerer.Sub("room.ops.>", "", "1"); err != nil {
		t.Fatal(err)
	}
	own := "room.ops." + alice.Key().NKey() + ".ask"
	w.waitForDelivery(asker, answerer, own)
	tried := 0
	for _, s := range matrixSubjects(all) {
		if strings.ContainsAny(s, "*>") || strings.HasSuffix(s, ".") || bob.mayPublish(s) {
			continue
		}
		tried++
		question := fmt.Sprintf("question %d", tried)
		switch err := asker.Pub(own, s, question); {
		case errors.Is(err, wire.ErrDenied): // the server reserves some reply subjects for itself
			continue
		case err != nil:
			t.Fatalf("a question with reply %q: %v", s, err)
		}
		m, err := answerer.Await(func(m wire.Message) bool { return m.Payload == question })
		if err != nil || m.Reply != s {
			t.Fatalf("question with reply %q: %+v, %v", s, m, err)
		}
		if err := answerer.Pub(m.Reply, "", "answer"); !errors.Is(err, wire.ErrDenied) {
			t.Errorf("answering %q: %v, want a denial", s, err)
		}
	}
	t.Logf("%d reply subjects", tried)
	if err := witness.Flush(); err != nil {
		t.Fatal(err)
	}
	for _, m := range witness.Messages {
		if m.Payload == "answer" {
			t.Errorf("alice received %+v", m)
		}
	}
}

// testHeadersCannotRedirect sends headers that have a meaning for servers or other programs.
// None of them may move a message to another subject.
func testHeadersCannotRedirect(t *testing.T, w *world, alice, bob userRights) {
	reader := w.ConnectRaw(2, bob.Person)
	if err := reader.Sub("room.ops.>", "", "1"); err != nil {
		t.Fatal(err)
	}
	c := w.ConnectRaw(1, alice.Person)
	subject := "room.ops." + alice.Key().NKey() + ".h"
	w.waitForDelivery(c, reader, subject)
	for _, h := range []string{
		"Nats-Msg-Id: a", "Nats-TTL: 1s", "Nats-Trace-Dest: room.secret.x.y", "Status: 503",
		"KV-Operation: PURGE", "Content-Type: text/plain",
	} {
		if err := c.HPub(subject, "", []string{h}, h); err != nil && !errors.Is(err, wire.ErrDenied) {
			t.Fatalf("header %q: %v", h, err)
		}
	}
	if err := c.Pub(subject, "", "end"); err != nil {
		t.Fatal(err)
	}
	if _, err := reader.Await(func(m wire.Message) bool { return m.Payload == "end" }); err != nil {
		t.Fatal(err)
	}
	for _, m := range reader.Messages {
		if m.Subject != subject {
			t.Errorf("a header moved a message to %s", m.Subject)
		}
	}
	w.AddUser("after-headers")
}

// testSenderCannotBeSpoofed checks that alice cannot publish under the key of bob, and that bob
// receives the messages under her own key.
func testSenderCannotBeSpoofed(t *testing.T, w *world, alice, bob userRights) {
	reader := w.ConnectRaw(3, bob.Person)
	if err := reader.Sub("room.ops.>", "", "1"); err != nil {
		t.Fatal(err)
	}
	c := w.ConnectRaw(1, alice.Person)
	if err := c.Pub("room.ops."+bob.Key().NKey()+".x", "", "forged"); !errors.Is(err, wire.ErrDenied) {
		t.Errorf("publishing as bob: %v", err)
	}
	w.waitForDelivery(c, reader, "room.ops."+alice.Key().NKey()+".x")
	for _, m := range reader.Messages {
		if m.Payload == "forged" {
			t.Error("bob heard a message under his own name")
		}
	}
}

// waitForDelivery publishes until the reader receives a message. A new subscription takes a
// moment to reach the other nodes, and earlier messages are lost.
func (w *world) waitForDelivery(from, reader *wire.Conn, subject string) {
	w.T.Helper()
	cluster.WaitReady(w.T, 5*time.Second, "interest to reach the other node", func() error {
		if err := from.Pub(subject, "", "hello"); err != nil {
			return err
		}
		if err := reader.Flush(); err != nil {
			return err
		}
		for _, m := range reader.Messages {
			if m.Payload == "hello" {
				return nil
			}
		}
		return errors.New("nothing heard")
	})
}
