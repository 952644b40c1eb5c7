package client

import (
	"io"
	"net/http"
	"testing"

	"unibus.internal/bus"
)

// The deprecated wrappers of API calls send the same requests as in the releases that had them.
func TestDeprecatedWrappersSendTheSameRequests(t *testing.T) {
	t.Parallel()
	requests := make(chan string, 1)
	node := newFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		requests <- r.Method + " " + r.URL.RequestURI()
		_, _ = io.WriteString(w, "{}")
	})
	c, ctx := newClient(t, node.URL), t.Context()
	access, accounts, forward := AccessRequests{API: c}, Accounts{API: c}, c.Forward("ops", "pager")
	for _, tc := range []struct {
		want string
		call func()
	}{
		{"POST /v1/requests", func() { _, _ = access.Ask(ctx, bus.AccessRequest{Room: "ops"}) }},
		{"GET /v1/requests?room=ops", func() { _, _ = access.List(ctx, "ops") }},
		{"GET /v1/requests?room=ops", func() { _, _ = access.Grant(ctx, "ops", "bob") }},
		{"DELETE /v1/rooms/ops/requests/bob", func() { _, _ = access.Refuse(ctx, "ops", "bob") }},
		{"GET /sso", func() { _, _ = accounts.Offer(ctx) }},
		{"POST /v1/enroll", func() { _, _ = accounts.SignIn(ctx, bus.SignIn{}) }},
		{"GET /v1/sso", func() { _, _ = accounts.SSO(ctx) }},
		{"PUT /v1/sso", func() { _, _ = accounts.SetSSO(ctx, bus.SSOSettings{}) }},
		{"GET /v1/rooms/ops/forwards/pager", func() { _, _, _ = forward.Read(ctx) }},
		{"PUT /v1/rooms/ops/forwards/pager", func() { _, _, _ = forward.Keep(ctx, bus.Forward{}, 1) }},
		{"GET /v1/forwards?room=ops", func() { _, _ = c.Forwards(ctx, "ops") }},
		{"GET /v1/rooms/ops/audit", func() { _, _, _ = RoomAudit(ctx, c, "ops", bus.AuditQuery{}) }},
		{"GET /v1/audit/blocks?after=7", func() { _, _ = AuditBlocks(ctx, c, 7) }},
		{"DELETE /v1/rooms/ops/messages/7", func() { _, _ = c.HideMessage(ctx, "ops", 7) }},
	} {
		tc.call()
		select {
		case got := <-requests:
			if got != tc.want {
				t.Errorf("got %s, want %s", got, tc.want)
			}
		default:
			t.Errorf("got no request, want %s", tc.want)
		}
	}
}
