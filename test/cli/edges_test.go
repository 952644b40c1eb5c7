package cli

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/fault"
	"unibus.internal/test/openapi"
	"unibus.internal/test/tier"
)

// edgeSuite is a cluster with typical obstacles for its users: a proxy, a wrong clock, a
// terminal, a slow reader.
type edgeSuite struct {
	*openapi.World
	proxies map[string]int // ports of nginx by its settings
	env     map[string]string
}

// TestEdges runs commands in awkward situations. A command that fails must do so
// before its own timeout, with one line that names the cause and one that says how to repair it.
func TestEdges(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	e := &edgeSuite{proxies: map[string]int{"default": cluster.FreePort(t), "unknown": cluster.FreePort(t), "small": cluster.FreePort(t), "right": cluster.FreePort(t)}}
	e.World = openapi.Start(t,
		cluster.Options{Edit: external.WithAPINames(cluster.Loopback(e.proxies["small"]), cluster.Loopback(e.proxies["right"]))})
	e.WriteAdminSeed(e.Admin)
	e.env = map[string]string{"UNIBUS_IDENTITY": e.Alice.SeedFile(t)}
	for _, room := range []dict{{"room": "ops"}, {"room": "keep", "durable": true}} {
		e.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", room)
		e.AdminClient.MustChange(t, "PUT", fmt.Sprintf("/v1/rooms/%s/members/alice", room["room"]), dict{"role": "owner"})
		e.AdminClient.MustChange(t, "PUT", fmt.Sprintf("/v1/rooms/%s/members/bob", room["room"]), dict{"role": "reader"})
	}
	for _, s := range []struct {
		name string
		test func(*testing.T)
	}{
		{"said and killed", e.checkKilledPublisher},
		{"a slow reader", e.checkSlowReader},
		{"reloads", e.checkReloads},
		{"a terminal", e.checkTerminalPrompt},
		{"owners", e.checkOwnerRoles},
		{"interrupted", e.checkInterruptedChange},
		{"people have names", e.checkNames},
		{"an audit at rest", e.checkIdleAuditLog},
		{"forgotten variables", e.checkEnvErrors},
		{"a wrong clock", e.checkWrongClock},
		{"nginx", e.checkNginx},
		{"a secret that is read-only", e.checkReadOnlyKey},
		{"expired certificates", e.checkExpiredCerts},
		{"a dead node", e.checkDeadNode},
		{"another address", e.checkNodeMove},
	} {
		t.Run(s.name, s.test)
	}
}

// commandTimeout is how long a command may take, also until its error. A read gives up after 12 s.
const commandTimeout = 10 * time.Second

// run runs a command as alice until it ends.
func (e *edgeSuite) run(t *testing.T, code int, words string, env map[string]string, args ...string) cluster.Result {
	t.Helper()
	with := maps.Clone(e.env)
	maps.Copy(with, env)
	return checkCommand(t, e.CLICommand(with, args...), code, words)
}

func checkCommand(t *testing.T, cmd *exec.Cmd, code int, words string) cluster.Result {
	t.Helper()
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	began := time.Now()
	err := cmd.Run()
	r := cluster.Result{Stdout: stdout.String(), Stderr: stderr.String(), Code: cmd.ProcessState.ExitCode()}
	if took := time.Since(began); r.Code != code || !strings.Contains(r.Stdout+r.Stderr, words) || took > commandTimeout {
		t.Errorf("%q: %v, exit %d after %s, want %d and %q\n%s%s", cmd.Args[1:], err, r.Code, took, code, words, r.Stdout, r.Stderr)
	}
	return r
}

// wantFailure runs a command that must print one line with the cause, and one with the
// repair.
func (e *edgeSuite) wantFailure(t *testing.T, code int, cause, mends string, env map[string]string, line string) {
	t.Helper()
	began := time.Now()
	r := e.run(t, code, cause, env, strings.Fields(line)...)
	if _, hint, _ := strings.Cut(r.Stderr, "\nTry: "); r.Stdout != "" ||
		strings.Count(r.Stderr, "\n") != 2 || !strings.Contains(hint, mends) {
		t.Errorf("%s: want one line, and %q as the next step:\n%s%s", line, mends, r.Stdout, r.Stderr)
	}
	t.Logf("%s, after %s:\n%s", line, time.Since(began).Round(time.Millisecond), r.Stderr)
}

