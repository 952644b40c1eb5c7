package cmdutil

import (
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
)

// profileOverrideVars lists the environment variables that take precedence over a profile's settings.
var profileOverrideVars = []string{"UNIBUS_CREDENTIAL", "UNIBUS_PROFILE", "UNIBUS_API_URL", "UNIBUS_NATS_URL", "UNIBUS_CA", "UNIBUS_IDENTITY"}

// PrintProfileStatus tells the user whether later commands will use the named profile. If they will not, it prints the command
// that fixes this.
func PrintProfileStatus(a *App, name string) {
	if set := filterSetEnvVars(a, profileOverrideVars); len(set) > 0 {
		a.Infof("WARNING: profile %s is overridden by %s. To use only the profile's settings, run: unset %s",
			name, strings.Join(set, ", "), strings.Join(set, " "))
		return
	}

	if selected := client.SelectedProfile(a.Getenv); selected != name {
		a.Infof("unibusctl and SDK applications still use profile %s by default. To switch, run: %s",
			selected, bus.Command("unibusctl profile use %s", name))
		return
	}
	a.Infof("unibusctl and programs use profile %s from now on", name)
}
