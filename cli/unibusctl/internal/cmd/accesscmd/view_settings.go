package accesscmd

import (
	"fmt"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"

	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

// showProfiles prints profiles in the short table for a terminal, with a * for the selected one.
func showProfiles(a *cmdutil.App, profiles []client.Profile, selected string) error {
	return cmdutil.ShowList(a, profiles, table.Row{"current", "name", "cluster"}, func(p client.Profile) table.Row {
		// Show the first API URL, and only count the others.
		cluster := strings.Join(p.APIURLs, "") // with one URL or none, this is that URL or ""
		if more := len(p.APIURLs) - 1; more > 0 {
			cluster = fmt.Sprintf("%s and %d more", p.APIURLs[0], more)
		}

		// The map lookup yields "*" for the selected profile, and "" for the others.
		return table.Row{map[bool]string{true: "*"}[p.Name == selected], p.Name, cluster}
	})
}

// showSettings prints the URL settings, and every other setting that is not at its default. Each value is followed by
// where it came from, in parentheses.
func showSettings(a *cmdutil.App, settings []cmdutil.SettingOrigin) error {
	var f cmdutil.FieldList
	for _, o := range settings {
		if o.From != "default" || strings.HasSuffix(o.Name, "-url") {
			f.Add(o.Name, strings.ReplaceAll(o.Value, ",", ", ")+" ("+o.From+")")
		}
	}
	return a.PrintFields(f)
}
