package api

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// Every route reads the body before it refuses, except from a client that waits for 100 Continue.
func TestRefusalWaitsForTheBody(t *testing.T) {
	s, _ := newTestServer(t, nil) // without a lease, so it refuses everything
	for _, route := range []string{
		"POST /hooks", "PUT /hooks", "POST /read", "POST /v1/users", "PUT /v1/rooms/ops/blobs/plan",
		"POST /v1/rooms/ops/keys", "POST /nothing",
	} {
		method, path, _ := strings.Cut(route, " ")
		for _, expect := range []string{"", "100-continue"} {
			body := strings.NewReader(strings.Repeat("x", 1<<20))
			r := httptest.NewRequest(method, path, body)
			r.Header.Set("Expect", expect)
			w := s.recordResponse(r)
			if unread := body.Len(); w.Code < 400 || (unread == 0) != (expect == "") {
				t.Errorf("%s, Expect %q: status %d with %d bytes unread", route, expect, w.Code, unread)
			}
		}
	}
	if w := s.recordResponse(httptest.NewRequest(http.MethodPost, "/hooks", nil)); w.Body.Len() != 0 ||
		w.Header().Get("Unibus-Reason") != "this node has no quorum" {
		t.Errorf("status %d, %v, body %q", w.Code, w.Header(), w.Body)
	}
}

// A client that never sends the rest of its body gets the rejection all the same.
func TestRefusalReachesAStalledClient(t *testing.T) {
	s, _ := newTestServer(t, nil)
	for _, http2 := range []bool{false, true} {
		server := httptest.NewUnstartedServer(http.HandlerFunc(s.serveHTTP))
		server.EnableHTTP2 = http2
		server.StartTLS()
		body, stalled := io.Pipe()
		r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, server.URL+"/hooks", body)
		if err != nil {
			t.Fatal(err)
		}
		go func() { _, _ = stalled.Write(make([]byte, 64<<10)) }()
		resp, err := server.Client().Do(r)
		_ = stalled.Close()
		if err != nil || resp.StatusCode != http.StatusServiceUnavailable {
			t.Fatalf("HTTP/2 %t: %v, %v", http2, resp, err)
		}
		_ = resp.Body.Close()
		server.Close()
	}
}
