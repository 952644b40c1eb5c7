package clients

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// clientsPage contains the only copy of the example programs. The tests extract them from it and run them.
const clientsPage = "docs/rooms/clients.md"

// exampleClient is a stock client, and the place of its examples.
type exampleClient struct {
	name, room string
	lang       string
	block      int // which code block of a section is its own; the last one if the section has fewer
}

var exampleClients = []exampleClient{
	{"nats.go", "go", "go", 0},
	{"nats.go, older API", "go-old", "go", 1},
	{"nats.js", "js", "js", 0},
	{"nats.py", "py", "python", 0},
	{"nats", "cli", "sh", 0},
}

var (
	headingPattern = regexp.MustCompile(`(?m)^##+ `)
	dotsPattern    = regexp.MustCompile(`(?m)^([ \t]*)(// )?\.\.\.\n`)
)

// snippet returns the client's code block under a heading, or "".
func (c exampleClient) snippet(t *testing.T, heading string) (code string) {
	for _, section := range headingPattern.Split(cluster.ReadRepositoryFile(t, clientsPage), -1) {
		if !strings.HasPrefix(section, heading+"\n") {
			continue
		}
		blocks := slices.DeleteFunc(codeBlocks.FindAllStringSubmatch(section, -1), func(m []string) bool { return m[1] != c.lang })
		if len(blocks) > 0 {
			return blocks[min(c.block, len(blocks)-1)][2]
		}
	}
	return ""
}

// withConnection puts code into the client's example of connecting.
func (c exampleClient) withConnection(t *testing.T, code string) string {
	frame := c.snippet(t, "Connect")
	at := dotsPattern.FindStringSubmatchIndex(frame)
	if at == nil {
		return code // the CLI has a context
	}
	var indented strings.Builder
	for line := range strings.Lines(code) {
		indented.WriteString(frame[at[2]:at[3]] + line)
	}
	source := frame[:at[0]] + indented.String() + frame[at[1]:]
	for _, path := range []string{"context", "fmt", "github.com/nats-io/nats.go/jetstream"} { // as an editor would
		if c.lang == "go" && !strings.Contains(code, filepath.Base(path)+".") {
			source = strings.Replace(source, "\t\""+path+"\"\n", "", 1)
		}
	}
	return source
}

// Every client has the four examples. A listener has at most 15 lines of code, also with its connection, except in Go.
func TestStockExamplesAreShort(t *testing.T) {
	t.Parallel()
	for _, c := range exampleClients {
		for _, heading := range []string{"Receive stored messages", "Process jobs", "Send a request", "Answer requests"} {
			if c.snippet(t, heading) == "" {
				t.Errorf("%s has no example under %q", c.name, heading)
			}
		}
		listener := c.snippet(t, "Receive stored messages")
		if c.lang != "go" {
			listener = c.withConnection(t, listener)
		}
		if lines := strings.Count(strings.ReplaceAll(listener, "\n\n", "\n"), "\n"); lines > 15 {
			t.Errorf("the listener of %s has %d lines", c.name, lines)
		}
	}
}

// stockTools returns the directory with the modules of nats.js, or skips the test.
func stockTools(t *testing.T) string {
	tools := os.Getenv("UNIBUS_CLIENTS")
	if tools == "" {
		t.Skip("minutes with the libraries of other languages: make clients")
	}
	return tools
}

// pythonCommand runs a Python that finds the copies of nats.py and nkeys.py in UNIBUS_NATS_PY, a list of directories.
func pythonCommand() []string {
	python := "python3"
	if _, err := os.Stat("/usr/lib/python3/dist-packages/nacl"); err == nil { // nkeys.py needs it
		python = "/usr/bin/python3"
	}
	return []string{"env", "PYTHONDONTWRITEBYTECODE=1", "PYTHONPATH=" + os.Getenv("UNIBUS_NATS_PY"), python}
}

