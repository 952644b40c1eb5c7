package rooms

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
)

// A forward must pass every message of a durable room to its command, in the order of
// each sender. The command fails a third of the time, and the forward itself is
// killed. At full numbers it is killed 20 times, and a node is killed too.
func (r *rooms) forwarded(t *testing.T) {
	messages, kills := 60, 1
	if cluster.Full {
		messages, kills = 10_000, 20
	}
	r.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", dict{"room": "forward", "durable": true})
	r.AdminClient.MustChange(t, "PUT", "/v1/rooms/forward/members/alice", dict{"role": "writer"})
	r.AdminClient.MustChange(t, "PUT", "/v1/rooms/forward/members/bob", dict{"role": "reader"})
	dir := t.TempDir()
	out, place := filepath.Join(dir, "out"), filepath.Join(dir, "place")
	env := map[string]string{"UNIBUS_IDENTITY": r.Bob.SeedFile(t), "OUT": out}
	command := `test $(od -An -N1 -tu1 /dev/urandom) -ge 85 && echo "$(cat) $UNIBUS_ROOM $UNIBUS_SENDER $UNIBUS_SEQ" >> "$OUT"`
	start := func(flags ...string) *exec.Cmd {
		cmd := r.CLICommand(env, append([]string{"room", "sub", "forward", "--state", place, "--exec", command}, flags...)...)
		cmd.Stderr = os.Stderr
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		return cmd
	}
	const injected = "; $(id)" // no shell may run this
	right := regexp.MustCompile(`^(\d+)` + regexp.QuoteMeta(injected) + ` forward alice \d+\n$`)
	handled := func() (numbers []int) {
		raw, _ := os.ReadFile(out)
		for line := range strings.Lines(string(raw)) {
			m := right.FindStringSubmatch(line)
			if m == nil && strings.HasSuffix(line, "\n") {
				t.Fatalf("handed on: %q", line)
			} else if m != nil {
				n, _ := strconv.Atoi(m[1])
				numbers = append(numbers, n)
			}
		}
		return numbers
	}
	running := start()
	cluster.WaitFor(t, 20*time.Second, "a place that is kept before the first message", func() error { _, err := os.Stat(place); return err })
	room := r.OpenRoom(t, r.Alice, "forward")
	background(t, func() error { // the command may get the last message before its sender has the answer
		ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 10*time.Minute)
		defer cancel()
		var last *sdk.PublishFuture
		for n := range messages {
			last = room.Send(ctx, sdk.OutgoingMessage{Topic: "n", Data: []byte(strconv.Itoa(n) + injected)})
		}
		_, err := last.Wait(ctx)
		return err
	})
	for k := range kills {
		cluster.WaitFor(t, time.Minute, "progress", func() error {
			if n := len(handled()); n < (k+1)*messages/(kills+2) {
				return fmt.Errorf("%d", n)
			}
			return nil
		})
		if k == 1 {
			r.Kill(2)
		}
		_ = running.Process.Kill()
		_ = running.Wait()
		running = start()
	}
	r.StartNode(2)
	cluster.WaitFor(t, 10*time.Minute, "the last message", func() error {
		if got := handled(); !slices.Contains(got, messages-1) {
			return fmt.Errorf("%d handled", len(got))
		}
		return nil
	})
	_ = running.Process.Signal(syscall.SIGTERM)
	if err := running.Wait(); running.ProcessState.ExitCode() != 130 {
		t.Errorf("interrupted: %v", err)
	}
	next, repeated := 0, 0
	for _, n := range handled() {
		switch {
		case n == next:
			next++
		case n < next:
			repeated++
		default:
			t.Fatalf("%d was handed on before %d", n, next)
		}
	}
	if next != messages {
		t.Errorf("%d of %d messages were handed on", next, messages)
	}
	t.Logf("%d messages, %d of them more than once, over %d kills", next, repeated, kills)
	r.WaitHealthy(time.Minute)

	// The place of --from 1h must be saved before the command has succeeded for the
	// first time.
	place = filepath.Join(dir, "hour")
	command = "exit 1"
	running = start("--from", "1h")
	cluster.WaitFor(t, 20*time.Second, "the place of an hour ago", func() error {
		raw, err := os.ReadFile(place)
		if err == nil && !strings.HasPrefix(string(raw), `{"room":"forward","next":1,"at":"`) {
			err = fmt.Errorf("%s", raw)
		}
		return err
	})
	_ = running.Process.Kill()
	_ = running.Wait()

	if !cluster.Full {
		return
	}
	// After a restore, a saved place can lie beyond the end of the room. New messages
	// must still be forwarded.
	if err := os.WriteFile(place, fmt.Appendf(nil, `{"room":"forward","next":%d,"at":%q}`, 2*messages, time.Now().UTC().Format(time.RFC3339Nano)), 0o600); err != nil {
		t.Fatal(err)
	}
	within, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if _, err := room.Publish(within, "n", []byte(strconv.Itoa(messages)+injected)); err != nil {
		t.Fatal(err)
	}
	command = `echo "$(cat) $UNIBUS_ROOM $UNIBUS_SENDER $UNIBUS_SEQ" >> "$OUT"`
	running = start()
	cluster.WaitFor(t, 20*time.Second, "what is new after a restore", func() error {
		if got := handled(); !slices.Contains(got, messages) {
			return fmt.Errorf("%d", got[len(got)-1])
		}
		return nil
	})
	_ = running.Process.Kill()
	_ = running.Wait()
}

