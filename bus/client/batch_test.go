package client

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

// makeConcurrentChanges makes n changes at the same moment, and fails the test unless each gets its
// own response.
func makeConcurrentChanges(t *testing.T, c *Client, n int) {
	t.Helper()
	c.EnableBatching()
	var running sync.WaitGroup
	for i := range n {
		running.Go(func() {
			room := bus.RoomID(fmt.Sprintf("room-%d", i))
			if got, err := c.SetMember(t.Context(), room, "ann", bus.Writer); err != nil ||
				!strings.Contains(got.What, string(room)+"/") {
				t.Errorf("%s: %+v %v", room, got, err)
			}
		})
	}
	running.Wait()
}

// Calls of several goroutines leave as few requests, and each gets its own response. One that the node
// could not serve is sent again, alone.
func TestBatchingCombinesRequests(t *testing.T) {
	var refused atomic.Int64
	f := newFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/v1/batch" {
			writeChange(w, r.URL.Path)
			return
		}
		var in struct{ Requests []protocol.BatchRequest }
		if err := json.NewDecoder(r.Body).Decode(&in); err != nil || len(in.Requests) > protocol.MaxBatch {
			t.Errorf("%d requests: %v", len(in.Requests), err)
		}
		var out protocol.BatchResponses
		for _, one := range in.Requests {
			status, body := http.StatusOK, fmt.Sprintf(`{"what":%q,"verified":true}`, one.Path)
			if strings.Contains(one.Path, "room-7/") {
				refused.Add(1)
				status, body = http.StatusServiceUnavailable, `{}`
			}
			out.Answers = append(out.Answers, protocol.BatchResponse{Status: status, Body: []byte(body)})
		}
		_ = json.NewEncoder(w).Encode(out)
	})
	makeConcurrentChanges(t, newClient(t, f.URL), 100)
	if n := f.requests.Load(); n > 20 || refused.Load() == 0 {
		t.Errorf("100 calls were %d requests; %d refused", n, refused.Load())
	}
}

// The calls of a user who may not send batches are sent one after the other.
func TestBatchingFallsBackWhenForbidden(t *testing.T) {
	var now, most atomic.Int64
	f := newFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/batch" {
			writeProblem(w, http.StatusForbidden, bus.Forbidden, "only admins may send batches", "")
			return
		}
		for n := now.Add(1); n > most.Load(); {
			most.Store(n)
		}
		defer now.Add(-1)
		writeChange(w, r.URL.Path)
	})
	makeConcurrentChanges(t, newClient(t, f.URL), 50)
	if most.Load() != 1 {
		t.Errorf("%d calls at a time", most.Load())
	}
}

func writeChange(w io.Writer, path string) {
	_, _ = fmt.Fprintf(w, `{"what":%q,"verified":true}`, path)
}
