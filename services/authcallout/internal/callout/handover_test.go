package callout

import (
	"slices"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
)

func TestHandoverKeyMayOnlyMoveTheMetadataLeader(t *testing.T) {
	g := newServiceFixture(t)
	g.service.cfg.HandoverKey = g.client.pub

	session := connectAsBackup(t, g, BackupKeys{}, "")
	if session == nil || session.Audience != "SYS" {
		t.Fatalf("the session is %v", session)
	}
	mayPublish, maySubscribe := []string{"$JS.API.META.LEADER.STEPDOWN"}, []string{"_INBOX_handover.>"}
	if !slices.Equal(session.Pub.Allow, mayPublish) || !slices.Equal(session.Sub.Allow, maySubscribe) || session.Resp != nil {
		t.Errorf("it may %+v", session.Permissions)
	}
}

func TestHandoverKeyMustBeProven(t *testing.T) {
	g := newServiceFixture(t)
	g.service.cfg.HandoverKey = g.client.pub
	request := g.requestParts(t)
	request.natsClaim("connect_opts")["sig"] = g.sign(t, g.session, clientNonce)
	g.handleAndWait(t, g.newJob(request.message(t)))
	g.wantCounted(t, "deny", "signature")

	g = newServiceFixture(t)
	g.service.cfg.HandoverKey = g.session.pub
	if session := connectAsBackup(t, g, BackupKeys{}, ""); session == nil || session.Audience != "BUS" {
		t.Errorf("another key gets %v", session)
	}
}

func TestTokenOfAUserWithTheHandoverKeyIsNoHandover(t *testing.T) {
	g := newServiceFixture(t)
	g.service.cfg.HandoverKey = g.client.pub
	key, err := bus.ParseUserKey(g.client.pub)
	must(t, err)

	for name, tt := range map[string]struct {
		identity Request
		want     bool
	}{
		"signature":      {Request{User: key}, true},
		"login token":    {Request{User: key, tokenID: "token"}, false},
		"workload login": {Request{User: key, workload: access.WorkloadSession{ID: "workload"}}, false},
	} {
		if got := g.service.isHandoverLogin(tt.identity); got != tt.want {
			t.Errorf("%s: isHandoverLogin is %t, want %t", name, got, tt.want)
		}
	}
}
