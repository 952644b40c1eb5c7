package api

import (
	"context"
	"net/http"

	"unibus.internal/bus"
	"unibus.internal/internal/control/change"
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
	return queryOperation(operationSpec{
		id: "checkMachineSetup", method: http.MethodPost, path: "/v1/machines/check", tag: "users",
		summary: "Check whether a machine user could be set up",
		detail: "Requires the admin role. A machine user is a service account for a host or application. This is a dry " +
			"run of the requests that set its role, expiry, rooms and account access. It changes nothing, and returns the " +
			"error that the first failing request would get. It doesn't check whether the username is available or the " +
			"accounts exist on the servers.",
		body:     map[string]any{"handle": "billing", "app_accounts": []string{"shop"}},
		response: checkMachineResponse{Accepted: true},
		errors:   []int{http.StatusForbidden, http.StatusNotFound, http.StatusConflict},
	}, machineCheck, (*api).checkMachineSetup)
}
