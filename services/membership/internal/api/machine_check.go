package api

import (
	"context"
	"net/http"

	"unibus.internal/bus"
	"unibus.internal/internal/control/change"
	"unibus.internal/services/membership/internal/api/route"
)

type checkMachineRequest struct{ bus.MachineSetup }

type checkMachineResponse struct {
	Accepted bool `json:"accepted" doc:"Always true. If the setup would be rejected, you get an error response instead."`
}

// checkMachineSetup is a dry run: it reports whether the caller could set up a machine user as described, and changes
// nothing.
func (a *api) checkMachineSetup(_ context.Context, c *caller, in *checkMachineRequest) (checkMachineResponse, error) {
	err := change.CheckMachineSetup(c.state, change.Caller{Name: c.key.NKey(), Key: c.key}, in.MachineSetup)
	return checkMachineResponse{Accepted: err == nil}, err
}

func machineCheckOperation() operation {
	return queryOperation(route.Spec{
		ID: "checkMachineSetup", Method: http.MethodPost, Path: "/v1/machines/check", Tag: "users",
		Summary: "Check whether a machine user could be set up",
		Detail: "Requires the admin role. A machine user is a service account for a host or application. This is a dry " +
			"run of the requests that set its role, expiry, rooms and account access. It changes nothing, and returns the " +
			"error that the first failing request would get. It doesn't check whether the username is available or the " +
			"accounts exist on the servers.",
		Body:     map[string]any{"handle": "billing", "app_accounts": []string{"shop"}},
		Response: checkMachineResponse{Accepted: true},
		Errors:   []int{http.StatusForbidden, http.StatusNotFound, http.StatusConflict},
	}, machineCheck, (*api).checkMachineSetup)
}
