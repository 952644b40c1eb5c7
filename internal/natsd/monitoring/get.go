// Package monitoring reads the nats-server monitoring endpoints that [sys.Monitor] doesn't cover.
package monitoring

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"

	"unibus.internal/internal/natsd/sys"
)

// maxResponseBytes is far above any real response, to which each stream or Raft group adds about 1 KiB.
const maxResponseBytes = 256 << 20

// Get requests path from the server's monitoring port, and decodes the JSON response. path may include a query. A
// truncated response is an error.
func Get(ctx context.Context, server *sys.Monitor, path string, into any) error {
	return GetAtMost(ctx, server, path, maxResponseBytes, into)
}

// GetAtMost requests path from the server's monitoring port, and decodes the JSON response. It returns an
// [*http.MaxBytesError] if the response is larger than maxBytes.
func GetAtMost(ctx context.Context, server *sys.Monitor, path string, maxBytes int64, into any) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+server.Address()+path, nil)
	if err != nil {
		return err
	}

	// Use a bare Transport, which neither uses a proxy nor follows redirects.
	resp, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	defer func() { _ = resp.Body.Close() }()

	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s responded with status %d", path, resp.StatusCode)
	}
	if err := json.NewDecoder(http.MaxBytesReader(nil, resp.Body, maxBytes)).Decode(into); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}
