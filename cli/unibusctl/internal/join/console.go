package join

import (
	"io"

	"unibus.internal/cli/unibusctl/internal/dialog"
)

// Console is what joining needs from the command that runs it.
type Console interface {
	dialog.Session

	// RawStdin returns the input, into which the user may paste the result of a sign-in.
	RawStdin() io.Reader
	// IsStdin reports whether path is a temporary copy of stdin, which must not be saved in a profile.
	IsStdin(path string) bool
}
