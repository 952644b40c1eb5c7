package queues

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

var jobRoom = bus.Retention{Jobs: true}

// smallJobRoom takes 26 jobs of bigJob, and keeps 8 finished ones.
var smallJobRoom = bus.Retention{Jobs: true, MaxBytes: 1 << 20}

// bigJob returns a payload of 30 kB whose first word is name.
func bigJob(name string) string { return name + " " + strings.Repeat("x", 30_000-len(name)-1) }

func nameOf(payload []byte) string {
	name, _, _ := bytes.Cut(payload, []byte(" "))
	return string(name)
}

// isStored reports whether a job is among the room's newest messages.
func isStored(t *testing.T, room *sdk.Room, name string) bool {
	t.Helper()
	messages, _, err := room.HistoryPage(timeout(t), sdk.MessageQuery{Newest: true})
	if err != nil {
		t.Fatal(err)
	}
	return slices.ContainsFunc(messages, func(m sdk.Message) bool { return nameOf(m.Data) == name })
}

// fill publishes big jobs until the room refuses one, and returns the names of those that it has confirmed.
func fill(t *testing.T, room *sdk.Room, topic, prefix string) (names []string) {
	t.Helper()
	for _, name := range numbered(prefix, 100) {
		_, err := room.Publish(timeout(t), topic, []byte(bigJob(name)))
		// On a busy machine, an attempt can time out before the retries find the room full. The SDK then can't tell whether
		// this job was stored. The next job must still be rejected.
		if bus.CodeOf(err) == bus.Unavailable && errors.Is(err, sdk.ErrRoomFull) {
			if isStored(t, room, name) {
				names = append(names, name)
			}
			continue
		}
		if err != nil {
			wantCode(t, "a job for a full room", err, bus.Conflict, "the job room is full")
			return names
		}
		names = append(names, name)
	}
	t.Fatal("the room has taken three times its size")
	return nil
}

// take finishes the next jobs of a queue, and wants these names.
func take(t *testing.T, queue *sdk.Queue, names ...string) {
	t.Helper()
	for _, name := range names {
		job := must(queue.Next(timeout(t)))(t)
		if check(t, job.Ack(timeout(t))); nameOf(job.Data) != name {
			t.Fatalf("queue %s gives out %.20q, want %s", queue.Name(), job.Data, name)
		}
	}
}

// waitForSpace publishes one big job as soon as the room takes it.
func waitForSpace(t *testing.T, room *sdk.Room, topic, name string) {
	t.Helper()
	cluster.WaitFor(t, time.Minute, "space for a job", func() error {
		_, err := room.Publish(timeout(t), topic, []byte(bigJob(name)))
		return err
	})
}

func (w *world) addQueue(room *sdk.Room, name string, topics ...string) *sdk.Queue {
	w.T.Helper()
	return w.addConfiguredQueue(room, sdk.QueueConfig{Name: name, Topics: topics, AckWait: time.Hour})
}

// addConfiguredQueue creates a queue. In an ordinary room, that is one from an earlier release, which its owner declares again.
func (w *world) addConfiguredQueue(room *sdk.Room, cfg sdk.QueueConfig) *sdk.Queue {
	w.T.Helper()
	if !room.IsJobRoom() {
		team.AddUnprotectedQueue(w.T, w.Cluster, room.ID(), cfg)
	}
	return must(room.CreateQueue(timeout(w.T), cfg))(w.T)
}

// A job room never drops an unfinished job, and never refuses one because of finished ones.
func TestJobRooms(t *testing.T) {
	tier.Quick(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{})
	unprotected := w.addRoom("converted", bus.Retention{MaxBytes: 1 << 20, MaxMessages: 10})
	w.addQueue(unprotected, "work") // first, because the nodes take up to 20 s to report it
	for _, s := range []struct {
		name string
		test func(*world, *testing.T)
	}{
		{"settings", (*world).checkJobRoomSettings},
		{"finished in every queue", (*world).checkFinishedInEveryQueue},
		{"stuck job", (*world).checkStuckJob},
		{"dead letters in a full room", (*world).checkReservedSpace},
		{"ordinary room", (*world).checkOrdinaryRoom},
		{"conversion", func(w *world, t *testing.T) { w.checkConversion(t, unprotected) }},
	} {
		t.Run(s.name, func(t *testing.T) { s.test(w.in(t), t) })
	}
}

