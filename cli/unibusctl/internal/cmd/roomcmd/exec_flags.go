package roomcmd

import (
	"cmp"
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

// execTimeoutVariable sets the limit of --exec for a service whose command line is fixed.
const execTimeoutVariable = "UNIBUS_EXEC_TIMEOUT"

// execTimeoutUsage is the help of --exec-timeout.
func execTimeoutUsage(byDefault time.Duration) string {
	return "stop the --exec command after `DURATION`; default: --timeout if set, or " + bus.BriefDuration(byDefault) + " ($" + execTimeoutVariable + ")"
}

// execTimeoutFlag returns --exec-timeout. Call resolveExecTimeout afterwards.
func execTimeoutFlag(to *time.Duration, byDefault time.Duration) cli.Flag {
	return &cli.StringFlag{Name: "exec-timeout", Usage: execTimeoutUsage(byDefault), Action: cmdutil.ParseInto(to, bus.ParseDuration)}
}

// resolveExecTimeout sets *limit, the timeout of the --exec command, unless --exec-timeout has set it. It falls back to
// the --timeout flag, then to execTimeoutVariable, and then to byDefault.
func resolveExecTimeout(a *cmdutil.App, limit *time.Duration, byDefault time.Duration) (err error) {
	// The global --timeout flag sets this limit too. Its environment variables don't count, because
	// they are meant for network calls, often those of another application.
	if a.SettingSource("timeout") == "flag --timeout" {
		*limit = cmp.Or(*limit, a.Timeout)
	}

	if text := a.Getenv(execTimeoutVariable); *limit == 0 && text != "" {
		if *limit, err = bus.ParseDuration(text); err != nil {
			return clierr.Usagef("environment variable %s: %v", execTimeoutVariable, err)
		}
	}

	*limit = cmp.Or(*limit, byDefault)
	return nil
}
