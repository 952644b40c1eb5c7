package rooms

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// TestFleetSafety checks that a request runs only where and while its requester means it to.
func TestFleetSafety(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{Long: true})
	t.Run("expired requests", w.expiredRequestsAreNotRun)
	t.Run("wrong clocks", w.wrongClocksAgree)
	t.Run("batches", w.requestsGoInBatches)
}

func readWords(file string) string {
	text, _ := os.ReadFile(file) // it may not exist yet
	return strings.Join(strings.Fields(string(text)), " ")
}

// A request that has timed out is not run: neither by a host that was paused, nor by one that was busy.
func (w *world) expiredRequestsAreNotRun(t *testing.T) {
	r := w.newRequestRoom(t, "expiry", bus.RoomOptions{})
	dir := t.TempDir()
	ran := filepath.Join(dir, "ran")
	agent := w.startOnNode1(t, r.responder, "reply", "expiry", "cmd.*", "--exec",
		`cd `+dir+`; echo $UNIBUS_TOPIC >>ran; [ $UNIBUS_TOPIC != cmd.slow ] || until [ -e go ]; do sleep 0.1; done`)
	agent.waitForLine("responding to")
	request := func(topic, timeout string, code int) {
		t.Helper()
		res := w.CLIEnvironment(w.onNode1(t, r.requester), nil, "request", "expiry", topic, "--timeout", timeout)
		if res.Code != code || (code == 3 && !strings.Contains(res.Stderr, "has responded")) {
			t.Fatalf("%s: %+v, want exit code %d", topic, res, code)
		}
	}
	noError(t, agent.cmd.Process.Signal(syscall.SIGSTOP))
	request("cmd.reboot", "3s", 3)
	noError(t, agent.cmd.Process.Signal(syscall.SIGCONT))
	agent.waitForLine("the request cmd.reboot in room expiry has expired, and is not run")

	request("cmd.slow", "3s", 3)
	request("cmd.behind", "3s", 3)
	noError(t, os.WriteFile(filepath.Join(dir, "go"), nil, 0o600))
	agent.waitForLine("the request cmd.behind in room expiry has expired")

	past := nats.Header{"Unibus-Expires": {time.Now().Add(-time.Minute).Format(time.RFC3339)}}
	publishFlushed(t, r.requesterNC, &nats.Msg{Subject: r.subject("cmd.past"), Reply: r.requesterNC.NewInbox(), Header: past})
	stockRequestEventually(t, r.requesterNC, &nats.Msg{Subject: r.subject("cmd.stock")})
	request("cmd.fresh", "30s", 0)
	if got := readWords(ran); got != "cmd.slow cmd.stock cmd.fresh" {
		t.Errorf("the host has run %s", got)
	}
}

// Requests keep working, and still expire, between machines whose clocks are half a minute off in either direction.
func (w *world) wrongClocksAgree(t *testing.T) {
	r := w.newRequestRoom(t, "clocks", bus.RoomOptions{})
	open := func(p *team.Person, ahead time.Duration) *sdk.Room {
		api, err := sdk.New(sdk.Config{
			URLs: []string{w.APIURL(1)}, CAFile: w.CA(), Identity: p.Identity(t), Now: func() time.Time { return time.Now().Add(ahead) },
		})
		noError(t, err)
		t.Cleanup(api.Close)
		room, err := w.Connect(t, p, func(cfg *sdk.DialConfig) { cfg.API = api }).Room(t.Context(), "clocks")
		noError(t, err)
		return room
	}
	for _, ahead := range []time.Duration{30 * time.Second, -30 * time.Second} {
		responder := open(r.responder, ahead)
		received := make(chan sdk.Message, 1)
		sub, err := responder.SubscribeRequests(t.Context(), sdk.ResponderOptions{}, func(m sdk.Message) {
			received <- m
			_ = responder.Reply(t.Context(), m, nil) // the requester checks it
		})
		noError(t, err)
		requester := open(r.requester, -ahead)
		ctx, cancel := context.WithTimeout(t.Context(), 6*time.Second)
		_, err = requester.RequestOne(ctx, "ping", nil)
		cancel()
		noError(t, err)
		m := <-received
		if len(m.Header) > 0 {
			t.Errorf("the handler sees the headers %v", m.Header)
		}
		cluster.WaitFor(t, 20*time.Second, "the request to expire", func() error {
			if responder.CheckRequest(t.Context(), m) == nil {
				return errors.New("it is valid")
			}
			return nil
		})
		sub.Unsubscribe()
	}
}

