package queues

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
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

// TestQueues checks work queues on a healthy cluster. Each subtest has a room of its own.
func TestQueues(t *testing.T) {
	tier.Quick(t, tier.Race)
	t.Parallel()
	w := newWorld(t, cluster.Options{})
	waitForLoss := w.overflowRoom(t) // first, because the nodes look for lost jobs only every 10 s
	for _, s := range []struct {
		name string
		test func(*world, *testing.T)
	}{
		{"roles", (*world).checkRoles},
		{"refused rooms and settings", (*world).checkRefusals},
		{"dead letters", (*world).checkDeadLetters},
		{"topic changes", (*world).checkTopicChanges},
		{"forged terminations", (*world).checkForgedTerminations},
		{"exit codes of a command", (*world).checkExitCodes},
		{"long jobs and signals", (*world).checkLongJobs},
		{"end of access", (*world).checkEndOfAccess},
	} {
		t.Run(s.name, func(t *testing.T) { s.test(w.in(t), t) })
	}
	t.Run("lost jobs", waitForLoss)
}

// Only owners configure a queue, only writers work on it, and every member sees its backlog.
func (w *world) checkRoles(t *testing.T) {
	room := w.addRoom("roles", jobRoom)
	publish(t, room, "resize", "a", "b")
	publish(t, room, "text", "no job")
	w.run(w.reader, 0, "No queues", "queue", "list", "roles")
	w.run(w.writer, 1, "owner", "queue", "create", "roles", "resize")
	for range 2 {
		w.run(w.owner, 0, "Queue resize of room roles is ready, with 2 waiting jobs", "queue", "create", "roles", "resize")
	}
	w.run(w.owner, 1, "with other settings", "queue", "create", "roles", "resize", "--max-deliver", "9")
	w.run(w.writer, 1, "owner", "queue", "set", "roles", "resize", "--max-deliver", "9")
	w.run(w.writer, 1, "owner", "queue", "delete", "roles", "resize", "--yes")
	w.run(w.reader, 1, "only writers", "queue", "work", "roles", "resize", "--exec", "true")
	w.run(w.AddUser("outsider"), 1, "no room", "queue", "info", "roles", "resize")

	writer := w.stock(w.writer)
	config := must(writer.Consumer(timeout(t), "ROOM_roles", "shared-resize"))(t).CachedInfo().Config
	config.MaxDeliver = 9
	if _, err := writer.UpdateConsumer(timeout(t), "ROOM_roles", config); err == nil {
		t.Error("a writer has changed a queue with nats.go")
	}
	if writer.DeleteConsumer(timeout(t), "ROOM_roles", "shared-resize") == nil {
		t.Error("a writer has deleted a queue with nats.go")
	}
	asReader := must(w.stock(w.reader).Consumer(timeout(t), "ROOM_roles", "shared-resize"))(t)
	if m, err := asReader.Next(jetstream.FetchMaxWait(200 * time.Millisecond)); err == nil {
		t.Errorf("a reader has taken the job %s with nats.go", m.Data())
	}

	w.run(w.owner, 0, "Ack wait", "queue", "set", "roles", "resize", "--ack-wait", "1m")
	var list struct{ Queues []sdk.QueueInfo }
	check(t, json.Unmarshal([]byte(w.run(w.reader, 0, "", "queue", "list", "--json").Stdout), &list))
	i := slices.IndexFunc(list.Queues, func(q sdk.QueueInfo) bool { return q.Room == "roles" })
	if q := list.Queues[i]; q.Waiting != 2 || q.InProgress != 0 || q.OldestAt == nil || q.MaxDeliver != 5 || q.AckWaitSeconds != 60 ||
		!slices.Equal(q.Topics, []string{"resize", "resize.>"}) {
		t.Errorf("the queue is %+v", q)
	}
	w.run(w.owner, 0, "with 0 waiting jobs", "queue", "create", "roles", "later", "--topic", "resize", "--from", "now")

	worker := w.startCLIWorker(w.writer, t.TempDir(), "roles", "resize", "--exec", "true")
	waitForQueue(t, must(room.Queue(timeout(t), "resize"))(t), "the jobs to be done", isDrained)
	w.run(w.owner, 0, "Deleted queue resize", "queue", "delete", "roles", "resize", "--yes")
	worker.wantExit(t, 1, "room roles has no queue resize")
}

