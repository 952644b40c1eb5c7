package messaging

import (
	"bytes"
	"context"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/ntfy"
	"unibus.internal/cli/unibusctl/term"
)

// If the server rejects the subscription to button presses, the pager backs off. All requests of a machine share
// one rate limit, so retries would otherwise block pages.
func TestButtonListenerBacksOff(t *testing.T) {
	var asked atomic.Int32
	h := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		asked.Add(1)
		w.WriteHeader(http.StatusForbidden)
	}))
	defer h.Close()
	u, err := ntfy.ParseURL(h.URL)
	if err != nil {
		t.Fatal(err)
	}
	out := term.NewScreen(&bytes.Buffer{})
	c := &pager{
		Console:      &term.Console{Out: out, Err: out, Now: time.Now, Getenv: func(string) string { return "" }},
		PagerOptions: PagerOptions{Ntfy: &ntfy.Server{URL: u, Secret: []byte("secret")}},
		members: map[bus.UserKey]bus.MemberInfo{{1}: {
			Handle: "ann", Role: bus.Writer, Status: bus.Present,
			UserStatus: bus.Active,
		}},
		stopListening: func() {},
	}
	ctx, cancel := context.WithTimeout(t.Context(), 3500*time.Millisecond)
	defer cancel()
	c.listenForButtons(ctx)
	<-ctx.Done()
	if n := asked.Load(); n < 1 || n > 3 { // at once, after 1 s, and after 2 s more
		t.Errorf("%d requests in 3.5 s", n)
	}
}