// background runs do beside the test, which fails if do returns an error.
func background(t *testing.T, do func() error) {
	done := make(chan error, 1)
	go func() { done <- do() }()
	t.Cleanup(func() {
		if err := <-done; err != nil {
			t.Errorf("in the background: %v", err)
		}
	})
}

// The Python program in docs/use/programs.md must send and receive in each kind of room.
// The output of room pipe must match the transcript on that page.
func (r *rooms) piped(t *testing.T) {
	page, err := os.ReadFile("../../docs/use/programs.md")
	if err != nil {
		t.Fatal(err)
	}
	fenced := func(kind string) string {
		_, rest, ok := strings.Cut(string(page), "\n```"+kind+"\n")
		block, _, _ := strings.Cut(rest, "\n```\n")
		if !ok {
			t.Fatalf("docs have no %q", kind)
		}
		return block
	}
	env := map[string]string{"UNIBUS_IDENTITY": r.Alice.SeedFile(t), "PATH": r.Bin + ":" + os.Getenv("PATH")}
	for room, kind := range map[string]string{"py-plain": "--yes", "py-kept": "--durable", "py-sealed": "--encrypted"} {
		if res := r.CLIEnvironment(env, nil, "room", "create", room, kind); res.Code != 0 {
			t.Fatalf("%s%s", res.Stdout, res.Stderr)
		}
		talk := func() error {
			python := r.CLICommand(env)
			python.Path, python.Args = "/usr/bin/env", []string{"env", "python3", "-c", fenced("python"), room}
			python.Stderr = os.Stderr
			late := time.AfterFunc(time.Minute, func() { _ = python.Process.Kill() })
			defer late.Stop()
			if said, err := python.Output(); err != nil || string(said) != "alice says hi from python\n" {
				return fmt.Errorf("python in %s: %q %w", room, said, err)
			}
			return nil
		}
		err := talk()
		if err != nil && kind == "--yes" { // this room does not store messages, and loses them while the machine stands still
			t.Logf("%v; once more", err)
			err = talk()
		}
		if err != nil {
			t.Error(err)
		}
	}
	if res := r.CLIEnvironment(env, nil, "room", "create", "pipe", "--durable"); res.Code != 0 {
		t.Fatalf("%s%s", res.Stdout, res.Stderr)
	}
	r.transcript(t, env, strings.ReplaceAll(fenced("\n$ unibusctl room pipe --json ops"), `"ops"`, `"pipe"`))
}

