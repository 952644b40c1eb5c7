package streamclient

import (
	"reflect"
	"testing"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/natsperm"
)

// A republished message has headers like those of the server, which come last.
func TestDirectResponseTrustsOnlyServersHeaders(t *testing.T) {
	stored := nats.Header{nats.JSSequence: {"1"}, nats.JSSubject: {"forged"}, "Status": {"404"}}
	m, err := parseDirectResponse(&nats.Msg{Header: nats.Header{nats.JSSequence: {"1", "7"}, nats.JSSubject: {"forged", "real"}, "Status": {"404"}}})
	if err != nil || m == nil || m.Seq != 7 || m.Subject != "real" || !reflect.DeepEqual(m.Header, stored) {
		t.Errorf("%+v: %v", m, err)
	}
	if m, err := parseDirectResponse(&nats.Msg{Header: nats.Header{"Status": {"404"}}}); m != nil || err != nil {
		t.Errorf("without a message: %+v: %v", m, err)
	}
}

func TestStreamNamesCannotChangeRequest(t *testing.T) {
	for name, isValid := range map[string]bool{"ORDERS": true, `<b"x"`: true, "": false, "a.b": false, "*": false, "a b": false, "a\r\nPUB": false} {
		if IsName(name) != isValid {
			t.Errorf("%q is valid: %t", name, !isValid)
		}
	}
}

func TestInboxFollowsGrant(t *testing.T) {
	subscribing := func(allow ...string) bus.AccountRights {
		return bus.AccountRights{Mode: bus.AccountPatterns, Subscribe: bus.SubjectPatterns{Allow: allow}}
	}
	for _, c := range []struct {
		rights bus.AccountRights
		want   string
	}{
		{bus.AccountRights{Mode: bus.AccountFull}, protocol.CheckInboxPrefix + ".ui"},
		{bus.AccountRights{Mode: bus.AccountSubscribeOnly}, ""},
		{subscribing("_INBOX.>"), "_INBOX.ann"},
		{subscribing("orders.>", "_INBOX_team.>"), "_INBOX_team"},
		{subscribing("orders.>"), ""},
	} {
		if got, _ := chooseInbox(c.rights.Mode, natsperm.ForCredential(c.rights), "ann"); got != c.want {
			t.Errorf("%s: %q, want %q", c.rights, got, c.want)
		}
	}
}
