package remote

import (
	"context"
	"strings"
)

// DescribeDisk returns the node's explanation, as lines of text, of why its server must not start with the data on its
// current disk. The result is empty if the server may start.
func (h *Host) DescribeDisk(ctx context.Context) ([]string, error) {
	if h.IsLocal() {
		output, err := h.outputOfLocal(ctx, "show-disk")
		return strings.FieldsFunc(output, func(r rune) bool { return r == '\n' }), err
	}
	output, err := h.Run(ctx, "disk_show")
	return output.All("disk"), err
}
