package exposition

import (
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"unibus.internal/internal/health/scrape"
)

func newHandler(t *testing.T, membership http.HandlerFunc) *Handler {
	return New(filepath.Join(t.TempDir(), scrape.AccessFile), membership, slog.New(slog.DiscardHandler))
}

func writeAccess(t *testing.T, h *Handler, secret string, port any) {
	t.Helper()
	text := fmt.Appendf(nil, `{"secret_sha256":[%q],"authcallout_port":%v}`, scrape.Hash(secret), port)
	if err := os.WriteFile(h.accessFile, text, 0o600); err != nil {
		t.Fatal(err)
	}
}

func wantStatus(t *testing.T, h *Handler, path, authorization string, want int) (body string) {
	t.Helper()
	r := httptest.NewRequest(http.MethodGet, path, nil)
	r.Header.Set("Authorization", authorization)
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	if w.Code != want {
		t.Errorf("%s with %q: status %d, want %d", path, authorization, w.Code, want)
	}
	return w.Body.String()
}

// Each request is decided by the file as it is then.
func TestScrapeNeedsTheCurrentSecret(t *testing.T) {
	h := newHandler(t, func(http.ResponseWriter, *http.Request) {})
	wantStatus(t, h, scrape.MembershipPath, "Bearer first", 401)

	writeAccess(t, h, "first", 0)
	wantStatus(t, h, scrape.MembershipPath, "Bearer first", 200)
	wantStatus(t, h, scrape.MembershipPath, "bearer first", 200)
	for _, wrong := range []string{"", "Bearer", "Bearer ", "first", "Basic first", "Bearer second"} {
		wantStatus(t, h, scrape.MembershipPath, wrong, 401)
		wantStatus(t, h, scrape.AuthcalloutPath, wrong, 401)
	}

	writeAccess(t, h, "second", 0)
	wantStatus(t, h, scrape.MembershipPath, "Bearer first", 401)
	wantStatus(t, h, scrape.MembershipPath, "Bearer second", 200)

	writeAccess(t, h, "second", "damaged")
	wantStatus(t, h, scrape.MembershipPath, "Bearer second", 401)
}

func TestAuthServiceGetsNothingOfTheRequest(t *testing.T) {
	auth := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.RequestURI+r.Header.Get("Authorization"))
	}))
	h := newHandler(t, nil)
	writeAccess(t, h, "secret", auth.Listener.Addr().(*net.TCPAddr).Port)
	if got := wantStatus(t, h, scrape.AuthcalloutPath+"?debug=2", "Bearer secret", 200); got != "/metrics" {
		t.Errorf("the auth service got %q", got)
	}
	auth.Close()
	wantStatus(t, h, scrape.AuthcalloutPath, "Bearer secret", 502)
}

func TestScrapesInFlightAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		finish := make(chan struct{})
		h := newHandler(t, func(http.ResponseWriter, *http.Request) { <-finish })
		writeAccess(t, h, "secret", 0)
		for range maxScrapes {
			go wantStatus(t, h, scrape.MembershipPath, "Bearer secret", 200)
		}
		synctest.Wait()
		wantStatus(t, h, scrape.MembershipPath, "Bearer secret", 429)
		close(finish)
		synctest.Wait()
		wantStatus(t, h, scrape.MembershipPath, "Bearer secret", 200)
	})
}
