package accesscmd

import (
	"fmt"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"

	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

// showProfiles prints a table of profiles (saved settings for a cluster) for a terminal. For example:
//   - current "*", name "prod", cluster "https://n1 and 2 more"
//
// The "*" marks the profile named selected.
func showProfiles(a *cmdutil.App, profiles []client.Profile, selected string) error {
	return cmdutil.ShowList(a, profiles, table.Row{"current", "name", "cluster"}, func(p client.Profile) table.Row {
		// The cluster column has the profile's API URL. Join yields that URL if there is one, and "" if there is none,
		// without indexing an empty slice.
		cluster := strings.Join(p.APIURLs, "")

		// If there are several, show the first and count the others.
		if more := len(p.APIURLs) - 1; more > 0 {
			cluster = fmt.Sprintf("%s and %d more", p.APIURLs[0], more)
		}

		// The map literal acts as a conditional: "*" if this is the selected profile, or else "".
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
