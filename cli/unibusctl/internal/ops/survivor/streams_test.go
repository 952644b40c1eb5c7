package survivor

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"
)

var recordedAt = time.Date(2026, time.March, 1, 12, 0, 0, 0, time.UTC)

func storeWith(replicas map[string]replica) serverStore {
	return serverStore{readAt: recordedAt, replicas: replicas}
}

func TestParseStore(t *testing.T) {
	// A server without routes hasn't assigned Raft groups to the streams that it has loaded from its disk.
	store, err := parseStore([]byte(`{"server": {"name": "n3"}, "data": {"now": "2026-03-01T12:00:00Z", "account_details": [
		{"name": "CTRL", "stream_detail": [
			{"name": "KV_UNIBUS_users", "state": {"messages": 2, "first_seq": 3, "last_seq": 7}},
			{"name": "VOLATILE", "stream_raft_group": "S-R3M-a", "state": {"last_seq": 1}}]},
		{"name": "APP_shop", "stream_detail": [
			{"name": "ORDERS", "stream_raft_group": "S-R3F-b", "state": {"last_seq": 20}, "cluster": {"replicas": [{"name": "n1"}]}},
			{"name": "CACHE", "stream_raft_group": "S-R1M-c", "state": {"last_seq": 5}}]}]}}`))
	if err != nil {
		t.Fatal(err)
	}

	if got := store.memoryStreams(); !slices.Equal(got, []string{"shop/CACHE"}) {
		t.Errorf("the applications' memory streams are %q", got)
	}

	if got := store.replicas["shop/ORDERS"].peers; !slices.Equal(got, []string{"n1"}) {
		t.Errorf("the peers of shop/ORDERS are %q", got)
	}

	recorded := record{}
	recorded.add(store)
	want := record{"KV_UNIBUS_users": {LastSeq: 7, At: recordedAt}, "shop/ORDERS": {LastSeq: 20, At: recordedAt}}
	if !maps.EqualFunc(recorded, want, func(a, b position) bool { return a.LastSeq == b.LastSeq && a.At.Equal(b.At) }) {
		t.Errorf("the record is %v, want %v", recorded, want)
	}
}

func TestParseStoreWithoutJetStream(t *testing.T) {
	if store, err := parseStore([]byte(`{"data": {"disabled": true}}`)); err != nil || !store.isDisabled {
		t.Errorf("got %+v and %v, want a disabled store", store, err)
	}
	if _, err := parseStore([]byte(`{"error": {"description": "busy"}}`)); err == nil {
		t.Error("an error response counts as a store without streams")
	}
}

// A command that is repeated after the survivor was outvoted must still find the loss.
func TestRecordNeverShrinks(t *testing.T) {
	recorded := record{}
	recorded.add(storeWith(map[string]replica{"emptied": {LastSeq: 20}, "deleted": {LastSeq: 5}, "grown": {LastSeq: 1}}))
	recorded.add(storeWith(map[string]replica{"emptied": {}, "grown": {LastSeq: 2}, "new": {}}))

	for name, want := range map[string]uint64{"emptied": 20, "deleted": 5, "grown": 2, "new": 0} {
		if got, isKnown := recorded[name]; !isKnown || got.LastSeq != want {
			t.Errorf("%s is recorded at %d (%t), want %d", name, got.LastSeq, isKnown, want)
		}
	}
}

func TestFindLosses(t *testing.T) {
	const name = "shop/ORDERS"
	earlier, later := recordedAt.Add(-time.Hour), recordedAt.Add(time.Minute)
	intact := replica{Messages: 20, FirstSeq: 1, FirstTime: earlier, LastSeq: 20}
	everywhere := func(r replica) map[string]replica { return map[string]replica{"n1": r, "n2": r, "n3": r} }

	for _, tt := range []struct {
		name   string
		byNode map[string]replica
		want   string // empty: no loss
	}{
		{"intact", everywhere(intact), ""},
		{"one replica", map[string]replica{"n3": intact}, ""},
		{"written to since", everywhere(replica{Messages: 30, FirstSeq: 1, FirstTime: earlier, LastSeq: 30}), ""},
		{"consumed since", everywhere(replica{FirstSeq: 21, LastSeq: 20}), ""},
		{"only newer messages are left", everywhere(replica{Messages: 1, FirstSeq: 21, FirstTime: later, LastSeq: 21}), ""},
		{"not copied yet", map[string]replica{"n3": {LastSeq: 20, peers: []string{"n1", "n2"}}}, "is missing on n1"},
		{"deleted", nil, "no longer exists"},
		{"emptied", everywhere(replica{}), "ends at message 0 on n1, but had reached 20"},
		{"empty on a new node", map[string]replica{"n1": intact, "n2": {}, "n3": intact}, "ends at message 0 on n2"},
		{"emptied and refilled", everywhere(replica{Messages: 25, FirstSeq: 1, FirstTime: later, LastSeq: 25}), "has started again"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			stores := map[string]serverStore{"n1": {}, "n2": {}, "n3": {}}
			for node, r := range tt.byNode {
				stores[node] = storeWith(map[string]replica{name: r})
			}

			got := strings.Join(record{name: {LastSeq: 20, At: recordedAt}}.findLosses(stores), "; ")
			if (got == "") != (tt.want == "") || !strings.Contains(got, tt.want) {
				t.Errorf("the losses are %q, want %q", got, tt.want)
			}
		})
	}
}
