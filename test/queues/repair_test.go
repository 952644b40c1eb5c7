package queues

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"syscall"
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

// fail terminates the next job of a queue.
func fail(t *testing.T, queue *sdk.Queue, reason string) *sdk.Job {
	t.Helper()
	job := must(queue.Next(timeout(t)))(t)
	check(t, job.Term(timeout(t), reason))
	return job
}

// Operators see where the jobs of a queue are, and owners repair it.
func TestQueueRepair(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{})
	for _, s := range []struct {
		name string
		test func(*world, *testing.T)
	}{
		{"retry in a durable room", func(w *world, t *testing.T) { w.checkRetries(t, "durable", bus.Retention{}) }},
		{"retry in a job room", func(w *world, t *testing.T) { w.checkRetries(t, "jobs", smallJobRoom) }},
		{"refused retries", (*world).checkRefusedRetries},
		{"deleted jobs", (*world).checkDeletedJobs},
		{"limited worker", (*world).checkLimitedWorker},
		{"stock clients", (*world).checkStockRetries},
		{"late termination", (*world).checkLateTermination},
		{"states of jobs", (*world).checkJobStates},
		{"pause and purge", (*world).checkPauseAndPurge},
		{"refused purge", (*world).checkRefusedPurge},
		{"consumers", (*world).checkConsumers},
		{"access and audit", (*world).checkRepairAccess},
		{"watch", (*world).checkWatch},
	} {
		t.Run(s.name, func(t *testing.T) { s.test(w.in(t), t) })
	}
}

// A retry reaches only the queue that failed, as the original job, and once however often it is requested.
func (w *world) checkRetries(t *testing.T, id string, keep bus.Retention) {
	room, dir := w.addRoom(bus.RoomID(id), keep), t.TempDir()
	queue, other := w.addQueue(room, "mail", "mail.*"), w.addQueue(room, "copy", "mail.*")
	sender := w.OpenRoom(t, w.writer, bus.RoomID(id))
	job := sdk.OutgoingMessage{Topic: "mail.eu", Data: []byte("first"), Header: nats.Header{"Unibus-Tenant": {"7"}}}
	must(sender.PublishAsync(timeout(t), job).Wait(timeout(t)))(t)
	publish(t, sender, "mail.us", "second")
	take(t, other, "first", "second")
	fail(t, queue, "no such mailbox")
	fail(t, queue, "spam")
	listed := w.run(w.reader, 0, "", "queue", "dead", id, "mail").Stdout
	if fields := strings.Fields(strings.Split(listed, "\n")[1]); strings.Join(slices.Delete(fields, 1, 2), " ") != "1 1 mail.eu writer no such mailbox" {
		t.Errorf("queue dead prints:\n%s", listed)
	}

	w.run(w.owner, 0, "Retried 1 dead letter", "queue", "retry", id, "mail", "1")
	w.run(w.owner, 0, "Retried 0 dead letters", "queue", "retry", id, "mail", "1")
	again := fail(t, queue, "still none")
	if !again.IsRetry || again.Seq != 1 || again.Topic != "mail.eu" || again.Sender != w.writer.Key() || again.Header.Get("Unibus-Tenant") != "7" {
		t.Errorf("the retry is %+v", again.Message)
	}
	letters := must(w.SDK(t, w.reader).DeadLetters(timeout(t), bus.RoomID(id), "mail", 0, 0))(t).DeadLetters
	if len(letters) != 2 || letters[1].Job != 1 || letters[1].Handle != "writer" || letters[1].Reason != "terminated: still none" {
		t.Fatalf("the dead letters are %+v", letters)
	}

	w.run(w.owner, 2, "--yes", "queue", "discard", id, "mail", "2")
	w.run(w.owner, 0, "Discarded 1 dead letter", "queue", "discard", id, "mail", "2", "--yes")
	w.run(w.owner, 0, "Retried 0 dead letters", "queue", "retry", id, "mail", "2")
	w.run(w.owner, 0, "Retried 1 dead letter", "queue", "retry", id, "mail", "--all")
	w.run(w.owner, 0, "Retried 0 dead letters", "queue", "retry", id, "mail", "--all")
	w.startCLIWorker(w.writer, dir, id, "mail", "--exec", `echo $UNIBUS_SEQ $UNIBUS_TOPIC $UNIBUS_SENDER $(cat) >>done`)
	info := waitForQueue(t, queue, "the retry to be done", isDrained)
	if got := readLines(dir, "done"); !slices.Equal(got, []string{"1 mail.eu writer first"}) || info.DeadLetters != 0 {
		t.Errorf("the worker has done %q, and the queue is %+v", got, info)
	}
	if info := must(other.Info(timeout(t)))(t); !isDrained(info) {
		t.Errorf("the other queue is %+v", info)
	}
	w.run(w.reader, 0, "no dead letters", "queue", "dead", id, "mail")
}

