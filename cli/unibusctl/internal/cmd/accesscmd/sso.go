package accesscmd

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/join"
	"unibus.internal/internal/wording"
)

// SSOCommand returns the "sso" command.
func SSOCommand(a *cmdutil.App) *cli.Command {
	var file string
	return &cli.Command{
		Name: "sso", Usage: "test single sign-on (OIDC)",
		Subcommands: []*cli.Command{{
			Name: "test", ArgsUsage: "[FILE]", Usage: "test your single sign-on settings",
			Description: "Opens a browser for a test sign-in, without changing anything. You must be an admin. By default, it tests the " +
				"cluster's current settings. To test new settings before you apply them, pass an access file with an sso section as FILE.\n" +
				"\nEvery node in your profile or --api-url verifies the resulting token. The output shows the token's claims, the rooms " +
				"you would get access to, and how to fix any problems.\n\n" +
				"Exits with code 1 if signing in or refreshing access fails. For the setup guide, run `unibusctl help sso`.\n\n" +
				"   unibusctl sso test access.yaml\n   unibusctl sso test",
			Before: cmdutil.ParseArgs(cmdutil.StringArg(&file)),
			Action: func(c *cli.Context) error { return runSSOTest(c.Context, a, file) },
		}},
	}
}

// runSSOTest performs a test sign-in with the single sign-on settings in file, or with the cluster's if file is empty.
// It prints a report, and returns an error if the settings don't work.
func runSSOTest(ctx context.Context, a *cmdutil.App, file string) error {
	if a.Settings.Direct {
		return &clierr.UsageError{Problem: "this test only works through the API: run the command without --direct", Next: a.Command}
	}

	settings, err := loadSSOSettings(ctx, a, file)
	if err != nil {
		return err
	}
	identity, err := a.Signer()
	if err != nil {
		return err
	}

	// Every node verifies the token, so connect to each one separately.
	var nodes []join.Node
	for url := range strings.SplitSeq(a.Settings.APIURL, ",") {
		api, err := a.APIClient(url, a.Settings.CA, identity)
		if err != nil {
			return err
		}
		defer api.Close()
		nodes = append(nodes, join.Node{URL: strings.TrimSpace(url), API: api})
	}

	report, err := (&join.Session{Console: &a.Console}).CheckSSO(ctx, settings, nodes)
	if err != nil {
		return err
	}
	if err := printSSOReport(a, report); err != nil {
		return err
	}

	if slices.ContainsFunc(report.Findings, func(f join.SSOFinding) bool { return f.Severity == diag.Critical }) {
		return bus.E(bus.Conflict, "single sign-on does not work with these settings").WithHint("make the fixes above, and repeat the test")
	}
	a.Infof("single sign-on works with these settings; nothing was changed")
	return nil
}

// loadSSOSettings returns the single sign-on settings that applying an access file would give, or those of the cluster
// if file is empty. It always asks the cluster, so that somebody who isn't an admin learns that before they sign in.
func loadSSOSettings(ctx context.Context, a *cmdutil.App, file string) (bus.SSOSettings, error) {
	stored, err := cmdutil.QueryBackend(ctx, a,
		func(ctx context.Context, b cmdutil.Backend) (bus.SSO, error) { return ssoAdminOf(b).SSO(ctx) })
	settings := stored.SSOSettings
	if err != nil {
		return settings, err
	}

	if file != "" {
		f, err := cmdutil.ReadAccessFile(a, file)
		if err != nil {
			return settings, err
		}
		if settings, err = f.SSOSettings(settings); err != nil {
			return settings, err
		}
	}

	if settings.Issuer == "" {
		return settings, bus.E(bus.NotFound, "single sign-on is not configured in %s", cmp.Or(file, "this cluster")).
			WithHint("unibusctl sso test FILE, with a section sso as in unibusctl help sso")
	}
	return settings, nil
}

// printSSOReport prints the result of "sso test": the token's claims, the access that they give, and any problems with
// their fixes.
func printSSOReport(a *cmdutil.App, r join.SSOReport) error {
	if a.JSON {
		return a.Print(r, nil)
	}

	fields := [][2]string{{"issuer", r.Issuer}, {"scopes", r.Scopes}}
	var rooms []string
	for _, room := range r.Rooms {
		rooms = append(rooms, string(room.Room)+" ("+string(room.Role)+")")
	}
	fields = append(fields, [2]string{"handle", cmp.Or(string(r.Handle), "none")},
		[2]string{"groups", cmp.Or(strings.Join(r.Groups, ", "), "none")}, [2]string{"rooms", cmp.Or(strings.Join(rooms, ", "), "none")})
	if r.Refresh {
		fields = append(fields, [2]string{"refresh", "works"})
	}
	for _, f := range r.Findings {
		fields = append(fields, [2]string{f.Severity.String(), f.Problem}, [2]string{"fix", a.CompleteCommands(f.Fix)})
	}

	return cmp.Or(printClaims(a, "Claims of the ID token", r.Claims),
		printClaims(a, "Claims at userinfo", r.Userinfo), a.PrintFields(fields))
}

// printClaims prints a token's claims under a title, sorted by name. Values other than strings are shown as JSON.
func printClaims(a *cmdutil.App, title string, claims map[string]any) error {
	if len(claims) == 0 {
		return nil
	}

	var fields [][2]string
	for _, name := range slices.Sorted(maps.Keys(claims)) {
		value, isText := claims[name].(string)
		if !isText {
			data, _ := json.Marshal(claims[name]) // it was parsed from JSON
			value = string(data)
		}
		fields = append(fields, [2]string{"  " + wording.OneLine(name), value})
	}

	return cmp.Or(a.Printf("%s:", title), a.PrintFields(fields), a.PrintText("\n"))
}
