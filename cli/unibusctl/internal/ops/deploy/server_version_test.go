package deploy

import (
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
)

// The warning goes to stderr, even with --quiet, and stdout stays empty for scripts.
func TestOlderServerIsReportedOnStderr(t *testing.T) {
	for version, wantWarning := range map[string]bool{"2.15.3": true, "2.15.99": false} {
		var stdout, stderr strings.Builder
		console := quietConsole()
		console.Out, console.Err = term.NewScreen(&stdout), term.NewScreen(&stderr)
		server := remote.File{Name: programPaths["nats-server"], Data: []byte("#!/bin/sh\necho nats-server: v" + version + "\n")}

		if err := warnOfOlderServer(t.Context(), console, []remote.File{server}); err != nil {
			t.Fatal(err)
		}

		hasWarning := strings.HasPrefix(stderr.String(), "WARNING: this installs nats-server "+version)
		if hasWarning != wantWarning || stdout.Len() > 0 {
			t.Errorf("for %s, stdout is %q and stderr is %q", version, stdout.String(), stderr.String())
		}
	}
}
