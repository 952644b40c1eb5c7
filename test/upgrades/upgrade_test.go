package upgrades

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// maxOutage is the longest time for which a node's restart may stall the cluster. In a timed run
// it is shorter than a lease.
var maxOutage = tier.Limit(8*time.Second, cluster.Patience)

func TestUpgradeFromLevel6(t *testing.T) {
	tier.Long(t)
	testUpgrade(t, cluster.Release6, stream.FirstLevel)
}

func TestUpgradeFromLevel7(t *testing.T) {
	tier.Long(t, tier.Timed)
	testUpgrade(t, cluster.Release7, stream.Level7)
}

// A cluster of level 8 goes to this build, back and forward again, one whole node at a time: programs, configuration and a
// restart of its server. Nothing is refused, lost or doubled meanwhile, and what the release has stored works in every mix.
func TestUpgradeFromLevel8(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	old, now := cluster.Released(t, cluster.Release8), cluster.Binaries(t)
	w := team.Start(t, cluster.Options{Bin: old, Long: true})
	w.WriteAdminSeed(w.Admin)
	useEverything(t, w)
	level7Works, level8Works := useLevel7(t, w), useLevel8(t, w)
	sender := w.AddUser("sender")
	w.Join("counted", sender, bus.Writer)
	before := readableState(t, w, old)

	rollThereAndBack(t, w, old, now, sender, level7Works, level8Works)
	wantLevel(t, w, stream.Level8)

	w.SetAccounts("shop")
	level9 := [][]string{
		{"room", "create", "builds", "--jobs"},
		{"room", "set", "jobs", "--jobs"},
		{"queue", "retry", "jobs", "failed", "--all"},
		{"account", "grant", "shop", "sender"},
		{"token", "create", "--rooms"},
		{"invite", "create", "--uses", "2", "--handles", "app-*", "--account", "shop"},
	}
	for _, args := range level9 {
		r := w.CLI(args...)
		namesTheFix := strings.Contains(r.Stderr, "unibusctl cluster rollout finish")
		if r.Code != 1 || !strings.Contains(r.Stderr, "level 9") || !namesTheFix {
			t.Errorf("unibusctl %s at level 8: %+v", strings.Join(args, " "), r)
		}
	}

	team.MustSucceed(t, team.RetryCommand(func() cluster.Result { return w.CLI("cluster", "rollout", "finish", "--yes") }))
	wantLevel(t, w, stream.NewestLevel)
	if after := readableState(t, w, old); after != before {
		t.Errorf("gone: %q\nnew: %q", linesMissingFrom(before, after), linesMissingFrom(after, before))
	}
	for _, args := range level9 {
		cluster.WaitReady(t, time.Minute, "level 9 on every node", func() error {
			if r := w.CLI(args...); r.Code != 0 {
				return fmt.Errorf("%+v", r)
			}
			return nil
		})
	}
	if got := takeJob(t, w, "jobs", "failed"); got != "a dead letter" {
		t.Errorf("the retry of the release's dead letter is %q", got)
	}
	team.MustSucceed(t, w.CLI("queue", "create", "jobs", "failed"))
	checkOlderCLIKeepsGrant(t, w, old, sender)
}

// checkOlderCLIKeepsGrant rewrites the record of p, who has the account shop, with the unibusctl of a release that knows no grants.
func checkOlderCLIKeepsGrant(t *testing.T, w *team.World, old string, p *team.Person) {
	t.Helper()
	now := w.Bin
	w.Bin = old
	if r := w.CLI("--direct", "user", "set", p.Name, "--budget", "2"); r.Code == 0 {
		t.Errorf("an older unibusctl --direct rewrites a user with a grant: %+v", r)
	}
	team.MustSucceed(t, team.RetryCommand(func() cluster.Result { return w.CLI("user", "set", p.Name, "--budget", "3") }))
	w.Bin = now
	cluster.WaitReady(t, time.Minute, "JetStream in the account", func() error {
		nc, err := w.Dial(1, nats.Nkey(p.Key().NKey(), p.Sign), nats.Token("APP_shop"), nats.RootCAs(w.CA()))
		if err != nil {
			return err
		}
		defer nc.Close()
		_, err = nc.Request("$JS.API.INFO", nil, 5*time.Second)
		return err
	})
}

