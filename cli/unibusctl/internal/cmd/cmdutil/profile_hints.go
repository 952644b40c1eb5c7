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

// WithProfile adds the current command's --profile flag, if it has one, to the commands in text that change access. If
// the user pasted them without the flag, they would change the selected profile's cluster instead.
func (a *App) WithProfile(text string) string {
	for _, origin := range a.Settings.Origins {
		if origin.From == "flag --profile" {
			return addProfile(text, origin.Value)
		}
	}
	return text
}

// addProfile inserts --profile into the commands in text that change access, unless they are meant for someone else to
// run.
func addProfile(text, profile string) string {
	if otherPersonPattern.MatchString(text) {
		return text
	}
	return accessCommandPattern.ReplaceAllStringFunc(text, func(command string) string {
		return bus.Command("unibusctl --profile %s", profile) + strings.TrimPrefix(command, "unibusctl")
	})
}
