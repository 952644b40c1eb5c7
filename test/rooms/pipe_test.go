package rooms

import (
	"bufio"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/cluster"
)

// The Python program in docs/rooms/forwarders.md must send and receive in each kind of room.
// The output of room pipe must match the transcript on that page.
func (r *roomsWorld) testPipeMatchesDocumentation(t *testing.T) {
	page, err := os.ReadFile("../../docs/rooms/forwarders.md")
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
			if output, err := python.Output(); err != nil || string(output) != "alice says hi from python\n" {
				return fmt.Errorf("python in %s: %q %w", room, output, err)
			}
			return nil
		}
		err := talk()
		if err != nil && kind == "--yes" { // this room does not store messages, and loses them while the machine stalls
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
	r.checkPipeTranscript(t, env, strings.ReplaceAll(fenced("\n$ unibusctl room pipe --json ops"), `"ops"`, `"pipe"`))
}

// Without names, room pipe forgets archived rooms once it has printed their last messages.
// Otherwise the servers would refuse each of them at each reconnect.
func (r *roomsWorld) testPipeDropsArchivedRooms(t *testing.T) {
	pipe := r.CLICommand(map[string]string{"UNIBUS_IDENTITY": r.Alice.SeedFile(t)}, "room", "pipe", "--json")
	var printed cluster.Buffer
	pipe.Stdout, pipe.Stderr = &printed, &printed
	in, err := pipe.StdinPipe()
	if err != nil || pipe.Start() != nil {
		t.Fatal(err)
	}
	defer func() { _ = in.Close(); _ = pipe.Wait() }()
	prints := func(text string) {
		t.Helper()
		cluster.WaitFor(t, 20*time.Second, "room pipe to print "+text, func() error {
			if !strings.Contains(printed.String(), text) {
				return errors.New(printed.String())
			}
			return nil
		})
	}
	for room, durable := range map[string]bool{"brief-kept": true, "brief-live": false} {
		r.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": room, "durable": durable})
		r.AdminClient.MustChange(t, "PUT", "/v1/rooms/"+room+"/members/alice", jsonObject{"role": "writer"})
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
		if done := r.CLIEnvironment(map[string]string{"UNIBUS_IDENTITY": r.Admin.SeedFile(t)}, nil, "conn", "kick", "alice",
			"--yes"); done.Code != 0 {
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

// checkPipeTranscript sends the lines that begin with "> " to room pipe, and expects the other
// lines as its output.
func (r *roomsWorld) checkPipeTranscript(t *testing.T, env map[string]string, text string) {
	cmd := r.CLICommand(env, "room", "pipe", "--json", "pipe")
	in, err := cmd.StdinPipe()
	out, err2 := cmd.StdoutPipe()
	if err != nil || err2 != nil || cmd.Start() != nil {
		t.Fatal(err, err2)
	}
	varies := regexp.MustCompile(`"(time|sign_pub|nkey|value)":"[^"]*"`)
	plain := func(line string) string { return varies.ReplaceAllString(line, `"$1":""`) }
	want := map[string]bool{}
	received := bufio.NewScanner(out)
	settle := func() {
		for len(want) > 0 && received.Scan() {
			if line := plain(received.Text()); !want[line] {
				t.Fatalf("not in docs: %s", line)
			}
			delete(want, plain(received.Text()))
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
	if received.Scan() || len(want) > 0 {
		t.Errorf("missing: %v; then %q", slices.Collect(maps.Keys(want)), received.Text())
	}
	if err := cmd.Wait(); err != nil {
		t.Error(err)
	}
}