// restartNodes restarts all processes of one node after the other. restarting names the node that is down.
func restartNodes(w *team.World, restarting *atomic.Int64, nodes ...int) {
	for _, i := range nodes {
		restarting.Store(int64(i))
		w.Term(i, cluster.Membership, cluster.Authcallout)
		w.Term(i, cluster.NATS)
		w.StartNode(i)
		w.WaitHealthy(cluster.StartTimeout)
	}
	restarting.Store(0)
}

// testUpgrade takes a cluster that a release has filled directly to this build, back,
// forward again, and to the newest level, node by node. Meanwhile people log in, an admin
// changes things, and programs of both releases store messages: nothing is refused,
// lost or doubled. In a timed run the longest silence is at most 2 s above that of a plain
// restart.
func testUpgrade(t *testing.T, release string, level stream.Level) {
	t.Parallel()
	old, now := cluster.Released(t, release), cluster.Binaries(t)
	w := team.Start(t, cluster.Options{Bin: old, Long: true})
	w.WriteAdminSeed(w.Admin)
	useEverything(t, w)
	stillWorks := func() {}
	if level >= stream.Level7 {
		stillWorks = useLevel7(t, w)
	}
	sender := w.AddUser("sender") // not the admin, who loses the room of each check, and with it their older sessions
	w.Join("counted", sender, bus.Writer)
	before := readableState(t, w, old)
	forward := newCursorForwarder(t, w)

	roll := func(bin string, nodes ...int) {
		t.Helper()
		for _, i := range nodes {
			w.Term(i, cluster.Authcallout, cluster.Membership)
			w.Bin = bin
			w.StartNode(i)
			w.WaitHealthy(30 * time.Second)
		}
	}
	var restarting atomic.Int64 // the node whose server is down
	plain := time.Duration(0)
	if cluster.Full {
		stop := keepUsing(t, w, old, sender, &restarting)
		roll(old, w.Nodes()...)
		plain = stop()
	}
	stop := keepUsing(t, w, old, sender, &restarting)
	roll(now, 1)
	if r := w.CLI("cluster", "rollout", "finish", "--yes"); r.Code != 1 ||
		!strings.Contains(r.Stderr, "authcallout-n2, authcallout-n3, membership-n2, membership-n3 run an older release") {
		t.Errorf("finish beside older services: %+v", r)
	}
	forward.checkResumes(t, "room", "sub", "passed")
	forward.checkResumes(t, "room", "forward", "passed")
	roll(now, 2, 3)
	if r := w.CLI("cluster", "status"); r.Code != 0 || !strings.Contains(r.Stderr, "unibusctl cluster rollout finish") {
		t.Errorf("the status does not remind of the end of the upgrade: %+v", r)
	}
	stillWorks()
	roll(old, w.Nodes()...)
	stillWorks()
	roll(now, w.Nodes()...)
	// A service of level 6 could not read the directory of a room with such a name.
	umlauts := filepath.Join(t.TempDir(), "Störung.txt")
	if err := os.WriteFile(umlauts, []byte("of this release"), 0o600); err != nil {
		t.Fatal(err)
	}
	if level < stream.Level7 {
		if r := w.CLI("room", "put", "kept", umlauts); r.Code != 1 || !strings.Contains(r.Stderr, "unibusctl cluster rollout finish") {
			t.Errorf("a name that only later releases know, before the end of the upgrade: %+v", r)
		}
	}
	if r := w.CLI("cluster", "rollout", "finish", "--yes"); r.Code != 1 || !strings.Contains(r.Stderr, "the configuration of this release") {
		t.Errorf("finish without the key of the gateway: %+v", r)
	}
	silence := stop()

	// The secrets of the release have no key for the gateway. A server reads a new key only when it starts.
	stop = keepUsing(t, w, old, sender, &restarting)
	if err := w.Prepare(t.Context()); err != nil {
		t.Fatal(err)
	}
	restartNodes(w, &restarting, w.Nodes()...)
	t.Logf("longest silence while the servers restart: %s", stop())

	stop = keepUsing(t, w, old, sender, &restarting)
	waitForJetStream := connectBeforeGateway(t, w, sender)
	team.MustSucceed(t, team.RetryCommand(func() cluster.Result { return w.CLI("cluster", "rollout", "finish", "--yes") }))
	w.WaitHealthy(30 * time.Second)
	wantLevel(t, w, stream.NewestLevel)
	waitForJetStream()
	silence = max(silence, stop())
	t.Logf("longest silence: %s, in a plain restart %s", silence, plain)
	if tier.IsTimed() && silence > plain+2*time.Second {
		t.Errorf("an upgrade is silent for %s, a plain restart for %s", silence, plain)
	}

	if after := readableState(t, w, old); after != before {
		t.Errorf("gone: %q\nnew: %q", linesMissingFrom(before, after), linesMissingFrom(after, before))
	}
	if r := w.CLI("cluster", "status"); r.Code != 0 || strings.Contains(r.Stderr, "finish") {
		t.Errorf("the status after the end of the upgrade: %+v", r)
	}
	stillWorks()
	checkSpaceReleased(t, w)
	team.MustSucceed(t, w.CLI("room", "put", "kept", umlauts))
	if got := team.MustSucceed(t, w.CLI("room", "get", "kept", "Störung.txt", "-")); got != "of this release" {
		t.Errorf("the file has %q", got)
	}
	w.Bin = old
	team.MustSucceed(t, w.CLI("user", "list"))
	if r := w.CLI("--direct", "user", "list"); r.Code != 3 {
		t.Errorf("an older unibusctl --direct uses records that it cannot read: %+v", r)
	}
	w.Term(3, cluster.Authcallout, cluster.Membership)
	w.StartNode(3)
	cluster.WaitFor(t, cluster.StartTimeout, "503 from a node that returns with the older release",
		func() error { return cluster.CheckUnavailable(t.Context(), w.Cluster, 3, "") })
	w.Term(3, cluster.Authcallout, cluster.Membership)
	w.Bin = now
	w.StartNode(3)
	w.WaitHealthy(cluster.StartTimeout)
}

