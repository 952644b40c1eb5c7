package compare

import (
	"fmt"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/internal/natsd/replica"
)

var allNodes = []string{"n1", "n2", "n3"}

// A stream is unread if it was compared less closely than its kind allows. Only a critical verdict is worse than that.
func TestUnreadStreamIsUnknown(t *testing.T) {
	two := allNodes[:2]
	for name, c := range map[string]struct {
		compared AppComparison
		isUnread bool
	}{
		"read":                     {AppComparison{Replicas: 3, Compared: ByMessages, Nodes: allNodes}, false},
		"a work queue":             {AppComparison{Replicas: 3, Compared: ByCounts, Nodes: allNodes}, false},
		"one replica":              {AppComparison{Replicas: 1, Compared: NotCompared}, false},
		"no leader":                {AppComparison{Replicas: 3, Compared: NotCompared, Leaderless: true}, false},
		"replaced by a program":    {AppComparison{Replicas: 3, Compared: NotCompared, wasReplaced: true}, false},
		"counts after a failure":   {AppComparison{Replicas: 3, Compared: ByCounts, Nodes: allNodes, ReadFailed: true}, true},
		"two of three were read":   {AppComparison{Replicas: 3, Compared: ByMessages, Nodes: two}, true},
		"two of three are counted": {AppComparison{Replicas: 3, Compared: ByCounts, Nodes: two}, true},
		"no counts":                {AppComparison{Replicas: 3, Compared: NotCompared, Nodes: allNodes}, true},
		"not listed":               {notCompared("", ""), true},
	} {
		c.compared.Stream = "shop/A"
		c.compared.Why = "a reason"
		unread := UnreadAppStreams([]AppComparison{c.compared})
		for _, before := range []diag.CheckResult{{Code: 0, Line: "OK"}, {Code: 1, Line: "WARNING"}, {Code: 2, Line: "CRITICAL"}} {
			want := before
			if c.isUnread && before.Code != 2 {
				want = diag.CheckResult{Code: 3, Line: "UNKNOWN: not read: shop/A; a reason; next: unibusctl status, and then repeat the check"}
			}
			if got := WithUnread(before, unread, ""); got != want {
				t.Errorf("%s: %+v, want %+v", name, got, want)
			}
		}
	}
}

// A room that lacks a replica is unread. After an error, so are the streams that were left, and all of accounts.
func TestUnreadStreams(t *testing.T) {
	whole := replica.Comparison{Stream: "ROOM_a", Nodes: allNodes}
	slow := replica.Comparison{Stream: "ROOM_b", Nodes: allNodes[:2], Missing: []string{"n3"}}
	left := replica.Comparison{Stream: "ROOM_c"}
	failure := bus.E(bus.Unavailable, "no quorum")
	for want, got := range map[string][]Unread{
		"[]": UnreadStreams([]replica.Comparison{whole}, nil),
		"[{ROOM_b n3 did not report in time, and may be down}]": UnreadStreams([]replica.Comparison{whole, slow}, nil),
		"[{ROOM_c no quorum} {* no quorum}]":                    UnreadStreams([]replica.Comparison{whole, left}, failure),
		"[{* no quorum}]":                                       UnreadStreams(nil, failure),
	} {
		if fmt.Sprint(got) != want {
			t.Errorf("%v, want %s", got, want)
		}
	}
	const want = "UNKNOWN: not read: *; --timeout 1s has passed; next: repeat the check without --timeout"
	if got := WithUnread(diag.CheckResult{}, UnreadStreams(nil, failure), "1s"); got.Line != want {
		t.Errorf("%+v", got)
	}
}

// A stream that has got new replicas is still the stream that must be read.
func TestReplacedStream(t *testing.T) {
	createdAt := func(seconds ...int64) replicaSet {
		set := replicaSet{}
		for i, s := range seconds {
			r := set[allNodes[i]]
			r.Created = time.Unix(s, 0)
			set[allNodes[i]] = r
		}
		return set
	}
	listed := createdAt(1, 1)
	if createdAt(1, 1).replaces(listed) || createdAt(1, 5, 5).replaces(listed) || !createdAt(5, 5, 5).replaces(listed) {
		t.Error("only a stream whose replicas are all newer replaces another")
	}
}
