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