// Rooms and settings in which a queue would lose jobs, or feed itself, are refused.
func (w *world) checkRefusals(t *testing.T) {
	room := w.addRoom("refusals", jobRoom)
	stock := w.stock(w.owner)
	for name, want := range map[string]struct{ flags, words string }{
		"plain": {"--description x", "room set plain --durable --jobs"}, "vault": {"--durable --encrypted", "is encrypted"}, "state": {"--state", "state room"},
	} {
		w.run(w.owner, 0, "", append([]string{"room", "create", name}, strings.Fields(want.flags)...)...)
		w.run(w.owner, 1, want.words, "queue", "create", name, "jobs")
		_, err := stock.CreateConsumer(timeout(t), "ROOM_"+name, jetstream.ConsumerConfig{
			Durable: "shared-jobs", FilterSubject: "store." + name + ".*.jobs",
		})
		if err == nil {
			t.Errorf("nats.go has created a queue in room %s", name)
		}
	}
	for _, topic := range []string{">", "unibus.>", "*.dead.jobs.7"} {
		_, err := room.CreateQueue(timeout(t), sdk.QueueConfig{Name: "jobs", Topics: []string{topic}})
		wantCode(t, "a queue that would get its own dead letters", err, bus.Invalid, "its own dead letters")
	}
	_, err := stock.CreateConsumer(timeout(t), "ROOM_refusals", jetstream.ConsumerConfig{Durable: "shared-jobs"})
	if !strings.Contains(fmt.Sprint(err), "store.refusals.*.jobs") {
		t.Errorf("a queue without a filter: %v", err)
	}
	_, err = room.CreateQueue(timeout(t), sdk.QueueConfig{Name: "jobs", MaxDeliver: 1})
	wantCode(t, "one delivery", err, bus.Invalid, "at least 2")
	_, err = room.CreateQueue(timeout(t), sdk.QueueConfig{Name: "jobs", Topics: []string{"a.*", "a.b"}})
	wantCode(t, "overlapping topics", err, bus.Invalid, "overlap")
	_, err = room.UpdateQueue(timeout(t), sdk.QueueConfig{Name: "jobs", MaxDeliver: 3})
	wantCode(t, "a missing queue", err, bus.NotFound, "no queue jobs")
}