func (w *world) checkJobRoomSettings(t *testing.T) {
	for _, flags := range []string{"--max-age 1h", "--max-messages 5", "--min-age 1h"} {
		r := w.CLIEnvironment(w.environment(w.owner), nil, strings.Fields("room create limits --jobs "+flags)...)
		if r.Code == 0 || !strings.Contains(r.Stderr, "no limits of age or count") {
			t.Errorf("%s: %+v", flags, r)
		}
	}
	w.run(w.owner, 1, "cannot be encrypted", "room", "create", "limits", "--jobs", "--encrypted")
	w.run(w.owner, 0, "", "room", "create", "limits", "--jobs", "--max-bytes", "2MiB")
	w.run(w.owner, 1, "no limits of age or count", "room", "set", "limits", "--max-messages", "5", "--yes")
	w.run(w.owner, 1, "cannot shrink", "room", "set", "limits", "--max-bytes", "1MiB", "--yes")
	w.run(w.owner, 1, "cannot be changed back", "room", "set", "limits", "--jobs=false")
	// A client of an earlier release does not know the setting, and leaves it out.
	must(w.SDK(t, w.owner).PatchRoom(timeout(t), "limits", bus.RoomPatch{Retention: &bus.Retention{MaxBytes: 3 << 20}}))(t)
	w.run(w.owner, 0, `"jobs": true`, "room", "show", "limits", "--json")
	_, err := w.OpenRoom(t, w.owner, "limits").Publish(timeout(t), "jobs", make([]byte, 400_000))
	wantCode(t, "a job of an eighth of the room", err, bus.Invalid, "so that its dead letter fits")
	if r := w.run(w.owner, 0, "", "queue", "create", "limits", "jobs"); r.Stderr != "" {
		t.Errorf("queue create in a job room says %s", r.Stderr)
	}
}

// Jobs stay while no queue takes them, and while one of their queues has not finished them.
func (w *world) checkFinishedInEveryQueue(t *testing.T) {
	room := w.addRoom("both", smallJobRoom)
	names := fill(t, room, "work", "job")
	if len(names) < 20 {
		t.Fatalf("the room has taken only %d jobs", len(names))
	}
	fast, slow := w.addQueue(room, "fast", "work"), w.addQueue(room, "slow", "work")
	take(t, fast, names...)
	if more := fill(t, room, "work", "more"); len(more) > 0 {
		t.Fatalf("the room has made space for %d jobs, although a queue has finished none", len(more))
	}
	take(t, slow, names...)
	waitForSpace(t, room, "work", "last")
	take(t, slow, "last")
	_, gaps, err := room.HistoryPage(timeout(t), sdk.MessageQuery{})
	if err != nil || len(gaps) > 0 {
		t.Errorf("the history has the gaps %v: %v", gaps, err)
	}
}