func (w *world) checkRefusedRetries(t *testing.T) {
	room, leaver := w.addRoom("refused", bus.Retention{}), w.AddUser("leaver")
	queue := w.addQueue(room, "work")
	w.Join("refused", leaver, bus.Writer)
	publish(t, w.OpenRoom(t, leaver, "refused"), "work", "of a revoked sender")
	publish(t, room, "work", strings.Repeat("x", 1<<20-200), "deleted")
	for range 3 {
		fail(t, queue, "")
	}
	forged := sdk.OutgoingMessage{Topic: "unibus.dead.work.99", Data: []byte("forged"), Header: nats.Header{
		protocol.DeadLetterTopicHeader: {"work"}, protocol.DeadLetterSenderHeader: {w.owner.Key().NKey()},
	}}
	writer := w.OpenRoom(t, w.writer, "refused")
	must(writer.PublishAsync(timeout(t), forged).Wait(timeout(t)))(t)
	publish(t, writer, "unibus.retry.work.1", "a forged retry")
	publish(t, writer, "unibus.discarded.work.1", "a forged discard")
	w.run(w.Admin, 0, "", "user", "revoke", "leaver", "--yes")
	w.run(w.owner, 0, "", "room", "delete-message", "refused", "3", "--yes")

	r := w.run(w.owner, 1, "Retried 0 dead letters", "queue", "retry", "refused", "work", "--all")
	for _, words := range []string{"job 1: its sender leaver is revoked", "job 2: its payload was too large", "--yes"} {
		if !strings.Contains(r.Stderr, words) {
			t.Errorf("the retry does not say %q:\n%s", words, r.Stderr)
		}
	}
	w.run(w.owner, 0, "job 99 has no dead letter", "queue", "retry", "refused", "work", "99")
	if info := must(queue.Info(timeout(t)))(t); !isDrained(info) || info.DeadLetters != 2 {
		t.Errorf("after refused retries the queue is %+v", info)
	}
	w.addQueue(room, "greedy", "*.retry.>")
	w.run(w.owner, 1, "queue greedy would run the retries", "queue", "retry", "refused", "work", "1", "--yes")
	check(t, room.DeleteQueue(timeout(t), "greedy"))
	w.run(w.owner, 0, "Retried 1 dead letter", "queue", "retry", "refused", "work", "1", "--yes")
	take(t, queue, "of")
}

// The sender of a job deletes it with all its copies, by its own number or that of a copy, even if the room has removed it.
func (w *world) checkDeletedJobs(t *testing.T) {
	room, other := w.addRoom("secrets", smallJobRoom), w.AddUser("other")
	w.Join("secrets", other, bus.Writer)
	queue, second := w.addQueue(room, "work"), w.addQueue(room, "second", "work")
	publish(t, w.OpenRoom(t, w.writer, "secrets"), "work", "password 1", "password 2", "kept")
	for range 3 {
		fail(t, queue, "")
		fail(t, second, "")
	}
	w.run(w.owner, 0, "Retried 1", "queue", "retry", "secrets", "work", "1")
	busy := w.addQueue(room, "busy")
	for _, name := range numbered("job", 30) { // until the three jobs are removed
		publish(t, room, "busy", bigJob(name))
		take(t, busy, name)
	}
	letter := fmt.Sprint(must(w.SDK(t, w.writer).DeadLetters(timeout(t), "secrets", "work", 0, 0))(t).DeadLetters[0].Seq)
	for _, seq := range []string{"1", letter} {
		w.run(other, 1, "only an owner", "room", "delete-message", "secrets", seq, "--yes")
		w.run(w.writer, 0, "", "room", "delete-message", "secrets", seq, "--yes")
	}
	if history := w.run(w.reader, 0, "", "history", "secrets", "--limit", "0").Stdout; strings.Contains(history, "password") || !strings.Contains(history, "kept") {
		t.Errorf("the history has:\n%.2000s", history)
	}
	waitForQueue(t, queue, "the retry to be gone", func(q sdk.QueueInfo) bool { return isDrained(q) && q.DeadLetters == 1 && q.LostJobs == 0 })
}

func (w *world) checkLimitedWorker(t *testing.T) {
	p := w.newPool(t, "narrowed", sdk.QueueConfig{})
	worker := p.start("true")
	waitForQueue(t, p.queue, "the worker", func(q sdk.QueueInfo) bool { return q.IdleWorkers > 0 })
	w.run(w.Admin, 0, "", "room", "add", "narrowed", "narrowed", "--subscribe", "jobs", "--yes")
	worker.wantExit(t, 1, "only if they have all its topics")
}

