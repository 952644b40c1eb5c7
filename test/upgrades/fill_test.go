package upgrades

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// This file fills a cluster with the commands of the release in World.Bin. World's own methods can't do that, because they
// don't open old storage format levels.

// startRelease starts a cluster of a release whose newest storage format level is given, and stores something of every kind that
// the level knows. Each returned function checks that some of it is still there, and works.
func startRelease(t *testing.T, commit string, level stream.Level) (w *team.World, checks []func()) {
	t.Helper()
	options := cluster.Options{Bin: cluster.Released(t, commit), Long: true}
	if level >= stream.Level9 {
		options.Accounts = []string{"shop", "stats"}
	}
	if level >= stream.Level11 {
		options.Accounts = append(options.Accounts, "edge leaves=on disk=64MB memory=8MB")
	}
	w = startWithAdmin(t, options)
	grants := team.GrantWorld{World: w, T: t}

	checks = append(checks, useLevel5(t, w))
	if level >= stream.FirstLevel {
		useLevel6(t, w)
	}
	if level >= stream.Level7 {
		checks = append(checks, useLevel7(t, w))
	}
	if level >= stream.Level8 {
		checks = append(checks, useLevel8(t, w))
	}
	if level >= stream.Level9 {
		checks = append(checks, useLevel9(t, w))
	}
	if level >= stream.Level10 {
		checks = append(checks, useGrantsOfLevel10(grants), useWorkload(t, w), useShare(grants))
	}
	if level >= stream.Level11 {
		checks = append(checks, useLeafNode(grants))
	}
	if level >= stream.Level12 {
		checks = append(checks, useLevel12(grants))
	}
	return w, checks
}

func startWithAdmin(t *testing.T, options cluster.Options) *team.World {
	t.Helper()
	w := team.Start(t, options)
	w.WriteAdminSeed(w.Admin)
	return w
}

// mustRun runs a command as the admin, again if the cluster was unavailable, and returns its stdout.
func mustRun(w *team.World, args ...string) string {
	w.T.Helper()
	r := team.RetryCommand(func() cluster.Result { return w.CLI(args...) })
	if r.Code != 0 {
		w.T.Fatalf("unibusctl %s: %+v", strings.Join(args, " "), r)
	}
	return r.Stdout
}

func addUser(w *team.World, name string) *team.Person {
	w.T.Helper()
	p := team.NewPerson(w.T, name)
	mustRun(w, "user", "add", "--handle", name, "--sign-pub", p.Key().NKey())
	return p
}

// useLevel5 stores users, rooms, messages, files and an invite. The returned function checks that a member can log in, and a
// revoked user can't.
func useLevel5(t *testing.T, w *team.World) (check func()) {
	t.Helper()
	users, messages := 6, 20
	if cluster.Full {
		users, messages = 60, 300
	}
	mustRun(w, "room", "create", "kept", "--durable")
	mustRun(w, "room", "create", "plain")
	var people []*team.Person
	for i := range users {
		people = append(people, addUser(w, fmt.Sprint("user-", i)))
		mustRun(w, "room", "add", "kept", people[i].Name, "--role", "writer")
	}

	file := filepath.Join(t.TempDir(), "notes.txt")
	team.NoError(t, os.WriteFile(file, bytes.Repeat([]byte("of the release\n"), 50_000), 0o600))
	for _, args := range [][]string{
		{"room", "create", "safe", "--durable", "--encrypted"},
		{"room", "put", "kept", file},
		{"room", "put", "safe", file},
		{"room", "add", "plain", "user-2", "--role", "writer"},
		{"invite", "create", "--handle", "newcomer", "--room", "kept:reader"},
		{"user", "revoke", "user-4", "--yes"},
		{"room", "pub", "kept", "a password"},
		{"room", "create", "counted", "--durable"},
	} {
		mustRun(w, args...)
	}
	for _, id := range archivedRooms() {
		mustRun(w, "room", "create", id, "--durable")
		mustRun(w, "room", "pub", id, "what "+id+" was")
		mustRun(w, "room", "archive", id, "--yes")
	}

	lines := &strings.Builder{}
	for i := range messages {
		fmt.Fprintf(lines, "message %d\n", i)
	}
	for _, room := range []string{"kept", "safe"} {
		team.MustSucceed(t, w.CLIEnvironment(nil, strings.NewReader(lines.String()), "room", "pub", room, "-"))
	}

	return func() {
		t.Helper()
		for _, i := range w.Nodes() {
			w.WaitForLogin(people[0], i)
			if verdict, err := w.TryLogin(i, people[4]); verdict == team.LoginAccepted {
				t.Errorf("%s accepts a revoked user: %v", w.Node(i), err)
			}
		}
	}
}

