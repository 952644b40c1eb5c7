package api

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/go-chi/chi/v5"
)

// A route that says nothing about caching is not cached either.
func TestNoRouteIsCacheable(t *testing.T) {
	routes := chi.NewRouter()
	routes.Get("/v1/new", func(http.ResponseWriter, *http.Request) {})
	w := httptest.NewRecorder()
	(&Server{routes: routes}).serveHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/v1/new", nil))
	if got := w.Header().Get("Cache-Control"); got != "no-store" {
		t.Errorf("Cache-Control is %q", got)
	}
}