// --batch keeps to its number of hosts, and --stop-on-failure leaves the later ones alone.
func (w *world) requestsGoInBatches(t *testing.T) {
	operator := w.AddUser("operator")
	w.AddRoom("fleet", operator, bus.RoomOptions{})
	log := filepath.Join(t.TempDir(), "log")
	w.addHost("db-1", "cmd.db.>")
	var limited *team.Person
	for _, name := range []string{"web-1", "web-2", "web-3", "web-4"} {
		limited = w.addHost(name, "cmd.all.>", "cmd.{handle}.>")
		w.startOnNode1(t, limited, "reply", "fleet", "cmd.>", "--exec", `log=`+log+`; case $UNIBUS_TOPIC in
			*.count) echo + >>$log; until [ $(wc -l <$log) -ge 2 ]; do sleep 0.1; done; sleep 0.5; echo - >>$log ;;
			*) echo `+name+` >>$log; [ $UNIBUS_TOPIC != cmd.web-2.upgrade ] ;;
			esac && echo ok`).waitForLine("responding to")
	}
	request := func(as *team.Person, line string, code int, stdout, stderr string) (ran string) {
		t.Helper()
		noError(t, os.WriteFile(log, nil, 0o600))
		res := w.CLIEnvironment(w.onNode1(t, as), nil, append([]string{"request", "fleet"}, strings.Fields(line)...)...)
		if res.Code != code || !strings.HasSuffix(res.Stdout, stdout) || !strings.Contains(res.Stderr, stderr) {
			t.Errorf("%s: %+v, want exit code %d, %q and %q", line, res, code, stdout, stderr)
		}
		return readWords(log)
	}
	wantRan := func(got, want string) {
		t.Helper()
		if got != want {
			t.Errorf("the request has run on %q, want %q", got, want)
		}
	}
	running, most := 0, 0
	for event := range strings.FieldsSeq(request(operator, "cmd.{handle}.count --all --batch 2", 0, ": ok\n", "4 of 4 machines responded")) {
		running += map[string]int{"+": 1, "-": -1}[event]
		most = max(most, running)
	}
	if most != 2 {
		t.Errorf("%d hosts have run the request at once, want 2", most)
	}
	const upgrade = "cmd.{handle}.upgrade --all --batch 1"
	wantRan(request(operator, upgrade, 1, "web-4: ok\n", "1 of 4 machines reported a failure"), "web-1 web-2 web-3 web-4")
	wantRan(request(operator, upgrade+" --stop-on-failure", 1, "web-3 was skipped\nweb-4 was skipped\n", "2 skipped"), "web-1 web-2")
	wantRan(request(operator, "cmd.all.upgrade --all --batch 1", 2, "", "{handle}"), "")
	wantRan(request(limited, upgrade, 1, "", "you are limited to some topics"), "")

	w.addHost("web-0", "cmd.{handle}.>") // it has no agent
	wantRan(request(operator, upgrade+" --stop-on-failure --json", 3,
		`{"expected":5,"responded":0,"failed":[],"missing":["web-0"],"skipped":["web-1","web-2","web-3","web-4"]}`+"\n", "1 of 5"), "")
	w.addHost("wide", "cmd.>")
	wantRan(request(operator, upgrade, 2, "", "wide lacks topic permissions of its own"), "")
	wantRan(request(operator, upgrade+" --yes", 3, "wide did not respond\n", "2 of 6"), "web-1 web-2 web-3 web-4")
}
