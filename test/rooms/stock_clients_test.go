package rooms

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// TestStockClients checks on one cluster that clients which follow none of our conventions cannot harm other
// users, and get an error that explains each rejection.
func TestStockClients(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{})
	w.WriteAdminSeed(w.Admin)
	for _, s := range []struct {
		name string
		test func(*world, *testing.T)
	}{
		{"recorder queue", (*world).recorderQueueIsClosed},
		{"recorder queue from level 7", (*world).oldRecorderQueueIsClosed},
		{"restricted queues", (*world).restrictedQueues},
		{"clear text", (*world).clearTextIsRefused},
		{"reply subject", (*world).replyStaysInItsRoom},
		{"full share", (*world).fullShareIsNamed},
		{"oversized frames", (*world).oversizedFramesAreAnswered},
		{"webhook refusals", (*world).webhookRefusalsArrive},
		{"JSON lines", (*world).jsonLines},
		{"client settings", (*world).clientSettingsFollowTheKey},
		{"foreign listener", (*world).foreignListenerIsReported}, // last, because it restarts a server
	} {
		t.Run(s.name, func(t *testing.T) { s.test(&world{w.In(t)}, t) })
	}
}

// addMember adds a new user to a room.
func (w *world) addMember(room bus.RoomID, name string, role bus.RoomRole) *team.Person {
	p := w.AddUser(string(room) + "-" + name)
	w.Join(room, p, role)
	return p
}

// mustRun runs unibusctl as the admin.
func (w *world) mustRun(t *testing.T, args ...string) string {
	t.Helper()
	r := team.RetryCommand(func() cluster.Result { return w.CLI(args...) })
	if r.Code != 0 {
		t.Fatalf("%v: exit %d: %s%s", args, r.Code, r.Stdout, r.Stderr)
	}
	return r.Stdout
}

