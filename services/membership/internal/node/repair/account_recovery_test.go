package repair

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"unibus.internal/internal/natsd/sys"
)

// A stream whose Raft state the server never returns doesn't hide the streams that sort after it.
func TestSlowRaftGroupDoesNotHideOtherStreams(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/jsz":
			_, _ = fmt.Fprint(w, `{"account_details": [{"name": "APP_shop", "stream_detail": [
				{"name": "A", "stream_raft_group": "S-R3F-a", "cluster": {"raft_group": "S-R3F-a"}},
				{"name": "B", "stream_raft_group": "S-R3F-b", "cluster": {"raft_group": "S-R3F-b"}}]}]}`)
		case r.URL.Query().Get("group") == "S-R3F-a":
			<-r.Context().Done()
		default:
			_, _ = fmt.Fprint(w, `{"APP_shop": {"S-R3F-b": {"pindex": 7}}}`)
		}
	}))
	defer server.Close()
	monitor, err := sys.NewMonitor(server.URL)
	if err != nil {
		t.Fatal(err)
	}

	// Like the recovery loop, read again if the whole round has timed out.
	live := map[string]*liveReplica{}
	for round := 0; round < 5 && len(live) == 0; round++ {
		addLiveAccountReplicas(t.Context(), monitor, []string{"shop/A", "shop/B"}, live)
	}
	if replica := live["shop/B"]; len(live) != 1 || replica == nil || replica.LastIndex != 7 {
		t.Errorf("got %v, want only shop/B, with index 7", live)
	}
}
