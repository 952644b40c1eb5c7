package busiest

import (
	"fmt"
	"testing"
	"time"

	"unibus.internal/bus"
)

func TestRank(t *testing.T) {
	before := bus.ConnectionList{Missing: []string{"n3"}, Connections: []bus.ConnectionInfo{
		{Server: "n1", CID: 1, InBytes: 5},
		{Server: "n1", CID: 2, InBytes: 9000},
		{Server: "n1", CID: 3, OutBytes: 100},
		{Server: "n2", CID: 3, InBytes: 7000},
	}}
	after := bus.ConnectionList{Connections: []bus.ConnectionInfo{
		{Name: "idle", Server: "n1", CID: 1, InBytes: 5},
		{Name: "burst", Server: "n1", CID: 2, InBytes: 9000},
		{Name: "reader", Server: "n1", CID: 3, OutBytes: 700},
		{Name: "new", Server: "n2", CID: 3, InBytes: 40, Since: time.Unix(1, 0)},
		{Name: "unknown", Server: "n3", CID: 1, InBytes: 99999},
	}}
	got := ""
	for _, c := range rank(before, after, 2*time.Second) {
		got += fmt.Sprintf("%s %d/%d, ", c.Name, c.InRate, c.OutRate)
	}
	if want := "reader 0/300, new 20/0, burst 0/0, idle 0/0, "; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
