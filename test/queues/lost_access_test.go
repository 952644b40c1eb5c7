package queues

import (
	"errors"
	"fmt"
	"net/http"
	"os/exec"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// A new key resets neither a user's quota nor a suspicion against them, and a user who loses topics is told so.
func TestNewKeysAndLostTopics(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{})
	for _, s := range []struct {
		name string
		test func(*world, *testing.T)
	}{
		{"job of a stolen key", (*world).checkRetryAfterRotation},
		{"quota of forwarders", (*world).checkForwarderQuota},
		{"share of a room", (*world).checkRoomShare},
		{"queues of a limited member", (*world).checkLimitedQueueList},
		{"lost topics", (*world).checkLostTopics},
	} {
		t.Run(s.name, func(t *testing.T) { s.test(w.in(t), t) })
	}
}

// rotate lets by give p a new key.
func (w *world) rotate(by, p *team.Person) *team.Person {
	w.T.Helper()
	next := team.NewPerson(w.T, p.Name)
	w.run(by, 0, "", "user", "rotate", p.Name, "--sign-pub", next.Key().NKey(), "--yes")
	return next
}

func (w *world) addWriter(name string, room bus.RoomID) *team.Person {
	w.T.Helper()
	p := w.AddUser(name)
	w.Join(room, p, bus.Writer)
	return p
}

func (w *world) checkRetryAfterRotation(t *testing.T) {
	queue := w.addQueue(w.addRoom("stolen", jobRoom), "work")
	robbed, followed, careful := w.addWriter("robbed", "stolen"), w.addWriter("followed", "stolen"), w.addWriter("careful", "stolen")
	for _, p := range []*team.Person{robbed, followed, careful} {
		publish(t, w.OpenRoom(t, p, "stolen"), "work", p.Name)
		fail(t, queue, "")
	}
	w.rotate(followed, followed) // the thief moves to a key of their own
	for _, p := range []*team.Person{robbed, followed} {
		w.run(w.Admin, 0, "", "user", "revoke", p.Name, "--yes")
		w.rotate(w.Admin, p)
	}
	w.rotate(careful, careful)

	r := w.run(w.owner, 1, "Retried 1 dead letter", "queue", "retry", "stolen", "work", "--all")
	for _, words := range []string{"it comes from a key of robbed that was revoked", "it comes from a key of followed"} {
		if !strings.Contains(r.Stderr, words) {
			t.Fatalf("the job of a stolen key runs without a question:\n%s%s", r.Stdout, r.Stderr)
		}
	}
	take(t, queue, "careful")
	w.run(w.owner, 0, "Retried 2 dead letters", "queue", "retry", "stolen", "work", "--all", "--yes")
}

func (w *world) checkForwarderQuota(t *testing.T) {
	w.addRoom("log", bus.Retention{})
	eve := w.addWriter("eve", "log")
	path := func(n int) string { return fmt.Sprint("/v1/rooms/log/forwards/f", n) }
	save := func(p *team.Person, n int, revision uint64) *team.Response {
		return w.API(1, p).DoWithRetry(t, "PUT", path(n), map[string]any{"next": 1, "since": time.Now(), "revision": revision})
	}
	wantSaved := func(r *team.Response) {
		t.Helper()
		if r.Status != http.StatusOK {
			t.Fatalf("a forwarder within the quota is refused: %s", r)
		}
	}
	for n := range record.ForwardsPerUser - 1 {
		wantSaved(save(eve, n, 0))
	}
	eve = w.rotate(eve, eve)
	var inherited struct{ Forward bus.ForwardInfo }
	w.API(1, eve).Want(t, http.StatusOK, "GET", path(0), nil).Decode(t, &inherited)
	wantSaved(save(eve, 0, inherited.Forward.Revision)) // it now has two records, and counts once
	wantSaved(save(eve, 19, 0))
	if r := save(eve, 20, 0); r.Status != http.StatusForbidden {
		t.Errorf("a new key has renewed the quota of forwarders: %s", r)
	}
}

func (w *world) checkRoomShare(t *testing.T) {
	w.addRoom("shared", bus.Retention{MaxBytes: 4 << 20, MinAgeSeconds: 3600})
	hog := w.addWriter("hog", "shared")
	fill := func(p *team.Person) (stored int) {
		nc := w.ConnectNATS(t, 1, p)
		// Each node counts for itself, and the servers pick one at random for each message. So it takes many refusals to know
		// that all three are full.
		const refusalsInARow = 50
		refusals := 0
		cluster.WaitFor(t, time.Minute, "the end of the share", func() error {
			for refusals < refusalsInARow {
				result, err := team.PublishDurable(nc, "shared", p, "x", fmt.Sprint("m", stored), strings.Repeat("x", 32<<10), nil)
				switch {
				case strings.Contains(result.Detail, "filled your part"):
					refusals++
				case result.Seq == 0:
					return fmt.Errorf("after %d messages: %+v (%w)", stored, result, err)
				default:
					stored++
					refusals = 0
				}
			}
			return nil
		})
		return stored
	}
	first := fill(hog)
	if second := fill(w.rotate(hog, hog)); first == 0 || second > 0 {
		t.Errorf("a new key has renewed the share: %d messages, and then %d", first, second)
	}
	publish(t, w.OpenRoom(t, w.writer, "shared"), "x", "another member has space")
}

