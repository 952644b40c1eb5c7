package main

import (
	"fmt"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/term"
)

func profileCommand(a *app) *cli.Command {
	return &cli.Command{
		Name: "profile", Usage: "switch between clusters and users",
		Description: "A profile keeps the addresses of a cluster, its CA and your key together, in ~/.config/unibus/NAME.\n" +
			"unibusctl join makes one. Flags have priority over it, and so have UNIBUS_ variables unless you set\n" +
			"--profile NAME: unibusctl env shows the result.",
		Subcommands: []*cli.Command{profileListCommand(a), profileUseCommand(a), profileSaveCommand(a)},
	}
}

func profileListCommand(a *app) *cli.Command {
	return &cli.Command{
		Name: "list", Usage: "list your profiles; * marks the selected one",
		Description: "   unibusctl profile list",
		Action:      func(*cli.Context) error { return runProfileList(a) },
	}
}

func runProfileList(a *app) error {
	type shown struct {
		Name     string   `json:"name"`
		Selected bool     `json:"selected"`
		APIURLs  []string `json:"api_urls"`
		Identity string   `json:"identity"`
	}
	all, err := client.Profiles(a.Getenv)
	if err != nil {
		return err
	}
	if len(all) == 0 {
		a.Infof("no profiles; unibusctl join makes one")
	}
	selected := client.SelectedProfile(a.Getenv)
	list := make([]shown, len(all))
	for i, p := range all {
		list[i] = shown{p.Name, p.Name == selected, p.APIURLs, p.Identity}
	}
	if a.IsBrief() {
		return showProfiles(a, all, selected)
	}
	return term.PrintRows(&a.Console, map[string]any{"profiles": list}, list, table.Row{"", "name", "cluster", "key"},
		func(p shown) table.Row {
			return table.Row{map[bool]string{true: "*"}[p.Selected], p.Name, strings.Join(p.APIURLs, " "), p.Identity}
		})
}

func profileUseCommand(a *app) *cli.Command {
	var name string
	return &cli.Command{
		Name: "use", ArgsUsage: "NAME", Usage: "select the profile that is used from now on",
		Description: "For one command use --profile NAME, for one shell export UNIBUS_PROFILE=NAME.\n\n   unibusctl profile use alice",
		Before:      parseArgs(stringArg(&name)),
		Action: func(*cli.Context) error {
			if err := client.SelectProfile(a.Getenv, name); err != nil {
				return err
			}
			printProfileStatus(a, name)
			return nil
		},
	}
}

func profileSaveCommand(a *app) *cli.Command {
	var name string
	return &cli.Command{
		Name: "save", ArgsUsage: "NAME", Usage: "save the settings of this command line as a profile",
		Description: "What unibusctl env shows with the same flags and variables is kept. Files stay where they are.\n\n" +
			"   unibusctl profile save admin --api-url https://n1:8470,https://n2:8470 --ca client-ca.crt --identity admin.nk",
		Before: parseArgs(stringArg(&name)),
		Action: func(*cli.Context) error { return runProfileSave(a, name) },
	}
}

func runProfileSave(a *app, name string) error {
	if a.settings.ca == "" {
		return missingCAError()
	}
	if err := requireProfileFiles(a, "a profile"); err != nil {
		return err
	}
	if err := checkAPIURLs(a.settings.apiURL); err != nil {
		return err
	}
	dir, err := client.ProfileDir(a.Getenv, name)
	if err != nil {
		return err
	}
	p := client.Profile{
		Name: filepath.Base(dir), Dir: dir, APIURLs: nodes.SplitURLs(a.settings.apiURL), NATSURLs: natsURLsToKeep(a),
		CA: a.settings.ca, Identity: a.settings.identity, Trust: a.settings.trust, OpsSeed: a.settings.opsSeed,
	}
	for _, file := range []*string{&p.CA, &p.Identity, &p.Trust, &p.OpsSeed} {
		if a.IsStdin(*file) {
			return term.Usagef("a profile stores file names, so no file can be -")
		}
		if *file != "" && (file != &p.CA || p.CA != bus.SystemCA) {
			if *file, err = filepath.Abs(*file); err != nil {
				return err
			}
		}
	}
	there, err := client.OpenProfile(a.Getenv, dir)
	if slices.Equal(there.APIURLs, p.APIURLs) { // the same cluster
		p.Nodes = there.Nodes
	}
	p.FixedAddresses = there.FixedAddresses
	if bus.CodeOf(err) != bus.NotFound && !reflect.DeepEqual(there, p) {
		if err := a.Confirm(fmt.Sprintf("replace profile %s, which has other settings?", p.Name)); err != nil {
			return err
		}
	}
	if err := p.Save(); err != nil {
		return err
	}
	if filepath.Dir(dir) == client.ProfilesDir(a.Getenv) && client.SelectedProfile(a.Getenv) == "" {
		if err := client.SelectProfile(a.Getenv, p.Name); err != nil {
			return err
		}
	}
	printProfileStatus(a, p.Name)
	return nil
}

// natsURLsToKeep returns the NATS servers for a new profile or credential. If the user has chosen only the API URL, the NATS
// URLs in the settings belong to another cluster, so it derives them from the API URL.
func natsURLsToKeep(a *app) []string {
	from := a.settingSource("nats-url")
	isChosen := from != "default" && !strings.HasPrefix(from, "profile ")
	if isChosen || from == a.settingSource("api-url") {
		return nodes.SplitURLs(a.settings.natsURL)
	}
	return nodes.SplitURLs(nodes.DeriveNATSURLs(a.settings.apiURL))
}

// checkAPIURLs returns an error if any of the comma-separated API URLs is unusable, so that it is not saved in a profile.
func checkAPIURLs(urls string) error {
	for _, raw := range nodes.SplitURLs(urls) {
		if host := strings.TrimPrefix(raw, "https://"); host != raw && strings.Count(host, ":") > 1 && !strings.ContainsAny(host, "[@") {
			return term.Usagef("%s is not a valid API address: an IPv6 address needs brackets, as in https://[2001:db8::1]:8470", term.Quote(raw))
		}
	}
	return nil
}

// profileOverrideVars lists the environment variables that take precedence over a profile's settings.
var profileOverrideVars = []string{"UNIBUS_CREDENTIAL", "UNIBUS_PROFILE", "UNIBUS_API_URL", "UNIBUS_NATS_URL", "UNIBUS_CA", "UNIBUS_IDENTITY"}

// printProfileStatus tells the user whether later commands will use the named profile. If they will not, it prints the command
// that fixes this.
func printProfileStatus(a *app, name string) {
	if set := filterSetEnvVars(a, profileOverrideVars); len(set) > 0 {
		a.Infof("WARNING: profile %s is overridden by %s. To use all of it: unset %s", name, strings.Join(set, ", "), strings.Join(set, " "))
		return
	}
	if selected := client.SelectedProfile(a.Getenv); selected != name {
		a.Infof("unibusctl and programs still use profile %s; to change that: %s", selected, bus.Command("unibusctl profile use %s", name))
		return
	}
	a.Infof("unibusctl and programs use profile %s from now on", name)
}