// installedClients returns the clients that can run here.
func installedClients(t *testing.T, tools string) []exampleClient {
	return slices.DeleteFunc(slices.Clone(exampleClients), func(c exampleClient) bool {
		var err error
		switch python := append(pythonCommand(), "-c", "import nats, nkeys"); c.lang {
		case "js":
			_, err = os.Stat(filepath.Join(tools, "node_modules/@nats-io/jetstream"))
		case "python":
			if err = exec.Command(python[0], python[1:]...).Run(); err != nil && os.Getenv("UNIBUS_NATS_PY") != "" {
				t.Fatalf("NATS_PY has no nats.py and nkeys.py, or PyNaCl is missing: %v", err)
			}
		}
		if err != nil {
			t.Logf("SKIP %s is not installed here: see make help", c.name)
		}
		return err != nil
	})
}

// command returns the command that runs code of the client, with a connection.
func (c exampleClient) command(t *testing.T, tools, code string) []string {
	t.Helper()
	dir := t.TempDir()
	file := filepath.Join(dir, "main."+map[string]string{"go": "go", "js": "mjs", "python": "py", "sh": "sh"}[c.lang])
	err := os.WriteFile(file, []byte(c.withConnection(t, code)), 0o600)
	if err = errors.Join(err, os.Symlink(filepath.Join(tools, "node_modules"), filepath.Join(dir, "node_modules"))); err != nil {
		t.Fatal(err)
	}
	switch c.lang {
	case "go":
		if out, err := exec.Command("go", "build", "-o", file+".out", file).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", c.name, err, out)
		}
		return []string{file + ".out"}
	case "js":
		return []string{"node", file}
	case "python":
		return append(pythonCommand(), file)
	}
	return []string{"sh", file}
}

// stockUser is a user who has done what the manual says to set up a stock client.
type stockUser struct {
	*team.Person
	shell string // commands for sh
}

func addStockUser(t *testing.T, w *team.World, name string) stockUser {
	p, home := w.AddUser(name), t.TempDir()
	identity := filepath.Join(home, "it's $(my) key.nk") // env --shell must quote it
	if err := os.Rename(p.SeedFile(t), identity); err != nil {
		t.Fatal(err)
	}
	env := map[string]string{"UNIBUS_IDENTITY": identity, "XDG_CONFIG_HOME": home}
	var variables cluster.Result
	for _, args := range [][]string{{"user", "context", name}, {"env", "--shell"}} {
		if variables = team.RetryCommand(func() cluster.Result { return w.CLIEnvironment(env, nil, args...) }); variables.Code != 0 {
			t.Fatalf("%v: %s", args, variables.Stderr)
		}
	}
	paths := bus.Command("export XDG_CONFIG_HOME=%s PATH=%s:\"$PATH\"\n", home, filepath.Dir(cluster.NatsCLI(t)))
	return stockUser{p, variables.Stdout + paths}
}

// command returns a command that runs as the user, and ends with all its children when ctx does.
func (u stockUser) command(ctx context.Context, words []string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "sh", append([]string{"-c", u.shell + `exec "$@"`, "sh"}, words...)...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	return cmd
}

// stringSet is safe for concurrent use.
type stringSet struct {
	mu     sync.Mutex
	counts map[string]int
}

func (s *stringSet) add(line string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.counts == nil {
		s.counts = map[string]int{}
	}
	s.counts[line]++
}

// lacks returns how many of the lines are missing, and how many were added more than once.
func (s *stringSet) lacks(lines []string) (missing, repeated int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, line := range lines {
		if n := s.counts[line]; n == 0 {
			missing++
		} else if n > 1 {
			repeated++
		}
	}
	return missing, repeated
}

// exampleTeam is the programs of one client, in a room of their own. Two users work on the queue.
type exampleTeam struct {
	exampleClient
	main, helper stockUser
	commands     map[string][]string // by heading
	stop         map[string]func()   // of the running programs
	events, jobs stringSet           // what the programs have printed

	mu        sync.Mutex
	confirmed []string // payloads that the room has stored under both topics
}

