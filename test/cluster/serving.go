package cluster

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"
)

// StartTimeout is how long a node may take to start serving.
const StartTimeout = time.Minute

// CheckUnavailable returns nil if node i answers /healthz with 503, and an error message that contains wantReason.
func CheckUnavailable(ctx context.Context, c *Cluster, i int, wantReason string) error {
	health, err := c.Healthz(ctx, i)
	switch {
	case err != nil:
		return err
	case health.Code != http.StatusServiceUnavailable || health.Status == "ok":
		return fmt.Errorf("n%d answers %d %q", i, health.Code, health.Status)
	case !strings.Contains(health.Error, wantReason):
		return fmt.Errorf("n%d says %q", i, health.Error)
	}
	return nil
}
