package upstream

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"unibus.internal/internal/natsd/sys"
)

// calloutServer is one server that asks an auth callout about each user but bus and sys, and waits long for the response.
type calloutServer struct {
	*servers
	issuer nkeys.KeyPair
}

func startWithCallout(t *testing.T) calloutServer {
	t.Helper()
	issuer, err := nkeys.CreateAccount(nkeys.AlgEd25519)
	if err != nil {
		t.Fatal(err)
	}
	public, _ := issuer.PublicKey()
	const config = "authorization { timeout: 300, auth_callout { issuer: %s, account: BUS, auth_users: [ bus, sys ] } }\n"
	return calloutServer{start(t, 1, fmt.Sprintf(config, public)), issuer}
}

// answer admits the client of a request to BUS, unless there is a refusal.
func (s calloutServer) answer(m *nats.Msg, refusal string) error {
	q, err := jwt.DecodeAuthorizationRequestClaims(string(m.Data))
	if err != nil {
		return err
	}
	user, response := jwt.NewUserClaims(q.UserNkey), jwt.NewAuthorizationResponseClaims(q.UserNkey)
	user.Audience, response.Audience, response.Error = "BUS", q.Server.ID, refusal
	if refusal == "" {
		response.Jwt, _ = user.Encode(s.issuer)
	}
	text, err := response.Encode(s.issuer)
	return errors.Join(err, m.Respond([]byte(text)))
}

// Every queue group gets each auth callout request, whose reply subject names the server, and only
// the first response counts. The auth services rely on this to take over from a frozen one
// (services/authcallout/internal/callout/dispatch.go). Otherwise a late response could close or change a
// connection, and logins would wait for another node.
func TestFirstCalloutResponseWins(t *testing.T) {
	t.Parallel()
	s := startWithCallout(t)
	callout := s.connect(t, 0, "bus")
	answered := make(chan error, 1)
	_, err1 := callout.QueueSubscribe("$SYS.REQ.USER.AUTH", "a",
		func(m *nats.Msg) { answered <- errors.Join(s.answer(m, ""), s.answer(m, "at once")) })
	standby, err2 := callout.QueueSubscribeSync("$SYS.REQ.USER.AUTH", "b")
	if err := errors.Join(err1, err2, callout.Flush()); err != nil {
		t.Fatal(err)
	}
	nc := s.connect(t, 0, "alice", nats.NoReconnect())
	m, err := standby.NextMsg(time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	if want := "$SYS._INBOX." + sys.PeerID(nc.ConnectedServerName()) + "."; !strings.HasPrefix(m.Reply, want) {
		t.Errorf("the reply subject is %s, want %s...", m.Reply, want)
	}
	if err := errors.Join(<-answered, s.answer(m, "later"), callout.Flush(), nc.Flush()); err != nil {
		t.Errorf("after a second and a third answer: %v", err)
	}
}
