package connevents

import (
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/account/connreport"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/natsd/sys"
)

// addTokenUser adds the machine store7, and returns the login with its token.
func (f fixture) addTokenUser(isLeaf bool, reason string) connreport.Login {
	u := accesstest.User(accesstest.Key(f.t), "store7")
	u.Machine = true
	id := addToken(&u, f.records.T, "")
	(*u.Tokens)[0].Leaf = isLeaf
	f.records.Put(1, u.Key.Hex(), accesstest.Encode(f.t, u))
	return connreport.Login{User: u.Key.NKey(), Account: "shop", Token: id, Reason: reason}
}

func (f fixture) disconnect(login connreport.Login, opened time.Time) {
	data := fmt.Appendf(nil,
		`{"server":{"id":"N1","name":"n1"},"client":{"id":1,"acc":"APP_shop","user":%q,"start":%q,"tags":["@1:0","+token:%s"]},"reason":%q}`,
		login.User, opened.Format(time.RFC3339Nano), login.Token, login.Reason)
	e, _ := sys.ParseEvent(data)
	f.HandleServerEvent(&nats.Msg{Subject: "sys.app.shop.DISCONNECT", Data: data}, e)
	for _, kicked := range f.kicks.takeResolved(f.records.T.Add(kickReasonTimeout)) {
		f.events.add(kicked)
	}
}

func TestWhichLinksKeepFailing(t *testing.T) {
	for _, tt := range []struct {
		name, reason    string
		isLeaf          bool
		servers, rounds int
		pause           time.Duration
		want            string
	}{
		{"a large message", "max_payload", true, 1, 3, time.Second, "store7 max_payload 3;"},
		{"a loop", "protocol", true, 1, 3, 95 * time.Second, "store7 protocol 3;"},
		{"a client", "max_payload", false, 1, 3, time.Second, ""},
		{"two cuts", "network", true, 1, 2, time.Second, ""},
		{"one cut of three servers", "network", true, 3, 1, time.Second, ""},
		{"kicks", "kicked", true, 3, 3, time.Second, ""},
		{"changed shares", "shares_changed", true, 3, 3, time.Second, ""},
		{"a rolling restart", "server_shutdown", true, 3, 3, time.Second, ""},
	} {
		f := newFixture(t)
		login := f.addTokenUser(tt.isLeaf, tt.reason)
		for range tt.rounds {
			opened := f.records.T
			f.serverEvent(login.User, 1, "")
			for range tt.servers {
				f.pass(time.Second)
				f.disconnect(login, opened)
			}
			f.pass(tt.pause)
		}
		f.wantTroubles(tt.name, tt.want)
		f.serverEvent(login.User, 1, "")
		f.pass(3 * time.Minute)
		f.wantTroubles(tt.name+", after three minutes with a link", "")
	}
}

func TestNewTokenIsOfTheSameKind(t *testing.T) {
	for isLeaf, want := range map[bool]string{
		true:  "unibusctl token create store7 --account shop --leaf --out DIR --expires never",
		false: "unibusctl token create --user store7 --account shop --expires never",
	} {
		for _, reason := range []string{"token_ended", "token"} {
			f := newFixture(t)
			f.refuse(f.addTokenUser(isLeaf, reason))
			if got := f.Find(f.state(), Scope{IsAll: true}, Query{}, 1).Events[0].Next; got != want {
				t.Errorf("after %s the next step is %q, want %q", reason, got, want)
			}
		}
	}
}

// The warning about a flapping site points to user show, which leaves out routine disconnects.
func TestSiteThatKeepsRestartingShowsItsReason(t *testing.T) {
	f := newFixture(t)
	login := f.addTokenUser(true, "Client Closed")
	for _, want := range []int{0, 0, 1} {
		opened := f.records.T
		f.serverEvent(login.User, 1, "")
		f.pass(time.Second)
		f.disconnect(login, opened)
		f.pass(time.Second)
		if got := f.Find(f.state(), Scope{IsAll: true}, Query{}, 10); got.Total != want {
			t.Errorf("%d events are listed, want %d: %+v", got.Total, want, got.Events)
		}
	}
}
