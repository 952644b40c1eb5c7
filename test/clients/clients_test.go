package clients

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/fault"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// library is a stock NATS library, with the program in docs/rooms/clients.md that uses it.
type library struct {
	name     string
	language string // language of its code block in the page
	prepare  func(source string) (command []string, err error)
}

// errNotInstalled means that a library is not installed, so that the test skips it.
var errNotInstalled = errors.New("is not installed here")

func libraries(t *testing.T, tools string) []library {
	save := func(dir, pattern, source string) (string, error) {
		f, err := os.CreateTemp(dir, pattern)
		if err != nil {
			return "", err
		}
		t.Cleanup(func() { _ = os.Remove(f.Name()) })
		_, err = f.WriteString(source)
		return f.Name(), errors.Join(err, f.Close())
	}
	compile := func(pattern, source string, args func(in, out string) []string) ([]string, error) {
		in, err := save(t.TempDir(), pattern, source)
		if err != nil {
			return nil, err
		}
		out := in + ".out"
		words := args(in, out)
		if output, err := exec.Command(words[0], words[1:]...).CombinedOutput(); err != nil {
			return nil, fmt.Errorf("%v: %w: %s", words, err, output)
		}
		return []string{out}, nil
	}
	javascript := func(module string) func(string) ([]string, error) {
		return func(source string) ([]string, error) {
			if _, err := os.Stat(filepath.Join(tools, "node_modules", module)); err != nil {
				return nil, errNotInstalled
			}
			path, err := save(tools, "*.mjs", strings.ReplaceAll(source, "@nats-io/transport-node", module)) // in the directory with its modules
			return []string{"node", path}, err
		}
	}
	return []library{
		{"nats.go", "go", func(source string) ([]string, error) {
			return compile("*.go", source, func(in, out string) []string { return []string{"go", "build", "-o", out, in} })
		}},
		{"nats.js 3", "js", javascript("@nats-io/transport-node")},
		{"nats.js 2", "js", javascript("nats")},
		{"nats.py", "python", func(source string) ([]string, error) {
			if check := append(pythonCommand(), "-c", "import nats, nkeys"); exec.Command(check[0], check[1:]...).Run() != nil {
				return nil, errNotInstalled
			}
			path, err := save(t.TempDir(), "*.py", source)
			return append(pythonCommand(), path), err
		}},
		{"nats.c", "c", func(source string) ([]string, error) {
			if _, err := os.Stat("/usr/include/nats/nats.h"); err != nil {
				return nil, errNotInstalled
			}
			return compile("*.c", source, func(in, out string) []string { return []string{"gcc", "-o", out, in, "-lnats"} })
		}},
		{"nats", "sh", func(source string) ([]string, error) {
			return []string{"sh", "-c", strings.Replace(source, "nats ", "exec "+cluster.NatsCLI(t)+" ", 1)}, nil
		}},
	}
}

var codeBlocks = regexp.MustCompile("(?ms)^```([a-z]+)\n(.*?)^```$")

// documentedPrograms returns the core NATS programs in docs/rooms/clients.md by language. It removes the lines
// marked with a star, so that each program uses the default options of its library.
func documentedPrograms(t *testing.T) map[string]string {
	const heading = "## Subscribe without JetStream\n"
	_, section, found := strings.Cut(cluster.ReadRepositoryFile(t, clientsPage), heading)
	if !found {
		t.Fatalf("%s has no heading %q", clientsPage, heading)
	}
	section, _, _ = strings.Cut(section, "\n## ")
	star := regexp.MustCompile(`(?m)^.*(//|#)\*$\n`)
	out := map[string]string{}
	for _, m := range codeBlocks.FindAllStringSubmatch(section, -1) {
		out[m[1]] = star.ReplaceAllString(m[2], "")
	}
	return out
}

// stockClient is one running program of a user. It knows only the address of n1.
type stockClient struct {
	library *library
	user    *team.Person
	command []string
	env     []string

	mu           sync.Mutex
	cmd          *exec.Cmd
	exited       chan struct{}
	lastReceived time.Time // when it last received a message, or when listen was called
	received     bool      // whether it has received one since then
	longestGap   time.Duration
}

