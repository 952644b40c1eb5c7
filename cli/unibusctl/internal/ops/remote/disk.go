package remote

import (
	"context"
	"strings"
)

// DescribeDisk returns the lines that say why the node's server must not start on the files that it finds. There are none if it may.
func (h *Host) DescribeDisk(ctx context.Context) ([]string, error) {
	if h.IsLocal() {
		output, err := h.outputOfLocal(ctx, "show-disk")
		return strings.FieldsFunc(output, func(r rune) bool { return r == '\n' }), err
	}
	output, err := h.Run(ctx, "disk_show")
	return output.All("disk"), err
}

// AcceptDisk lets the node's server start on the files that it finds. It starts the server, unless the whole node is stopped.
func (h *Host) AcceptDisk(ctx context.Context) error {
	if h.IsLocal() {
		return h.runLocal(ctx, "accept-disk")
	}
	_, err := h.Run(ctx, "disk_accept")
	return err
}