// start runs an example until it is stopped. It fails the test if the program ends by itself.
func (e *exampleTeam) start(t *testing.T, heading string, u stockUser, output *stringSet) {
	ctx, cancel := context.WithCancel(t.Context())
	cmd, stderr := u.command(ctx, e.commands[heading]), new(strings.Builder)
	cmd.Stderr = stderr
	stdout, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for lines := bufio.NewScanner(stdout); lines.Scan(); {
			output.add(lines.Text())
		}
		if err := cmd.Wait(); ctx.Err() == nil {
			t.Errorf("%s: the example %q of %s has ended: %v", e.name, heading, u.Name, err)
		}
		if text := stderr.String(); t.Failed() && text != "" {
			t.Logf("%s: the example %q of %s has said: %s", e.name, heading, u.Name, text[max(0, len(text)-1500):])
		}
	}()
	e.stop[heading+" "+u.Name] = func() { cancel(); <-ended }
	t.Cleanup(e.stop[heading+" "+u.Name])
}

// produce publishes an event and a job four times a second.
func (e *exampleTeam) produce(ctx context.Context, room *sdk.Room) {
	for n := 0; ctx.Err() == nil; n++ {
		payload := fmt.Sprint("number ", n)
		_, err1 := room.Publish(ctx, "events", []byte(payload))
		if _, err2 := room.Publish(ctx, "jobs", []byte(payload)); err1 == nil && err2 == nil {
			e.mu.Lock()
			e.confirmed = append(e.confirmed, payload)
			e.mu.Unlock()
		}
		cluster.Wait(ctx, 250*time.Millisecond)
	}
}

func (e *exampleTeam) confirmedSoFar() []string {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Clone(e.confirmed)
}

// wantEverything waits until the programs have printed all that is stored, and some later messages, and a request is
// answered.
func (e *exampleTeam) wantEverything(t *testing.T, when string) {
	t.Helper()
	want := len(e.confirmedSoFar()) + 4
	cluster.WaitFor(t, 3*time.Minute, e.name+" to get everything "+when, func() error {
		stored := e.confirmedSoFar()
		if len(stored) < want {
			return errors.New("nothing new is stored")
		}
		events, _ := e.events.lacks(stored[:want])
		if jobs, _ := e.jobs.lacks(stored[:want]); events+jobs > 0 {
			return fmt.Errorf("%d events and %d jobs of %d are missing", events, jobs, want)
		}
		return nil
	})
	cluster.WaitFor(t, time.Minute, e.name+" to get an answer "+when, func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		out, err := e.helper.command(ctx, e.commands["Send a request"]).CombinedOutput()
		if err != nil || strings.TrimSpace(string(out)) != "pong" {
			return fmt.Errorf("%s: %w", out, err)
		}
		return nil
	})
}

// wantPublished runs the client's publisher, if it has one, and waits until the listener has printed the message.
func (e *exampleTeam) wantPublished(t *testing.T) {
	t.Helper()
	if e.commands["Publish"] == nil {
		return
	}
	if out, err := e.helper.command(t.Context(), e.commands["Publish"]).CombinedOutput(); err != nil {
		t.Fatalf("%s: the publisher has failed: %v: %s", e.name, err, out)
	}
	cluster.WaitFor(t, time.Minute, e.name+" to get what its publisher has sent", func() error {
		if missing, _ := e.events.lacks([]string{"deploy begins"}); missing > 0 {
			return errors.New("the listener has not printed it")
		}
		return nil
	})
}