// A stock program finds the configuration that it has sent, can send it again, and gets a retry under the key of the nodes.
func (w *world) checkStockRetries(t *testing.T) {
	room, js := w.addRoom("stock", jobRoom), w.stock(w.owner)
	config := jetstream.ConsumerConfig{Durable: "shared-work", FilterSubject: "store.stock.*.work", DeliverPolicy: jetstream.DeliverNewPolicy}
	must(js.CreateConsumer(timeout(t), "ROOM_stock", config))(t)
	publish(t, room, "work", "job")
	consumer := must(js.CreateConsumer(timeout(t), "ROOM_stock", config))(t)
	if got := consumer.CachedInfo().Config; got.FilterSubject != config.FilterSubject || got.FilterSubjects != nil || got.DeliverPolicy != config.DeliverPolicy {
		t.Errorf("the consumer is %+v", got)
	}
	check(t, nextStock(t, consumer).Term())
	waitForDeadLetters(t, room, "work", "job")
	config.MaxDeliver = 9
	must(js.UpdateConsumer(timeout(t), "ROOM_stock", config))(t)
	w.run(w.owner, 0, "Retried 1", "queue", "retry", "stock", "work", "--all")
	m := nextStock(t, consumer)
	if m.Subject() != protocol.StoreSubject("stock", bus.SystemKey(), "unibus.retry.work.1") || m.Headers().Get(protocol.DeadLetterTopicHeader) != "work" {
		t.Errorf("the retry is %s with %v", m.Subject(), m.Headers())
	}
	for _, topics := range [][]string{{"a", "b"}, {"b", "a"}} {
		w.addQueue(room, "order", topics...)
	}
}

// A stock worker terminates a job that another worker has finished meanwhile, behind a job that is still open.
func (w *world) checkLateTermination(t *testing.T) {
	room := w.addRoom("late", jobRoom)
	queue := w.addQueue(room, "work")
	publish(t, room, "work", "open", "finished", "bad")
	must(queue.Next(timeout(t)))(t)
	js := w.stock(w.writer)
	consumer := must(js.Consumer(timeout(t), "ROOM_late", "shared-work"))(t)
	late := nextStock(t, consumer)
	must(js.Conn().Request(late.Reply(), []byte("-NAK"), time.Minute))(t)
	check(t, nextStock(t, consumer).DoubleAck(timeout(t)))
	must(js.Conn().Request(late.Reply(), []byte("+TERM"), time.Minute))(t)
	fail(t, queue, "")
	if letters := must(deadLetters(t, room, "work"))(t); slices.ContainsFunc(letters, func(m sdk.Message) bool { return string(m.Data) != "bad" }) {
		t.Errorf("a finished job has got a dead letter: %v", letters)
	}
}

// Jobs that are handed back or abandoned wait, and have an age.
func (w *world) checkJobStates(t *testing.T) {
	room := w.addRoom("states", jobRoom)
	queue := w.addQueue(room, "work")
	publish(t, room, "work", "running", "delayed", "handed back", "new")
	running := must(queue.Next(timeout(t)))(t)
	delayed := must(queue.Next(timeout(t)))(t)
	handedBack := must(queue.Next(timeout(t)))(t)
	check(t, running.InProgress())
	check(t, delayed.NakWithDelay(timeout(t), time.Hour))
	check(t, handedBack.Nak(timeout(t)))
	api := w.SDK(t, w.reader)
	wantStates := func(want string) {
		t.Helper()
		cluster.WaitFor(t, time.Minute, "the states of the jobs", func() error {
			list, err := api.Jobs(timeout(t), "states", "work", 0)
			got := fmt.Sprint(list.Waiting, list.Running, list.Delayed)
			for _, job := range list.Jobs {
				got += fmt.Sprintf(", %d %s", job.Job, job.State)
			}
			if err == nil && got != want {
				err = fmt.Errorf("they are %s, want %s", got, want)
			}
			return err
		})
	}
	wantStates("2 1 1, 1 running, 2 delayed, 3 waiting, 4 waiting")
	if info := must(queue.Info(timeout(t)))(t); info.Waiting != 2 || info.InProgress != 2 || info.Running != 1 || !info.OldestAt.Equal(handedBack.Time) {
		t.Errorf("the queue is %+v", info)
	}
	w.run(w.reader, 0, "2 waiting, 1 running, 1 delayed", "queue", "jobs", "states", "work", "--limit", "1")
	must(room.UpdateQueue(timeout(t), sdk.QueueConfig{Name: "work", AckWait: time.Second}))(t)
	wantStates("3 0 1, 1 waiting, 2 delayed, 3 waiting, 4 waiting")
}