// Each way in which a stock worker can fail gives one dead letter, which does not become a job.
func (w *world) checkDeadLetters(t *testing.T) {
	room := w.addRoom("dead", jobRoom)
	queue := must(room.CreateQueue(timeout(t), sdk.QueueConfig{Name: "jobs", MaxDeliver: 2, AckWait: 3 * time.Second}))(t)
	triage := must(room.CreateQueue(timeout(t), sdk.QueueConfig{Name: "triage", Topics: []string{bus.DeadLetterTopics("jobs")}}))(t)
	header := nats.Header{"Unibus-Tenant": {"7"}, protocol.DeadLetterReasonHeader: {"forged"}}
	seq := must(room.PublishAsync(timeout(t), sdk.OutgoingMessage{Topic: "jobs.x", Data: []byte("term"), Header: header}).Wait(timeout(t)))(t)
	publish(t, room, "jobs", "nak", "silent", "good")
	deliveries := make(chan string, 100)
	consumer := must(w.stock(w.writer).Consumer(timeout(t), "ROOM_dead", "shared-jobs"))(t)
	working := must(consumer.Consume(func(m jetstream.Msg) {
		switch deliveries <- string(m.Data()); string(m.Data()) {
		case "term":
			_ = m.TermWithReason("no such\r\nfile")
		case "nak":
			_ = m.Nak()
		case "good":
			_ = m.Ack()
		}
	}))(t)
	letters := waitForDeadLetters(t, room, "jobs", "term", "nak", "silent")
	info := waitForQueue(t, queue, "the queue to be drained", isDrained)
	working.Stop()
	var delivered []string
	for len(deliveries) > 0 {
		delivered = append(delivered, <-deliveries)
	}
	if slices.Sort(delivered); strings.Join(delivered, " ") != "good nak nak silent silent term" || info.DeadLetters != 3 {
		t.Errorf("delivered were %q, and the queue counts %d dead letters", delivered, info.DeadLetters)
	}
	describe := func(m sdk.Message) string {
		h := m.Header.Get
		return strings.Join([]string{h(protocol.DeadLetterTopicHeader), h(protocol.DeadLetterDeliveriesHeader), h(protocol.DeadLetterReasonHeader), h("Unibus-Tenant")}, "|")
	}
	for text, want := range map[string]string{
		"term": "jobs.x|1|terminated: no such??file|7", "nak": "jobs|2|max deliveries|", "silent": "jobs|2|max deliveries|",
	} {
		if m := letters[text]; describe(m) != want || m.Header.Get(protocol.DeadLetterSenderHeader) != w.owner.Key().NKey() {
			t.Errorf("the dead letter of %s has %v, want %s", text, m.Header, want)
		}
	}
	if got, want := letters["term"].Topic, fmt.Sprint("unibus.dead.jobs.", seq); got != want {
		t.Errorf("the topic is %s, want %s", got, want)
	}

	// The same job fails again in a new queue with the same name, as it would after a restore.
	check(t, room.DeleteQueue(timeout(t), "jobs"))
	queue = must(room.CreateQueue(timeout(t), sdk.QueueConfig{Name: "jobs"}))(t)
	for range 3 {
		check(t, must(queue.Next(timeout(t)))(t).Term(timeout(t), "again"))
	}
	check(t, must(queue.Next(timeout(t)))(t).Ack(timeout(t)))
	if letters, err := deadLetters(t, room, "jobs"); err != nil || len(letters) != 3 {
		t.Fatalf("a job has got a second dead letter: %d in all: %v", len(letters), err)
	}

	// A dead letter that fails in another queue gets no second one.
	check(t, must(triage.Next(timeout(t)))(t).Term(timeout(t), ""))
	waitForDeadLetters(t, room, "triage")

	// In an ordinary room, a job of the largest size leaves no space for the headers of its dead letter.
	room = w.addRoom("large", bus.Retention{})
	queue = w.addQueue(room, "jobs")
	publish(t, room, "jobs", strings.Repeat("x", 1<<20-300))
	large := must(queue.Next(timeout(t)))(t)
	check(t, large.Term(timeout(t), strings.Repeat("long ", 100)))
	if m := waitForDeadLetters(t, room, "jobs", "")[""]; m.Header.Get(protocol.DeadLetterOmittedHeader) != "payload" {
		t.Errorf("the dead letter of a large job has %v", m.Header)
	}
}

// A writer cannot make the nodes publish a dead letter for a message that is not an unfinished job, or publish one twice.
// Nor do terminations with the impossible sequence number 0 delay a real one.
func (w *world) checkForgedTerminations(t *testing.T) {
	room := w.addRoom("forged", jobRoom)
	queue := must(room.CreateQueue(timeout(t), sdk.QueueConfig{Name: "jobs"}))(t)
	done := publish(t, room, "jobs", "done")
	check(t, must(queue.Next(timeout(t)))(t).Ack(timeout(t)))
	publish(t, room, "jobs", "open")
	chat := publish(t, room, "text", "chat")
	publish(t, room, "jobs", "bad")
	waiting := publish(t, room, "jobs", "waiting")
	js := w.stock(w.writer)
	consumer := must(js.Consumer(timeout(t), "ROOM_forged", "shared-jobs"))(t)
	nextStock(t, consumer)
	bad := nextStock(t, consumer)
	for _, seq := range append(make([]uint64, 500), done, chat, waiting) {
		tokens := strings.Split(bad.Reply(), ".")
		tokens[5] = strconv.FormatUint(seq, 10)
		check(t, js.Conn().Publish(strings.Join(tokens, "."), []byte("+TERM")))
	}
	for range 3 {
		must(js.Conn().RequestWithContext(timeout(t), bad.Reply(), []byte("+TERM")))(t)
	}
	// A message of a member under the same topic neither counts as a dead letter, nor suppresses one.
	publish(t, room, fmt.Sprint("unibus.dead.jobs.", waiting), "imitation")
	check(t, must(queue.Next(timeout(t)))(t).Term(timeout(t), "real"))
	letters, err := deadLetters(t, room, "jobs")
	var got []string
	for _, m := range letters {
		got = append(got, string(m.Data)+" "+m.Header.Get(protocol.DeadLetterReasonHeader))
	}
	if want := []string{"bad terminated", "waiting terminated: real"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("a forged termination has changed the dead letters: got %q, want %q: %v", got, want, err)
	}
	if info := must(queue.Info(timeout(t)))(t); info.DeadLetters != 2 {
		t.Errorf("the queue counts %d dead letters, want 2", info.DeadLetters)
	}
}