// A message that `room pipe` has reported as sent is received, even if the program is
// killed at that moment.
func (e *edgeSuite) checkKilledPublisher(t *testing.T) {
	const messages = 30
	received := make(chan string, messages)
	subscription, err := e.OpenRoom(t, e.Bob, "ops").Subscribe(t.Context(), sdk.SubscribeOptions{}, func(m sdk.Message) { received <- string(m.Data) })
	if err != nil {
		t.Fatal(err)
	}
	defer subscription.Unsubscribe()
	for n := range messages {
		pipe := e.CLICommand(e.env, "room", "pipe", "--json", "ops")
		in, err := pipe.StdinPipe()
		out, err2 := pipe.StdoutPipe()
		if err := errors.Join(err, err2, pipe.Start()); err != nil {
			t.Fatal(err)
		}
		fmt.Fprintf(in, `{"room":"ops","text":"%d"}`+"\n", n)
		for lines := bufio.NewScanner(out); lines.Scan() && !strings.Contains(lines.Text(), `"sent":1`); {
		}
		_ = pipe.Process.Kill()
		_ = pipe.Wait()
		select {
		case got := <-received:
			if got != strconv.Itoa(n) {
				t.Errorf("heard %s, want %d", got, n)
			}
		case <-time.After(5 * time.Second):
			t.Fatalf("message %d was sent, and nobody hears it", n)
		}
	}
}

