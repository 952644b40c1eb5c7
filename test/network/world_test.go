// Package network tests clients that can't connect directly to their configured NATS addresses. It covers WebSocket on the
// API port, proxies, browsers, and nodes whose addresses change.
package network

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// patience is how long a test waits for what must happen.
const patience = time.Minute

// world is a team.World with a plain room "chat" and a durable room "kept".
type world struct{ *team.World }

func newWorld(t testing.TB, o cluster.Options) world {
	t.Helper()
	w := world{team.Start(t, o)}
	w.WriteAdminSeed(w.Admin)
	w.AddRoom("chat", w.Admin, bus.RoomOptions{})
	w.AddRoom("kept", w.Admin, bus.RoomOptions{Durable: true})
	return w
}

func (w world) in(t testing.TB) world { return world{w.In(t)} }

// addWriter registers a user who may write in both rooms.
func (w world) addWriter(name string) *team.Person {
	p := w.AddUser(name)
	w.Join("chat", p, bus.Writer)
	w.Join("kept", p, bus.Writer)
	return p
}

func (w world) webSocketURL(i int) string {
	return "wss://" + strings.TrimPrefix(w.APIURL(i), "https://") + "/nats"
}

// admin runs unibusctl as the admin, and returns its output.
func (w world) admin(args ...string) string {
	w.T.Helper()
	r := team.RetryCommand(func() cluster.Result { return w.CLI(append(args, "--yes")...) })
	if r.Code != 0 {
		w.T.Fatalf("unibusctl %s: %+v", strings.Join(args, " "), r)
	}
	return r.Stdout
}

// invite returns the token and the CA's fingerprint of an invite into both rooms.
func (w world) invite(handle string) (token, pin string) {
	w.T.Helper()
	words := strings.Fields(w.admin("invite", "create", "--handle", handle, "--room", "chat", "--room", "kept"))
	return words[3], words[5]
}

func timeout(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	t.Cleanup(cancel)
	return ctx
}

// machine is a user's computer, with an empty home.
type machine struct {
	t       testing.TB
	program string
	home    string
	env     []string
	command func(ctx context.Context, program string, args ...string) *exec.Cmd
}

func (w world) newMachine(env ...string) machine {
	home := w.T.TempDir()
	return machine{
		t: w.T, program: filepath.Join(cluster.Binaries(w.T), "unibusctl"), home: home, command: exec.CommandContext,
		env: append([]string{"PATH=" + os.Getenv("PATH"), "HOME=" + home, "XDG_CONFIG_HOME=" + home}, env...),
	}
}

// with returns the same machine with more variables.
func (m machine) with(env ...string) machine {
	m.env = append(m.env[:len(m.env):len(m.env)], env...)
	return m
}

// running is a unibusctl in the background, with stdout and stderr in one buffer.
type running struct {
	cluster.Buffer
	done chan struct{}
	code int // valid after done
}

func (m machine) start(args ...string) *running {
	m.t.Helper()
	r := &running{done: make(chan struct{})}
	cmd := m.command(m.t.Context(), m.program, args...)
	cmd.Env, cmd.Dir, cmd.Stdout, cmd.Stderr = m.env, m.home, r, r
	if err := cmd.Start(); err != nil {
		m.t.Fatal(err)
	}
	go func() {
		defer close(r.done)
		_ = cmd.Wait()
		r.code = cmd.ProcessState.ExitCode()
	}()
	m.t.Cleanup(func() { <-r.done })
	return r
}

func (m machine) wait(r *running) (output string, code int) {
	m.t.Helper()
	select {
	case <-r.done:
	case <-time.After(patience):
		m.t.Fatalf("unibusctl does not end: %s", r.String())
	}
	return r.String(), r.code
}

// must runs a command. It repeats one that ends with "try again", as on a busy machine.
func (m machine) must(args ...string) (output string) {
	m.t.Helper()
	began, code := time.Now(), 3
	for tries := 0; code == 3 && tries < 3; tries++ {
		if output, code = m.wait(m.start(args...)); code == 3 {
			m.t.Logf("unibusctl %s: %s", args[0], output)
		}
	}
	if code != 0 {
		m.t.Fatalf("unibusctl %s: exit code %d: %s", strings.Join(args, " "), code, output)
	}
	m.t.Logf("unibusctl %s: %s", strings.Join(args[:min(2, len(args))], " "), time.Since(began).Round(time.Millisecond))
	return output
}

// mustFail runs a command that must fail and say words.
func (m machine) mustFail(words string, args ...string) (output string) {
	m.t.Helper()
	output, code := m.wait(m.start(args...))
	if code == 0 || !strings.Contains(output, words) {
		m.t.Errorf("unibusctl %s: exit code %d, want a failure with %q: %s", strings.Join(args, " "), code, words, output)
	}
	return output
}

// storedProfile is what a profile's files say.
type storedProfile struct {
	APIURLs   []string `json:"api_urls"`
	NATSURLs  []string `json:"nats_urls"`
	Proxy     bool     `json:"proxy"`
	WebSocket bool     `json:"websocket"`
}

func (m machine) profile(name string) (p storedProfile) {
	m.t.Helper()
	for _, file := range []string{"profile.json", "route.json"} {
		data, err := os.ReadFile(filepath.Join(m.home, "unibus", name, file))
		if err == nil {
			err = json.Unmarshal(data, &p)
		}
		if err != nil && (file != "route.json" || !os.IsNotExist(err)) {
			m.t.Fatal(err)
		}
	}
	return p
}

// waitForDelivery sends a text until a subscriber shows it.
func waitForDelivery(t testing.TB, subscriber fmt.Stringer, text string, send func(text string)) {
	t.Helper()
	cluster.WaitFor(t, patience, "the subscriber to get "+text, func() error {
		if strings.Contains(subscriber.String(), text) {
			return nil
		}
		send(text)
		return fmt.Errorf("it has %q", subscriber.String())
	})
}