// useLevel6 stores what the first release has added.
func useLevel6(t *testing.T, w *team.World) {
	t.Helper()
	deleteMessage := "delete-message"
	if w.CLI("room", deleteMessage, "--help").Code != 0 { // early releases have only the command's first name
		deleteMessage = "hide"
	}
	for _, args := range [][]string{
		{"room", "add", "kept", "user-1", "--role", "reader", "--expires", "20h"},
		{"hook", "create", "kept", "--name", "backup"},
		{"user", "suspend", "user-3", "--yes"},
		{"room", deleteMessage, "kept", "1", "--yes"},
	} {
		mustRun(w, args...)
	}
}

// archivedRooms returns the rooms that useLevel5 archives.
func archivedRooms() (ids []string) {
	n := 2
	if cluster.Full {
		n = 12
	}
	for i := range n {
		ids = append(ids, fmt.Sprintf("over-%d", i))
	}
	return ids
}

// useLevel7 stores what level 7 has added. The returned function checks that all of it is still
// there, and works.
func useLevel7(t *testing.T, w *team.World) (check func()) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "Übergabe.txt")
	if err := os.WriteFile(file, []byte("of level 7"), 0o600); err != nil {
		t.Fatal(err)
	}
	guest, readToken := addUser(w, "guest").SeedFile(t), filepath.Join(t.TempDir(), "tickets")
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
		mustRun(w, args...)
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
			if got := mustRun(w, args...); !strings.Contains(got, want) {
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
	addUser(w, "web-1")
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
		mustRun(w, args...)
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
			if got := mustRun(w, args...); !strings.Contains(got, want) {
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
	js, err := jetstream.NewWithAPIPrefix(nc, protocol.JetStreamPrefix(w.Admin.Key()))
	if err != nil {
		t.Fatal(err)
	}
	var job jetstream.Msg
	cluster.WaitFor(t, time.Minute, "a job", func() error {
		consumer, err := js.Consumer(t.Context(), protocol.RoomStream(room), "shared-"+queue)
		if err == nil {
			job, err = consumer.Next(jetstream.FetchMaxWait(5 * time.Second))
		}
		return err
	})
	cluster.WaitFor(t, 20*time.Second, "its acknowledgement", func() error { return job.DoubleAck(t.Context()) })
	return string(job.Data())
}

// useLevel9 stores what level 9 has added, apart from the data of accounts. The returned function checks that it is still there.
func useLevel9(t *testing.T, w *team.World) (check func()) {
	t.Helper()
	addUser(w, "audrey")
	for _, args := range [][]string{
		{"user", "set", "audrey", "--role", "auditor", "--yes"},
		{"room", "create", "builds", "--jobs"},
		{"token", "create", "--rooms", "--name", "laptop"},
		{"invite", "create", "--uses", "2", "--handles", "app-*", "--account", "shop"},
	} {
		mustRun(w, args...)
	}
	return func() {
		t.Helper()
		for want, args := range map[string][]string{
			`"role": "auditor"`: {"user", "show", "audrey", "--json"},
			`"jobs": true`:      {"room", "show", "builds", "--json"},
			"laptop":            {"token", "list", "--json"},
			`"shop"`:            {"invite", "list", "--json"},
		} {
			if got := mustRun(w, args...); !strings.Contains(got, want) {
				t.Errorf("unibusctl %s lacks %s:\n%s", strings.Join(args, " "), want, got)
			}
		}
	}
}