// connectBeforeGateway connects a stock client, which may not use JetStream yet. wait waits until the same client can.
func connectBeforeGateway(t *testing.T, w *team.World, p *team.Person) (wait func()) {
	t.Helper()
	// With the name of p's other connections, it would count as replaced by them, and stay open for longer.
	nc, err := w.Dial(2, append(p.Options(w.CA()), nats.Name("stock"), nats.ReconnectWait(100*time.Millisecond),
		nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))...)
	if err != nil {
		t.Fatal(err)
	}
	subject := bus.JetStreamPrefix(p.Key()) + ".STREAM.INFO.ROOM_counted"
	if err := errors.Join(nc.Publish(subject, nil), nc.Flush()); err != nil || !errors.Is(nc.LastError(), nats.ErrPermissionViolation) {
		t.Errorf("JetStream before the end of the upgrade: %v, %v", err, nc.LastError())
	}
	return func() {
		t.Helper()
		cluster.WaitFor(t, time.Minute, "JetStream for a client from before the raise", func() error {
			m, err := nc.Request(subject, nil, time.Second)
			if err == nil && !bytes.Contains(m.Data, []byte(`"name":"ROOM_counted"`)) {
				err = errors.New(string(m.Data))
			}
			return err
		})
	}
}

// useEverything uses every feature of level 6 once, and some of them often.
func useEverything(t *testing.T, w *team.World) {
	t.Helper()
	users, messages := 60, 20
	if cluster.Full {
		users, messages = 500, 300
	}
	w.AddRoom("kept", w.Admin, bus.RoomOptions{Durable: true, Description: "messages of the first release"})
	people := w.AddUsers(users, "user", "kept")
	w.AddRoom("plain", people[0], bus.RoomOptions{})
	file := filepath.Join(t.TempDir(), "notes.txt")
	if err := os.WriteFile(file, []byte("of the first release"), 0o600); err != nil {
		t.Fatal(err)
	}
	lines := &strings.Builder{}
	for i := range messages {
		fmt.Fprintf(lines, "message %d\n", i)
	}
	for _, args := range [][]string{
		{"room", "create", "safe", "--durable", "--encrypted"},
		{"room", "put", "kept", file},
		{"room", "add", "kept", "user-1", "--role", "reader", "--expires", "20h"},
		{"room", "add", "plain", "user-2", "--role", "writer"},
		{"hook", "create", "kept", "--name", "backup"},
		{"invite", "create", "--handle", "newcomer", "--room", "kept:reader"},
		{"user", "suspend", "user-3", "--yes"},
		{"user", "revoke", "user-4", "--yes"},
		{"room", "pub", "kept", "a password"},
		{"room", "hide", "kept", "1", "--yes"},
		{"room", "create", "passed", "--durable"},
		{"room", "create", "counted", "--durable"},
	} {
		team.MustSucceed(t, w.CLI(args...))
	}
	for _, id := range archivedRooms() {
		team.MustSucceed(t, w.CLI("room", "create", id, "--durable"))
		team.MustSucceed(t, w.CLI("room", "pub", id, "what "+id+" was"))
		team.MustSucceed(t, w.CLI("room", "archive", id, "--yes"))
	}
	for _, room := range []string{"kept", "safe"} {
		team.MustSucceed(t, w.CLIEnvironment(nil, strings.NewReader(lines.String()), "room", "pub", room, "-"))
	}
}

