package ui

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
)

// A user whose key was revoked while they were offline gets no notice of it. The
// page ends when both the NATS servers and the API refuse them, and not if only one
// does.
func TestExitsWhenNATSAndAPIReject(t *testing.T) {
	api := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/problem+json")
		w.WriteHeader(http.StatusUnauthorized)
		_ = json.NewEncoder(w).Encode(protocol.Problem{
			Type:   protocol.ProblemType + string(bus.Unauthenticated),
			Status: http.StatusUnauthorized,
		})
	}))
	defer api.Close()
	p := newTestServer(t)
	soon, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if p.manager.status = client.Refused; p.manager.syncRooms(soon) {
		t.Error("out although no API has answered")
	}
	var err error
	p.API.Client, err = client.New(client.Config{
		URLs: []string{api.URL},
		TLS:  api.Client().Transport.(*http.Transport).TLSClientConfig, Identity: p.id,
	})
	if err != nil {
		t.Fatal(err)
	}
	for status, want := range map[client.Status]bool{client.Connected: false, client.Disconnected: false, client.Refused: true} {
		p.manager.status = status
		if out := p.manager.syncRooms(t.Context()); out != want {
			t.Errorf("%s, and refused by the API: out is %t", status, out)
		}
	}
}

func TestDeletedMessageLeavesNoText(t *testing.T) {
	manager := newTestServer(t).manager
	text, exact := displayText("secret\x1b")
	r := &room{recent: []message{{Seq: 1, Text: text, Exact: exact}}, recentBytes: len(text) + len(exact)}

	manager.handleDeleted(r, 1)
	if m := r.recent[0]; m.Text != "" || m.Exact != "" || r.recentBytes != 0 {
		t.Errorf("the cache counts %d bytes, and keeps %+v", r.recentBytes, m)
	}
}
