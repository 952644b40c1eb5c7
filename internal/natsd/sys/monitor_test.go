package sys

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"testing"

	"unibus.internal/bus/wire/protocol"
)

func TestMonitorURL(t *testing.T) {
	for _, bad := range []string{
		"", "127.0.0.1:8222", "https://127.0.0.1:8222", "http://", "http://127.0.0.1:8222/varz",
		"http://127.0.0.1:8222?x=1", "http://u:p@127.0.0.1:8222", "http://%",
	} {
		if _, err := NewMonitor(bad); err == nil {
			t.Errorf("%q is taken", bad)
		}
	}
	for _, good := range []string{"http://127.0.0.1:8222", "http://[::1]:8222/"} {
		if _, err := NewMonitor(good); err != nil {
			t.Error(err)
		}
	}
}

// The status of a server's store tells whether the fault ends by itself. The texts are
// those of nats-server 2.15.3.
func TestStoreFaults(t *testing.T) {
	answer := ""
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Get("account") != "CTRL" || answer == "" {
			w.WriteHeader(http.StatusInternalServerError)
		}
		_, _ = io.WriteString(w, answer)
	}))
	defer server.Close()
	m, err := NewMonitor(server.URL)
	if err != nil {
		t.Fatal(err)
	}
	for text, want := range map[string]FaultKind{
		"JetStream stream 'CTRL > KV_UNIBUS_users' is not current: node write error: write 1.blk: input/output error":           FaultWriteFailed,
		"JetStream stream 'CTRL > KV_UNIBUS_users' is not current: stream write error: open 2.blk: read-only file system":       FaultWriteFailed,
		"JetStream consumer 'CTRL > KV_UNIBUS_users > x' is not current: consumer write error: write o.dat: input/output error": FaultWriteFailed,
		"JetStream meta layer write error: write 1.blk: input/output error":                                                     FaultWriteFailed,
		"JetStream not enabled (10076)":                                                  FaultWriteFailed,
		"JetStream stream 'CTRL > KV_UNIBUS_users' is not current: stream not found":     FaultMissingStream,
		"JetStream stream 'CTRL > KV_UNIBUS_users' is not current: stream catching up":   FaultCopying,
		"JetStream stream 'CTRL > KV_UNIBUS_users' is not current: group node unhealthy": FaultBehind,
		"JetStream has not established contact with a meta leader":                       FaultBehind,
		"JetStream is still recovering meta layer":                                       FaultBehind,
	} {
		answer = `{"status":"error","errors":[{"type":"STREAM","account":"CTRL","stream":"KV_UNIBUS_users","error":` + strconv.Quote(text) + `}]}`
		got, err := m.StoreFaults(t.Context(), "CTRL")
		if err != nil || len(got) != 1 || got[0].Kind != want || got[0].Stream != "KV_UNIBUS_users" {
			t.Errorf("%s: %+v, %v", text, got, err)
		}
	}
	answer = `{"status":"ok"}`
	if got, err := m.StoreFaults(t.Context(), "CTRL"); err != nil || len(got) > 0 {
		t.Errorf("a server that is well: %+v, %v", got, err)
	}
	answer = ""
	if got, err := m.StoreFaults(t.Context(), "CTRL"); err == nil {
		t.Errorf("no answer: %+v", got)
	}
}

func TestReplicasMarksOnlyStateRooms(t *testing.T) {
	state, plain := protocol.RoomStream("state"), protocol.RoomStream("plain")
	var j Jsz
	err := json.Unmarshal([]byte(`{"account_details": [{"name": "SYS"}, {"stream_detail": [
		{"name": "`+plain+`", "config": {"max_msgs_per_subject": -1}, "state": {"last_seq": 3}},
		{"name": "`+state+`", "config": {"max_msgs_per_subject": 1}, "state": {"last_seq": 7}},
		{"name": "KV_users", "config": {"max_msgs_per_subject": 1}}]}]}`), &j)
	if err != nil {
		t.Fatal(err)
	}
	got := j.Replicas()
	if len(got) != 3 || got[plain] != (ReplicaState{LastSeq: 3}) || got[state] != (ReplicaState{LastSeq: 7, IsStateRoom: true}) ||
		got["KV_users"].IsStateRoom {
		t.Errorf("got %+v", got)
	}
}
