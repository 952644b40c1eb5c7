package accesscmd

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
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/wording"
)

// ProfileCommand returns the "profile" command.
func ProfileCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "profile", Usage: "switch between clusters and users",
		Description: "A profile stores a cluster's addresses, its CA and your key in ~/.config/unibus/NAME. You get one when you run " +
			"`unibusctl join`.\n\n" +
			"Flags override the profile. UNIBUS_ environment variables do too, unless you pass --profile NAME. To see the " +
			"settings in effect, run `unibusctl env`.",
		Subcommands: []*cli.Command{profileListCommand(a), profileUseCommand(a), profileSaveCommand(a)},
	}
}

func profileListCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "list", Usage: "list your profiles; * marks the selected one",
		Description: "Lists your saved profiles. Each profile holds the settings for one user on one cluster. To switch, run " +
			"`unibusctl profile use NAME`.\n\n   unibusctl profile list",
		Action: func(*cli.Context) error { return runProfileList(a) },
	}
}

// runProfileList prints the saved profiles, and marks the selected one.
func runProfileList(a *cmdutil.App) error {
	type profileRow struct {
		Name     string   `json:"name"`
		Selected bool     `json:"selected"`
		APIURLs  []string `json:"api_urls"`
		Identity string   `json:"identity"`
	}

	profiles, err := client.Profiles(a.Getenv)
	if err != nil {
		return err
	}
	if len(profiles) == 0 {
		a.Infof("no profiles yet. To create one, join a cluster: unibusctl join")
	}

	selected := client.SelectedProfile(a.Getenv)
	rows := make([]profileRow, len(profiles))
	for i, p := range profiles {
		rows[i] = profileRow{p.Name, p.Name == selected, p.APIURLs, p.Identity}
	}

	if a.IsBrief() {
		return showProfiles(a, profiles, selected)
	}
	return term.PrintRows(&a.Console, map[string]any{"profiles": rows}, rows, table.Row{"", "name", "cluster", "key"},
		func(p profileRow) table.Row {
			return table.Row{map[bool]string{true: "*"}[p.Selected], p.Name, strings.Join(p.APIURLs, " "), p.Identity} // "*" marks the selected profile
		})
}

func profileUseCommand(a *cmdutil.App) *cli.Command {
	var name string
	return &cli.Command{
		Name: "use", ArgsUsage: "NAME", Usage: "select your default profile",
		Description: "Makes later commands use the cluster and key saved in profile NAME. To switch for just one command, use " +
			"--profile NAME. To switch for one shell, export UNIBUS_PROFILE=NAME.\n\n" +
			"   unibusctl profile use alice",
		Before: cmdutil.ParseArgs(cmdutil.StringArg(&name)),
		Action: func(*cli.Context) error {
			if err := client.SelectProfile(a.Getenv, name); err != nil {
				return err
			}
			cmdutil.PrintProfileStatus(a, name)
			return nil
		},
	}
}

func profileSaveCommand(a *cmdutil.App) *cli.Command {
	var name string
	return &cli.Command{
		Name: "save", ArgsUsage: "NAME", Usage: "save your current connection settings as a profile",
		Description: "Saves the connection settings from your flags and environment, so that you don't have to repeat them. To " +
			"preview them, run `unibusctl env` with the same flags. The profile refers to your key and CA files by path, and " +
			"doesn't copy them.\n\n" +
			"   unibusctl profile save admin --api-url https://n1:8470,https://n2:8470 --ca client-ca.crt --identity admin.nk",
		Before: cmdutil.ParseArgs(cmdutil.StringArg(&name)),
		Action: func(*cli.Context) error { return runProfileSave(a, name) },
	}
}