// useLevel7 stores what level 7 has added. The returned function checks that all of it is still
// there, and works.
func useLevel7(t *testing.T, w *team.World) (check func()) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "Übergabe.txt")
	if err := os.WriteFile(file, []byte("of level 7"), 0o600); err != nil {
		t.Fatal(err)
	}
	guest, readToken := w.AddUser("guest").SeedFile(t), filepath.Join(t.TempDir(), "tickets")
	for _, args := range [][]string{
		{"room", "create", "grown"},
		{"room", "set", "grown", "--durable", "--yes"},
		{"room", "set", "grown", "--purge-after", "30d", "--yes"},
		{"room", "set", "grown", "--grant-to", "safe", "--yes"},
		{"room", "pub", "grown", "stored since it is durable"},
		{"room", "put", "grown", file},
		{"hook", "create", "grown", "--name", "signed", "--signed"},
		{"hook", "create", "grown", "--name", "tickets", "--read", "--out", readToken},
		{"room", "request", "grown", "--for", "8h", "--why", "an outage", "--identity", guest},
	} {
		team.MustSucceed(t, w.CLI(args...))
	}
	token, err := os.ReadFile(readToken + ".token")
	if err != nil {
		t.Fatal(err)
	}
	return func() {
		t.Helper()
		for want, args := range map[string][]string{
			`"grant_to": "safe"`:         {"room", "show", "grown", "--json"},
			"stored since it is durable": {"room", "history", "grown"},
			"of level 7":                 {"room", "get", "grown", "Übergabe.txt", "-"},
			`"signed": true`:             {"hook", "list", "grown", "--json"},
			"an outage":                  {"room", "requests", "grown"},
		} {
			if got := team.MustSucceed(t, team.RetryCommand(func() cluster.Result { return w.CLI(args...) })); !strings.Contains(got, want) {
				t.Errorf("unibusctl %s lacks %s:\n%s", strings.Join(args, " "), want, got)
			}
		}
		cluster.WaitFor(t, 30*time.Second, "the read token to work", func() error {
			req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, w.APIURL(1)+"/read?from=1", nil)
			if err != nil {
				return err
			}
			req.Header.Set("Authorization", "Bearer "+strings.TrimSpace(string(token)))
			resp, err := w.API(1, nil).RoundTrip(req)
			if err == nil && !bytes.Contains(resp.Body, []byte("stored since it is durable")) {
				err = errors.New(resp.String())
			}
			return err
		})
	}
}

