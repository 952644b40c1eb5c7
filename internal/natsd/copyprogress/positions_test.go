package copyprogress

import (
	"encoding/json"
	"fmt"
	"testing"

	"unibus.internal/internal/natsd/sys"
)

const mib = 1 << 20

// A node copies what its server calls not current and the others have more of. Its progress covers all its replicas.
func TestMeasure(t *testing.T) {
	fault := func(kind sys.FaultKind, stream string) []sys.StoreFault {
		return []sys.StoreFault{{Kind: kind, Stream: stream}}
	}
	others := Server{Replicas: map[string]Position{
		"ROOM_ops":       {LastSeq: 10, Bytes: 10 * mib, Peers: []string{"n2", "n3"}},
		"shop/ORDERS":    {LastSeq: 90, Bytes: 90 * mib, Peers: []string{"n2", "n3"}},
		"shop/ELSEWHERE": {LastSeq: 50, Bytes: 50 * mib, Peers: []string{"n2"}},
	}}
	has := func(lastSeq, bytes uint64) map[string]Position {
		return map[string]Position{"ROOM_ops": {LastSeq: 10, Bytes: 10 * mib}, "shop/ORDERS": {LastSeq: lastSeq, Bytes: bytes}}
	}
	for name, c := range map[string]struct {
		own    map[string]Position
		faults []sys.StoreFault
		want   string
	}{
		"it copies":               {has(2, 2*mib), fault(sys.FaultCopying, "shop/ORDERS"), "[shop/ORDERS] 12.0 of 100.0 MiB"},
		"it has not begun":        {has(0, 0), fault(sys.FaultMissingStream, "shop/ORDERS"), "[shop/ORDERS] 10.0 of 100.0 MiB"},
		"it knows no stream yet":  {nil, fault(sys.FaultBehind, ""), "[ROOM_ops shop/ORDERS] 0.0 of 100.0 MiB"},
		"it copies the last one":  {has(89, 90*mib-1), fault(sys.FaultCopying, "shop/ORDERS"), "[shop/ORDERS] 100.0 of 100.0 MiB"},
		"it has missed one write": {has(89, 90*mib-1), fault(sys.FaultBehind, "shop/ORDERS"), "[] 100.0 of 100.0 MiB"},
		"it follows a busy one":   {has(80, 80*mib), nil, "[] 100.0 of 100.0 MiB"},
		"nobody has more":         {has(90, 80*mib), fault(sys.FaultCopying, "shop/ORDERS"), "[] 100.0 of 100.0 MiB"},
		"its disk is full":        {has(2, 2*mib), fault(sys.FaultWriteFailed, ""), "[] 100.0 of 100.0 MiB"},
	} {
		streams, progress := Positions{"n1": others, "n3": {Replicas: c.own}}.Measure("n3", c.faults)
		if got := fmt.Sprint(streams, " ", progress); got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}

// A stream has a leader only if a server says that it leads its running group.
func TestIsLeaderless(t *testing.T) {
	for cluster, want := range map[string]bool{
		`{"raft_group":"S-R3F-a","leader":"n1"}`: false,
		`{"raft_group":"S-R3F-a","leader":"n2"}`: true,
		`{"leader":"n1"}`:                        true,
	} {
		var j sys.Jsz
		response := `{"account_details":[{"name":"APP_shop","stream_detail":[{"name":"A","cluster":` + cluster + `}]}]}`
		if err := json.Unmarshal([]byte(response), &j); err != nil {
			t.Fatal(err)
		}
		p := Positions{"n1": newServer(&j, "n1")}
		if got := p.IsLeaderless("shop/A"); got != want || p.IsLeaderless("shop/GONE") {
			t.Errorf("%s: %v, want %v", cluster, got, want)
		}
	}
}
