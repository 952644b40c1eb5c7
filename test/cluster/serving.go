package cluster

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"
)

// StartTimeout is how long a node may take to serve after its start.
const StartTimeout = time.Minute

// CheckUnavailable returns nil if node i answers 503 for a reason that contains why.
func CheckUnavailable(ctx context.Context, c *Cluster, i int, why string) error {
	h, err := c.Healthz(ctx, i)
	switch {
	case err != nil:
		return err
	case h.Code != http.StatusServiceUnavailable || h.Status == "ok":
		return fmt.Errorf("n%d answers %d %q", i, h.Code, h.Status)
	case !strings.Contains(h.Error, why):
		return fmt.Errorf("n%d says %q", i, h.Error)
	}
	return nil
}
