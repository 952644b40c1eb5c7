package cmdutil

import (
	"regexp"
	"strings"

	"unibus.internal/bus"
)

// accessCommandPattern matches the beginning of a suggested command that changes access.
var accessCommandPattern = regexp.MustCompile(
	`\bunibusctl (--direct )?(apply|account (grant|revoke)|room (add|remove)|user (set|suspend|revoke)|invite withdraw) `)

// WithProfile repeats the flag --profile in the commands of text that change access. Pasted without it, they would change the cluster
// of the selected profile.
func (a *App) WithProfile(text string) string {
	for _, origin := range a.Settings.Origins {
		if origin.From == "flag --profile" {
			return addProfile(text, origin.Value)
		}
	}
	return text
}

func addProfile(text, profile string) string {
	if isForSomebodyElse := strings.Contains(text, " runs"); isForSomebodyElse { // as in "an admin runs"
		return text
	}
	return accessCommandPattern.ReplaceAllStringFunc(text, func(command string) string {
		return bus.Command("unibusctl --profile %s", profile) + strings.TrimPrefix(command, "unibusctl")
	})
}
