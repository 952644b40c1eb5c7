package api

import (
	"testing"
	"testing/synctest"
	"time"

	"unibus.internal/bus"
)

// All pages of 10,000 connections cost one list. A first page, another caller or query, and a late page get a new one.
func TestPagesOfConnectionsShareOneList(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var pages connectionPages
		fetched := 0
		fetch := func(bus.ConnectionQuery) (list bus.ConnectionList, _ error) {
			fetched++
			for cid := range uint64(10_000) {
				list.Connections = append(list.Connections, bus.ConnectionInfo{Server: "n1", CID: cid})
			}
			return list, nil
		}
		read := func(caller byte, q connectionQuery, wantFetched int) bus.ConnectionList {
			t.Helper()
			q.Limit = 500
			page, err := pages.read(pageReader{key: bus.UserKey{caller}}, &q, fetch)
			if err != nil || fetched != wantFetched {
				t.Fatalf("%d lists, want %d: %v", fetched, wantFetched, err)
			}
			return page
		}
		var page bus.ConnectionList
		for n := range uint64(20) {
			page = read(1, connectionQuery{After: page.Next}, 1)
			if len(page.Connections) != 500 || page.Connections[0].CID != 500*n || (page.Next == "") != (n == 19) {
				t.Fatalf("page %d has %d connections, and next is %q", n, len(page.Connections), page.Next)
			}
		}
		read(1, connectionQuery{}, 2)
		read(2, connectionQuery{After: "n1/499"}, 3)
		read(1, connectionQuery{After: "n1/499", Account: "shop"}, 4)
		<-time.After(6 * time.Second)
		read(1, connectionQuery{After: "n1/499"}, 5)
	})
}
