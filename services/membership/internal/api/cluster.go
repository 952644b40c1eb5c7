package api

import (
	"context"
	"net/http"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/services/membership/internal/api/route"
)

// getCluster returns the state of all nodes, along with the cluster's storage format level, the services that still run
// an older release, and the usage of its capacity limits.
func (a *api) getCluster(_ context.Context, _ *caller, _ *emptyRequest) (bus.Cluster, error) {
	out := a.cluster()
	upgrade := a.view.Upgrade(nil)
	out.Level = int(upgrade.Level)
	out.NewestLevel = int(stream.NewestLevel)
	out.Older = append([]string{}, upgrade.Older...)
	out.Limits = append([]bus.Limit{}, a.forecaster.Limits()...)
	out.MaxQueuesPerRoom = a.gateway.MaxQueuesPerRoom()
	return out, nil
}

// clusterOperations returns the route about the nodes.
func clusterOperations() []operation {
	return []operation{
		queryOperation(route.Spec{
			ID: "getCluster", Method: http.MethodGet, Path: "/v1/cluster", Tag: "cluster", Summary: "Show the status of all nodes",
			Detail: "Requires the admin or auditor role. Returns the responding node's own status, and the latest report that " +
				"it has received from each of the others. This request fails if the cluster has lost quorum. In that case, " +
				"call `/healthz` on each node instead.",
			Response: exampleCluster, Errors: []int{http.StatusForbidden},
		}, clusterShow, (*api).getCluster),
	}
}

// knownCluster returns the state of the nodes and the capacity limits. Unlike getCluster, it triggers no new
// measurement.
func (a *api) knownCluster() bus.Cluster {
	out := a.cluster()
	out.Limits = a.forecaster.LastLimits()
	return out
}
