package callout

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"unibus.internal/internal/natsd/sys"
)

func addTestConn(t *connTable, server string, cid uint64, user string, start time.Duration) *connection {
	s, _ := t.ensureServer([]byte(server), []byte("n-"+server))
	return t.add(s, sys.Connection{CID: cid, User: []byte(user), Start: testTime.Add(start)}, testTime)
}

func cids(cs []*connection) (out []uint64) {
	for _, c := range cs {
		out = append(out, c.id.cid)
	}
	return out
}

func alwaysResponsive(*server) bool { return true }

func TestExcessConnsAreOldest(t *testing.T) {
	table := newConnTable()
	for n, start := range []time.Duration{5, 1, 4, 2, 3} { // in seconds, and not in the order of events
		addTestConn(table, fmt.Sprint("N", n%2), uint64(n), "U1", start*time.Second)
	}
	u := table.users["U1"]
	for limit, want := range map[int][]uint64{5: nil, 6: nil, 4: {1}, 3: {1, 3}, 1: {1, 3, 4, 2}} {
		if got := cids(u.excessConns(limit, alwaysResponsive)); !slices.Equal(got, want) {
			t.Errorf("beyond %d are %v, want %v", limit, got, want)
		}
	}
	table.byID[connID{table.servers["N1"], 1}].kick = &kick{}
	if got := cids(u.excessConns(3, alwaysResponsive)); !slices.Equal(got, []uint64{3}) {
		t.Errorf("beyond 3 beside one that is being closed are %v, want 3", got)
	}
	if got := cids(u.excessConns(2, func(s *server) bool { return s.id != "N1" })); !slices.Equal(got, []uint64{4}) {
		t.Errorf("beyond 2 of those on servers that answer are %v, want 4", got)
	}
}

// Several instances that see the connections in different orders close only the
// excess, even if they act at the same time.
func TestInstancesAgreeOnTheExcess(t *testing.T) {
	const all, limit = 60, 50
	for shift := range all {
		table := newConnTable()
		closed := map[uint64]bool{}
		for n := range all {
			cid := uint64((n*7 + shift) % all)
			addTestConn(table, "N", cid, "U1", time.Duration(cid)*time.Second)
			for _, c := range table.users["U1"].excessConns(limit, alwaysResponsive) {
				c.kick, closed[c.id.cid] = &kick{}, true
			}
		}
		for cid := range closed {
			if cid >= all-limit {
				t.Fatalf("order %d closes %d, one of the newest", shift, cid)
			}
		}
		if len(closed) != all-limit {
			t.Fatalf("order %d closes %d, want %d", shift, len(closed), all-limit)
		}
	}
}

func TestConnTableRemovesClosedConns(t *testing.T) {
	table := newConnTable()
	a, b := addTestConn(table, "N1", 1, "U1", 0), addTestConn(table, "N1", 2, "U1", 0)
	again := addTestConn(table, "N1", 1, "U2", 0) // a second CONNECT as another user
	table.remove(a)
	if table.byID[again.id] != again || len(table.users["U1"].conns) != 1 || len(table.users["U2"].conns) != 1 {
		t.Errorf("the connection is not its new user's: %+v", table.users)
	}
	table.remove(b)
	table.remove(again)
	table.remove(again)
	if len(table.byID)+len(table.users) != 0 {
		t.Errorf("left are %v %v", table.byID, table.users)
	}
}
