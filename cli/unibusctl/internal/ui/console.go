package ui

import (
	"context"

	"unibus.internal/cli/unibusctl/internal/rooms/messaging"
)

// Console is what the web UI needs from the command that serves it.
type Console interface {
	messaging.Console

	// WatchEnterKey returns a channel that receives a value each time the user presses Enter, or nil without a terminal.
	WatchEnterKey(ctx context.Context) <-chan struct{}
}
