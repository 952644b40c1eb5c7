package upstream

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"

	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// These tests have what services/authcallout/internal/callout/undecided.go relies on when it closes a login that it cannot decide.

// A login that waits hears nothing for two seconds, and then a PING. If that came sooner, it would come before the login is closed,
// and the Java client would give up. If none comes any more, the auth service can wait longer.
func TestWaitingLoginIsPingedAfterTwoSeconds(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	l := startWaitingLogin(t)
	line, err := l.client.ReadString('\n')
	if took := time.Since(l.began); line != "PING\r\n" || took < 2*time.Second {
		t.Errorf("after %s it gets %q, %v", took, line, err)
	}
}

// A server lists a login that waits without an account, and a kick closes it without an error. Otherwise libraries would take a
// missing quorum for a wrong credential.
func TestKickClosesAWaitingLogin(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	l := startWaitingLogin(t)
	if account := l.listedAccount(t); account != "" {
		t.Errorf("it is listed in account %s", account)
	}
	if got := l.kick(t, cluster.Patience); got != sys.Closed {
		t.Fatalf("after a kick it is %s", got)
	}
	if err := l.server.answer(l.request, "too late"); err != nil {
		t.Fatal(err)
	}
	if rest, err := io.ReadAll(l.client); err != nil || strings.Contains(string(rest), "-ERR") {
		t.Errorf("its client gets %q, %v", rest, err)
	}
}

// A server answers a request for a connection that it does not have. Otherwise sys.AnyResponds would take it for cut off.
func TestListOfAnAbsentConnectionIsAnswered(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	system := startWithCallout(t).connect(t, 0, "sys")
	m, err := system.Request("$SYS.REQ.SERVER.PING.CONNZ", []byte(`{"cid":1,"auth":true}`), cluster.Patience)
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(string(m.Data), `"connections":[]`) {
		t.Errorf("the server lists %s", m.Data)
	}
}

// A server lists an admitted login with its account. Otherwise an auth service could close a login that another
// auth service has admitted.
func TestAdmittedLoginIsListedWithItsAccount(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	l := startWaitingLogin(t)
	if err := l.server.answer(l.request, ""); err != nil {
		t.Fatal(err)
	}
	cluster.WaitFor(t, cluster.Patience, "the account in the list", func() error {
		if account := l.listedAccount(t); account != "BUS" {
			return fmt.Errorf("it is %q", account)
		}
		return nil
	})
}

// A reload closes a waiting login that names a user or an nkey. For a login with only a token it asks the callout again, and waits
// for the response. If the reload came as a request, the server handles no kick meanwhile. So the auth service refuses such a login;
// if this fails, it can close it like any other.
func TestReloadAsksAgainAboutAWaitingLogin(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	l := startWaitingLogin(t)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	reloaded := make(chan error, 1)
	go func() { reloaded <- sys.Reload(ctx, l.system, l.serverID) }()

	repeated, clientID := nextRequest(t, l.requests)
	if clientID != l.clientID {
		t.Fatalf("it asks about client %d, want %d", clientID, l.clientID)
	}
	if got := l.kick(t, time.Second); got != sys.Silent {
		t.Errorf("a kick during the reload: %s", got)
	}
	if len(reloaded) > 0 {
		t.Error("the reload has not waited for the response")
	}
	if err := errors.Join(l.server.answer(repeated, "undecided"), <-reloaded); err != nil {
		t.Error(err)
	}
}

// waitingLogin is a client that has sent its CONNECT, and about which the callout has not responded.
type waitingLogin struct {
	server   calloutServer
	system   *nats.Conn
	requests *nats.Subscription
	request  *nats.Msg
	serverID string
	clientID uint64
	client   *bufio.Reader
	began    time.Time // just before the CONNECT
}

func startWaitingLogin(t *testing.T) waitingLogin {
	t.Helper()
	l := waitingLogin{server: startWithCallout(t)}
	l.system = l.server.connect(t, 0, "sys")
	l.serverID = l.system.ConnectedServerId()
	callout := l.server.connect(t, 0, "bus")
	requests, err := callout.SubscribeSync("$SYS.REQ.USER.AUTH")
	if err := errors.Join(err, callout.Flush()); err != nil {
		t.Fatal(err)
	}
	l.requests = requests

	conn, err := net.Dial("tcp", l.server.address(0))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	l.client = bufio.NewReader(conn)
	if _, err := l.client.ReadString('\n'); err != nil { // INFO
		t.Fatal(err)
	}
	l.began = time.Now()
	if _, err := io.WriteString(conn, `CONNECT {"auth_token":"secret","verbose":false}`+"\r\n"); err != nil {
		t.Fatal(err)
	}
	l.request, l.clientID = nextRequest(t, requests)
	return l
}

func nextRequest(t *testing.T, requests *nats.Subscription) (_ *nats.Msg, clientID uint64) {
	t.Helper()
	m, err := requests.NextMsg(time.Minute)
	if err != nil {
		t.Fatalf("the server does not ask the callout: %v", err)
	}
	claims, err := jwt.DecodeAuthorizationRequestClaims(string(m.Data))
	if err != nil {
		t.Fatal(err)
	}
	return m, claims.ClientInformation.ID
}

func (l waitingLogin) kick(t *testing.T, timeout time.Duration) sys.Outcome {
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	return sys.Kick(ctx, l.system, l.serverID, l.clientID)
}

func (l waitingLogin) listedAccount(t *testing.T) string {
	t.Helper()
	m, err := l.system.Request("$SYS.REQ.SERVER.PING.CONNZ", fmt.Appendf(nil, `{"cid":%d,"auth":true}`, l.clientID), cluster.Patience)
	if err != nil {
		t.Fatal(err)
	}
	var list struct {
		Data struct{ Connections []struct{ Account string } }
	}
	if err := json.Unmarshal(m.Data, &list); err != nil || len(list.Data.Connections) != 1 {
		t.Fatalf("the server lists %s", m.Data)
	}
	return list.Data.Connections[0].Account
}