func (s *stockClient) start() error {
	cmd := exec.Command(s.command[0], s.command[1:]...)
	cmd.Env = append(os.Environ(), s.env...)
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return err
	}
	ended := make(chan struct{})
	s.mu.Lock()
	s.cmd, s.exited = cmd, ended
	s.mu.Unlock()
	s.resetGap()
	go func() {
		for lines := bufio.NewScanner(out); lines.Scan(); {
			if !strings.Contains(lines.Text(), "tick") {
				continue
			}
			s.mu.Lock()
			s.longestGap = max(s.longestGap, time.Since(s.lastReceived))
			s.lastReceived = time.Now()
			s.received = true
			s.mu.Unlock()
		}
		_ = cmd.Wait()
		close(ended)
	}()
	return nil
}

func (s *stockClient) stop() {
	s.mu.Lock()
	cmd, ended := s.cmd, s.exited
	s.mu.Unlock()
	_ = cmd.Process.Kill()
	<-ended
}

// resetGap starts to measure how long the program receives nothing.
func (s *stockClient) resetGap() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.longestGap, s.lastReceived, s.received = 0, time.Now(), false
}

// hasExited reports whether the program has ended, which it does when its library gives
// up.
func (s *stockClient) hasExited() bool {
	select {
	case <-s.exited:
		return true
	default:
		return false
	}
}

func (s *stockClient) isReceiving() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.received && time.Since(s.lastReceived) < 2*time.Second
}

// clientSuite are all programs, with the results so far.
type clientSuite struct {
	*team.World
	libraries []library
	running   []*stockClient
	rows      []string
}

// copiesPerProgram is how many copies of each program run at once, because some libraries give
// up only sometimes.
const copiesPerProgram = 2

// recoveryTimeout is how long a program may take to receive messages again after a fault
// has ended.
const recoveryTimeout = 45 * time.Second

// TestClients runs the core NATS programs of docs/rooms/clients.md through every situation that a
// cluster causes for its clients. Each program must keep running, and receive messages
// again afterwards.
func TestClients(t *testing.T) {
	tier.Long(t)
	tools := os.Getenv("UNIBUS_CLIENTS")
	if tools == "" {
		t.Skip("ten minutes with the libraries of other languages: make clients")
	}
	minute := map[cluster.Service]map[string]string{cluster.Authcallout: {"UNIBUS_USER_TTL": "1m"}}
	c := &clientSuite{World: team.Start(t, cluster.Options{Env: minute})}
	started := fault.AllowServerStop(t, c.World, 1, "KILL")
	c.Term(1, cluster.Membership)
	c.StartNode(1)
	c.keepPublishing(t)
	sources, newcomers := documentedPrograms(t), []*stockClient{}
	for _, l := range libraries(t, tools) {
		command, err := l.prepare(sources[l.language])
		if errors.Is(err, errNotInstalled) {
			t.Logf("SKIP %s %v", l.name, err)
			continue
		}
		if err != nil {
			t.Fatalf("%s: %v", l.name, err)
		}
		c.libraries = append(c.libraries, l)
		for n := range copiesPerProgram {
			s := c.newProgram(t, &l, command, fmt.Sprintf("user-%d-%d", len(c.libraries), n))
			c.Join("ops", s.user, bus.Reader)
			c.running = append(c.running, s)
		}
		inNew, err := l.prepare(strings.ReplaceAll(sources[l.language], "room.ops", "room.new"))
		if err != nil {
			t.Fatal(err)
		}
		newcomers = append(newcomers, c.newProgram(t, &l, inNew, fmt.Sprintf("newcomer-%d", len(c.libraries))))
	}
	ctx := t.Context()
	callouts := func(do func(int, ...cluster.Service)) {
		for _, i := range c.Nodes() {
			do(i, cluster.Authcallout)
		}
	}
	each := func(do func(context.Context, *stockClient) error) {
		for _, s := range c.running {
			if err := do(ctx, s); err != nil {
				t.Fatal(err)
			}
		}
	}
	suspend := func(_ context.Context, s *stockClient) error {
		_, err := c.Store.SuspendUser(ctx, s.user.Key())
		return err
	}
	resume := func(_ context.Context, s *stockClient) error {
		s.resetGap()
		_, err := c.Store.ResumeUser(ctx, s.user.Key())
		return err
	}

	c.runScenario("its session ends", func() { cluster.Wait(ctx, 80*time.Second) })
	for _, i := range c.Nodes() {
		c.SetEnv(i, cluster.Authcallout, "UNIBUS_USER_TTL", "12h")
	}
	callouts(c.Term)
	callouts(c.StartNode)
	c.WaitHealthy(time.Minute)

	c.runScenario("suspended for 20 s, resumed", func() {
		each(suspend)
		cluster.Wait(ctx, 20*time.Second)
		each(resume)
	})
	c.runScenario("suspended, all auth services restarted, resumed", func() {
		each(suspend)
		cluster.Wait(ctx, 5*time.Second)
		callouts(c.Kill)
		callouts(c.StartNode)
		c.WaitHealthy(time.Minute)
		each(resume)
	})
	c.addToRoom(newcomers)
	c.runScenario("reload of all servers", func() {
		for _, i := range c.Nodes() {
			c.Reload(i)
			cluster.Wait(ctx, 2*time.Second)
		}
	})
	c.runScenario("rolling restart", func() {
		for _, i := range c.Nodes() {
			c.Term(i)
			c.StartNode(i)
			c.WaitHealthy(time.Minute)
		}
	})
	c.runScenario("its node is away for a minute", func() {
		c.Kill(1)
		cluster.Wait(ctx, time.Minute)
		c.StartNode(1)
		c.WaitHealthy(time.Minute)
	})
	started()
	waitKnowsPeers(t, c.World, 1)
	c.runScenario("its nats-server freezes", func() {
		c.Pause(1, cluster.NATS)
		cluster.WaitFor(t, time.Minute, "its node to end it", func() error {
			if c.Alive(1, cluster.NATS) {
				return errors.New("it is there")
			}
			return nil
		})
		c.StartNode(1)
		c.WaitHealthy(time.Minute)
	})
	c.runScenario("auth services away for 50 s, connections cut", func() {
		callouts(c.Kill)
		each(func(ctx context.Context, s *stockClient) error {
			_, err := c.Store.Kick(ctx, s.user.Key(), "", 0)
			return err
		})
		cluster.Wait(ctx, 50*time.Second)
		callouts(c.StartNode)
		c.WaitHealthy(time.Minute)
	})
	names := []string{"situation"}
	for _, l := range c.libraries {
		names = append(names, l.name)
	}
	t.Logf("hears nothing for\n| %s |\n|%s\n%s", strings.Join(names, " | "), strings.Repeat("---|", len(names)), strings.Join(c.rows, "\n"))
}

