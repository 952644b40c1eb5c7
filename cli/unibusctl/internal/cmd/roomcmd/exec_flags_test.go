package roomcmd

import (
	"testing"
	"time"

	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

// The variables for network timeouts never limit a command.
func TestExecTimeoutSources(t *testing.T) {
	for _, c := range []struct {
		flag                  time.Duration
		timeoutFrom, variable string
		want                  time.Duration
	}{
		{0, "default", "", time.Hour},
		{0, "env NATS_TIMEOUT", "", time.Hour},
		{0, "env UNIBUS_TIMEOUT", "", time.Hour},
		{0, "env UNIBUS_TIMEOUT", "2d", 48 * time.Hour},
		{0, "flag --timeout", "2d", 2 * time.Second},
		{time.Minute, "flag --timeout", "2d", time.Minute},
		{0, "default", "soon", 0},
	} {
		a := &cmdutil.App{}
		a.Timeout = 2 * time.Second
		a.Env = func(name string) string { return map[string]string{"UNIBUS_EXEC_TIMEOUT": c.variable}[name] }
		a.Settings.Origins = []cmdutil.SettingOrigin{{Name: "timeout", From: c.timeoutFrom}}
		limit := c.flag
		if err := resolveExecTimeout(a, &limit, time.Hour); limit != c.want || (err != nil) != (c.want == 0) {
			t.Errorf("%+v: %s, %v", c, limit, err)
		}
	}
}
