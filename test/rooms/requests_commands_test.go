package rooms

import (
	"errors"
	"fmt"
	"io"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// runningCommand is unibusctl in the background.
type runningCommand struct {
	t      *testing.T
	cmd    *exec.Cmd
	stdin  io.WriteCloser
	output cluster.Buffer // stdout and stderr
}

// startOnNode1 starts unibusctl with a connection to node 1, where the others have their subscriptions already.
func (w *world) startOnNode1(t *testing.T, as *team.Person, args ...string) *runningCommand {
	t.Helper()
	c := &runningCommand{t: t, cmd: w.CLICommand(w.onNode1(t, as), args...)}
	c.cmd.Stdout, c.cmd.Stderr = &c.output, &c.output
	var err error
	c.stdin, err = c.cmd.StdinPipe()
	noError(t, err)
	noError(t, c.cmd.Start())
	t.Cleanup(func() { _ = c.cmd.Process.Kill(); _ = c.cmd.Wait() })
	return c
}

func (w *world) onNode1(t *testing.T, as *team.Person) map[string]string {
	return map[string]string{"UNIBUS_IDENTITY": as.SeedFile(t), "UNIBUS_NATS_URL": w.NATSURL(1)}
}

// waitForLine waits for a line of output that has all parts.
func (c *runningCommand) waitForLine(parts ...string) {
	c.t.Helper()
	cluster.WaitFor(c.t, responseTimeout, "a line with "+strings.Join(parts, " and "), func() error {
	lines:
		for line := range strings.Lines(c.output.String()) {
			for _, part := range parts {
				if !strings.Contains(line, part) {
					continue lines
				}
			}
			return nil
		}
		return errors.New(c.output.String())
	})
}

func (c *runningCommand) send(line string) { fmt.Fprintln(c.stdin, line) }

func (c *runningCommand) wantExit(code int) {
	c.t.Helper()
	late := time.AfterFunc(responseTimeout, func() { _ = c.cmd.Process.Kill() })
	defer late.Stop()
	if _ = c.cmd.Wait(); c.cmd.ProcessState.ExitCode() != code {
		c.t.Errorf("%v: %v, want exit %d: %s", c.cmd.Args[1:], c.cmd.ProcessState, code, c.output.String())
	}
}

// unibusctl request and reply work with each other and with nats.go. Their output and exit codes are those of the guide.
func (w *world) requestAndReplyCommands(t *testing.T) {
	r := w.newRequestRoom(t, "ops", bus.RoomOptions{})
	script := `case $UNIBUS_TOPIC in
		run.upper) tr a-z A-Z;; run.who) echo "$UNIBUS_SENDER";; run.large) head -c 2000000 /dev/zero;;
		*) echo partial; echo secret >&2; exit 7;; esac`
	replier := w.startOnNode1(t, r.responder, "reply", "ops", "run.*", "--exec", script)
	replier.waitForLine("responding to run.* in room ops")
	_, err := r.responderNC.Subscribe(r.pattern("*.who"), func(m *nats.Msg) { _ = m.Respond([]byte("stock " + m.Header.Get("Accept"))) })
	noError(t, err)
	noError(t, r.responderNC.Flush())

	env := w.onNode1(t, r.requester)
	for _, c := range []struct {
		line   string
		code   int
		stdout []string // all of it, in any order
		stderr string
	}{
		{"run.upper ping", 0, []string{"PING"}, ""},
		{"run.upper -", 0, []string{"FROM\x00STDIN\n"}, ""},
		{"only.who -H Accept:a,b", 0, []string{"stock a,b"}, ""},
		{"run.who --count 2", 0, []string{"ops-responder: ops-requester\n", "(unnamed): stock\n"}, ""},
		{"only.who --count 0 --idle 10ms", 0, []string{"(unnamed): stock\n"}, ""},
		{"only.who --count 2 --idle 10ms", 3, []string{"(unnamed): stock\n"}, "only 1 of 2 responses"},
		{"run.fail", 1, []string{"partial\n"}, "exit status 7 (500)"},
		{"run.large", 1, nil, "too large"},
		{"nobody", 3, nil, "topic nobody of room ops has no responders"},
		{"run.upper hi --json", 0, []string{`{"room":"ops","topic":"run.upper","handle":"ops-responder","nkey":"` +
			r.responder.Key().NKey() + `","headers":[],"data":"SEk=","text":"HI"}` + "\n"}, ""},
	} {
		res := w.CLIEnvironment(env, strings.NewReader("from\x00stdin\n"), append([]string{"request", "ops"}, strings.Fields(c.line)...)...)
		rest := res.Stdout
		for _, part := range c.stdout {
			rest = strings.Replace(rest, part, "", 1)
		}
		if res.Code != c.code || rest != "" || len(res.Stdout) != len(strings.Join(c.stdout, "")) ||
			!strings.Contains(res.Stderr, c.stderr) || strings.Contains(res.Stderr, "secret") {
			t.Errorf("request ops %s: %+v", c.line, res)
		}
	}
	replier.waitForLine("run.fail of ops-requester has failed", "secret")
	noError(t, replier.cmd.Process.Signal(syscall.SIGINT))
	replier.wantExit(130)

	once := w.startOnNode1(t, r.responder, "reply", "ops", "ping", "pong", "--count", "1")
	once.waitForLine("responding")
	if m, err := r.requesterNC.Request(r.subject("ping"), nil, responseTimeout); err != nil || string(m.Data) != "pong" {
		t.Errorf("nats.go gets %v, %v", m, err)
	}
	once.wantExit(0)

	demoted := w.startOnNode1(t, r.responder, "reply", "ops", "ping", "pong")
	demoted.waitForLine("responding")
	w.Join(r.id, r.responder, bus.Reader)
	demoted.waitForLine("no longer a writer of room ops")
	demoted.wantExit(1)
}

// room pipe sends live requests and responds to them. It also prints the replies to its own messages of the kind that
// Room.Request sends, and no others.
func (w *world) pipeRequestsAndResponds(t *testing.T) {
	r := w.newRequestRoom(t, "piped", bus.RoomOptions{Durable: true})
	pipe := w.startOnNode1(t, r.requester, "room", "pipe", "--json", "--requests", "to-pipe")
	pipe.waitForLine(`{"hearing":["piped"]}`)

	_, err := r.responderNC.Subscribe(r.pattern("echo"), func(m *nats.Msg) { _ = m.Respond(m.Data) })
	noError(t, err)
	responses := subscribeFlushed(t, r.responderNC, r.responderNC.NewInbox())
	pipe.send(`{"room":"piped","topic":"echo","text":"hi","responses":1}`)
	pipe.waitForLine(`{"room":"piped","topic":"echo","handle":"","nkey":"","headers":[],"data":"aGk=","text":"hi","response_to":1}`)
	pipe.waitForLine(`{"sent":1,"room":"piped","responses":1}`)
	pipe.send(`{"room":"piped","topic":"nobody","responses":1}`)
	pipe.waitForLine(`{"sent":2,"room":"piped","code":"unavailable"`, "no responders")

	publishFlushed(t, r.responderNC, &nats.Msg{
		Subject: protocol.RequestSubject(r.id, r.responder.Key(), "to-pipe"), Reply: responses.Subject, Data: []byte("ping"),
	})
	pipe.waitForLine(`"handle":"piped-responder"`, `"text":"ping","request":1}`)
	pipe.send(`{"reply_to":1,"text":"pong"}`)
	pipe.send(`{"reply_to":1,"failure":{"code":404,"description":"no such disk"}}`)
	pipe.send(`{"reply_to":2,"text":"pong"}`)
	if m := nextMessage(t, responses); string(m.Data) != "pong" || m.Header.Get("Unibus-Responder") != r.requester.Key().NKey() {
		t.Errorf("nats.go gets %q with %v", m.Data, m.Header)
	}
	if m := nextMessage(t, responses); m.Header.Get("Nats-Service-Error") != "no such disk" {
		t.Errorf("a failure arrives as %v", m.Header)
	}
	pipe.waitForLine(`{"sent":5,"code":"not_found"`)

	room := w.OpenRoom(t, r.responder, r.id)
	_, err = room.Subscribe(timeoutContext(t), sdk.SubscribeOptions{Topic: "stored"}, func(m sdk.Message) {
		_, _ = room.Publish(t.Context(), "_re."+m.Sender.NKey()+".other", []byte("not asked for"))
		_ = room.Reply(t.Context(), m, []byte("the reply"))
	})
	noError(t, err)
	pipe.send(`{"room":"piped","topic":"stored","text":"?","headers":[{"name":"Unibus-Request","value":"id1"}]}`)
	pipe.waitForLine(`"topic":"_re.`+r.requester.Key().NKey()+`.id1"`, `"text":"the reply"`)
	noError(t, pipe.stdin.Close())
	if pipe.wantExit(0); strings.Contains(pipe.output.String(), "not asked for") {
		t.Errorf("the pipe prints the replies to other requests: %s", pipe.output.String())
	}
}
