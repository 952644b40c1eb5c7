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

	"unibus.internal/internal/scrape"
)

const (
	// maxScrapes limits the scrapes in flight, because each makes nats-server list its streams.
	maxScrapes = 8
	// authcalloutTimeout is shorter than the timeout of a scrape, so that Prometheus learns who has failed.
	authcalloutTimeout = 4 * time.Second
	maxAuthcalloutSize = 4 << 20
	complaintInterval  = 10 * time.Minute
)

// Handler serves scrape.MembershipPath and scrape.AuthcalloutPath.
type Handler struct {
	accessFile string
	membership http.Handler
	log        *slog.Logger
	slots      chan struct{}
	loopback   http.Transport // without a proxy, and follows no redirect
	complaints rate.Sometimes
}

// New returns a Handler that reads accessFile at each request. membership serves the metrics of this process.
func New(accessFile string, membership http.Handler, log *slog.Logger) *Handler {
	return &Handler{
		accessFile: accessFile,
		membership: membership,
		log:        log,
		slots:      make(chan struct{}, maxScrapes),
		complaints: rate.Sometimes{Interval: complaintInterval},
	}
}

// IsScrape reports whether r is for a Handler.
func IsScrape(r *http.Request) bool {
	return r.Method == http.MethodGet && (r.URL.Path == scrape.MembershipPath || r.URL.Path == scrape.AuthcalloutPath)
}

func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	access, err := h.readAccess()
	if err != nil {
		h.complaints.Do(func() { h.log.Error("all scrapes over the API's port are refused", "file", h.accessFile, "err", err) })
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
	page, contentType, err := h.fetchAuthcallout(r.Context(), access.AuthcalloutPort)
	if err != nil {
		http.Error(w, "the auth service does not answer: "+err.Error(), http.StatusBadGateway)
		return
	}
	w.Header().Set("Content-Type", contentType)
	_, _ = w.Write(page)
}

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

// fetchAuthcallout returns the whole page of the auth service. It passes on nothing of the caller's request, because the same
// listener serves profiles.
func (h *Handler) fetchAuthcallout(ctx context.Context, port int) (page []byte, contentType string, err error) {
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
	page, err = io.ReadAll(http.MaxBytesReader(nil, resp.Body, maxAuthcalloutSize))
	return page, resp.Header.Get("Content-Type"), err
}
