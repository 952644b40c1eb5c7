// Package queues tests work queues, with workers of the SDK, unibusctl and unmodified nats.go.
package queues

import (
	"context"
	"encoding/json"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// world is a cluster with users who have the role that their name says in every room of addRoom.
type world struct {
	*team.World
	owner, writer, reader *team.Person
}

func newWorld(t *testing.T, o cluster.Options) *world {
	t.Helper()
	w := team.Start(t, o)
	w.WriteAdminSeed(w.Admin)
	return &world{w, w.AddUser("owner"), w.AddUser("writer"), w.AddUser("reader")}
}

func (w *world) in(t *testing.T) *world {
	in := *w
	in.World = w.In(t)
	return &in
}

// addRoom creates a durable room, and returns it as its owner has it.
func (w *world) addRoom(id bus.RoomID, retention bus.Retention) *sdk.Room {
	w.T.Helper()
	w.MustAdminRequest(w.T, "POST", "/v1/rooms", map[string]any{"room": id, "owner": "owner", "durable": true, "retention": retention.WithDefaults()})
	w.Join(id, w.writer, bus.Writer)
	w.Join(id, w.reader, bus.Reader)
	return w.OpenRoom(w.T, w.owner, id)
}

// timeout returns a context for one call that must not hang.
func timeout(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	return ctx
}

// must returns a function that fails the test after an error, and otherwise returns the value: must(f())(t).
func must[T any](v T, err error) func(testing.TB) T {
	return func(t testing.TB) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

func check(t testing.TB, err error) {
	t.Helper()
	must(0, err)(t)
}

func wantCode(t testing.TB, what string, err error, code bus.Code, words string) {
	t.Helper()
	if bus.CodeOf(err) != code || !strings.Contains(fmt.Sprint(err), words) {
		t.Errorf("%s: got %v (%s), want %s with %q", what, err, bus.CodeOf(err), code, words)
	}
}

func publish(t testing.TB, room *sdk.Room, topic string, texts ...string) (last uint64) {
	t.Helper()
	for _, text := range texts {
		last = must(room.Publish(timeout(t), topic, []byte(text)))(t)
	}
	return last
}

// numbered returns the texts prefix1 to prefixN.
func numbered(prefix string, n int) (texts []string) {
	for i := range n {
		texts = append(texts, fmt.Sprint(prefix, i+1))
	}
	return texts
}

func (w *world) environment(p *team.Person) map[string]string {
	return map[string]string{"UNIBUS_IDENTITY": p.SeedFile(w.T)}
}

// run runs unibusctl as p, and checks its exit code and that its output has the words.
func (w *world) run(p *team.Person, code int, words string, args ...string) cluster.Result {
	w.T.Helper()
	r := w.CLIEnvironment(w.environment(p), nil, args...)
	if r.Code != code || !strings.Contains(r.Stdout+r.Stderr, words) {
		w.T.Errorf("unibusctl %s: exit %d, want %d and %q:\n%s%s", strings.Join(args, " "), r.Code, code, words, r.Stdout, r.Stderr)
	}
	return r
}

// cliWorker is a running unibusctl queue work.
type cliWorker struct {
	*exec.Cmd
	output cluster.Buffer
	ended  chan struct{}
}

// startCLIWorker starts a worker that may outlive the time limit of other commands. Its commands run in dir.
func (w *world) startCLIWorker(p *team.Person, dir string, args ...string) *cliWorker {
	w.T.Helper()
	return w.startCLIWorkerWith(w.environment(p), dir, args...)
}

func (w *world) startCLIWorkerWith(environment map[string]string, dir string, args ...string) *cliWorker {
	w.T.Helper()
	return w.startCLI(environment, dir, append([]string{"queue", "work"}, args...)...)
}

func (w *world) startCLI(environment map[string]string, dir string, args ...string) *cliWorker {
	w.T.Helper()
	limited := w.CLICommand(environment, args...)
	worker := &cliWorker{Cmd: exec.CommandContext(w.T.Context(), limited.Path, limited.Args[1:]...), ended: make(chan struct{})}
	worker.Env = limited.Env
	worker.Dir = dir
	worker.Stdout = &worker.output
	worker.Stderr = &worker.output
	check(w.T, worker.Start())
	go func() { _ = worker.Wait(); close(worker.ended) }()
	w.T.Cleanup(func() {
		<-worker.ended
		if w.T.Failed() {
			w.T.Logf("the worker has printed:\n%s", worker.output.String())
		}
	})
	return worker
}

func (c *cliWorker) wantExit(t testing.TB, code int, words string) {
	t.Helper()
	select {
	case <-c.ended:
	case <-timeout(t).Done():
		t.Fatal("the worker does not end")
	}
	if got := c.ProcessState.ExitCode(); got != code || !strings.Contains(c.output.String(), words) {
		t.Errorf("the worker ended with %d, want %d and %q", got, code, words)
	}
}

// stock connects p as any nats.go program would, with the two prefixes.
func (w *world) stock(p *team.Person) jetstream.JetStream {
	w.T.Helper()
	options := append(p.Options(w.CA()), nats.MaxReconnects(-1), nats.ReconnectWait(100*time.Millisecond), nats.IgnoreAuthErrorAbort(),
		nats.PingInterval(2*time.Second), // the default would take minutes to notice a frozen server
		nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
	nc := must(nats.Connect(w.URLs(w.NATSURL), options...))(w.T)
	w.T.Cleanup(nc.Close)
	return must(jetstream.NewWithAPIPrefix(nc, protocol.JetStreamPrefix(p.Key())))(w.T)
}

// roomsAccount connects with the key of the membership service.
func (w *world) roomsAccount() jetstream.JetStream {
	w.T.Helper()
	nc := must(sys.Connect(sys.ConnectOptions{
		URL: w.URLs(w.NATSURL), SeedFile: w.Seed("membership-bus"), CAFile: w.CA(), Name: "test-rooms", Inbox: "_INBOX_membership",
		Timeout: 5 * time.Second,
	}))(w.T)
	w.T.Cleanup(nc.Close)
	return must(jetstream.New(nc))(w.T)
}

// nextStock waits for one message of a stock consumer.
func nextStock(t testing.TB, c jetstream.Consumer) (m jetstream.Msg) {
	t.Helper()
	cluster.WaitFor(t, time.Minute, "a message", func() (err error) {
		m, err = c.Next(jetstream.FetchMaxWait(time.Second))
		return err
	})
	return m
}

// deadLetters returns the messages of the nodes under the dead-letter topics of a queue.
func deadLetters(t testing.TB, room *sdk.Room, queue string) (letters []sdk.Message, err error) {
	for query := (sdk.MessageQuery{Limit: 1000}); ; {
		page, err := room.History(timeout(t), query)
		if err != nil || len(page) == 0 {
			return letters, err
		}
		query.After = page[len(page)-1].Seq
		letters = append(letters, slices.DeleteFunc(page, func(m sdk.Message) bool {
			return m.Sender != bus.SystemKey() || !sdk.TopicMatches(bus.DeadLetterTopics(queue), m.Topic)
		})...)
	}
}

// waitForDeadLetters waits until a queue has exactly one dead letter for each of the texts, and returns them by text.
func waitForDeadLetters(t testing.TB, room *sdk.Room, queue string, texts ...string) map[string]sdk.Message {
	t.Helper()
	byText := map[string]sdk.Message{}
	cluster.WaitFor(t, 2*time.Minute, "the dead letters", func() error {
		letters, err := deadLetters(t, room, queue)
		var got []string
		for _, m := range letters {
			got, byText[string(m.Data)] = append(got, string(m.Data)), m
		}
		if len(got) > len(texts) && len(got) > len(byText) { // a duplicate does not go away by waiting
			t.Fatalf("a job has got a second dead letter: %.40q", got)
		}
		if slices.Sort(got); err == nil && !slices.Equal(got, slices.Sorted(slices.Values(texts))) {
			err = fmt.Errorf("the dead letters are %.40q, want %.40q", got, texts)
		}
		return err
	})
	return byText
}

// waitForQueue waits until the info of a queue fulfils a condition.
func waitForQueue(t testing.TB, queue *sdk.Queue, what string, holds func(sdk.QueueInfo) bool) (info sdk.QueueInfo) {
	t.Helper()
	cluster.WaitFor(t, 90*time.Second, what, func() (err error) {
		if info, err = queue.Info(timeout(t)); err == nil && !holds(info) {
			err = fmt.Errorf("the queue is %s", must(json.Marshal(info))(t))
		}
		return err
	})
	return info
}

func isDrained(q sdk.QueueInfo) bool { return q.Waiting == 0 && q.InProgress == 0 }
