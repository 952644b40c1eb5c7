package api

import (
	"net/http"
	"slices"

	"unibus.internal/services/membership/internal/api/openapi"
	"unibus.internal/services/membership/internal/api/route"
)

// operations returns all routes below /v1, in the order of the documentation.
func operations() []operation {
	return slices.Concat(
		userOperations(), loginOperations(), connectionOperations(), inviteOperations(), roomOperations(), presenceOperations(),
		appAccountOperations(), appStatsOperations(), responderOperations(), queueOperations(), consumerOperations(), queueSettingsOperations(),
		serviceOperations(), workloadOperations(), secretOperations(),
		accessRequestOperations(), hookOperations(), forwarderOperations(), keyOperations(), blobOperations(), ssoOperations(),
		auditOperations(), clusterOperations(), batchOperations(),
		diagnosisOperations(), revisionOperations(),
	)
}

// These sentences end the descriptions of several routes.
const (
	notFoundNote   = "If you aren't allowed to see the room in the path, you get status 404, as if it didn't exist."
	roomFilterNote = "To list only one room's entries, pass its ID in the `room` query parameter. If you aren't allowed " +
		"to see that room, you get status 404, as if it didn't exist."
	auditNote  = "So that an audit log outage can't block it, this request succeeds even if it can't be logged."
	pagingNote = "To get the next page, pass the response's `next` as the `after` parameter, until `next` is empty."
)

// openAPIDocument returns the OpenAPI document of this release. It is generated from the same table of operations as
// the router.
func openAPIDocument(version string) []byte {
	var routes []route.Route
	for _, o := range operations() {
		if !slices.Contains(homeUserOperations, o.ID) && !slices.Contains(o.Errors, http.StatusForbidden) {
			o.Errors = slices.Concat(o.Errors, []int{http.StatusForbidden})
		}
		routes = append(routes, o.Route)
	}
	return openapi.Build(version, routes)
}
