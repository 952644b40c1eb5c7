package cmdutil

import (
	"regexp"
	"strings"

	"unibus.internal/bus"
)

// accessCommandPattern matches the beginning of a suggested command that changes access.
var accessCommandPattern = regexp.MustCompile(
	`\bunibusctl (--direct )?(apply|account (grant|revoke)|room (add|remove)|user (set|suspend|revoke)|invite withdraw) `)

// otherPersonPattern matches advice that someone else should follow, such as "an admin runs" or "ask an admin to run".
var otherPersonPattern = regexp.MustCompile(` runs| must run: |\b[Aa]sk (an?|one of|the) [^:;.]* to [^:;.]*: `)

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
	if otherPersonPattern.MatchString(text) {
		return text
	}
	return accessCommandPattern.ReplaceAllStringFunc(text, func(command string) string {
		return bus.Command("unibusctl --profile %s", profile) + strings.TrimPrefix(command, "unibusctl")
	})
}