func readLines(dir, file string) []string {
	text, _ := os.ReadFile(filepath.Join(dir, file)) // it may not exist yet
	return strings.FieldsFunc(string(text), func(c rune) bool { return c == '\n' })
}

func waitForLines(t *testing.T, dir, file string, n int) {
	t.Helper()
	cluster.WaitFor(t, time.Minute, "lines in "+file, func() error {
		if got := readLines(dir, file); len(got) < n {
			return fmt.Errorf("it has %q, want %d lines", got, n)
		}
		return nil
	})
}

// The exit code of the command decides about a job, whose text no shell interprets.
func (w *world) checkExitCodes(t *testing.T) {
	room, dir := w.addRoom("codes", jobRoom), t.TempDir()
	queue := must(room.CreateQueue(timeout(t), sdk.QueueConfig{Name: "jobs", MaxDeliver: 3}))(t)
	const hostile = "$(touch pwned); `touch pwned`"
	publish(t, room, "jobs", hostile, "bad", "fails", "flaky")

	w.startCLIWorker(w.writer, dir, "codes", "jobs", "--exec", "./missing.sh").wantExit(t, 1, "the command cannot be run")
	w.startCLIWorker(w.writer, dir, "codes", "jobs", "--retry-delay", "10ms", "--exec", `job=$(cat)
		printf '%s %s %s %s\n' "$job" $UNIBUS_DELIVERIES $UNIBUS_QUEUE $UNIBUS_SENDER >>runs
		case $job$UNIBUS_DELIVERIES in bad*) exit 65;; fails*|flaky1) echo secret >&2; exit 3;; esac`)
	letters := waitForDeadLetters(t, room, "jobs", "bad", "fails")
	waitForQueue(t, queue, "the queue to be drained", isDrained)
	want := []string{hostile + " 2", "bad 1", "fails 1", "fails 2", "fails 3", "flaky 1", "flaky 2"}
	for i := range want {
		want[i] += " jobs owner"
	}
	if got := slices.Sorted(slices.Values(readLines(dir, "runs"))); !slices.Equal(got, want) {
		t.Errorf("the command has run for %q, want %q", got, want)
	}
	if _, err := os.Stat(filepath.Join(dir, "pwned")); err == nil {
		t.Error("a shell has interpreted a job")
	}
	for text, want := range map[string]string{"bad": "exit status 65", "fails": "exit status 3 in delivery 3, the last one"} {
		if got := letters[text].Header.Get(protocol.DeadLetterReasonHeader); got != "terminated: "+want {
			t.Errorf("the reason for %s is %q, want %q", text, got, want)
		}
	}
}

// A worker runs no more commands than its concurrency, keeps their jobs beyond the ack wait, and hands them back at SIGTERM.
func (w *world) checkLongJobs(t *testing.T) {
	room, dir := w.addRoom("long", jobRoom), t.TempDir()
	queue := must(room.CreateQueue(timeout(t), sdk.QueueConfig{Name: "jobs", AckWait: 3 * time.Second}))(t)
	publish(t, room, "jobs", "1", "2", "3")
	worker := w.startCLIWorker(w.writer, dir, "long", "jobs", "--concurrency", "2", "--exec", `echo $(cat) >>started; exec sleep 300`)
	waitForLines(t, dir, "started", 2)
	third := must(queue.Next(timeout(t)))(t)
	if check(t, third.Ack(timeout(t))); string(third.Data) != "3" {
		t.Fatalf("the free job is %s, want 3", third.Data)
	}

	early, cancel := context.WithTimeout(t.Context(), 4*time.Second)
	defer cancel()
	check(t, worker.Process.Signal(syscall.SIGTERM)) // the commands get 5 s more, which is beyond the ack wait
	if job, err := queue.Next(early); err == nil {
		t.Fatalf("job %s was delivered again while its command ran", job.Data)
	}
	must(room.UpdateQueue(timeout(t), sdk.QueueConfig{Name: "jobs", AckWait: time.Hour}))(t) // so only a nak brings them back
	worker.wantExit(t, 130, "is handed back")
	for range 2 {
		if job := must(queue.Next(timeout(t)))(t); job.Deliveries != 2 {
			t.Errorf("job %s is in delivery %d, want 2", job.Data, job.Deliveries)
		}
	}
}

