package api

import (
	"context"
	"net/http"

	"unibus.internal/bus"
	"unibus.internal/bus/change"
)

type checkMachineRequest struct{ bus.MachineSetup }

type checkMachineResponse struct {
	Accepted bool `json:"accepted" doc:"always true: a refusal is an error"`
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
		summary: "Check the changes that set up a machine",
		detail: "Admins only. Changes nothing, and fails as the first refused request would: for role and expiry, for each room, " +
			"and for each grant. It does not check that the handle is free, or that the servers have the accounts.",
		body:     map[string]any{"handle": "billing", "app_accounts": []string{"shop"}},
		response: checkMachineResponse{Accepted: true},
		errors:   []int{http.StatusForbidden, http.StatusNotFound, http.StatusConflict},
	}, machineCheck, (*api).checkMachineSetup)
}
