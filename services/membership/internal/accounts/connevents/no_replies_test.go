package connevents

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/logline"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/services/membership/internal/accounts/violations"
)

// A client is reported, while it is connected and afterwards, only if a missing inbox prefix explains its traffic.
func TestClientWithoutInboxPrefixIsReported(t *testing.T) {
	for name, c := range map[string]struct {
		preset     bus.Preset
		inbox      string
		seen       traffic
		isReported bool
	}{
		"requests without replies":     {"call:a", "_INBOX.web", traffic{sent: 1}, true},
		"requests with replies":        {"call:a", "_INBOX.web", traffic{sent: 2, received: 1}, false},
		"an idle client":               {"call:a", "_INBOX.web", traffic{age: time.Hour}, false},
		"the shared inbox":             {"call:a", "", traffic{sent: 1}, false},
		"a publisher that has waited":  {"publish:a", "_INBOX.web", traffic{sent: 1, age: 2 * time.Second}, true},
		"a publisher that didn't wait": {"publish:a", "_INBOX.web", traffic{sent: 1}, false},
	} {
		f := newFixture(t)
		u := accesstest.User(accesstest.Key(t), "web").WithAccountGrants([]record.AccountGrant{
			{Account: "shop", Mode: bus.AccountPatterns, Presets: []bus.Preset{c.preset}, Inbox: c.inbox},
		})
		f.records.Put(1, u.Key.Hex(), accesstest.Encode(t, u))
		start := f.records.T.Add(-c.seen.age)

		open := bus.ConnectionInfo{SignPub: u.Key, NKey: u.Key.NKey(), Account: "shop", Since: start, InMsgs: c.seen.sent, OutMsgs: c.seen.received}
		subscribed := open
		subscribed.Subscriptions = 1
		stalls := f.Stalls(f.state(), []bus.ConnectionInfo{open, open, subscribed})

		data := fmt.Appendf(nil, `{"server":{"id":"N1"},"client":{"id":1,"acc":"APP_shop","user":%q,"start":%q},`+
			`"sent":{"msgs":%d},"received":{"msgs":%d},"reason":"Client Closed"}`,
			u.Key.NKey(), start.Format(time.RFC3339Nano), c.seen.sent, c.seen.received)
		e, _ := sys.ParseEvent(data)
		f.HandleServerEvent(&nats.Msg{Subject: "sys.app.shop.DISCONNECT", Data: data}, e)
		disconnects := f.Find(f.state(), Scope{IsAll: true}, Query{}, 10).Events

		for _, events := range [][]bus.ConnectionEvent{stalls, disconnects} {
			if isReported := len(events) == 1 && strings.HasSuffix(events[0].Summary, "inbox prefix (_INBOX.web)"); isReported != c.isReported {
				t.Errorf("%s: %+v", name, events)
			}
		}
		if c.isReported && stalls[0].Count != 2 {
			t.Errorf("%s: %d stalled connections, want 2", name, stalls[0].Count)
		}
		f.wantTroubles(name, "") // it may be a healthy publisher, so it raises no alert
	}
}

func TestDeniedPublisherIsNotToldToSetAnInboxPrefix(t *testing.T) {
	f := newFixture(t)
	u := accesstest.User(accesstest.Key(t), "web").WithAccountGrants([]record.AccountGrant{
		{Account: "shop", Mode: bus.AccountPatterns, Presets: []bus.Preset{"call:a"}, Inbox: "_INBOX.web"},
	})
	f.records.Put(1, u.Key.Hex(), accesstest.Encode(t, u))
	add := func(kind bus.ConnectionEventKind, reason, subject, node string) {
		f.events.add(event{Kind: kind, User: u.Key.NKey(), Account: "shop", Reason: reason, Subject: subject, Node: node, Count: 1, Last: f.records.T})
	}
	check := func(when string, isReported bool) {
		t.Helper()
		stalls := f.Stalls(f.state(), []bus.ConnectionInfo{{SignPub: u.Key, NKey: u.Key.NKey(), Account: "shop", Server: "n1", InMsgs: 1}})
		for _, events := range [][]bus.ConnectionEvent{stalls, f.Find(f.state(), Scope{IsAll: true}, Query{}, 10).Events} {
			if slices.ContainsFunc(events, func(e bus.ConnectionEvent) bool { return e.Reason == bus.NoRepliesReason }) != isReported {
				t.Errorf("%s: %+v", when, events)
			}
		}
	}

	add(bus.Disconnect, bus.NoRepliesReason, "", "n1")
	add(bus.Violation, string(logline.Publish), "orders.old", "n2")
	check("denied on another node", true)
	add(bus.Violation, string(logline.Publish), "orders.new", "n1")
	check("denied a publication", false)
	add(bus.Violation, string(logline.Subscribe), violations.AnyInbox, "n1")
	check("also denied an inbox", true)
}