// Jobs of three times the room's size pass through it, behind a job that is never finished and a message that no queue takes.
// Both stay, although a writer has acknowledged that message.
func (w *world) checkStuckJob(t *testing.T) {
	room := w.addRoom("stuck", smallJobRoom)
	queue := w.addQueue(room, "work")
	publish(t, room, "other", "untaken")
	publish(t, room, "work", "stuck")
	stuck := must(queue.Next(timeout(t)))(t)
	check(t, w.stock(w.writer).Conn().Publish("$JS.ACK.ROOM_stuck.stuck~shared-work.1.1.1.1.0", nil))
	for _, name := range numbered("job", 100) {
		publish(t, room, "work", bigJob(name))
		take(t, queue, name)
	}
	check(t, stuck.Nak(timeout(t)))
	take(t, queue, "stuck")
	take(t, w.addQueue(room, "other"), "untaken")
	w.run(w.reader, 0, `"lost_jobs": 0`, "queue", "info", "stuck", "work", "--json")
	cluster.WaitFor(t, time.Minute, "the replicas to agree", func() error {
		if r := w.CLI("--direct", "cluster", "check", "--deep"); r.Code != 0 {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
}

// Every job of a full room fails. Each gets a whole dead letter, which stays until it is retried or discarded.
func (w *world) checkReservedSpace(t *testing.T) {
	room, api := w.addRoom("failing", smallJobRoom), w.SDK(t, w.owner)
	queue := w.addQueue(room, "work")
	header := nats.Header{}
	for n := range bus.MaxHeaders - 2 { // the SDK adds two
		header.Set(fmt.Sprint("Unibus-H", n), "v")
	}
	must(room.PublishAsync(timeout(t), sdk.OutgoingMessage{Topic: "work", Data: []byte("headers"), Header: header}).Wait(timeout(t)))(t)
	names := slices.Insert(fill(t, room, "work", "job"), 0, "headers")
	for range names {
		check(t, must(queue.Next(timeout(t)))(t).Term(timeout(t), "broken"))
	}
	if more := fill(t, room, "work", "more"); len(more) > 0 {
		t.Fatalf("the room has made space for %d jobs, although it is full of dead letters", len(more))
	}
	first := must(api.RetryDeadLetters(timeout(t), "failing", "work", bus.DeadLetterSelection{Jobs: []uint64{1}}))(t)
	job := must(queue.Next(timeout(t)))(t)
	if check(t, job.Ack(timeout(t))); len(first.Done) != 1 || job.Header.Get("Unibus-H13") != "v" {
		t.Errorf("the retry has done %+v, and the job has %v", first, job.Header)
	}
	must(api.DiscardDeadLetters(timeout(t), "failing", "work", bus.DeadLetterSelection{Jobs: []uint64{2}}))(t)
	must(api.RetryDeadLetters(timeout(t), "failing", "work", bus.DeadLetterSelection{All: true}))(t)
	if info := must(queue.Info(timeout(t)))(t); info.Waiting > 0 && info.OldestAt == nil {
		t.Errorf("retried jobs have no age: %+v", info)
	}
	take(t, queue, names[2:]...)
	waitForSpace(t, room, "work", "last")
	if info := must(queue.Info(timeout(t)))(t); info.DeadLetters != 0 || info.Waiting != 1 {
		t.Errorf("the queue is %+v", info)
	}
}

// No interface creates a queue in an ordinary room, which a durable consumer can still read. The command in the error works.
func (w *world) checkOrdinaryRoom(t *testing.T) {
	const convert = "room set ordinary --jobs"
	room, js := w.addRoom("ordinary", bus.Retention{}), w.stock(w.owner)
	w.run(w.owner, 1, "`unibusctl "+convert+"`", "queue", "create", "ordinary", "work")
	_, err := room.CreateQueue(timeout(t), sdk.QueueConfig{Name: "work"})
	wantCode(t, "the SDK's queue in an ordinary room", err, bus.Invalid, convert)
	_, err = w.SDK(t, w.Admin).SetQueue(timeout(t), "ordinary", "work", bus.DefaultQueueSettings("work"), false /* fromNow */)
	wantCode(t, "an admin's queue in an ordinary room", err, bus.Invalid, convert)
	_, err = js.CreateOrUpdateConsumer(timeout(t), "ROOM_ordinary", jetstream.ConsumerConfig{
		Durable: "shared-work", FilterSubject: protocol.StoreTopic("ordinary", "work"),
	})
	if !strings.Contains(fmt.Sprint(err), convert) {
		t.Errorf("the queue of nats.go in an ordinary room: %v", err)
	}

	publish(t, room, "work", "first")
	listener := must(js.CreateOrUpdateConsumer(timeout(t), "ROOM_ordinary", listenerConfig))(t)
	if m := nextStock(t, listener); string(m.Data()) != "first" {
		t.Errorf("a durable consumer reads %q", m.Data())
	}

	w.run(w.owner, 0, "", strings.Fields(convert)...)
	w.run(w.owner, 0, "with 1 waiting job", "queue", "create", "ordinary", "work")
}

// waitForUnprotected waits until the nodes report exactly this many rooms as unprotected.
func (w *world) waitForUnprotected(t *testing.T, rooms int) {
	t.Helper()
	cluster.WaitFor(t, time.Minute, "the report of unprotected queues", func() error {
		if r := w.CLI("status"); strings.Count(r.Stdout+r.Stderr, "its retention limits can delete unfinished jobs") != rooms {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
}

// A queue from an earlier release works in its ordinary room, and is reported until the command in the report has turned
// that room into a job room.
func (w *world) checkConversion(t *testing.T, room *sdk.Room) {
	const convert = "room set converted --jobs --max-age 0 --max-messages 0 --min-age 0"
	w.run(w.owner, 0, "", "queue", "set", "converted", "work", "--max-deliver", "9")
	queue := must(room.Queue(timeout(t), "work"))(t)
	publish(t, room, "work", "before")

	w.waitForUnprotected(t, 1)
	if r := w.CLI("doctor"); !strings.Contains(r.Stderr, "(queue_unprotected). Next: unibusctl "+convert) {
		t.Errorf("doctor does not report the unprotected queue: %+v", r)
	}
	w.run(w.owner, 1, "--max-messages 0", "room", "set", "converted", "--jobs")
	w.run(w.owner, 0, "", strings.Fields(convert)...)
	defer w.waitForUnprotected(t, 0)
	cluster.WaitReady(t, time.Minute, "the recorders to know a job room", func() error {
		if _, err := room.Publish(timeout(t), "other", make([]byte, 300_000)); bus.CodeOf(err) != bus.Invalid {
			return fmt.Errorf("a large message: %w", err)
		}
		return nil
	})
	take(t, queue, slices.Insert(fill(t, room, "work", "job"), 0, "before")...)
	waitForSpace(t, room, "work", "last")
}

// An ordinary room that has been in use for long is at its size limit. Converting it keeps its unfinished jobs, and makes
// space for new ones.
func TestFullRoomIsConverted(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{})
	room := w.addRoom("used", bus.Retention{MaxBytes: 1 << 20, MinAgeSeconds: 1})
	queue := w.addQueue(room, "work")
	finished, waiting, later := numbered("finished", 40), numbered("waiting", 5), numbered("later", 15)
	for _, name := range finished {
		waitForSpace(t, room, "work", name)
		take(t, queue, name)
	}
	for _, name := range waiting {
		waitForSpace(t, room, "work", name)
	}

	w.run(w.owner, 0, "", "room", "set", "used", "--jobs", "--max-age", "0", "--max-messages", "0", "--min-age", "0")
	for _, name := range later {
		waitForSpace(t, room, "work", name)
	}
	take(t, queue, slices.Concat(waiting, later)...)
}