// newProgram creates a user with an identity file from unibusctl, and returns their
// program.
func (c *clientSuite) newProgram(t *testing.T, l *library, command []string, name string) *stockClient {
	file := filepath.Join(t.TempDir(), name+".nk")
	if r := c.CLI("identity", "new", "--out", file); r.Code != 0 {
		t.Fatal(r.Stderr)
	}
	seed, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	pair, err := nkeys.FromSeed(seed)
	if err != nil {
		t.Fatal(err)
	}
	p, err := team.PersonFromKeyPair(name, pair)
	if err == nil {
		_, err = c.Store.AddUser(t.Context(), p.Key(), bus.Handle(name), bus.Member)
	}
	if err != nil {
		t.Fatal(err)
	}
	return &stockClient{library: l, user: p, command: command, env: []string{
		"UNIBUS_NATS_URL=" + c.NATSURL(1), "UNIBUS_CA=" + c.CA(), "UNIBUS_IDENTITY=" + file, "ME=" + p.Key().NKey(),
	}}
}

// keepPublishing publishes to both rooms four times a second, over a separate connection to
// each node.
func (c *clientSuite) keepPublishing(t *testing.T) {
	speaker := c.AddUser("speaker")
	c.AddRoom("ops", speaker, bus.RoomOptions{})
	c.AddRoom("new", speaker, bus.RoomOptions{})
	for _, i := range c.Nodes() {
		nc, err := nats.Connect(c.NATSURL(i), append(speaker.Options(c.CA()), nats.MaxReconnects(-1), nats.IgnoreAuthErrorAbort(), nats.IgnoreDiscoveredServers(),
			nats.RetryOnFailedConnect(true), nats.ReconnectWait(100*time.Millisecond), nats.ReconnectBufSize(-1), nats.PingInterval(2*time.Second))...)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(nc.Close)
		go func() {
			for n := 0; !nc.IsClosed(); n++ {
				for _, room := range []string{"ops", "new"} {
					_ = nc.Publish("room."+room+"."+speaker.Key().NKey()+".x", fmt.Appendf(nil, "tick %d", n)) // if this node is down, the other connections still publish
				}
				<-time.After(250 * time.Millisecond)
			}
		}()
	}
}