// stockClient connects to a node with nats.go, and never reconnects.
func (w *world) stockClient(t *testing.T, node int, p *team.Person) (nc *nats.Conn) {
	t.Helper()
	options := append(p.Options(w.CA()), nats.NoReconnect(), nats.PermissionErrOnSubscribe(true),
		nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
	cluster.WaitReady(t, time.Minute, p.Name+" to connect", func() (err error) {
		nc, err = w.Dial(node, options...)
		return err
	})
	t.Cleanup(nc.Close)
	return nc
}

// joinsQueue reports whether the server accepts a queue subscription, which then stays.
func joinsQueue(t *testing.T, nc *nats.Conn, subject, queue string) bool {
	t.Helper()
	sub, err := nc.QueueSubscribeSync(subject, queue)
	noError(t, err)
	noError(t, nc.Flush())
	_, err = sub.NextMsg(time.Millisecond)
	return !errors.Is(err, nats.ErrPermissionViolation)
}

// history returns the payloads that a room has stored, as the admin reads them.
func (w *world) history(t *testing.T, room bus.RoomID) (texts []string, err error) {
	api := w.SDK(t, w.Admin)
	for after := uint64(0); ; {
		page, _, err := api.Messages(timeoutContext(t), room, sdk.MessageQuery{After: after, Limit: 500})
		if err != nil || len(page) == 0 {
			return texts, err
		}
		for _, m := range page {
			texts, after = append(texts, string(m.Data)), m.Seq
		}
	}
}

// wantEachStoredOnce publishes 50 messages without an id or a reply subject. Each must be stored once.
func (w *world) wantEachStoredOnce(t *testing.T, room bus.RoomID, writer *team.Person) {
	t.Helper()
	const count = 50
	nc := w.stockClient(t, 1, writer)
	cluster.WaitReady(t, time.Minute, "a recorder", func() error {
		ack, err := team.PublishDurable(nc, room, writer, "text", "first", "first", nil)
		if err == nil && ack.Seq == 0 {
			err = errors.New(ack.Detail)
		}
		return err
	})
	for i := range count {
		noError(t, nc.Publish(protocol.RoomSubject(room, writer.Key(), "text"), []byte(strconv.Itoa(i))))
	}
	cluster.WaitFor(t, 30*time.Second, "every message to be stored once", func() error {
		stored, err := w.history(t, room)
		if err == nil && len(stored) != count+1 {
			err = fmt.Errorf("%d of %d are stored", len(stored)-1, count)
		}
		return err
	})
}

// A reader cannot join the recorders, not even on a connection from before the room became durable.
// A queue group of users that happens to be called recorder works in a plain room.
func (w *world) recorderQueueIsClosed(t *testing.T) {
	const room = "growing"
	w.AddRoom(room, w.Admin, bus.RoomOptions{OpenQueues: true})
	writer, reader := w.addMember(room, "writer", bus.Writer), w.addMember(room, "reader", bus.Reader)
	early := w.stockClient(t, 1, reader)
	if !joinsQueue(t, early, protocol.RoomSubscribe(room), "recorder") {
		t.Error("a plain room refuses the queue group recorder")
	}
	w.mustRun(t, "room", "set", room, "--durable")
	for _, nc := range []*nats.Conn{early, w.stockClient(t, 2, reader)} {
		if joinsQueue(t, nc, "room."+room+".*.text", "_unibus.recorder") {
			t.Fatal("a reader has joined the recorders")
		}
	}
	w.wantEachStoredOnce(t, room, writer)
}

// In a room that became durable before level 8, the recorders keep their name, and it is denied.
func (w *world) oldRecorderQueueIsClosed(t *testing.T) {
	const room = "grown-early"
	now := time.Now().UTC().Truncate(time.Second)
	w.BulkLoad(func(put team.Put) {
		put(stream.Users, access.RoomKey(room), bus.Room{
			V: bus.RoomVersion, ID: room, Status: bus.RoomActive, Creator: w.Admin.Key(), CreatedAt: now, Durable: true, DurableSince: &now,
		})
	})
	w.CurrentView()
	w.Join(room, w.Admin, bus.Owner)
	writer := w.addMember(room, "writer", bus.Writer)
	for _, p := range []*team.Person{writer, w.addMember(room, "reader", bus.Reader)} {
		nc := w.stockClient(t, 2, p)
		if joinsQueue(t, nc, protocol.RoomSubscribe(room), "recorder") {
			t.Fatalf("%s has joined the recorders", p.Name)
		}
		if !joinsQueue(t, nc, protocol.RoomSubscribe(room), "workers") {
			t.Errorf("%s cannot join another queue group", p.Name)
		}
	}
	w.wantEachStoredOnce(t, room, writer)
}

// Readers share queue groups until the room restricts them. That closes their connections and no
// others, and the workers get every job.
func (w *world) restrictedQueues(t *testing.T) {
	const room, jobs = "jobs", 50
	w.AddRoom(room, w.Admin, bus.RoomOptions{OpenQueues: true})
	worker, reader := w.addMember(room, "worker", bus.Writer), w.addMember(room, "reader", bus.Reader)
	all, own := protocol.RoomSubscribe(room), reader.Key().NKey()
	working, before := w.stockClient(t, 1, worker), w.stockClient(t, 2, reader)
	received, err := working.QueueSubscribeSync("room."+room+".*.job", "workers")
	noError(t, err)
	if !joinsQueue(t, before, all, "workers") {
		t.Fatal("a reader cannot share a queue group without the setting")
	}

	w.mustRun(t, "room", "set", room, "--restrict-queues")
	if before.Flush() == nil {
		t.Fatal("the reader's connection is still in the queue group")
	}
	if shown := w.mustRun(t, "room", "show", room, "--json"); !strings.Contains(strings.ReplaceAll(shown, " ", ""),
		`"restrict_queues":true`) {
		t.Errorf("room show: %s", shown)
	}
	after := w.stockClient(t, 1, reader)
	for queue, want := range map[string]bool{"": true, own: true, own + ".resize": true, "workers": false, worker.Key().NKey(): false} {
		if got := joinsQueue(t, after, all, queue); got != want {
			t.Fatalf("a reader joins the queue group %q: %t, want %t", queue, got, want)
		}
	}
	for i := range jobs {
		noError(t, working.Publish(protocol.RoomSubject(room, worker.Key(), "job"), []byte(strconv.Itoa(i))))
		if _, err := received.NextMsg(30 * time.Second); err != nil {
			t.Fatalf("job %d has not reached the worker: %v", i, err)
		}
	}

	w.mustRun(t, "room", "set", room, "--restrict-queues=false")
	if !joinsQueue(t, w.stockClient(t, 3, reader), all, "workers") {
		t.Error("the restriction stays after it was switched off")
	}

	w.mustRun(t, "room", "create", "stored-jobs", "--durable")
	if joinsQueue(t, w.stockClient(t, 3, w.addMember("stored-jobs", "reader", bus.Reader)), protocol.FeedSubscribe("stored-jobs"), "workers") {
		t.Error("a reader joins the workers of a new durable room")
	}
}

// An encrypted room stores no clear text, whether it comes over the subjects, over a publish stream
// or as a file. What is encrypted still works.
func (w *world) clearTextIsRefused(t *testing.T) {
	const room, secret = "vault", "the root password is swordfish"
	w.mustRun(t, "room", "create", room, "--durable", "--encrypted")
	w.mustRun(t, "room", "pub", room, "sealed")
	nc, frames := w.stockClient(t, 1, w.Admin), w.openPublishStream(t, 1, w.Admin)
	for _, text := range []string{secret, "\n" + strings.Repeat(secret, 20), ""} {
		ack, err := team.PublishDurable(nc, room, w.Admin, "text", "", text, nil)
		if err != nil || ack.Code != bus.Invalid || !strings.Contains(ack.Detail, "encrypted") {
			t.Errorf("clear text over the subjects: %+v, %v", ack, err)
		}
		if ack := frames.publish(t, room, nil, []byte(text)); ack.Code != bus.Invalid || !strings.Contains(ack.Detail, "encrypted") {
			t.Errorf("clear text over a publish stream: %+v", ack)
		}
	}
	upload := team.Request{Method: "PUT", Path: "/v1/rooms/vault/blobs/plan", Stream: true, Body: []byte(strings.Repeat(secret, 20))}
	if resp, err := w.API(2, w.Admin).Send(t.Context(), upload); err != nil || resp.Status != http.StatusBadRequest ||
		!strings.Contains(resp.String(), "encrypted") {
		t.Errorf("clear text as a file: %v, %v", resp, err)
	}
	empty := filepath.Join(t.TempDir(), "empty") // the shortest encrypted file
	noError(t, os.WriteFile(empty, nil, 0o600))
	w.mustRun(t, "room", "put", room, empty)
	if stored, err := w.history(t, room); err != nil || len(stored) != 1 {
		t.Errorf("%d messages are stored, want 1: %v", len(stored), err)
	}
}

// A responder that uses the SDK answers in the room of the request, whatever the requester names.
func (w *world) replyStaysInItsRoom(t *testing.T) {
	const public, private = "helpdesk", "commands"
	w.AddRoom(public, w.Admin, bus.RoomOptions{})
	w.AddRoom(private, w.Admin, bus.RoomOptions{})
	requester := w.addMember(public, "requester", bus.Writer)
	responder := w.addMember(public, "responder", bus.Writer)
	w.Join(private, responder, bus.Writer)
	conn := w.Connect(t, responder, nil)
	room, err := conn.Room(timeoutContext(t), public)
	noError(t, err)
	results := make(chan error, 8)
	_, err = room.Subscribe(timeoutContext(t), sdk.SubscribeOptions{Topic: "ping"},
		func(m sdk.Message) { results <- room.Reply(timeoutContext(t), m, m.Data) })
	noError(t, err)
	watcher := w.stockClient(t, 1, w.Admin)
	elsewhere, err := watcher.SubscribeSync(protocol.RoomSubscribe(private))
	noError(t, err)
	noError(t, watcher.Flush())

	nc, target := w.stockClient(t, 1, requester), protocol.RoomSubject(private, responder.Key(), "run")
	request := func(id string) (result error) {
		m := &nats.Msg{
			Subject: protocol.RoomSubject(public, requester.Key(), "ping"), Reply: target, Data: []byte("reboot"),
			Header: nats.Header{"Unibus-Request": {id}},
		}
		cluster.WaitReady(t, time.Minute, "the responder", func() error {
			noError(t, nc.PublishMsg(m))
			select {
			case result = <-results:
				return nil
			case <-time.After(5 * time.Second): // another node may not have known the subscription
				return errors.New("no request arrived")
			}
		})
		return result
	}
	for _, id := range []string{"", target, "x " + target} {
		if err := request(id); bus.CodeOf(err) != bus.Invalid {
			t.Errorf("a request with the id %q: %v", id, err)
		}
	}
	noError(t, request("1"))
	cluster.WaitFor(t, time.Minute, "a later message of the responder", func() error { // it would follow a stray answer
		noError(t, conn.Publish(timeoutContext(t), private, "end", nil))
		m, err := elsewhere.NextMsg(time.Second)
		if err == nil && !strings.HasSuffix(m.Subject, ".end") {
			t.Fatalf("the answer has left its room: %s", m.Subject)
		}
		return err
	})
}

// room pub --lines json skips blank lines, and stops at a line without text.
func (w *world) jsonLines(t *testing.T) {
	const room = "lines"
	w.mustRun(t, "room", "create", room, "--durable")
	pub := func(lines string) cluster.Result {
		return w.CLIEnvironment(nil, strings.NewReader(lines), "room", "pub", room, "-", "--lines", "json")
	}
	if r := pub("\r\n{\"text\":\"one\"}\r\n \t\r\n{\"text\":\"\"}\r\n\r\n"); r.Code != 0 {
		t.Errorf("blank lines: %+v", r)
	}
	for _, line := range []string{`{"topic":"disk"}`, `{}`} {
		if r := pub(line + "\n"); r.Code == 0 || !strings.Contains(r.Stderr, "neither text nor data") {
			t.Errorf("%s: %+v", line, r)
		}
	}
	cluster.WaitFor(t, 30*time.Second, "two messages", func() error {
		stored, err := w.history(t, room)
		if got := fmt.Sprintf("%q", stored); err == nil && got != `["one" ""]` {
			err = fmt.Errorf("stored: %s", got)
		}
		return err
	})
}

// A leaf node listener with its own login takes its node out of service, and every check says why.
func (w *world) foreignListenerIsReported(t *testing.T) {
	const why = "bypasses access control (leafnode)"
	file := filepath.Join(w.Etc(2), "nats", "conf.d", "local.conf")
	good, err := os.ReadFile(file)
	noError(t, err)
	restart := func(config string) {
		noError(t, os.WriteFile(file, []byte(config), 0o600))
		w.Term(2, cluster.NATS)
		w.StartNode(2, cluster.NATS)
	}
	restart(fmt.Sprintf("%s\nleafnodes { listen: %q, authorization { user: branch, password: trial, account: BUS } }\n",
		good, cluster.Loopback(cluster.FreePort(t))))
	cluster.WaitFor(t, time.Minute, "/healthz to name the listener", func() error {
		resp := w.API(2, nil).Do(t, "GET", "/healthz", nil)
		if body := string(resp.Body); resp.Status != http.StatusServiceUnavailable ||
			!strings.Contains(body, `"enforce":false`) || !strings.Contains(body, why) {
			return errors.New(body)
		}
		return nil
	})
	if got := w.Metric(cluster.Membership, `unibus_nats_foreign_listener{kind="leafnode"}`); got != 1 {
		t.Errorf("the metric counts %g leaf node listeners", got)
	}
	inventory := []string{"--inventory", w.Inventory(), "--sys-seed", w.Seed("sys")}
	commands := [][]string{{"cluster", "check"}, {"doctor"}}
	if cluster.Full {
		commands = append(commands, append([]string{"cluster", "gate", "--timeout", "10s"}, inventory...))
	}
	for _, args := range commands {
		cluster.WaitFor(t, time.Minute, strings.Join(args[:min(2, len(args))], " ")+" to name the listener", func() error {
			if r := w.CLI(args...); r.Code == 0 || !strings.Contains(r.Stdout+r.Stderr, why) {
				return fmt.Errorf("%v: %+v", args, r)
			}
			return nil
		})
	}
	if cluster.Full {
		restart(string(good))
		w.WaitHealthy(time.Minute)
	}
}
