package local

import (
	"context"

	"unibus.internal/cli/unibusctl/internal/ops/lint"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
)

// maxPayload returns the max_payload of a running server, or else of the generated configuration. It returns 0 if there
// is neither.
func (c *Cluster) maxPayload(ctx context.Context) int {
	for _, n := range c.runningServers() {
		if varz, err := readVarz(ctx, n); err == nil {
			return varz.MaxPayload
		}
	}
	if local := c.LocalNodes(); len(local) > 0 {
		return lint.MaxPayload(c.Path(local[0].Name, "etc"))
	}
	return 0
}

// warnOfSitePayload names the remote sites that the operator must update, if this command has changed max_payload. The
// cluster must be running.
func (c *Cluster) warnOfSitePayload(ctx context.Context) {
	if c.maxPayloadAtStart == 0 || !c.Inventory.HasLeafListener() {
		return
	}
	maxPayload := c.maxPayload(ctx)
	if maxPayload == c.maxPayloadAtStart {
		return
	}

	live, err := c.Live(ctx, c.OperatorEndpoints())
	if err != nil {
		c.WarnAlways("set max_payload: %d in the link.conf of each linked site. The sites could not be listed: %v", maxPayload, err)
		return
	}
	defer live.Close()

	if names := rollout.SiteNames(live.View.State()); len(names) > 0 {
		c.WarnAlways("%s", rollout.SitePayloadWarning(names, maxPayload))
	}
}
