package health

import (
	"context"

	"unibus.internal/internal/natsd/sys"
)

const ackFormatFault = "its nats-server has the feature flag " + sys.AckFormatFlag + " on, so no job can be acknowledged; " +
	"set it to false and restart the server. To find it, on the node: unibusctl config check --dir /etc/unibus"

// probeFeatures checks whether the local nats-server has a feature flag on that is incompatible with unibus, and stores
// the result in c.featureFault. Only a flag that the server reports as on counts: a server is not rejected for its
// version, for flags that this build doesn't know, or because its configuration omits the flag. If the monitoring
// endpoint does not respond, the previous result is kept.
func (c *Checker) probeFeatures(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	varz, err := c.cfg.Monitor.Varz(ctx)
	if err != nil {
		return
	}

	fault := failureReasonIf(varz.FeatureFlags[sys.AckFormatFlag], ackFormatFault)
	c.mu.Lock()
	previous := c.featureFault
	c.featureFault = fault
	c.mu.Unlock()

	if fault != "" && previous == "" {
		c.cfg.Log.Error("nats-server has an incompatible feature on; this node leaves service", "flag", sys.AckFormatFlag)
	}
}
