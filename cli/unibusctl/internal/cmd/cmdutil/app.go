package cmdutil

import (
	"errors"
	"io"
	"sync"
	"sync/atomic"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/cli/unibusctl/internal/term"
)

// App is one run of unibusctl, with its streams and settings. Tests build their own.
type App struct {
	term.Console
	Rand         io.Reader
	Environ      []string // for the names of all variables; their values come from Getenv
	Settings     Settings
	Cluster      *target.Cluster // set by FindCluster
	clockWarning sync.Once       // limits the clock warning to one per run
	ClockOffset  atomic.Int64    // cluster time minus local time, in nanoseconds; 0 if negligible or unknown

	// LocalDir is the directory of the cluster on which a subcommand of `unibusctl local` acts, and otherwise "".
	LocalDir string
	// inventoryProfile is the profile for Cluster, if the selected profile is for another cluster.
	inventoryProfile string
}

// SuggestInstead returns err with the explanation why appended, and with command as its hint. It is for a user who has
// given a file that belongs to a different command. The exit code stays the same.
func SuggestInstead(err error, why, command string) error {
	if usage := new(clierr.UsageError); errors.As(err, &usage) {
		return &clierr.UsageError{Problem: usage.Problem + "; " + why, Next: command}
	}
	return bus.E(bus.CodeOf(err), "%w; %s", err, why).WithHint("%s", bus.ShellLiteral(command))
}