func (w *world) checkPauseAndPurge(t *testing.T) {
	room, dir := w.addRoom("paused", smallJobRoom), t.TempDir()
	w.run(w.owner, 0, "", "queue", "create", "paused", "work", "--from", "now")
	queue, other := must(room.Queue(timeout(t), "work"))(t), w.addQueue(room, "other", "work")
	w.run(w.owner, 0, "Paused queue work", "queue", "pause", "paused", "work")
	w.run(w.owner, 0, "paused already", "queue", "pause", "paused", "work")
	w.run(w.owner, 0, "is paused", "queue", "set", "paused", "work", "--max-deliver", "3")
	w.run(w.owner, 0, "is ready", "queue", "create", "paused", "work", "--from", "now", "--max-deliver", "3")
	w.startCLIWorker(w.writer, dir, "paused", "work", "--exec", `cut -d' ' -f1 >>done`)
	waitForQueue(t, queue, "the worker", func(q sdk.QueueInfo) bool { return q.IdleWorkers > 0 && q.Paused })
	names := fill(t, room, "work", "job")
	w.run(w.owner, 2, fmt.Sprintf("drop %d unfinished jobs", len(names)), "queue", "purge", "paused", "work")
	w.run(w.owner, 0, fmt.Sprintf("Purged %d jobs", len(names)), "queue", "purge", "paused", "work", "--yes")
	take(t, other, names...)
	waitForSpace(t, room, "work", "after")
	w.run(w.owner, 0, "Resumed queue work", "queue", "resume", "paused", "work")
	w.run(w.owner, 0, "is not paused", "queue", "resume", "paused", "work")
	waitForQueue(t, queue, "the new job to be done", isDrained)
	if got := readLines(dir, "done"); !slices.Equal(got, []string{"after"}) {
		t.Errorf("the worker has done %q", got)
	}
}

// The commands that a refused purge names drop the jobs, and leave a queue with the same settings that gets the next one.
func (w *world) checkRefusedPurge(t *testing.T) {
	room := w.addRoom("unpurged", jobRoom)
	must(w.stock(w.owner).CreateConsumer(timeout(t), "ROOM_unpurged", jetstream.ConsumerConfig{
		Durable: "shared-sms", FilterSubjects: []string{"store.unpurged.*.eu", "store.unpurged.*.us"}, DeliverPolicy: jetstream.DeliverLastPolicy,
		MaxDeliver: -1, AckWait: 90 * time.Second, MaxAckPending: 7,
	}))(t)
	publish(t, room, "eu", "old", "older")
	_, hint, _ := strings.Cut(w.run(w.owner, 1, "cannot purge", "queue", "purge", "unpurged", "sms", "--yes").Stderr, "Try: ")
	for command := range strings.SplitSeq(hint, "&&") {
		w.run(w.owner, 0, "", append(strings.Fields(command)[1:], "--yes")...)
	}
	publish(t, room, "us", "new")
	queue := must(room.Queue(timeout(t), "sms"))(t)
	info := must(queue.Info(timeout(t)))(t)
	if got := fmt.Sprint(info.Topics, info.MaxDeliver, info.AckWaitSeconds, info.MaxAckPending); got != "[eu us] -1 90 7" {
		t.Fatalf("the new queue has the settings %s", got)
	}
	take(t, queue, "new")
}

func (w *world) checkConsumers(t *testing.T) {
	room := w.addRoom("lag", jobRoom)
	w.run(w.owner, 0, "has no consumers", "consumer", "list", "lag")
	w.addQueue(room, "work")
	publish(t, room, "work", "a", "b", "c")
	for _, p := range []*team.Person{w.writer, w.reader} {
		consumer := must(w.stock(p).CreateConsumer(timeout(t), "ROOM_lag", listenerConfig))(t)
		if p == w.reader {
			nextStock(t, consumer)
		}
	}
	wantConsumers := func(want string) {
		t.Helper()
		var got []string
		for _, c := range must(w.SDK(t, w.owner).Consumers(timeout(t), "lag"))(t) {
			got = append(got, fmt.Sprintf("%s %s %s %d %d", c.Name, c.Kind, c.Handle, c.Lag, c.Unacked))
		}
		if strings.Join(got, ", ") != want {
			t.Errorf("the consumers are %q, want %s", got, want)
		}
	}
	wantConsumers("shared-work queue  3 0, listener durable reader 2 1, listener durable writer 3 0")
	w.run(w.owner, 2, "name one with --user", "consumer", "delete", "lag", "listener", "--yes")
	w.run(w.owner, 0, "Deleted consumer listener of reader", "consumer", "delete", "lag", "listener", "--user", "reader", "--yes")
	w.run(w.owner, 1, "no such consumer", "consumer", "delete", "lag", "listener", "--user", "reader", "--yes")
	w.run(w.owner, 0, "Deleted consumer shared-work", "consumer", "delete", "lag", "shared-work", "--yes")
	wantConsumers("listener durable writer 3 0")
}

