package client

import (
	"context"
	"net/http"

	"unibus.internal/bus"
)

// PreviewPlan returns what a list of changes would do to the users that the request names. It changes nothing. Only
// admins and auditors may call it. If no node that responds is new enough to support it, it returns an error with the
// reason [bus.ReasonNoRoute].
func (c *Client) PreviewPlan(ctx context.Context, plan bus.PlanRequest) (bus.PlanPreview, error) {
	send := func(plan bus.PlanRequest) (bus.PlanPreview, error) {
		return sendIdempotent[bus.PlanPreview](ctx, c, http.MethodPost, pathOf("/v1/access/preview"), plan)
	}

	// During an upgrade, look for a node that has the route. Ask with an empty plan, because an older node rejects a
	// large body before it looks at the path.
	var err error
	for range c.cluster.URLs() {
		_, err = send(bus.PlanRequest{})
		if reason, _ := bus.ReasonOf(err); reason != bus.ReasonNoRoute {
			break
		}
		c.cluster.PreferNextNode()
	}
	if err != nil {
		return bus.PlanPreview{}, err
	}
	return send(plan)
}
