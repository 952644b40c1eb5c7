package rooms

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
)

// Users must be able to send and receive messages with unibusctl, and to check the
// bus.
func (r *roomsWorld) testPubAndSubCommands(t *testing.T) {
	r.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "cli", "durable": true})
	r.AdminClient.MustChange(t, "PUT", "/v1/rooms/cli/members/alice", jsonObject{"role": "writer"})
	seed := r.Alice.SeedFile(t)
	run := func(code int, stdin, line string) cluster.Result {
		t.Helper()
		res := r.CLIEnvironment(map[string]string{"UNIBUS_IDENTITY": seed}, strings.NewReader(stdin), strings.Fields(line)...)
		if res.Code != code {
			t.Fatalf("%s: exit %d, want %d\n%s%s", line, res.Code, code, res.Stdout, res.Stderr)
		}
		return res
	}
	if res := run(0, "", "room pub cli hello --topic greet"); res.Stdout != "1\n" {
		t.Errorf("stored as %q", res.Stdout)
	}
	if res := run(0, "a\nb b\nc\n", "room pub cli"); res.Stdout != "2\n3\n4\n" {
		t.Errorf("stored as %q", res.Stdout)
	}
	run(0, `{"topic":"j.x","text":"from json","headers":[{"name":"Unibus-Mark","value":"1"}]}`+"\n"+`{"data":"/w=="}`+"\n",
		"room pub cli --lines json --json")
	if res := run(1, "{\n", "room pub cli --lines json"); !strings.Contains(res.Stderr, "stdin line 1 is not a valid JSON message") {
		t.Errorf("not JSON: %s", res.Stderr)
	}
	for line, want := range map[string][]string{
		"room history cli --limit 2":                      {"alice j.x: from json", "alice text: \uFFFD"},
		"room history cli --limit 1 --topic greet":        {"alice greet: hello"},
		"room history cli --limit 2 --topic text":         {"alice text: c", "alice text: \uFFFD"},
		"room history cli --from start --topic text":      {"alice text: a", "alice text: b b", "alice text: c", "alice text: \uFFFD"},
		"room sub cli --from 2 --count 2":                 {"alice text: a", "alice text: b b"},
		"room sub cli --from 10m --follow --count 1":      {"alice greet: hello"},
		"room history cli --from start --limit 1 --json":  {`"seq":1,`},
		"room sub cli --from 5 --follow --count 1 --json": {`"headers":[{"name":"Unibus-Mark","value":"1"}`},
		"room history cli --from 2090-01-01 --limit 0":    {},
	} {
		got := strings.Split(strings.TrimSuffix(run(0, "", line).Stdout, "\n"), "\n")
		if len(want) == 0 && got[0] == "" {
			continue
		}
		if len(got) != len(want) {
			t.Errorf("%s: %q", line, got)
			continue
		}
		for i := range want {
			if !strings.Contains(got[i], want[i]) {
				t.Errorf("%s: line %d is %q, want %q in it", line, i, got[i], want[i])
			}
		}
	}
	run(2, "", "room sub cli --direct")
	run(1, "", "room sub cli --from yesterday")
	if res := run(1, "", "room history sdk-no"); !strings.Contains(res.Stderr, "no room sdk-no") {
		t.Errorf("a foreign room: %s", res.Stderr)
	}
	var report struct {
		Status       string
		Room         bus.RoomID
		Sent, Stored uint64
		CleanedUp    bool `json:"cleaned_up"`
		Nodes        []struct {
			Reached                               bool
			Received, Lost, Duplicated, Reordered uint64
		}
	}
	res := run(0, "", "check --duration 2s --rate 25 --json")
	if err := json.Unmarshal([]byte(res.Stdout), &report); err != nil {
		t.Fatalf("%v: %s", err, res.Stdout)
	}
	if report.Status != "ok" || report.Sent < 10 || report.Stored != report.Sent || len(report.Nodes) != 3 || !report.CleanedUp {
		t.Errorf("check: %s", res.Stdout)
	}
	for _, n := range report.Nodes {
		if !n.Reached || n.Received != report.Sent || n.Lost+n.Duplicated+n.Reordered != 0 {
			t.Errorf("check: %+v", n)
		}
	}
	var shown struct{ Room bus.RoomDetail }
	r.API(1, r.Alice).Want(t, http.StatusOK, "GET", "/v1/rooms/"+string(report.Room), nil).Decode(t, &shown)
	if shown.Room.Status != bus.RoomArchived || !shown.Room.Purged {
		t.Errorf("the room of the check is left: %+v", shown.Room)
	}

	// Two checks may use the same room at the same time.
	other := r.CLICommand(map[string]string{"UNIBUS_IDENTITY": seed}, "check", "--room", "cli", "--duration", "1m")
	before := len(r.storedMessages(t, "cli"))
	if err := other.Start(); err != nil {
		t.Fatal(err)
	}
	cluster.WaitFor(t, 20*time.Second, "the messages of the other check", func() error {
		if len(r.storedMessages(t, "cli")) == before {
			return errors.New("there are none")
		}
		return nil
	})
	run(0, "", "check --room cli --duration 500ms")
	_ = other.Process.Kill()
	_ = other.Wait()
}