// nextJob takes a job with the SDK.
func nextJob(t *testing.T, w *team.World, room bus.RoomID, name string) *sdk.Job {
	t.Helper()
	queue, err := w.OpenRoom(t, w.Admin, room).Queue(t.Context(), name)
	if err != nil {
		t.Fatal(err)
	}
	job, err := queue.Next(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return job
}

// useLevel8 stores what level 8 has added. The returned function checks that all of it is still there, and that the queue
// hands out and settles its next job.
func useLevel8(t *testing.T, w *team.World) (check func()) {
	t.Helper()
	const jobs = 10
	w.AddUser("web-1")
	for _, args := range [][]string{
		{"room", "create", "jobs", "--durable"},
		{"queue", "create", "jobs", "resize", "--max-pending", "1"},
		{"room", "create", "state", "--state"},
		{"room", "pub", "state", "replaced", "--topic", "release"},
		{"room", "pub", "state", "the newest value", "--topic", "release", "--if-last", "1"},
		{"room", "add", "state", "web-1", "--subscribe", "cmd.{handle}.>"},
		{"room", "create", "alerts", "--durable"},
		{"alert", "test", "alerts"},
		{"alert", "ack", "alerts", "--all"},
		{"invite", "create", "--uses", "5", "--handles", "host-*", "--expires", "30d"},
	} {
		team.MustSucceed(t, w.CLI(args...))
	}
	for job := range jobs {
		team.MustSucceed(t, w.CLI("room", "pub", "jobs", fmt.Sprint("job ", job), "--topic", "resize"))
	}
	team.MustSucceed(t, w.CLI("queue", "create", "jobs", "failed"))
	team.MustSucceed(t, w.CLI("room", "pub", "jobs", "a dead letter", "--topic", "failed"))
	if err := nextJob(t, w, "jobs", "failed").Term(t.Context(), "for the upgrade"); err != nil {
		t.Fatal(err)
	}
	next := 0
	return func() {
		t.Helper()
		for want, args := range map[string][]string{
			"the newest value": {"room", "last", "state", "release"},
			"cmd.{handle}.":    {"room", "members", "state", "--all", "--json"},
			"acknowledged":     {"alert", "list", "alerts", "--json"},
			"host-*":           {"invite", "list", "--json"},
		} {
			if got := team.MustSucceed(t, team.RetryCommand(func() cluster.Result { return w.CLI(args...) })); !strings.Contains(got, want) {
				t.Errorf("unibusctl %s lacks %s:\n%s", strings.Join(args, " "), want, got)
			}
		}
		if got, want := takeJob(t, w, "jobs", "resize"), fmt.Sprint("job ", next); got != want {
			t.Errorf("the queue hands out %q, want %q", got, want)
		}
		next++
	}
}

// takeJob takes one job of a queue with a stock client, and returns it once the server has confirmed the acknowledgement.
func takeJob(t *testing.T, w *team.World, room bus.RoomID, queue string) string {
	t.Helper()
	nc := w.ConnectNATS(t, 1, w.Admin)
	defer nc.Close()
	js, err := jetstream.NewWithAPIPrefix(nc, bus.JetStreamPrefix(w.Admin.Key()))
	if err != nil {
		t.Fatal(err)
	}
	var job jetstream.Msg
	cluster.WaitFor(t, time.Minute, "a job", func() error {
		consumer, err := js.Consumer(t.Context(), bus.RoomStream(room), "shared-"+queue)
		if err == nil {
			job, err = consumer.Next(jetstream.FetchMaxWait(5 * time.Second))
		}
		return err
	})
	cluster.WaitFor(t, 20*time.Second, "its acknowledgement", func() error { return job.DoubleAck(t.Context()) })
	return string(job.Data())
}

// cursorForwarder is a forwarder that keeps its cursor in a file, with the messages that it has delivered.
type cursorForwarder struct {
	w               *team.World
	cursorFile, out string
	want            string
}

// newCursorForwarder runs room sub --state of the older release until it has delivered a message.
func newCursorForwarder(t *testing.T, w *team.World) *cursorForwarder {
	t.Helper()
	p := &cursorForwarder{w: w, cursorFile: filepath.Join(t.TempDir(), "place"), out: filepath.Join(t.TempDir(), "out")}
	p.run(t, func() {
		cluster.WaitFor(t, 20*time.Second, "a place before the first message", func() error { _, err := os.Stat(p.cursorFile); return err })
		p.publish(t)
		// The older release would repeat the message if it were stopped before it has saved its cursor.
		cluster.WaitFor(t, time.Minute, "a place after the first message", func() error {
			if cursor, _ := os.ReadFile(p.cursorFile); !bytes.Contains(cursor, []byte(`"next":2,`)) {
				return fmt.Errorf("the cursor is %s", cursor)
			}
			return nil
		})
	}, "room", "sub", "passed")
	return p
}

func (f *cursorForwarder) publish(t *testing.T) {
	t.Helper()
	f.want += string(rune('a' + len(f.want)))
	team.MustSucceed(t, f.w.CLI("room", "pub", "passed", f.want[len(f.want)-1:]))
}

// checkResumes publishes a message while no forwarder runs. The given command must resume there, although
// its first node runs the older release.
func (f *cursorForwarder) checkResumes(t *testing.T, args ...string) {
	t.Helper()
	f.publish(t)
	f.run(t, func() {}, args...)
}

func (f *cursorForwarder) run(t *testing.T, then func(), args ...string) {
	t.Helper()
	env := map[string]string{"OUT": f.out, "UNIBUS_API_URL": f.w.APIURL(2) + "," + f.w.APIURL(1)}
	cmd := f.w.CLICommand(env, append(args, "--state", f.cursorFile, "--exec", `cat >> "$OUT"`)...)
	var output cluster.Buffer
	cmd.Stderr = &output
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = cmd.Process.Signal(syscall.SIGTERM); _ = cmd.Wait() }()
	then()
	cluster.WaitFor(t, time.Minute, fmt.Sprintf("%q to go on", args), func() error {
		if got, _ := os.ReadFile(f.out); string(got) != f.want {
			return fmt.Errorf("%q, want %q: %s", got, f.want, output.String())
		}
		return nil
	})
}

