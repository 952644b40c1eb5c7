package messaging

import (
	"context"
	"io"

	"unibus.internal/cli/unibusctl/internal/dialog"
)

// Console is what sending and reading messages need from the command that runs them.
type Console interface {
	dialog.Console

	PrintMessage(heading, body string) error
	PrintDataLine(line string) error
	PrintJSONLine(v any) error
	WriteDocument(doc []byte) error
	// Stdout reserves stdout for raw data. It fails at a terminal.
	Stdout() (io.Writer, error)
	// Watch calls show once, or repeatedly with --watch.
	Watch(ctx context.Context, show func() error) error
}