// A worker waits through a suspension, and ends when its key is replaced or the room is archived. The queue keeps its position.
func (w *world) checkEndOfAccess(t *testing.T) {
	room, dir, user := w.addRoom("ending", jobRoom), t.TempDir(), w.AddUser("machine")
	w.Join("ending", user, bus.Writer)
	queue := must(room.CreateQueue(timeout(t), sdk.QueueConfig{Name: "jobs"}))(t)
	work := func(p *team.Person) *cliWorker {
		return w.startCLIWorker(p, dir, "ending", "jobs", "--exec", "echo $(cat) >>done")
	}
	finish := func(n int) {
		job := strconv.Itoa(n)
		publish(t, room, "jobs", job)
		waitForLines(t, dir, "done", n) // the queue also looks drained until it has heard of the job
		waitForQueue(t, queue, "job "+job, isDrained)
	}
	worker := work(user)
	finish(1)
	w.run(w.Admin, 0, "", "user", "suspend", "machine", "--yes")
	publish(t, room, "jobs", "2")
	waitForQueue(t, queue, "a job that nobody takes", func(q sdk.QueueInfo) bool { return q.Waiting == 1 })
	w.run(w.Admin, 0, "", "user", "resume", "machine")
	finish(3)
	successor := team.NewPerson(t, "successor")
	w.run(w.Admin, 0, "", "user", "rotate", "machine", "--sign-pub", successor.Key().NKey(), "--yes")
	worker.wantExit(t, 1, "revoked")
	worker = work(successor)
	finish(4)
	w.run(w.owner, 0, "", "room", "archive", "ending", "--yes")
	worker.wantExit(t, 1, "")
	// The worker learns first either that its role has ended, or that the room's queue is gone.
	if said := worker.output.String(); !strings.Contains(said, "only writers") && !strings.Contains(said, "room ending is archived") {
		t.Error("the worker does not say why it has ended")
	}
	if got := strings.Join(readLines(dir, "done"), " "); got != "1 2 3 4" {
		t.Errorf("the jobs %s are done, want each of four once", got)
	}
}

// overflowRoom publishes 12 jobs to a room that keeps 5, and returns the check that exactly 7 are reported as lost. A queue in
// the same room whose jobs are all kept, and one that has finished its jobs, report nothing.
func (w *world) overflowRoom(t *testing.T) func(*testing.T) {
	room := w.addRoom("small", bus.Retention{MaxMessages: 5})
	finished := w.addQueue(room, "finished")
	publish(t, room, "finished", "x")
	check(t, must(finished.Next(timeout(t)))(t).Ack(timeout(t)))
	queue := w.addQueue(room, "jobs")
	// The count is exact only if no node samples the queue while the jobs arrive, so they come right after a sweep.
	cluster.WaitFor(t, time.Minute, "every node to sample both queues", func() error {
		if sampled := w.Metric(cluster.Membership, "unibus_queues"); sampled != 6 {
			return fmt.Errorf("together they count %v queues", sampled)
		}
		return nil
	})
	publish(t, room, "jobs", numbered("job", 12)...)
	return func(t *testing.T) {
		w := w.in(t)
		waitForQueue(t, queue, "7 lost jobs", func(q sdk.QueueInfo) bool { return q.LostJobs == 7 && q.Waiting == 5 })
		w.run(w.reader, 0, "has removed 7 unfinished jobs of queue jobs", "queue", "list", "small")
		cluster.WaitFor(t, time.Minute, "the metrics", func() error {
			lost := w.Metric(cluster.Membership, "unibus_queue_lost_jobs_total")
			oldest := w.Metric(cluster.Membership, "unibus_queue_oldest_job_seconds")
			if lost != 7 || oldest == 0 {
				return fmt.Errorf("%v jobs are lost, and the oldest waits for %v s", lost, oldest)
			}
			return nil
		})
		if info := must(finished.Info(timeout(t)))(t); info.LostJobs != 0 {
			t.Errorf("a queue that has finished its job has lost %d", info.LostJobs)
		}
	}
}
