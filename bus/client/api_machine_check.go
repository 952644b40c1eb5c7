package client

import (
	"context"
	"net/http"

	"unibus.internal/bus"
)

// CheckMachineSetup returns the error with which the cluster would refuse one of the changes of setup now. It changes nothing.
// Only admins may call it. A node that is too old for the check returns a bus.NotFound error.
func (c *Client) CheckMachineSetup(ctx context.Context, setup bus.MachineSetup) error {
	_, err := sendIdempotent[struct{}](ctx, c, http.MethodPost, pathOf("/v1/machines/check"), setup)
	return err
}