// readableState returns everything that people can read, as the older release shows it.
func readableState(t *testing.T, w *team.World, old string) string {
	t.Helper()
	defer func(bin string) { w.Bin = bin }(w.Bin)
	w.Bin = old
	out := &strings.Builder{}
	for _, args := range [][]string{
		{"access", "export"},
		{"user", "list", "--json"},
		{"invite", "list", "--json"},
		{"hook", "list", "--json"},
		{"room", "show", "kept", "--json"},
		{"room", "history", "kept", "--json", "--limit", "1000"},
		{"room", "history", "safe", "--json", "--limit", "1000"},
		{"room", "get", "kept", "notes.txt", "-"},
	} {
		fmt.Fprintf(out, "%s\n%s\n", strings.Join(args, " "), team.MustSucceed(t, w.CLI(args...)))
	}
	return out.String()
}

// archivedRooms returns the rooms that the older release has archived: those of four months, or two.
func archivedRooms() (ids []string) {
	n := 2
	if cluster.Full {
		n = 84
	}
	for i := range n {
		ids = append(ids, fmt.Sprintf("over-%d", i))
	}
	return ids
}

// checkSpaceReleased checks that a room that the older release has archived reserves only what it holds,
// and keeps that until somebody purges it.
func checkSpaceReleased(t *testing.T, w *team.World) {
	t.Helper()
	js := stream.JetStream(team.ConnectRoomsAccount(t, w.Cluster))
	for _, id := range archivedRooms() {
		cluster.WaitFor(t, time.Minute, id+" to give back its space", func() error {
			s, err := js.Stream(t.Context(), bus.RoomStream(bus.RoomID(id)))
			if err == nil && s.CachedInfo().Config.MaxBytes > 64<<10 {
				err = fmt.Errorf("it reserves %d bytes", s.CachedInfo().Config.MaxBytes)
			}
			if out := w.CLI("room", "show", id, "--json").Stdout; err == nil && !strings.Contains(out, `"reserved": 65536`) {
				err = errors.New(out)
			}
			return err
		})
		if out := team.MustSucceed(t, w.CLI("room", "history", id)); !strings.Contains(out, "what "+id+" was") {
			t.Errorf("an archived room has lost its messages: %q", out)
		}
	}
	if r := w.CLI("room", "list"); !strings.Contains(r.Stderr, "--messages purge") {
		t.Errorf("nobody offers to purge them: %+v", r)
	}
	team.MustSucceed(t, w.CLI("room", "archive", "over-0", "--messages", "purge", "--yes"))
	if out := team.MustSucceed(t, w.CLI("room", "history", "over-0")); out != "" {
		t.Errorf("the history of a purged room: %q", out)
	}
}

