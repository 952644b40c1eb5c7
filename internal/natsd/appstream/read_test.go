package appstream

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"reflect"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/sys"
)

// An unreadable account hides no other, and the streams are those that the released sys.Monitor.AppStreams reports.
func TestLocalReplicas(t *testing.T) {
	shop, broken := bus.AppAccount("shop").NATSAccount(), bus.AppAccount("broken").NATSAccount()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Query().Get("acc") {
		case "":
			fmt.Fprintf(w, `{"account_details":[{"name":"BUS"},{"name":%q},{"name":%q}]}`, broken, shop)
		case shop:
			fmt.Fprintf(w, `{"account_details":[{"name":%q,"stream_detail":[
				{"name":"ORDERS","stream_raft_group":"S-R3F-a","state":{"messages":2,"bytes":90,"last_seq":7},
					"cluster":{"leader":"n2","raft_group":"S-R3F-a","replicas":[{},{}]}},
				{"name":"CACHE","stream_raft_group":"S-R1M-b","cluster":{"leader":"n1"}}]}]}`, shop)
		default:
			http.Error(w, "{}", http.StatusInternalServerError)
		}
	}))
	defer server.Close()
	monitor, err := sys.NewMonitor(server.URL)
	if err != nil {
		t.Fatal(err)
	}
	cache := bus.AppStream{Account: "shop", Name: "CACHE", Memory: true, SingleReplica: true, Leader: "n1"}
	orders := bus.AppStream{Account: "shop", Name: "ORDERS", Leader: "n2", Messages: 2, Bytes: 90}
	want := []Replica{
		{AppStream: cache, Group: "S-R1M-b", Replicas: 1},
		{AppStream: orders, Group: "S-R3F-a", Replicas: 3, State: sys.ReplicaState{Messages: 2, LastSeq: 7}},
	}
	if got, err := LocalReplicas(t.Context(), monitor); err == nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v", got, err)
	}
	if got, _ := monitor.AppStreams(t.Context()); !reflect.DeepEqual(got, []bus.AppStream{cache, orders}) {
		t.Errorf("internal/natsd/sys reports %+v", got)
	}
}

// A server describes a replica whose group does not run like the only one of its stream, which it is not.
func TestIdleReplicaIsNotTheOnlyOne(t *testing.T) {
	for group, isSingle := range map[string]bool{"S-R1F-a": true, "S-R1M-a": true, "S-R3F-a": false, "S-R3M-a": false, "": false} {
		d := sys.JszStream{RaftGroup: group}
		d.Cluster.Leader = "n3"
		if r := newReplica(d, "shop"); r.SingleReplica != isSingle || r.IsRaftStopped == isSingle || (r.Leader == "n3") != isSingle {
			t.Errorf("group %q: %+v", group, r)
		}
	}
}
