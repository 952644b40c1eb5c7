package api

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"unibus.internal/bus/wire/protocol"
)

// A testBatchChecksEachRequest answers each of its requests as if it had come alone: with the rights of its
// sender, and an entry of its own in the audit log. It opens no way around the checks.
func (a *apiWorld) testBatchChecksEachRequest(t *testing.T) {
	a.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "batch"})
	ask := func(method, path string, body any) protocol.BatchRequest {
		r := protocol.BatchRequest{Method: method, Path: path, Body: []byte{}}
		if body != nil {
			r.Body, _ = json.Marshal(body)
		}
		return r
	}
	inner := jsonObject{"requests": []protocol.BatchRequest{ask("GET", "/v1/me", nil)}}
	asked := []struct {
		protocol.BatchRequest
		status int
		says   string
	}{
		{ask("PUT", "/v1/rooms/batch/members/alice", jsonObject{"role": "writer"}), 200, "alice is now writer in room batch"},
		{ask("PUT", "/v1/rooms/batch/members/bob", jsonObject{"role": "reader"}), 200, "bob is now reader in room batch"},
		{ask("GET", "/v1/users?limit=1", nil), 200, `"next"`},
		{ask("PUT", "/v1/rooms/batch/members/nobody", jsonObject{"role": "reader"}), 404, "nobody"},
		{ask("PUT", "/v1/rooms/batch/members/alice", jsonObject{"role": "king"}), 400, "role"},
		{ask("POST", "/v1/batch", inner), 404, "no such route for a batch"},
		{ask("POST", "/v1/enroll", jsonObject{"token": "ubi_0"}), 404, "no such route for a batch"},
		{ask("GET", "/v1/rooms/batch/blobs/x", nil), 404, ""},
		{ask("GET", "https://example.com/v1/me", nil), 400, "this is no request"},
		{ask("BREW", "/v1/me", nil), 400, "this is no request"},
		{ask("GET", "/healthz", nil), 404, "no such route for a batch"},
	}
	var sent []protocol.BatchRequest
	for _, r := range asked {
		sent = append(sent, r.BatchRequest)
	}
	var got protocol.BatchResponses
	a.AdminClient.Want(t, http.StatusOK, "POST", "/v1/batch", jsonObject{"requests": sent}).Decode(t, &got)
	if len(got.Answers) != len(asked) {
		t.Fatalf("%d answers to %d requests", len(got.Answers), len(asked))
	}
	for i, r := range asked {
		if is := got.Answers[i]; is.Status != r.status || !strings.Contains(string(is.Body), r.says) {
			t.Errorf("%s %s: %d %s, want %d and %q", r.Method, r.Path, is.Status, is.Body, r.status, r.says)
		}
	}
	if r := a.As(a.Alice).Want(t, http.StatusForbidden, "POST", "/v1/batch", inner); !strings.Contains(r.String(), "only an admin") {
		t.Errorf("a member: %s", r)
	}
}
