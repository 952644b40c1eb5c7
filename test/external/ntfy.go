package external

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// NtfyPassword is the password of all users of an NtfyServer. It would not survive in a URL.
const NtfyPassword = "123/pa#ss word"

// NtfyServer is a running ntfy server, with the users and rights that the paging guide sets up.
type NtfyServer struct {
	URL string

	program string
	env     []string
}

// StartNtfy starts a real ntfy server.
func StartNtfy(t testing.TB) NtfyServer {
	t.Helper()
	address := cluster.Loopback(cluster.FreePort(t))
	dir := t.TempDir()
	config := filepath.Join(dir, "server.yml")
	settings := fmt.Sprintf("listen-http: %[1]s\nbase-url: http://%[1]s\ncache-file: %[2]s/cache\nauth-file: %[2]s/users\n"+
		"auth-default-access: deny-all\nvisitor-request-limit-exempt-hosts: 127.0.0.1\n", address, dir)
	if err := os.WriteFile(config, []byte(settings), 0o600); err != nil {
		t.Fatal(err)
	}
	s := NtfyServer{"http://" + address, Find(t, "ntfy", ""), []string{"NTFY_CONFIG_FILE=" + config, "NTFY_PASSWORD=" + NtfyPassword}}
	Start(t, s.program, "serve", "--config="+config)
	cluster.WaitReady(t, 30*time.Second, "ntfy", func() error { _, _, err := cluster.Get(t.Context(), s.URL+"/v1/health"); return err })
	guide := cluster.ReadRepositoryFile(t, "docs/rooms/paging.md")
	lines := regexp.MustCompile(`(?m)^ntfy ((?:user|access) [^#\n]*)`).FindAllStringSubmatch(guide, -1)
	if len(lines) == 0 {
		t.Fatal("docs/rooms/paging.md sets up no login for ntfy")
	}
	for _, line := range lines {
		s.Run(t, strings.Fields(strings.ReplaceAll(line[1], "'", ""))...)
	}
	return s
}

// Run runs a command of ntfy that changes the server's users or rights.
func (s NtfyServer) Run(t testing.TB, args ...string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), s.program, args...)
	cmd.Env = s.env
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("ntfy %q: %v: %s", args, err, out)
	}
}

// Notification is a notification on a phone.
type Notification struct {
	ID       string `json:"sequence_id"`
	Title    string `json:"title"`
	Message  string `json:"message"`
	Priority int    `json:"priority"`
	Actions  []struct {
		Label string `json:"label"`
		URL   string `json:"url"`
		Body  string `json:"body"`
	} `json:"actions"`
	At     time.Time `json:"-"` // when it was received
	Sounds bool      `json:"-"`
}

// Press presses the first button of a notification, with prefix before its token. Like the app, it sends no login.
func (n Notification) Press(t testing.TB, prefix string) {
	t.Helper()
	if len(n.Actions) == 0 {
		t.Fatalf("no button: %+v", n)
	}
	body := strings.NewReader(prefix + n.Actions[0].Body)
	resp, err := http.Post(n.Actions[0].URL, "text/plain", body)
	if err != nil {
		t.Fatal(err)
	}
	_ = resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		t.Fatalf("the button gets %s", resp.Status)
	}
}

// Phone is a subscription that behaves as the source of the Android app says, for a person who swipes nothing away: a
// notification sounds if its priority is not low, and no other one with its ID shows.
type Phone struct {
	mu      sync.Mutex
	all     []Notification
	showing map[string]bool
}

// Subscribe subscribes a phone until the test ends. page is the address that room pager --link prints.
func (s NtfyServer) Subscribe(t testing.TB, page string) *Phone {
	t.Helper()
	ctx, cancel := context.WithCancel(context.WithoutCancel(t.Context()))
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, s.URL+"/"+path.Base(page)+"/json?since=all", nil)
	if err != nil {
		t.Fatal(err)
	}
	r.SetBasicAuth("phones", NtfyPassword)
	resp, err := http.DefaultClient.Do(r)
	if err != nil || resp.StatusCode != http.StatusOK {
		t.Fatalf("a phone cannot subscribe: %v, %v", resp, err)
	}
	p := &Phone{showing: map[string]bool{}}
	var reading sync.WaitGroup
	reading.Go(func() {
		defer resp.Body.Close() //nolint:errcheck // it is only read
		for lines := bufio.NewScanner(resp.Body); lines.Scan(); {
			if err := p.receive(lines.Bytes()); err != nil {
				t.Error(err)
			}
		}
		if ctx.Err() == nil {
			t.Error("ntfy has closed the connection of a phone")
		}
	})
	t.Cleanup(func() {
		cancel()
		reading.Wait()
	})
	return p
}