// Members who have the whole room read its queues, and only owners change them. The audit log has each change and each refusal.
func (w *world) checkRepairAccess(t *testing.T) {
	room, limited := w.addRoom("access", jobRoom), w.AddUser("limited")
	queue := w.addQueue(room, "work")
	publish(t, room, "work", "a", "b")
	fail(t, queue, "")
	fail(t, queue, "")
	w.run(w.Admin, 0, "", "room", "add", "access", "limited", "--role", "writer", "--subscribe", "work", "--publish", "work")
	const no, hidden, yes = http.StatusForbidden, http.StatusNotFound, http.StatusOK
	people := []*team.Person{w.AddUser("outsider"), w.Admin, limited, w.reader, w.writer, w.owner}
	reads, changes := []int{hidden, hidden, no, yes, yes, yes}, []int{hidden, hidden, no, no, no, yes}
	for _, r := range []struct {
		method, path, action string
		body                 any
		want                 []int
	}{
		{"GET", "queues", "", nil, reads},
		{"GET", "queues/work", "", nil, reads},
		{"GET", "queues/work/jobs", "", nil, reads},
		{"GET", "queues/work/dead-letters", "", nil, reads},
		{"GET", "consumers", "", nil, changes},
		{"POST", "queues/work/pause", "queue.pause", nil, changes},
		{"POST", "queues/work/resume", "queue.resume", nil, changes},
		{"POST", "queues/work/dead-letters/retry", "queue.retry", map[string]any{"jobs": []int{1}}, changes},
		{"POST", "queues/work/dead-letters/discard", "queue.discard", map[string]any{"all": true}, changes},
		{"POST", "queues/work/purge", "queue.purge", nil, changes},
		{"DELETE", "consumers/shared-work", "consumer.delete", nil, changes},
	} {
		for i, p := range people {
			w.API(i%3+1, p).Want(t, r.want[i], r.method, "/v1/rooms/access/"+r.path, r.body)
		}
		if r.action != "" {
			w.wantAudited(t, r.action)
		}
	}
}

// wantAudited waits until the audit log has the owner's success and the writer's refusal for an action in the room access.
func (w *world) wantAudited(t *testing.T, action string) {
	t.Helper()
	cluster.WaitFor(t, time.Minute, action+" in the audit log", func() error {
		var log struct{ Records []bus.AuditEntry }
		r := w.CLI("audit", "list", "--action", action, "--room", "access", "--json")
		err := json.Unmarshal([]byte(r.Stdout), &log)
		has := func(p *team.Person, result string) bool {
			return slices.ContainsFunc(log.Records, func(e bus.AuditEntry) bool { return e.Result == result && e.Actor == p.Key().NKey() })
		}
		if !has(w.owner, "ok") || !has(w.writer, "refused") {
			return fmt.Errorf("it has %+v: %w", r, err)
		}
		return nil
	})
}

// Each list shows a change, and ends with Ctrl-C. A queue that does not exist ends it at once.
func (w *world) checkWatch(t *testing.T) {
	room := w.addRoom("watched", jobRoom)
	queue := w.addQueue(room, "work")
	w.run(w.owner, 1, "has no queue typo", "queue", "dead", "watched", "typo", "--watch")
	lists := map[string]string{
		"queue list watched": `"dead_letters": 1`, "queue info watched work": `"dead_letters": 1`, "queue jobs watched work": `"job": 2`,
		"queue dead watched work": "unreadable", "consumer list watched": `"lag": 1`, "status": "}\n{",
	}
	watchers := map[string]*cliWorker{}
	for command := range lists {
		watchers[command] = w.startCLI(w.environment(w.owner), "", strings.Fields(command+" --watch --json")...)
		watchers[command].waitForOutput(t, "}")
	}
	publish(t, room, "work", "a", "b")
	fail(t, queue, "unreadable")
	for command, words := range lists {
		watchers[command].waitForOutput(t, words)
		watchers[command].signal(t, syscall.SIGINT)
		watchers[command].wantExit(t, 130, "")
	}
}
