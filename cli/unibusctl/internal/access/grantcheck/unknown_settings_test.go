package grantcheck

import (
	"strings"
	"testing"

	"unibus.internal/bus"
)

// askWithoutSettings prepares a question for a caller who knows only the names and statistics of the streams ORDERS and PAY.
func askWithoutSettings(t *testing.T, q Question, isComplete bool, statistics ...bus.AppStreamInfo) *Inquiry {
	t.Helper()
	shop := bus.AppAccountInfo{Name: "shop", Streams: []bus.AppStream{{Name: "ORDERS"}, {Name: "PAY"}}}
	streams := NamedStreams(shop, isComplete)
	streams.RuleOutCounters(statistics)

	cluster := Cluster{Accounts: []bus.AppAccountInfo{shop}, StreamsOf: func(bus.AppAccountInfo) Streams { return streams }}
	in, err := NewInquiry(cluster, "shop", q)
	if err != nil {
		t.Fatal(err)
	}
	return in
}

func TestStatisticsRuleOutCounters(t *testing.T) {
	yes, no := true, false
	for _, c := range []struct {
		name       string
		orders     bus.AppStreamInfo
		isComplete bool
		want       Verdict
	}{
		{"no counter", bus.AppStreamInfo{Name: "ORDERS", Counter: &no}, true, No},
		{"a counter", bus.AppStreamInfo{Name: "ORDERS", Counter: &yes}, true, Possibly},
		{"an older node", bus.AppStreamInfo{Name: "ORDERS"}, true, Possibly},
		{"outdated statistics", bus.AppStreamInfo{Name: "ORDERS", Counter: &no, Condition: bus.AppUnavailable}, true, Possibly},
		{"a stream without statistics", bus.AppStreamInfo{Name: "DELETED", Counter: &no}, true, Possibly},
		{"unlisted streams", bus.AppStreamInfo{Name: "ORDERS", Counter: &no}, false, Possibly},
	} {
		t.Run(c.name, func(t *testing.T) {
			pay := bus.AppStreamInfo{Name: "PAY", Counter: &no}
			in := askWithoutSettings(t, Question{Verb: Read, Subject: "pay.salary"}, c.isComplete, c.orders, pay)

			checkAnswer(t, in, "shop", preset("publish:orders.>"), c.want)
			checkAnswer(t, in, "shop", preset("call:chat"), c.want)
		})
	}
}

func TestDeletingFromAStreamIgnoresOtherUnknownStreams(t *testing.T) {
	in := askWithoutSettings(t, Question{Verb: Delete, Stream: "PAY"}, true /* isComplete */)

	checkAnswer(t, in, "shop", preset("consume:ORDERS/new"), No)
	checkAnswer(t, in, "shop", preset("read-bucket:carts"), No)
	if got := in.Answer("ann", Grants{"shop": preset("consume:PAY/export")}); got.Verdict != Possibly {
		t.Errorf("a consumer of the stream itself: got %+v, want possibly", got)
	}
}

func TestUnknownStreamsAreNamedOnlyIfAskedAbout(t *testing.T) {
	grants := []bus.AccountRights{{Mode: bus.AccountFull}, bus.ReadOnlyRights(), preset("read-stream:PAY"), preset("publish:pay.>")}
	for _, verb := range []Verb{Read, Write, Delete} {
		for _, q := range []Question{{Verb: verb, Subject: "orders.new"}, {Verb: verb, Stream: "ORDERS"}} {
			in := askWithoutSettings(t, q, true /* isComplete */)
			for _, grant := range grants {
				how := in.Answer("ann", Grants{"shop": grant}).How
				if strings.Contains(how, "PAY") || (q.Stream == "" && strings.Contains(how, "ORDERS")) {
					t.Errorf("%+v for %s: %s", q, grant, how)
				}
			}
		}
	}

	in := askWithoutSettings(t, Question{Verb: Delete, Stream: "ORDERS"}, true /* isComplete */)
	if how := in.Answer("ann", Grants{"shop": grants[0]}).How; how != "deleting stream ORDERS" {
		t.Errorf("the stream in question: %s", how)
	}
}