// runProfileSave saves the current connection settings as the profile called name. It asks before replacing a profile
// with different settings, and selects the new profile if none is selected yet.
func runProfileSave(a *cmdutil.App, name string) error {
	if a.Settings.CA == "" {
		return cmdutil.MissingCAError()
	}
	if err := cmdutil.RequireProfileFiles(a, "a profile"); err != nil {
		return err
	}
	if err := checkAPIURLs(a.Settings.APIURL); err != nil {
		return err
	}

	dir, err := client.ProfileDir(a.Getenv, name)
	if err != nil {
		return err
	}
	profile := client.Profile{
		Name: filepath.Base(dir), Dir: dir, APIURLs: nodes.SplitURLs(a.Settings.APIURL), NATSURLs: natsURLsToKeep(a),
		CA: a.Settings.CA, Identity: a.Settings.Identity, Trust: a.Settings.Trust, OpsSeed: a.Settings.OpsSeed,
	}

	if err := makePathsAbsolute(a, &profile); err != nil {
		return err
	}

	// Keep what an existing profile has recorded about the cluster's nodes and addresses.
	existing, err := client.OpenProfile(a.Getenv, dir)
	if slices.Equal(existing.APIURLs, profile.APIURLs) { // the same cluster
		profile.Nodes = existing.Nodes
	}
	profile.FixedAddresses = existing.FixedAddresses
	if bus.CodeOf(err) != bus.NotFound && !reflect.DeepEqual(existing, profile) {
		a.Heading = "" // don't show the cluster in the prompt, because this changes no cluster
		if err := a.Confirm(fmt.Sprintf("replace profile %s, which already exists with other settings?", profile.Name)); err != nil {
			return err
		}
	}

	if err := profile.Save(); err != nil {
		return err
	}

	// Select the new profile if none is selected, and it is in the standard directory.
	if filepath.Dir(dir) == client.ProfilesDir(a.Getenv) && client.SelectedProfile(a.Getenv) == "" {
		if err := client.SelectProfile(a.Getenv, profile.Name); err != nil {
			return err
		}
	}
	cmdutil.PrintProfileStatus(a, profile.Name)
	return nil
}

// makePathsAbsolute makes the paths of a profile's files absolute, so that it works from any directory.
func makePathsAbsolute(a *cmdutil.App, profile *client.Profile) error {
	files := []*string{&profile.Identity, &profile.Trust, &profile.OpsSeed}
	if profile.CA != protocol.SystemCA { // a keyword, not a path
		files = slices.Insert(files, 0, &profile.CA)
	}

	for _, file := range files {
		if a.IsStdin(*file) {
			return clierr.Usagef("a profile stores file names, so its key and CA can't be read from stdin (-)")
		}
		if *file == "" {
			continue
		}
		absolute, err := filepath.Abs(*file)
		if err != nil {
			return err
		}
		*file = absolute
	}
	return nil
}

// natsURLsToKeep returns the NATS URLs to store in a new profile or credential. These are normally the ones in the
// settings. But if the user has given only an API URL, the NATS URLs still come from the defaults or a profile, and so
// belong to another cluster. It then derives them from the API URL.
func natsURLsToKeep(a *cmdutil.App) []string {
	source := a.SettingSource("nats-url")
	isChosen := source != "default" && !strings.HasPrefix(source, "profile ")
	if isChosen || source == a.SettingSource("api-url") { // both URLs come from the same place, so they match
		return nodes.SplitURLs(a.Settings.NATSURL)
	}
	return nodes.SplitURLs(nodes.DeriveNATSURLs(a.Settings.APIURL))
}

// checkAPIURLs returns an error if any of the comma-separated API URLs is unusable, so that it is not saved in a profile.
func checkAPIURLs(urls string) error {
	for _, raw := range nodes.SplitURLs(urls) {
		if host := strings.TrimPrefix(raw, "https://"); host != raw && strings.Count(host, ":") > 1 && !strings.ContainsAny(host, "[@") {
			return clierr.Usagef("%s is not a valid API address: an IPv6 address needs brackets, as in https://[2001:db8::1]:8470", wording.Quote(raw))
		}
	}
	return nil
}