func (w *world) checkLimitedQueueList(t *testing.T) {
	w.addQueue(w.addRoom("hidden", jobRoom), "work")
	w.addQueue(w.addRoom("open", jobRoom), "visible")
	host := w.addWriter("host", "open")
	w.run(w.Admin, 0, "", "room", "add", "hidden", "host", "--subscribe", "cmd.>")
	if r := w.run(host, 1, "only for members who have all its topics", "queue", "list", "hidden"); strings.Contains(r.Stderr, "No queues") {
		t.Errorf("a limited member is told: %s", r.Stderr)
	}
	if r := w.run(host, 0, "visible", "queue", "list"); !strings.Contains(r.Stderr, "some of their topics: the rooms hidden") {
		t.Errorf("the list does not name the room that it leaves out: %s", r.Stderr)
	}
}

// Each command that keeps running ends if it has lost all its topics, warns if it has lost some, and is silent if it has gained.
func (w *world) checkLostTopics(t *testing.T) {
	room := w.addRoom("fleet", jobRoom)
	queue := w.addQueue(room, "jobs", "job")
	bot, dir := w.addWriter("bot", "fleet"), t.TempDir()
	start := func(args string) *cliWorker { return w.startCLI(w.environment(bot), dir, strings.Fields(args)...) }
	responder, kept := start("reply fleet ping pong"), start("reply fleet other.ping pong")
	subscriber, wide := start("room sub fleet --topic ping --from start --follow"), start("room sub fleet --from start --follow")
	forwarder := start("room forward fleet --topic ping --from start --exec cat")
	pager := start("room pager fleet --exec cat")
	worker := start("queue work fleet jobs --exec cat")
	pipe := w.startPipe(bot, "room", "pipe", "--json", "fleet", "--requests", "ping")
	publish(t, room, "ping", "first")
	publish(t, room, "job", "a job")
	for _, c := range []*cliWorker{responder, kept} {
		c.waitForOutput(t, "responding to")
	}
	for _, c := range []*cliWorker{subscriber, wide} {
		c.waitForOutput(t, "first")
	}
	pipe.waitForOutput(t, "hearing")
	waitForQueue(t, queue, "the worker", isDrained)
	cluster.WaitFor(t, time.Minute, "the forwarder and the pager", func() error {
		if listed := w.run(w.owner, 0, "", "room", "forwarders", "fleet").Stdout; strings.Count(listed, "bot") < 2 {
			return errors.New(listed)
		}
		return nil
	})

	w.run(w.Admin, 0, "", "room", "add", "fleet", "bot", "--subscribe", "other.>", "--publish", "other.>")
	const lost, fewer = "subscribe to ping in room fleet", "you may now read fewer topics of room fleet"
	for _, c := range []*cliWorker{responder, subscriber, forwarder} {
		c.wantExit(t, 1, lost)
	}
	worker.wantExit(t, 1, "only if they have all its topics")
	pipe.waitForOutput(t, lost)
	for _, c := range []*cliWorker{kept, wide, pager, pipe} {
		c.waitForOutput(t, fewer)
	}

	w.run(w.Admin, 0, "", "room", "add", "fleet", "bot", "--subscribe", "other.>", "--subscribe", "more.>", "--publish", "other.>")
	publish(t, room, "more.news", "second")
	wide.waitForOutput(t, "second")
	if n := strings.Count(wide.output.String(), fewer); n != 1 {
		t.Errorf("%d warnings after one loss and one gain", n)
	}
	cluster.WaitFor(t, time.Minute, "the responder that has kept its topic", func() error {
		if r := w.CLIEnvironment(w.environment(w.owner), nil, "request", "fleet", "other.ping", "x"); !strings.Contains(r.Stdout, "pong") {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})

	w.run(w.Admin, 0, "", "room", "add", "fleet", "bot", "--publish", "other.>")
	for _, c := range []*cliWorker{kept, wide, pager} {
		c.wantExit(t, 1, "you may no longer subscribe to")
	}
}

// startPipe starts a command whose stdin stays open until the test ends.
func (w *world) startPipe(p *team.Person, args ...string) *cliWorker {
	w.T.Helper()
	limited := w.CLICommand(w.environment(p), args...)
	pipe := &cliWorker{Cmd: exec.CommandContext(w.T.Context(), limited.Path, limited.Args[1:]...)}
	pipe.Env = limited.Env
	pipe.Stdout = &pipe.output
	pipe.Stderr = &pipe.output
	must(pipe.StdinPipe())(w.T)
	check(w.T, pipe.Start())
	w.T.Cleanup(func() { _ = pipe.Wait() }) // the end of the test's context has killed it
	return pipe
}
