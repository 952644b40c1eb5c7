package upstream

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"unibus.internal/test/cluster"
)

// Account SYS sees each JetStream call, with a header in which the server names the caller, whatever the client has put there. If this
// fails, the audit log misses deleted streams, or blames somebody else (streamaudit).
func TestCallsNameTheirCaller(t *testing.T) {
	t.Parallel()
	s := start(t, 1, "")
	observer := s.connect(t, 0, "sys")
	calls, err := observer.SubscribeSync("$JS.API.STREAM.DELETE.*")
	call := nats.NewMsg("$JS.API.STREAM.DELETE.ORDERS")
	call.Reply = nats.NewInbox()
	call.Header.Set("Nats-Request-Info", `{"acc":"SMALL"}`)
	if err := errors.Join(err, observer.Flush(), s.connect(t, 0, "bus").PublishMsg(call)); err != nil {
		t.Fatal(err)
	}
	seen, err := calls.NextMsg(cluster.Patience)
	if err != nil {
		t.Fatal(err)
	}
	values := seen.Header.Values("Nats-Request-Info")
	if len(values) == 0 || !strings.Contains(values[len(values)-1], `"acc":"BUS"`) {
		t.Errorf("the last header does not name account BUS: %q", values)
	}
}

// If these words change, unibus tells operators a wrong reason for the end of a connection (connevents).
func TestReasonsOfDisconnects(t *testing.T) {
	t.Parallel()
	s := start(t, 1, "")
	observer := s.connect(t, 0, "sys")
	events, err := observer.SubscribeSync("$SYS.ACCOUNT.BUS.DISCONNECT")
	if err := errors.Join(err, observer.Flush()); err != nil {
		t.Fatal(err)
	}
	for want, end := range map[string]func(nc *nats.Conn){
		"Client Closed": (*nats.Conn).Close,
		"Kicked": func(nc *nats.Conn) {
			id, _ := nc.GetClientID()
			_ = observer.PublishRequest("$SYS.REQ.SERVER."+nc.ConnectedServerId()+".KICK", nats.NewInbox(), fmt.Appendf(nil, `{"cid":%d}`, id))
		},
		"Maximum Control Line Exceeded": func(nc *nats.Conn) { _ = nc.Publish(strings.Repeat("s", 8192), nil) },
	} {
		end(s.connect(t, 0, "bus", nats.NoReconnect()))
		m, err := events.NextMsg(cluster.Patience)
		if err != nil {
			t.Fatalf("%s: %v", want, err)
		}
		var event struct{ Reason string }
		if err := json.Unmarshal(m.Data, &event); err != nil || event.Reason != want {
			t.Errorf("the reason is %q, want %q: %v", event.Reason, want, err)
		}
	}
}

// Only the log tells of a permission violation. If its wording changes, unibusctl logs finds none (serverlog).
func TestViolationsInTheLog(t *testing.T) {
	t.Parallel()
	pair, err := nkeys.CreateUser(nkeys.AlgEd25519)
	if err != nil {
		t.Fatal(err)
	}
	key, _ := pair.PublicKey()
	s := start(t, 1, "")
	s.addUserWithoutRights(t, key)
	var nc *nats.Conn
	cluster.WaitFor(t, cluster.Patience, "the reload", func() (err error) {
		nc, err = nats.Connect("nats://"+s.address(0), nats.Nkey(key, pair.Sign), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
		return err
	})
	defer nc.Close()
	_, err = nc.SubscribeSync("heard")
	if err := errors.Join(err, nc.Publish("said", nil)); err != nil {
		t.Fatal(err)
	}
	for _, ending := range []string{`Subscription Violation - Subject "heard", SID 1`, `Publish Violation - Subject "said"`} {
		line := regexp.MustCompile(`(?m) - cid:\d+ - .* - "BUS/nkey:` + key + `" - ` + ending + `$`)
		cluster.WaitFor(t, 10*time.Second, ending, func() error {
			log, err := os.ReadFile(filepath.Join(s.dir, "log0"))
			if err == nil && !line.Match(log) {
				return fmt.Errorf("no such line in\n%s", log)
			}
			return err
		})
	}
}

// addUserWithoutRights gives account BUS of the first server a user who may neither publish nor subscribe, and asks the server to reload.
func (s *servers) addUserWithoutRights(t *testing.T, key string) {
	t.Helper()
	text, err := os.ReadFile(s.config(0))
	if err != nil {
		t.Fatal(err)
	}
	user := fmt.Sprintf(`{ nkey: %s, permissions: { publish: { deny: ">" }, subscribe: { deny: ">" } } }`, key)
	s.configure(t, 0, strings.Replace(string(text), "{ user: bus,", user+", { user: bus,", 1))
	if err := s.cmds[0].Process.Signal(syscall.SIGHUP); err != nil {
		t.Fatal(err)
	}
}