func (p *Phone) receive(line []byte) error {
	var n struct {
		Event string `json:"event"`
		Notification
	}
	if err := json.Unmarshal(line, &n); err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	switch n.Event {
	case "message_delete":
		delete(p.showing, n.ID)
	case "message":
		n.At = time.Now()
		n.Sounds = n.Priority > 2 && !p.showing[n.ID]
		p.all = append(p.all, n.Notification)
		p.showing[n.ID] = true
	}
	return nil
}

// Since returns the notifications that have arrived since a time, oldest first.
func (p *Phone) Since(at time.Time) []Notification {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(p.all), func(n Notification) bool { return n.At.Before(at) })
}

// Shows reports whether a notification, or an update of it, is still on the phone.
func (p *Phone) Shows(n Notification) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.showing[n.ID]
}

// AwaitRing waits for the first notification since a time that sounds, and contains the text.
func (p *Phone) AwaitRing(t testing.TB, since time.Time, text string) Notification {
	t.Helper()
	return p.Await(t, since, "a ring for "+text, func(n Notification) bool { return n.Sounds && strings.Contains(n.Message, text) })
}

// AwaitSilent waits for the first notification since a time that has a low priority, and contains the text.
func (p *Phone) AwaitSilent(t testing.TB, since time.Time, text string) Notification {
	t.Helper()
	return p.Await(t, since, "silently: "+text, func(n Notification) bool { return n.Priority <= 2 && strings.Contains(n.Message, text) })
}

// Await waits for the first matching notification since a time.
func (p *Phone) Await(t testing.TB, since time.Time, what string, match func(Notification) bool) (found Notification) {
	t.Helper()
	cluster.WaitFor(t, 150*time.Second, what, func() error {
		all := p.Since(since)
		if i := slices.IndexFunc(all, match); i >= 0 {
			found = all[i]
			return nil
		}
		if len(all) == 0 {
			return errors.New("nothing has arrived")
		}
		return fmt.Errorf("the last notification is %+v", all[len(all)-1])
	})
	return found
}

// WritePagerSettings writes the settings of the paging guide for this server, as Notepad saves them, and returns the
// file. more has further lines, which win.
func (s NtfyServer) WritePagerSettings(t testing.TB, more ...string) string {
	t.Helper()
	_, text, _ := strings.Cut(cluster.ReadRepositoryFile(t, "docs/rooms/paging.md"), "```ini\n")
	text, _, _ = strings.Cut(text, "```")
	text = strings.NewReplacer("https://ntfy.example.org", s.URL, "its password", NtfyPassword).Replace(text) + strings.Join(more, "\n")
	file := filepath.Join(t.TempDir(), "pager.env")
	if err := os.WriteFile(file, []byte("\uFEFF"+strings.ReplaceAll(text+"\n", "\n", "\r\n")), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// Pager is a running process of room pager.
type Pager struct {
	Output *cluster.Buffer // its stderr

	cmd  *exec.Cmd
	done chan struct{}
}

// StartPager starts a command of room pager, which runs until the test ends.
func StartPager(t testing.TB, cmd *exec.Cmd) *Pager {
	t.Helper()
	p := &Pager{Output: &cluster.Buffer{}, cmd: cmd, done: make(chan struct{})}
	cmd.Stderr = p.Output
	cmd.Cancel = func() error { return cmd.Process.Kill() }
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go func() {
		defer close(p.done)
		_ = cmd.Wait()
	}()
	t.Cleanup(func() {
		p.Kill()
		if tier.NeedsLogs(t) {
			t.Logf("--- pager %d ---\n%s", cmd.Process.Pid, p.Output)
		}
	})
	return p
}

// Kill kills the process, and waits for its end.
func (p *Pager) Kill() {
	_ = p.cmd.Process.Kill()
	<-p.done
}

// Stop interrupts the process, so that it gives up the lease, and waits for its end.
func (p *Pager) Stop() {
	_ = p.cmd.Process.Signal(os.Interrupt)
	<-p.done
}

// HasEnded reports whether the process has ended.
func (p *Pager) HasEnded() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// IsActive reports whether the process runs, and has last said that it holds the lease.
func (p *Pager) IsActive() bool {
	output := p.Output.String()
	last := func(phrases ...string) (at int) {
		for _, phrase := range phrases {
			at = max(at, strings.LastIndex(output, phrase)+1)
		}
		return at
	}
	return !p.HasEnded() && last("is new, and begins", "takes over", "this process works") > last("waiting to take over")
}

// AwaitOutput waits until the process has printed a text.
func (p *Pager) AwaitOutput(t testing.TB, text string) {
	t.Helper()
	cluster.WaitFor(t, time.Minute, "the pager to print "+text, func() error {
		if !strings.Contains(p.Output.String(), text) {
			return errors.New("it has not")
		}
		return nil
	})
}