// A sender must learn whether the room accepted a message. A subscriber must be
// notified when the subscription ends.
func (r *roomsWorld) testDenialAndRemovalAreReported(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	alice := map[string]string{"UNIBUS_IDENTITY": r.Alice.SeedFile(t)}
	bob := map[string]string{"UNIBUS_IDENTITY": r.Bob.SeedFile(t)}
	run := func(code int, words string, who map[string]string, stdin string, args ...string) cluster.Result {
		t.Helper()
		began := time.Now()
		res := r.CLIEnvironment(who, strings.NewReader(stdin), args...)
		if took := time.Since(began); res.Code != code || !strings.Contains(res.Stdout+res.Stderr, words) || took > 15*time.Second { // it gives up after 20 s
			t.Errorf("%q: exit %d after %s, want %d and %q\n%s%s", args, res.Code, took, code, words, res.Stdout, res.Stderr)
		}
		return res
	}
	for id, options := range map[bus.RoomID]jsonObject{"passing": {}, "stored": {"durable": true}} {
		options["room"] = id
		r.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", options)
		r.AdminClient.MustChange(t, "PUT", "/v1/rooms/"+string(id)+"/members/alice", jsonObject{"role": "writer"})
		r.AdminClient.MustChange(t, "PUT", "/v1/rooms/"+string(id)+"/members/bob", jsonObject{"role": "reader"})
		if _, err := r.OpenRoom(t, r.Bob, id).Publish(ctx, "x", []byte("x")); bus.CodeOf(err) != bus.Forbidden {
			t.Errorf("a reader publishes into %s: %v", id, err)
		}
		run(1, "you may not write into room "+string(id), bob, "", "room", "pub", string(id), "hi")
		run(1, "you may not write into room "+string(id), bob, "a\nb\n", "room", "pub", string(id))
		run(2, "the message is empty", alice, "", "room", "pub", string(id), "")
		run(2, "the message is empty", alice, "", "room", "pub", string(id), "--lines", "all")
		run(0, "nothing was sent", alice, "\n", "room", "pub", string(id), "-")
	}
	if err := r.Connect(t, r.Bob, nil).Publish(ctx, "passing", "x", nil); bus.CodeOf(err) != bus.Forbidden {
		t.Errorf("a reader publishes by Conn.Publish: %v", err)
	}
	run(0, "1\n", alice, "one\n\ntwo\n", "room", "pub", "stored", "-")
	run(0, "3\n", alice, "a report\nof two lines", "room", "pub", "stored", "--lines", "all", "--id", "report")
	kept := r.storedMessages(t, "stored")
	if len(kept) != 3 || string(kept[0].Data) != "one" || string(kept[1].Data) != "two" ||
		string(kept[2].Data) != "a report\nof two lines" {
		t.Errorf("stored: %+v", kept)
	}

	missed := make(chan error, 10)
	program := r.Connect(t, r.Bob, func(cfg *sdk.DialConfig) { cfg.OnMissed = func(_ bus.RoomID, why error) { missed <- why } })
	room, err := program.Room(ctx, "passing")
	if err != nil {
		t.Fatal(err)
	}
	subscription, err := room.Subscribe(ctx, sdk.SubscribeOptions{}, func(sdk.Message) {})
	if err != nil {
		t.Fatal(err)
	}
	defer subscription.Unsubscribe()
	listens := r.CLICommand(bob, "room", "sub", "passing")
	var printed cluster.Buffer
	listens.Stdout, listens.Stderr = &printed, &printed
	noError(t, listens.Start())
	speaker := r.OpenRoom(t, r.Alice, "passing")
	const lines = 1000
	cluster.WaitFor(t, 20*time.Second, "the command to hear", func() error {
		if _, err := speaker.Publish(ctx, "x", []byte("hello")); err != nil {
			return err
		}
		if !strings.Contains(printed.String(), "hello") {
			return fmt.Errorf("it says %q", printed.String())
		}
		return nil
	})
	asks := r.CLICommand(alice, "room", "pub", "passing", "--json")
	in, err := asks.StdinPipe()
	out, err2 := asks.StdoutPipe()
	noError(t, errors.Join(err, err2, asks.Start()))
	late := time.AfterFunc(20*time.Second, func() { _ = asks.Process.Kill() })
	answers := bufio.NewScanner(out)
	for n := range 3 { // a program may wait for each answer before it writes the next line
		if _, err := io.WriteString(in, "asked\n"); err != nil || !answers.Scan() {
			t.Fatalf("line %d has no answer: %v", n+1, err)
		}
	}
	noError(t, errors.Join(in.Close(), asks.Wait()))
	late.Stop()
	run(0, "", alice, strings.Repeat("many\n", lines), "room", "pub", "passing")
	cluster.WaitFor(t, 10*time.Second, "all lines to be heard", func() error {
		if n := strings.Count(printed.String(), "many"); n != lines {
			return fmt.Errorf("%d", n)
		}
		return nil
	})
	r.AdminClient.MustChange(t, "DELETE", "/v1/rooms/passing/members/bob", nil)
	if err := listens.Wait(); listens.ProcessState.ExitCode() != 1 ||
		!strings.Contains(printed.String(), "you are no longer a member of room passing") {
		t.Errorf("removed: %v, %q", err, printed.String()[max(0, len(printed.String())-500):])
	}
	select {
	case why := <-missed:
		if bus.CodeOf(why) != bus.Forbidden || bus.CodeOf(subscription.Err()) != bus.Forbidden {
			t.Errorf("the program is told %v, and then %v", why, subscription.Err())
		}
	case <-ctx.Done():
		t.Error("the program is not told")
	}
}
