package client

import (
	"context"
	"net/http"

	"unibus.internal/bus"
)

// CheckMachineSetup is a dry run for setting up a machine user. If the cluster would currently reject any of the
// changes in setup, it returns that error. It changes nothing. Only admins may call it.
func (c *Client) CheckMachineSetup(ctx context.Context, setup bus.MachineSetup) error {
	_, err := sendIdempotent[struct{}](ctx, c, http.MethodPost, pathOf("/v1/machines/check"), setup)
	return err
}