// Messages that arrive faster than the reader prints them are dropped, and the number
// of dropped messages is exact.
func (e *edgeSuite) checkSlowReader(t *testing.T) {
	const messages = 400_000
	sub := e.CLICommand(map[string]string{"UNIBUS_IDENTITY": e.Bob.SeedFile(t)}, "room", "sub", "ops")
	var output cluster.Buffer
	out, err := sub.StdoutPipe()
	sub.Stderr = &output
	if err := errors.Join(err, sub.Start()); err != nil {
		t.Fatal(err)
	}
	alice, subject := e.ConnectNATS(t, 1, e.Alice), protocol.RoomSubject("ops", e.Alice.Key(), "x")
	lines := bufio.NewReader(out)
	hears := make(chan struct{})
	go func() { _, _ = lines.ReadString('\n'); close(hears) }()
	cluster.WaitFor(t, 20*time.Second, "the reader to hear", func() error {
		select {
		case <-hears:
			return nil
		case <-time.After(50 * time.Millisecond):
			return errors.Join(errors.New("it does not"), alice.Publish(subject, []byte("hello")))
		}
	})
	body := []byte("many " + strings.Repeat("x", 300))
	for n := range messages {
		err := alice.Publish(subject, body)
		if n%1000 == 0 { // without pauses, the server closes one of the two connections
			err = errors.Join(err, alice.FlushTimeout(10*time.Second))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	dropped := regexp.MustCompile(`(\d+) messages of room ops were dropped`)
	cluster.WaitFor(t, 20*time.Second, "the reader to be told", func() error {
		if !dropped.MatchString(output.String()) {
			return fmt.Errorf("it says %q", output.String())
		}
		return nil
	})
	var printed atomic.Int64
	go func() {
		for {
			line, err := lines.ReadString('\n')
			if err != nil {
				return
			}
			if strings.Contains(line, " x: many ") {
				printed.Add(1)
			}
		}
	}()
	cluster.WaitFor(t, time.Minute, "each message to be printed or counted", func() error {
		told := dropped.FindAllStringSubmatch(output.String(), -1)
		n, err := strconv.Atoi(told[len(told)-1][1])
		if err != nil || int(printed.Load())+n != messages {
			return fmt.Errorf("%d printed, %d dropped: %w", printed.Load(), n, err)
		}
		return nil
	})
	t.Logf("%d of %d printed: %s", printed.Load(), messages, output.String())
	_ = sub.Process.Signal(syscall.SIGINT)
	_ = sub.Wait()
}

// A subscriber notices nothing when all servers reload, even with new certificates.
func (e *edgeSuite) checkReloads(t *testing.T) {
	sub := e.CLICommand(e.env, "room", "sub", "keep")
	var output cluster.Buffer
	sub.Stdout, sub.Stderr = &output, &output
	if err := sub.Start(); err != nil {
		t.Fatal(err)
	}
	alice := e.OpenRoom(t, e.Alice, "keep")
	hears := func(text string) {
		t.Helper()
		cluster.WaitFor(t, 20*time.Second, "the listener to hear "+text, func() error {
			if _, err := alice.Publish(t.Context(), "x", []byte(text)); err != nil {
				return err
			}
			if !strings.Contains(output.String(), "x: "+text) {
				return fmt.Errorf("it says %q", output.String())
			}
			return nil
		})
	}
	hears("before")
	if r := e.CLI("pki", "renew", "--all", "--dir", e.PKI(), "--inventory", e.Inventory(), "--local", e.Dir, "--yes"); r.Code != 0 {
		t.Errorf("renewed: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	if r := e.CLI("cluster", "reload", "--yes"); r.Code != 0 {
		t.Errorf("reloaded: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	hears("after")
	if s := output.String(); strings.Contains(s, "WARNING") || strings.Contains(s, "no server") {
		t.Errorf("it says %s", s)
	}
	_ = sub.Process.Signal(syscall.SIGINT)
	_ = sub.Wait()
}

// `room pub` in a terminal says that it waits for input.
func (e *edgeSuite) checkTerminalPrompt(t *testing.T) {
	cmd := e.CLICommand(e.env, "room", "pub", "keep")
	cmd.Path, cmd.Args = "/usr/bin/script", []string{"script", "-qec", cmd.Path + " room pub keep", "/dev/null"}
	in, err := cmd.StdinPipe()
	var output cluster.Buffer
	cmd.Stdout, cmd.Stderr = &output, &output
	if err := errors.Join(err, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	cluster.WaitFor(t, commandTimeout, "a word", func() error {
		if !strings.Contains(output.String(), "reading from the terminal: end with Ctrl-D") {
			return fmt.Errorf("it says %q", output.String())
		}
		return nil
	})
	_, err = io.WriteString(in, "typed\n\x04")
	if err := errors.Join(err, cmd.Wait()); err != nil {
		t.Errorf("%v: %s", err, output.String())
	}
	e.run(t, 0, "text: typed", nil, "room", "history", "keep", "--limit", "1")
}

// Adding an owner again without a role, as a daily script may do, leaves them an
// owner, also in an encrypted room. The last owner cannot get a lower role.
func (e *edgeSuite) checkOwnerRoles(t *testing.T) {
	e.run(t, 0, "room vault", nil, "room", "create", "vault", "--encrypted")
	e.run(t, 0, "room mine", nil, "room", "create", "mine")
	for _, room := range []string{"vault", "mine"} {
		e.run(t, 0, "already_owner", nil, "room", "add", room, "alice")
		e.run(t, 2, "without an owner", nil, "room", "add", room, "alice", "--role", "writer")
	}
	e.wantFailure(t, 1, "no room alice", "room add ops alice: the room comes first", nil, "room add alice ops")
	e.AddUser("carol")
	e.AddUser("dave")
	as := map[string]string{"UNIBUS_IDENTITY": e.Admin.SeedFile(t)}
	if r := e.run(t, 0, "carol is now reader", as, "room", "add", "keep", "carol", "dave", "--role", "reader"); !strings.Contains(r.Stdout, "dave is now reader") {
		t.Errorf("two at once: %s", r.Stdout)
	}
}

// An interrupted change reports whether it was made, or how to find out, whenever the
// interrupt comes.
func (e *edgeSuite) checkInterruptedChange(t *testing.T) {
	as := map[string]string{"UNIBUS_IDENTITY": e.Admin.SeedFile(t)}
	became := map[string]int{}
	for n := range 30 {
		e.run(t, 0, "", as, "user", "resume", "bob")
		suspend := e.CLICommand(as, "user", "suspend", "bob")
		var output cluster.Buffer
		suspend.Stdout, suspend.Stderr = &output, &output
		if err := suspend.Start(); err != nil {
			t.Fatal(err)
		}
		cluster.Wait(t.Context(), time.Duration(n)*3*time.Millisecond)
		_ = suspend.Process.Signal(syscall.SIGINT)
		_ = suspend.Wait()
		now := "active"
		if r := e.run(t, 0, "", as, "user", "show", "bob", "--json"); strings.Contains(r.Stdout, `"status": "suspended"`) {
			now = "suspended"
		}
		text := output.String()
		switch {
		case strings.Contains(text, "suspended bob") && now == "suspended":
			became["done"]++
		case strings.Contains(text, "may or may not have been made") && strings.Contains(text, "unibusctl user show bob shows it"):
			became["not known"]++
		case suspend.ProcessState.ExitCode() <= 0 || (strings.TrimSpace(text) == "unibusctl: interrupted" && now == "active"): // it was interrupted before it began
			became["not done"]++
		default:
			t.Errorf("after %d ms bob is %s, exit %d: %s", 3*n, now, suspend.ProcessState.ExitCode(), text)
		}
	}
	t.Logf("%v", became)
	e.run(t, 0, "", as, "user", "resume", "bob")
}

// The output shows people by their names, and commands understand pasted input with
// extra spaces or capital letters.
func (e *edgeSuite) checkNames(t *testing.T) {
	as := map[string]string{"UNIBUS_IDENTITY": e.Admin.SeedFile(t)}
	made := e.run(t, 0, "unibusctl join", as, "invite", "create", "--handle", "erin")
	e.run(t, 0, "alice", nil, "room", "show", "keep")
	file := filepath.Join(t.TempDir(), "Bericht März (2).pdf")
	if err := os.WriteFile(file, []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	e.run(t, 0, "Bericht März (2).pdf in room keep: stored", nil, "room", "put", "keep", file)
	e.run(t, 1, "march-report.pdf would do", nil, "room", "put", "keep", file, "--name", "march/report.pdf")
	e.run(t, 0, "", nil, "room", "put", "keep", file, "--name", "report.pdf")
	e.run(t, 0, "alice", nil, "room", "files", "keep")
	line := strings.Fields(made.Stdout)
	home := map[string]string{"HOME": t.TempDir(), "XDG_CONFIG_HOME": t.TempDir()}
	for k := range e.CLIEnv("") {
		home[k] = ""
	}
	line[3] = " " + strings.ToUpper(line[3]) + " "
	checkCommand(t, e.CLICommand(home, line[1:]...), 0, "erin, member")
	if r := e.run(t, 0, "used", as, "invite", "list"); strings.Count(r.Stdout, " erin") != 2 { // the user it was made for, and the user who used it
		t.Errorf("invite list: %s", r.Stdout)
	}
	for line, want := range map[string]string{
		"user suspend Alice": "alice would do", "user delete alice": "did you mean revoke?", "room delete ops": "did you mean archive?", "room rm ops": "archive closes the room",
	} {
		if r := e.CLI(strings.Fields(line)...); r.Code == 0 || !strings.Contains(r.Stderr, want) {
			t.Errorf("%s: exit %d: %s", line, r.Code, r.Stderr)
		}
	}
}

// An idle cluster writes almost nothing to its audit log, even if load balancers and
// strangers send requests.
func (e *edgeSuite) checkIdleAuditLog(t *testing.T) {
	e.WaitHealthy(30 * time.Second)
	entries := func() uint64 {
		t.Helper()
		js, err := jetstream.New(e.Ops())
		if err != nil {
			t.Fatal(err)
		}
		s, err := js.Stream(t.Context(), stream.Audit)
		if err != nil {
			t.Fatal(err)
		}
		return s.CachedInfo().State.LastSeq
	}
	const during = 30 * time.Second
	before := entries()
	for range 100 {
		for _, path := range []string{"/healthz", "/v1/me", "/"} {
			e.API(1, nil).Do(t, "GET", path, nil)
		}
	}
	cluster.Wait(t.Context(), during)
	a := entries() - before
	t.Logf("%d entries in %s", a, during)
	if a > 3 { // 8 entries a day and node are normal, and checkpoints
		t.Errorf("%d entries in %s", a, during)
	}
}

// An error names the variable that another program has left in the environment, or the
// one that is missing.
func (e *edgeSuite) checkEnvErrors(t *testing.T) {
	e.wantFailure(t, 3, "tls://127.0.0.1:1: connect: connection refused", "unset NATS_URL",
		map[string]string{"UNIBUS_NATS_URL": "", "NATS_URL": "tls://127.0.0.1:1"}, "room pub ops hi")
	e.wantFailure(t, 3, "connection refused", "UNIBUS_NATS_URL", map[string]string{"UNIBUS_NATS_URL": ""}, "room pub ops hi")
	e.wantFailure(t, 1, "has not signed", "unibusctl env", map[string]string{"UNIBUS_CA": otherCA(t)}, "room pub ops hi")
}

// A wrong clock stops no command, and one line warns about it. This was once broken
// for commands that send their first two requests at the same time.
func (e *edgeSuite) checkWrongClock(t *testing.T) {
	program := cluster.BuildWithClockSkew(t, cluster.CLI)[cluster.CLI]
	clock := filepath.Join(t.TempDir(), "clock")
	set := func(seconds int) { cluster.SetClock(t, clock, time.Duration(seconds)*time.Second) }
	run := func(code int, words, line string) cluster.Result {
		t.Helper()
		env := maps.Clone(e.env)
		env[cluster.ClockFile] = clock
		cmd := e.CLICommand(env, strings.Fields(line)...)
		cmd.Path = program
		return checkCommand(t, cmd, code, words)
	}
	for _, off := range []int{300, -300} {
		set(off)
		for _, line := range []string{"whoami", "room pub ops hi", "room pub keep hi", "room history keep", "room sub keep --from start --count 1", "room list"} {
			for range 4 {
				if r := run(0, "WARNING: the clock of this machine is ", line); strings.Count(r.Stderr, "\n") != 1 {
					t.Errorf("%s: %s", line, r.Stderr)
				}
			}
		}
	}
	set(50 * 365 * 24 * 3600)
	t.Log(run(1, "and here it is 20", "room pub ops hi").Stderr)
}

// checkNginx runs Debian's nginx in front of the API, with its default settings, with only
// one of the two that docs/reference/other-load-balancers.md requires, and with both.
func (e *edgeSuite) checkNginx(t *testing.T) {
	const host, size = "proxy_set_header Host $http_host;", "client_max_body_size 0;"
	if page := cluster.ReadRepositoryFile(t, "docs/reference/other-load-balancers.md"); !strings.Contains(page, host) ||
		!strings.Contains(page, size) {
		t.Errorf("docs do not say %s %s", host, size)
	}
	dir, servers := t.TempDir(), ""
	for name, settings := range map[string]string{"default": "", "unknown": host, "small": host, "right": host + size} {
		servers += fmt.Sprintf("server { listen %s ssl; ssl_certificate %s; ssl_certificate_key %s; %s location / { proxy_pass %s; } }\n",
			cluster.Loopback(e.proxies[name]), filepath.Join(e.Etc(1), "tls", "api.crt"),
			filepath.Join(e.Etc(1), "tls", "api.key"), settings, e.APIURL(1))
	}
	paths := ""
	for _, kind := range []string{"client_body", "proxy", "fastcgi", "uwsgi", "scgi"} {
		paths += fmt.Sprintf("%s_temp_path %s; ", kind, filepath.Join(dir, kind))
	}
	config := filepath.Join(dir, "nginx.conf")
	if err := os.WriteFile(config,
		fmt.Appendf(nil, "daemon off; master_process off; pid %s/pid; error_log stderr;\nevents {}\nhttp { access_log off; %s\n%s}\n",
			dir, paths, servers),
		0o600); err != nil {
		t.Fatal(err)
	}
	external.Start(t, external.Find(t, "nginx", "nginx"), "-p", dir, "-c", config)
	through := func(name string) map[string]string {
		return map[string]string{"UNIBUS_API_URL": "https://" + cluster.Loopback(e.proxies[name])}
	}
	cluster.WaitReady(t, 10*time.Second, "nginx to answer", func() error {
		if r := e.CLIEnvironment(through("right"), nil, "whoami"); r.Code != 0 {
			return errors.New(r.Stderr)
		}
		return nil
	})
	file := filepath.Join(dir, "large")
	if err := os.WriteFile(file, bytes.Repeat([]byte("x"), 5<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, line := range []string{"whoami", "room pub keep hi", "room put keep " + file} {
		e.wantFailure(t, 1, "something before the API has changed the name 127.0.0.1:",
			"proxy_set_header Host $http_host;", through("default"), line)
		e.wantFailure(t, 1, "this API does not answer to the name 127.0.0.1:", "UNIBUS_AUTHORITIES", through("unknown"), line)
	}
	e.wantFailure(t, 1, "a proxy before the API takes no request of this size",
		"client_max_body_size 0;", through("small"), "room put keep "+file)
	e.run(t, 0, "large", through("right"), "room", "put", "keep", file)
	e.run(t, 0, "", through("right"), "room", "pub", "keep", "hi")
}

// A key on a read-only file system, such as the secret of a container, is enough for
// rooms that are not encrypted. For an encrypted room, the error says what is missing.
func (e *edgeSuite) checkReadOnlyKey(t *testing.T) {
	dir := t.TempDir()
	seed, err := os.ReadFile(e.env["UNIBUS_IDENTITY"])
	if err == nil {
		err = os.WriteFile(filepath.Join(dir, "alice.nk"), seed, 0o400)
	}
	if err != nil {
		t.Fatal(err)
	}
	sealed := func(env map[string]string, line string) *exec.Cmd {
		with := map[string]string{"UNIBUS_IDENTITY": filepath.Join(dir, "alice.nk")}
		maps.Copy(with, env)
		cmd := e.CLICommand(with)
		const mounted = `mount --bind "$0" "$0" && mount -o remount,bind,ro "$0" && ! touch "$0/x" 2>/dev/null && exec "$@"`
		cmd.Args = append([]string{"unshare", "--mount", "--map-root-user", "sh", "-c", mounted, dir, cmd.Path}, strings.Fields(line)...)
		cmd.Path = "/usr/bin/unshare"
		return cmd
	}
	checkCommand(t, sealed(nil, "room pub keep hi"), 0, "")
	checkCommand(t, sealed(nil, "room pub ops hi"), 0, "")
	if r := checkCommand(t, sealed(nil, "room pub vault hi"), 1, "UNIBUS_TRUST"); strings.Count(r.Stderr, "\n") != 2 {
		t.Errorf("want one line and the next step: %s", r.Stderr)
	} else {
		t.Log(r.Stderr)
	}
	checkCommand(t, sealed(map[string]string{"UNIBUS_TRUST": filepath.Join(t.TempDir(), "trust")}, "room pub vault hi"), 0, "")
}

// If the certificates of the nodes have expired, the error says so, and names the
// command that renews them.
func (e *edgeSuite) checkExpiredCerts(t *testing.T) {
	reload := func() {
		for _, i := range e.Nodes() {
			e.Reload(i, cluster.NATS, cluster.Membership)
		}
	}
	for _, i := range e.Nodes() {
		for _, leaf := range []string{"api.crt", "server.crt"} {
			file := filepath.Join(e.Etc(i), "tls", leaf)
			if err := cluster.WriteFile(file, []byte(fault.CertExpiringIn(t, e.World.World, file, -time.Hour)), 0o600); err != nil {
				t.Fatal(err)
			}
		}
	}
	reload()
	cluster.WaitFor(t, 10*time.Second, "the nodes to show them", func() error {
		if r := e.CLIEnvironment(e.env, nil, "whoami"); r.Code == 0 {
			return errors.New("they do not")
		}
		return nil
	})
	for _, line := range []string{"whoami", "room pub keep hi", "room sub ops"} {
		e.wantFailure(t, 1, "has expired on ", "pki renew", nil, line)
	}
	r := e.CLI("cluster", "status")
	if r.Code == 0 || !strings.Contains(r.Stdout+r.Stderr, "Try: unibusctl pki renew ") {
		t.Errorf("cluster status: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	t.Logf("%s%s", r.Stdout, r.Stderr)
	// The readiness check fails immediately, because waiting won't help. It lists each node's condition before its error.
	r = e.run(t, 3, "has expired on ", nil, "cluster", "gate", "--inventory", e.Inventory())
	if r.Stdout != "" || strings.Count(r.Stderr, "(not_ready)") != len(e.Nodes()) || !strings.Contains(r.Stderr, "\nTry: unibusctl pki renew ") {
		t.Errorf("cluster gate: want the condition not_ready for each node, and pki renew as the next step:\n%s%s", r.Stdout, r.Stderr)
	}

	// One command brings all nodes back. Here it has no ssh to reload a server.
	renew := e.CLICommand(nil, "pki", "renew", "--dir", e.PKI(), "--inventory", e.Inventory(), "--local", e.Dir, "--yes")
	var output cluster.Buffer
	renew.Stdout, renew.Stderr = &output, &output
	if err := renew.Start(); err != nil {
		t.Fatal(err)
	}
	cluster.WaitFor(t, 20*time.Second, "new certificates", func() error {
		if strings.Count(output.String(), "reload its nats-server now") != len(e.Nodes()) {
			return fmt.Errorf("it says %s", output.String())
		}
		return nil
	})
	reload()
	if err := renew.Wait(); err != nil {
		t.Errorf("pki renew: %v: %s", err, output.String())
	}
	e.WaitHealthy(time.Minute)
}

// `cluster status` names a node that is down.
func (e *edgeSuite) checkDeadNode(t *testing.T) {
	e.Kill(3)
	cluster.WaitFor(t, 15*time.Second, "its name", func() error { // by then, the others have elected new leaders
		r := e.CLI("cluster", "status")
		if r.Code != 3 || !regexp.MustCompile(`(?m)^n3 +unreachable `).MatchString(r.Stdout) {
			return fmt.Errorf("exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
		}
		return nil
	})
	e.StartNode(3)
	e.WaitHealthy(time.Minute)
}

// A node can move to another address as docs/operate/replace-a-node.md says: it restarts
// first, and the others after it. The cluster must not count it as a fourth node, and
// two nodes must be up all the time.
func (e *edgeSuite) checkNodeMove(t *testing.T) {
	e.Term(3)
	e.Ports[2] = cluster.BlockPorts(3, cluster.ReservePorts(t))
	if err := e.Prepare(t.Context()); err != nil {
		t.Fatal(err)
	}
	e.StartNode(3)
	for _, i := range []int{3, 1, 2} {
		if i != 3 {
			e.Term(i)
			e.StartNode(i)
		}
		e.WaitHealthy(time.Minute)
	}
	var meta struct {
		Meta struct {
			Size int `json:"cluster_size"`
		} `json:"meta_cluster"`
	}
	for _, i := range e.Nodes() {
		text, err := e.Monitor(t.Context(), i, "/jsz")
		if err == nil {
			err = json.Unmarshal(text, &meta)
		}
		if err != nil || meta.Meta.Size != 3 {
			t.Errorf("n%d: %d peers, %v", i, meta.Meta.Size, err)
		}
	}
	if r := e.CLI("cluster", "status"); r.Code != 0 || !strings.Contains(r.Stdout, e.APIURL(3)) {
		t.Errorf("exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	e.run(t, 0, "", nil, "room", "pub", "keep", "hi")
}