// wantLevel waits until every stream has the settings of a level, those of rooms and
// files included.
func wantLevel(t *testing.T, w *team.World, level stream.Level) {
	t.Helper()
	for nc, names := range map[*nats.Conn][]string{w.Ops(): stream.Names(), team.ConnectRoomsAccount(t, w.Cluster): {"ROOM_kept", "ROOM_safe", "OBJ_UNIBUS_blobs"}} {
		js := stream.JetStream(nc)
		for _, name := range names {
			cluster.WaitFor(t, 30*time.Second, "the new settings of "+name, func() error {
				s, err := js.Stream(t.Context(), name)
				if err != nil {
					return err
				}
				if is, err := stream.LevelOf(s.CachedInfo().Config); is != level || err != nil {
					return errors.Join(fmt.Errorf("it has level %d", is), err)
				}
				return nil
			})
		}
	}
}

// linesMissingFrom returns the lines of a text that another one lacks.
func linesMissingFrom(text, other string) (out []string) {
	there := strings.Split(other, "\n")
	for line := range strings.Lines(text) {
		if line = strings.TrimSuffix(line, "\n"); !slices.Contains(there, line) {
			out = append(out, line)
		}
	}
	return out
}

// keepUsing makes people log in, an admin change a room, a program of the older release store
// and read messages, and one of this build store enough for a line. stop returns the longest
// time without a login, a change or a message. Any refusal, and any lost or doubled message,
// fails the test.
func keepUsing(t *testing.T, w *team.World, old string, sender *team.Person, restarting *atomic.Int64) (stop func() time.Duration) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	api := w.SDK(t, w.Admin)
	next := 0
	logins := keepRepeating(ctx, t, "a login", func() error {
		if next++; restarting.Load() == int64(1+next%3) {
			next++
		}
		if v, err := w.TryLogin(1+next%3, w.Admin); v != team.LoginAccepted && restarting.Load() != int64(1+next%3) {
			return fmt.Errorf("%s: %w", v, err)
		}
		return nil
	})
	describe := func(ctx context.Context, text string) error {
		bound, done := context.WithTimeout(ctx, 20*time.Second)
		defer done()
		_, err := api.PatchRoom(bound, "plain", bus.RoomPatch{Description: &text})
		return err
	}
	changes := 0
	changed := keepRepeating(ctx, t, "a change", func() error {
		changes++
		return describe(ctx, fmt.Sprint("change ", changes))
	})
	room, last := w.OpenRoom(t, sender, "counted"), uint64(0)
	counted := keepRepeating(ctx, t, "a message", func() error {
		for range 8 {
			seq, err := room.Publish(t.Context(), "n", nil)
			if err != nil || (last != 0 && seq != last+1) { // nobody else writes here
				return errors.Join(fmt.Errorf("number %d follows %d", seq, last), err)
			}
			last = seq
		}
		return nil
	})
	was := w.Bin
	w.Bin = old
	check := w.CLICommand(nil, "check", "--duration", "30m", "--rate", "50", "--max-gap", "30s", "--json")
	w.Bin = was
	var output, complained bytes.Buffer
	check.Stdout, check.Stderr = &output, &complained
	if err := check.Start(); err != nil {
		t.Fatal(err)
	}
	waitForCheckToSend(t, w)
	return func() time.Duration {
		t.Helper()
		cancel()
		longest := max(logins(), changed(), counted())
		if err := describe(t.Context(), ""); err != nil {
			t.Error(err)
		}
		_ = check.Process.Signal(os.Interrupt) // Wait tells if it has ended before
		err := check.Wait()
		var exit *exec.ExitError
		if err != nil && !errors.As(err, &exit) {
			t.Fatal(err)
		}
		var r struct {
			Status       string
			Sent, Stored int
			Nodes        []struct {
				Lost, Duplicated, Reordered int
				Gap                         float64 `json:"longest_gap_ms"`
			}
		}
		if err := json.Unmarshal(output.Bytes(), &r); err != nil || r.Sent == 0 || r.Sent != r.Stored || r.Status == "critical" ||
			len(r.Nodes) != 3 {
			t.Errorf("a program of the older release: %v\n%s%s", err, output.Bytes(), complained.Bytes())
		}
		for _, n := range r.Nodes {
			if n.Lost+n.Duplicated+n.Reordered != 0 {
				t.Errorf("messages: %+v", n)
			}
			longest = max(longest, time.Duration(n.Gap)*time.Millisecond)
		}
		return longest
	}
}