// TestStockExamples runs the examples of the manual through failures and changes of rights. No program may end, and
// each stored event and job must arrive.
func TestStockExamples(t *testing.T) {
	tier.Long(t)
	tools := stockTools(t)
	w := team.Start(t, cluster.Options{})
	w.WriteAdminSeed(w.Admin)
	w.MustRun(t, "room", "create", "extra", "--durable")
	var teams []*exampleTeam
	for _, c := range installedClients(t, tools) {
		e := &exampleTeam{exampleClient: c, commands: map[string][]string{}, stop: map[string]func(){}}
		for _, heading := range []string{"Publish", "Receive stored messages", "Process jobs", "Send a request", "Answer requests"} {
			code := strings.NewReplacer(".ops.", "."+c.room+".", "ROOM_ops", "ROOM_"+c.room, "ROOM_photos", "ROOM_"+c.room).Replace(c.snippet(t, heading))
			if code != "" {
				e.commands[heading] = c.command(t, tools, code)
			} else if heading != "Publish" || c.lang != "sh" { // the CLI has no example under this heading
				t.Fatalf("%s has no example under %q", c.name, heading)
			}
		}
		e.main, e.helper = addStockUser(t, w, c.room+"-main"), addStockUser(t, w, c.room+"-helper")
		w.MustRun(t, "room", "create", c.room, "--jobs")
		w.MustRun(t, "queue", "create", c.room, "resize", "--topic", "jobs", "--ack-wait", "10s")
		teams = append(teams, e)
	}
	each := func(args func(e *exampleTeam) []string) {
		for _, e := range teams {
			w.MustRun(t, args(e)...)
		}
	}
	each(func(e *exampleTeam) []string { return []string{"room", "add", e.room, e.main.Name, "--role", "writer"} })
	addHelper := func(e *exampleTeam) []string {
		return []string{"room", "add", e.room, e.helper.Name, "--role", "writer"}
	}
	each(addHelper)
	var producers sync.WaitGroup
	t.Cleanup(producers.Wait)
	for _, e := range teams {
		e.start(t, "Receive stored messages", e.main, &e.events)
		e.start(t, "Process jobs", e.main, &e.jobs)
		e.start(t, "Process jobs", e.helper, &e.jobs)
		e.start(t, "Answer requests", e.main, new(stringSet))
		room := w.OpenRoom(t, w.Admin, bus.RoomID(e.room))
		producers.Go(func() { e.produce(t.Context(), room) })
	}
	check := func(when string) {
		for _, e := range teams {
			e.wantEverything(t, when)
		}
	}
	check("at first")
	for _, e := range teams {
		e.wantPublished(t)
	}

	w.Kill(1)
	check("while a node is dead")
	w.StartNode(1)
	w.WaitHealthy(2 * time.Minute)

	for _, i := range w.Nodes() {
		w.Term(i)
		w.StartNode(i)
		w.WaitHealthy(2 * time.Minute)
	}
	check("after a rolling restart")

	// Losing a right closes a user's connections. Removing a worker also interrupts the other's pulls.
	each(func(e *exampleTeam) []string {
		return []string{"room", "add", "extra", e.main.Name, "--role", "writer"}
	})
	check("after a gained right")
	each(func(e *exampleTeam) []string { return []string{"room", "remove", "extra", e.main.Name, "--yes"} })
	each(func(e *exampleTeam) []string { return []string{"user", "suspend", e.main.Name, "--yes"} })
	each(func(e *exampleTeam) []string { return []string{"user", "resume", e.main.Name} })
	for _, e := range teams {
		w.MustRun(t, "room", "remove", e.room, e.helper.Name, "--yes")
		e.stop["Process jobs "+e.helper.Name]()
	}
	each(addHelper)
	check("after lost rights")

	for _, e := range teams {
		e.stop["Receive stored messages "+e.main.Name]()
		e.stop["Process jobs "+e.main.Name]()
	}
	for _, e := range teams {
		want := len(e.confirmedSoFar()) + 4
		cluster.WaitFor(t, time.Minute, "a backlog", func() error {
			if len(e.confirmedSoFar()) < want {
				return errors.New("nothing new is stored")
			}
			return nil
		})
		e.start(t, "Receive stored messages", e.main, &e.events)
		e.start(t, "Process jobs", e.main, &e.jobs)
	}
	check("after the programs were killed")
	for _, e := range teams {
		stored := e.confirmedSoFar()
		_, events := e.events.lacks(stored)
		_, jobs := e.jobs.lacks(stored)
		t.Logf("%s: about %d events and jobs each; %d events and %d jobs came twice", e.name, len(stored), events, jobs)
		if events > len(stored)/2 {
			t.Errorf("%s: the listener has lost its position", e.name)
		}
	}
}