// Without names, room pipe forgets archived rooms once it has printed their last messages.
// Otherwise the servers would refuse each of them at each reconnect.
func (r *rooms) pipedForMonths(t *testing.T) {
	pipe := r.CLICommand(map[string]string{"UNIBUS_IDENTITY": r.Alice.SeedFile(t)}, "room", "pipe", "--json")
	var said cluster.Buffer
	pipe.Stdout, pipe.Stderr = &said, &said
	in, err := pipe.StdinPipe()
	if err != nil || pipe.Start() != nil {
		t.Fatal(err)
	}
	defer func() { _ = in.Close(); _ = pipe.Wait() }()
	prints := func(text string) {
		t.Helper()
		cluster.WaitFor(t, 20*time.Second, "room pipe to print "+text, func() error {
			if !strings.Contains(said.String(), text) {
				return errors.New(said.String())
			}
			return nil
		})
	}
	for room, durable := range map[string]bool{"brief-kept": true, "brief-live": false} {
		r.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", dict{"room": room, "durable": durable})
		r.AdminClient.MustChange(t, "PUT", "/v1/rooms/"+room+"/members/alice", dict{"role": "writer"})
	}
	prints(`"brief-kept","brief-live"`)
	fmt.Fprintln(in, `{"room":"brief-kept","text":"the last word"}`)
	prints(`"sent":1,"room":"brief-kept","seq":1}`)
	for _, room := range []string{"brief-kept", "brief-live"} {
		r.AdminClient.MustChange(t, "DELETE", "/v1/rooms/"+room, nil)
	}
	prints("the last word")

	refused := func() (n int) {
		for _, i := range r.Nodes() {
			for line := range strings.Lines(r.LogTail(i, cluster.NATS, 10_000)) {
				if strings.Contains(line, "Subscription Violation") && strings.Contains(line, "brief-") {
					n++
				}
			}
		}
		return n
	}
	lines := 1
	cluster.WaitFor(t, 30*time.Second, "a reconnect without archived rooms", func() error {
		before := refused()
		if done := r.CLIEnvironment(map[string]string{"UNIBUS_IDENTITY": r.Admin.SeedFile(t)}, nil, "conn", "kick", "alice", "--yes"); done.Code != 0 {
			return errors.New(done.Stderr)
		}
		lines++
		fmt.Fprintln(in, `{"room":"log","text":"still here"}`)
		prints(fmt.Sprintf(`"sent":%d,"room":"log","seq"`, lines))
		if now := refused(); now > before {
			return fmt.Errorf("%d subscriptions are refused", now-before)
		}
		return nil
	})
}

// transcript sends the lines that begin with "> " to room pipe, and expects the other
// lines as its output.
func (r *rooms) transcript(t *testing.T, env map[string]string, text string) {
	cmd := r.CLICommand(env, "room", "pipe", "--json", "pipe")
	in, err := cmd.StdinPipe()
	out, err2 := cmd.StdoutPipe()
	if err != nil || err2 != nil || cmd.Start() != nil {
		t.Fatal(err, err2)
	}
	varies := regexp.MustCompile(`"(time|sign_pub|nkey|value)":"[^"]*"`)
	plain := func(line string) string { return varies.ReplaceAllString(line, `"$1":""`) }
	want := map[string]bool{}
	heard := bufio.NewScanner(out)
	settle := func() {
		for len(want) > 0 && heard.Scan() {
			if line := plain(heard.Text()); !want[line] {
				t.Fatalf("not in docs: %s", line)
			}
			delete(want, plain(heard.Text()))
		}
	}
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if say, ok := strings.CutPrefix(line, "> "); ok {
			settle()
			fmt.Fprintln(in, say)
		} else if strings.HasPrefix(line, "{") {
			want[plain(line)] = true
		}
	}
	settle()
	_ = in.Close()
	if heard.Scan() || len(want) > 0 {
		t.Errorf("missing: %v; then %q", slices.Collect(maps.Keys(want)), heard.Text())
	}
	if err := cmd.Wait(); err != nil {
		t.Error(err)
	}
}
