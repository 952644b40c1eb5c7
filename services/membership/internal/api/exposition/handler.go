// Package exposition serves the metrics of a node's auth and membership services to a remote Prometheus. It works even
// without a quorum or a running nats-server. If it can't read its access settings, it rejects all scrapes.
package exposition

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net/http"
	"os"
	"strings"
	"time"

	"golang.org/x/time/rate"

	"unibus.internal/internal/health/scrape"
)

const (
	// maxScrapes limits the scrapes in flight, because each makes nats-server list its streams.
	maxScrapes = 8
	// authcalloutTimeout is shorter than the timeout of a scrape, so that Prometheus learns which service has failed.
	authcalloutTimeout = 4 * time.Second
	maxAuthcalloutSize = 4 << 20
	errorLogInterval   = 10 * time.Minute
)

// Handler serves scrape.MembershipPath and scrape.AuthcalloutPath.
type Handler struct {
	accessFile string
	membership http.Handler
	log        *slog.Logger
	slots      chan struct{}
	loopback   http.Transport // uses no proxy, and follows no redirects
	errorLog   rate.Sometimes
}

// New returns a Handler that reads accessFile at each request. membership serves the metrics of this process.
func New(accessFile string, membership http.Handler, log *slog.Logger) *Handler {
	return &Handler{
		accessFile: accessFile,
		membership: membership,
		log:        log,
		slots:      make(chan struct{}, maxScrapes),
		errorLog:   rate.Sometimes{Interval: errorLogInterval},
	}
}

// IsScrape reports whether r is for a Handler.
func IsScrape(r *http.Request) bool {
	return r.Method == http.MethodGet && (r.URL.Path == scrape.MembershipPath || r.URL.Path == scrape.AuthcalloutPath)
}

// ServeHTTP checks a Prometheus scrape's bearer token. It then serves the metrics of this service, or proxies those of
// the local auth service.
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	access, err := h.readAccess()
	if err != nil { // access is then empty, and allows nobody
		h.errorLog.Do(func() { h.log.Error("all scrapes over the API's port are refused", "file", h.accessFile, "err", err) })
	}
	if !access.Allows(bearerToken(r)) {
		w.Header().Set("WWW-Authenticate", scrape.Challenge)
		http.Error(w, "to read the metrics, send the secret created by `unibusctl monitoring config`", http.StatusUnauthorized)
		return
	}

	select {
	case h.slots <- struct{}{}:
		defer func() { <-h.slots }()
	default:
		http.Error(w, "too many scrapes at once", http.StatusTooManyRequests)
		return
	}

	if r.URL.Path == scrape.MembershipPath {
		h.membership.ServeHTTP(w, r)
		return
	}

	body, contentType, err := h.fetchAuthcallout(r.Context(), access.AuthcalloutPort)
	if err != nil {
		http.Error(w, "the auth service does not answer: "+err.Error(), http.StatusBadGateway)
		return
	}
	w.Header().Set("Content-Type", contentType)
	_, _ = w.Write(body)
}

// readAccess reads the settings that say who may scrape. A missing file allows nobody, and is not an error.
func (h *Handler) readAccess() (scrape.Access, error) {
	data, err := os.ReadFile(h.accessFile)
	if errors.Is(err, fs.ErrNotExist) {
		return scrape.Access{}, nil
	}
	if err != nil {
		return scrape.Access{}, err
	}
	return scrape.ParseAccess(data)
}

func bearerToken(r *http.Request) string {
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	if !strings.EqualFold(scheme, "Bearer") {
		return ""
	}
	return token
}

// fetchAuthcallout fetches the metrics of the local auth service. It forwards no part of the scraper's request, because
// the auth service's listener also serves debugging profiles, which a scraper must not reach.
func (h *Handler) fetchAuthcallout(ctx context.Context, port int) (body []byte, contentType string, err error) {
	ctx, cancel := context.WithTimeout(ctx, authcalloutTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, fmt.Sprintf("http://127.0.0.1:%d/metrics", port), nil)
	if err != nil {
		return nil, "", err
	}

	resp, err := h.loopback.RoundTrip(req)
	if err != nil {
		return nil, "", err
	}
	defer func() { _ = resp.Body.Close() }()

	if resp.StatusCode != http.StatusOK {
		return nil, "", fmt.Errorf("status %d", resp.StatusCode)
	}
	body, err = io.ReadAll(http.MaxBytesReader(nil, resp.Body, maxAuthcalloutSize))
	return body, resp.Header.Get("Content-Type"), err
}