// waitForCheckToSend waits until unibusctl check has stored a message. Before that it gives up if a node stops.
func waitForCheckToSend(t *testing.T, w *team.World) {
	t.Helper()
	monitor, err := sys.NewMonitor(w.MonitorURL(1))
	if err != nil {
		t.Fatal(err)
	}
	cluster.WaitFor(t, time.Minute, "the first message of unibusctl check", func() error {
		jsz, err := monitor.JszStreams(t.Context())
		for name, state := range jsz.Replicas() {
			if strings.HasPrefix(name, "ROOM_check-") && state.Messages > 0 { // an earlier check has emptied its room
				return nil
			}
		}
		return errors.Join(errors.New("no such message"), err)
	})
}

// keepRepeating repeats an action every 200 ms until ctx ends. The returned function waits for
// that, and returns the longest time without a success. If the answer is lost, such as
// that of a node that stops, the action is repeated at once, as a person would.
func keepRepeating(ctx context.Context, t *testing.T, what string, do func() error) (longest func() time.Duration) {
	result := make(chan time.Duration, 1)
	go func() {
		tick := time.NewTicker(200 * time.Millisecond)
		defer tick.Stop()
		most, last := time.Duration(0), time.Now()
		for {
			err := do()
			if ctx.Err() != nil {
				t.Logf("longest time without %s: %s", what, most.Round(time.Millisecond))
				result <- most
				return
			}
			switch {
			case err == nil:
				most, last = max(most, time.Since(last)), time.Now()
			case bus.CodeOf(err) == bus.Unavailable && time.Since(last) < maxOutage:
				continue
			default:
				t.Errorf("%s fails, %s after the last one: %v", what, time.Since(last), err)
				last = time.Now()
			}
			select {
			case <-ctx.Done():
			case <-tick.C:
			}
		}
	}()
	return func() time.Duration { return <-result }
}