// runScenario starts all programs, calls happens, and waits until they receive messages
// again.
func (c *clientSuite) runScenario(what string, happens func()) {
	c.T.Helper()
	for _, s := range c.running {
		if err := s.start(); err != nil {
			c.T.Fatal(err)
		}
		defer s.stop()
	}
	for _, s := range c.running {
		cluster.WaitFor(c.T, recoveryTimeout, s.library.name+" to hear something", func() error {
			if !s.isReceiving() {
				return fmt.Errorf("closed: %v", s.hasExited())
			}
			return nil
		})
		s.resetGap()
	}
	happens()
	c.recordResults(what, c.running)
}

// recordResults waits for the result of each program, and adds one row to the table.
func (c *clientSuite) recordResults(what string, running []*stockClient) {
	late := time.Now().Add(recoveryTimeout)
	worst := map[string]string{}
	longest := map[string]time.Duration{}
	for _, s := range running {
		for !s.hasExited() && !s.isReceiving() && time.Now().Before(late) {
			<-time.After(50 * time.Millisecond)
		}
		s.mu.Lock()
		longest[s.library.name] = max(longest[s.library.name], s.longestGap)
		s.mu.Unlock()
		switch {
		case s.hasExited():
			worst[s.library.name] = "CLOSED"
		case !s.isReceiving():
			worst[s.library.name] = "deaf for ever"
		}
	}
	cells := []string{what}
	for _, l := range c.libraries {
		cell := worst[l.name]
		if note, ok := knownLibraryFaults[what+"/"+l.name+"/"+cell]; ok {
			cell = note
		} else if cell != "" {
			c.T.Errorf("%s: %s: %s", what, l.name, cell)
		} else {
			cell = fmt.Sprintf("%.1f s", longest[l.name].Seconds())
		}
		cells = append(cells, cell)
	}
	c.rows = append(c.rows, "| "+strings.Join(cells, " | ")+" |")
	c.T.Log(c.rows[len(c.rows)-1])
}

const addedToARoom = "subscribed, then added to the room"

// knownLibraryFaults are known faults of libraries that the cluster cannot prevent.
var knownLibraryFaults = map[string]string{
	addedToARoom + "/nats.js 3/CLOSED":        "has to subscribe again",
	addedToARoom + "/nats.js 2/CLOSED":        "has to subscribe again",
	addedToARoom + "/nats.js 3/deaf for ever": "has to subscribe again",
	addedToARoom + "/nats.js 2/deaf for ever": "has to subscribe again",
	addedToARoom + "/nats/CLOSED":             "ends, and says why",
}

// addToRoom adds users to a room after the server has refused their programs'
// subscriptions to it.
func (c *clientSuite) addToRoom(newcomers []*stockClient) {
	for _, s := range newcomers {
		if err := s.start(); err != nil {
			c.T.Fatal(err)
		}
		defer s.stop()
	}
	for _, s := range newcomers {
		cluster.WaitFor(c.T, recoveryTimeout, s.library.name+" to connect", func() error {
			l, err := c.Store.Connections(c.T.Context(), bus.ConnectionQuery{User: s.user.Name})
			if err == nil && len(l.Connections) == 0 && !s.hasExited() {
				return errors.New("it has no connection")
			}
			return err
		})
	}
	cluster.Wait(c.T.Context(), 2*time.Second) // until the server has refused their subscriptions
	for _, s := range newcomers {
		s.resetGap()
		c.Join("new", s.user, bus.Reader)
	}
	c.recordResults(addedToARoom, newcomers)
}

// waitKnowsPeers waits until a node that has just started has heard from both others. It stops a frozen server only
// after asking them, and it learns their addresses through that server.
func waitKnowsPeers(t *testing.T, w *team.World, node int) {
	t.Helper()
	cluster.WaitReady(t, time.Minute, w.Node(node)+" to know the other nodes", func() error {
		r, err := w.API(node, w.Admin).Send(t.Context(), team.Request{Method: http.MethodGet, Path: "/v1/me"})
		if err != nil {
			return err
		}
		if nodes := r.Header.Get(protocol.NodesHeader); strings.Count(nodes, "https://") != len(w.Nodes()) {
			return fmt.Errorf("it knows %q", nodes)
		}
		return nil
	})
}
