package accesscmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/cli/unibusctl/internal/access/consequence"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/wording"
)

// IssuerCommand returns the "issuer" command.
func IssuerCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "issuer", Usage: "manage trusted token issuers, such as Kubernetes or GitHub",
		Description: "An issuer is a platform that signs identity tokens for its pods or jobs, such as a Kubernetes cluster, GitHub " +
			"or GitLab. Registering an issuer doesn't give anyone access. You also need a workload login, which says which " +
			"of its tokens to accept. See `unibusctl help workload-logins`.",
		Subcommands: []*cli.Command{issuerAddCommand(a), issuerListCommand(a), issuerShowCommand(a), issuerSetCommand(a), issuerRemoveCommand(a)},
	}
}

// issuerOptions holds the arguments and flags that describe an issuer.
type issuerOptions struct {
	name             bus.IssuerName
	url              string
	keysFile, caFile string
	fetch            bool
}

func (o *issuerOptions) flags() []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{
			Name: "keys", TakesFile: true, Usage: "read the issuer's keys from this JSON Web Key Set `FILE` instead of fetching them",
			Destination: &o.keysFile,
		},
		&cli.StringFlag{
			Name: "issuer-ca", TakesFile: true, Usage: "PEM `FILE` with the CA to trust when fetching keys; default: system, the nodes' own CAs",
			Destination: &o.caFile,
		},
	}
}

// applyTo returns the issuer settings s with the command line's changes applied, and validates them. The keys either
// come from a file, or are fetched by the nodes with an optional CA.
func (o *issuerOptions) applyTo(c *cli.Context, s bus.IssuerSettings) (_ bus.IssuerSettings, err error) {
	if c.IsSet("keys") && (o.fetch || c.IsSet("issuer-ca")) {
		return s, clierr.Usagef("--keys supplies the keys from a file, so it can't be combined with --fetch or --issuer-ca")
	}

	s.URL = cmp.Or(o.url, s.URL)
	switch {
	case c.IsSet("keys"):
		s.CA = ""
		s.Keys, err = readSettingFile("keys", o.keysFile)
	case o.caFile == protocol.SystemCA:
		s.CA = ""
	case c.IsSet("issuer-ca"):
		s.CA, err = readSettingFile("issuer-ca", o.caFile)
	}
	if err != nil {
		return s, err
	}
	if o.fetch { // without stored keys, the nodes fetch them
		s.Keys = ""
	}

	return s, s.Validate()
}

// readSettingFile reads the file that a flag names. It rejects an empty file, such as a failed command leaves behind,
// because an empty setting would mean the default.
func readSettingFile(flag, path string) (string, error) {
	text, err := userfile.ReadText(path)
	if err != nil {
		return "", bus.E(bus.Invalid, "--%s: %w", flag, err)
	}
	if len(text) == 0 {
		return "", bus.E(bus.Invalid, "--%s: the file is empty", flag)
	}
	if len(text) > accessfile.MaxKeyFileBytes {
		return "", bus.E(bus.Invalid, "--%s: the file is larger than the limit of %d MiB", flag, accessfile.MaxKeyFileBytes>>20)
	}
	return string(text), nil
}

func parseIssuerURL(s string) (string, error) {
	if bus.ContainsSecret(s) {
		return "", bus.E(bus.Invalid, "the issuer URL appears to contain a key or token; use a URL with no secret in it")
	}
	return s, bus.IssuerSettings{URL: s}.Validate()
}

func issuerAddCommand(a *cmdutil.App) *cli.Command {
	var o issuerOptions
	return &cli.Command{
		Name: "add", ArgsUsage: "ISSUER URL", Usage: "register an issuer",
		Description: "Registers a platform, such as Kubernetes or GitHub, whose tokens you want to use for logins. ISSUER is a name " +
			"that you choose. URL must match the iss claim in its tokens.\n\n" +
			"The nodes fetch the signing keys from that URL and keep them up to date. If they can't reach it, supply the " +
			"keys with --keys.\n\n" +
			"   unibusctl issuer add github https://token.actions.githubusercontent.com\n" +
			"   unibusctl issuer add prod https://kubernetes.default.svc.cluster.local --keys jwks.json",
		Flags:  o.flags(),
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&o.name, bus.ParseIssuerName), cmdutil.ParseInto(&o.url, parseIssuerURL)),
		Action: func(c *cli.Context) error {
			settings, err := o.applyTo(c, bus.IssuerSettings{})
			if err != nil {
				return err
			}
			return setIssuer(c.Context, a, o, settings, false /* replace */)
		},
	}
}

func issuerSetCommand(a *cmdutil.App) *cli.Command {
	var o issuerOptions
	return &cli.Command{
		Name: "set", ArgsUsage: "ISSUER", Usage: "replace an issuer's keys, or fetch them now",
		Description: "Updates a token issuer, for example after it has rotated its signing keys. Only the settings you specify " +
			"change.\n\n" +
			"If a key has leaked, withdraw it at the issuer, then use --fetch. If the nodes can't reach the issuer, supply the " +
			"remaining keys with --keys. When the command succeeds, no node accepts the withdrawn key, and the connections that " +
			"logged in with it are closed.\n\n" +
			"   unibusctl issuer set prod --fetch\n" +
			"   unibusctl issuer set prod --keys jwks.json",
		Flags: append(o.flags(),
			&cli.BoolFlag{
				Name: "fetch", Usage: "fetch the keys from the issuer now, and keep them up to date from then on",
				Destination: &o.fetch,
			},
			&cli.StringFlag{
				Name: "issuer-url", Usage: "change the issuer's `URL`; only possible if no workload logins use it",
				Action: cmdutil.ParseInto(&o.url, parseIssuerURL),
			},
		),
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&o.name, bus.ParseIssuerName)),
		Action: func(c *cli.Context) error {
			if !o.fetch && !slices.ContainsFunc([]string{"keys", "issuer-ca", "issuer-url"}, c.IsSet) {
				return clierr.Usagef("specify what to change with --keys, --fetch, --issuer-ca or --issuer-url")
			}

			current, err := findIssuer(c.Context, a, o.name)
			if err != nil {
				return err
			}
			settings, err := o.applyTo(c, current.Settings())
			if err != nil {
				return err
			}

			if err := confirmWithdrawnKeys(a, current, settings); err != nil {
				return err
			}
			return setIssuer(c.Context, a, o, settings, true /* replace */)
		},
	}
}

func confirmWithdrawnKeys(a *cmdutil.App, current bus.IssuerInfo, next bus.IssuerSettings) error {
	warning := consequence.DescribeWithdrawnKeys(current, next)
	if warning == "" {
		return nil
	}
	return warnAndConfirm(a, warning, fmt.Sprintf("replace the keys of issuer %s?", current.Name))
}

// setIssuer creates an issuer, or updates it if replace is set. Unless s has the keys, it then has a node fetch them, so
// that a withdrawn key stops working now, and a wrong URL shows before the first login.
func setIssuer(ctx context.Context, a *cmdutil.App, o issuerOptions, s bus.IssuerSettings, replace bool) error {
	name := o.name
	return a.MakeChange(ctx, func(ctx context.Context, b cmdutil.Backend) (bus.Change, error) {
		saved, err := b.SetIssuer(ctx, name, s, replace)
		if err != nil || s.Keys != "" {
			return saved, err
		}

		api, usesAPI := b.(*client.Client)
		switch {
		case !usesAPI && o.fetch:
			return saved, keysNotFetchedError(name, errors.New("--direct can't ask a node to fetch them"))
		case !usesAPI: // the nodes fetch the keys when they see new settings
			return saved, nil
		}

		return fetchKeysAfterChange(ctx, api, name, saved)
	})
}

// fetchKeysAfterChange has a node fetch an issuer's keys. It returns one change that describes both the fetch and saved,
// the change of the issuer's settings.
func fetchKeysAfterChange(ctx context.Context, api *client.Client, name bus.IssuerName, saved bus.Change) (bus.Change, error) {
	fetched, err := api.FetchIssuerKeys(ctx, name)
	if clierr.IsUnknownRoute(err) {
		err = errors.New("the node that answered runs an older release, which can't fetch them on request")
	}
	if err != nil {
		return saved, keysNotFetchedError(name, err)
	}

	if !saved.Already {
		fetched.What = saved.What + " and fetched its keys"
		fetched.Already = false
	}
	return fetched, nil
}

func keysNotFetchedError(name bus.IssuerName, cause error) error {
	return bus.E(bus.Unavailable, "issuer %s was saved, but its keys weren't updated, so any earlier keys may still work: %s", name, cause.Error()).
		WithHint("fix that and run unibusctl issuer set %s --fetch, or supply the keys yourself: unibusctl issuer set %s --keys FILE", name, name)
}

func listIssuers(ctx context.Context, a *cmdutil.App) ([]bus.IssuerInfo, error) {
	return cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) ([]bus.IssuerInfo, error) { return b.Issuers(ctx) })
}

func findIssuer(ctx context.Context, a *cmdutil.App, name bus.IssuerName) (bus.IssuerInfo, error) {
	all, err := listIssuers(ctx, a)
	if err != nil {
		return bus.IssuerInfo{}, err
	}
	i := slices.IndexFunc(all, func(i bus.IssuerInfo) bool { return i.Name == name })
	if i < 0 {
		return bus.IssuerInfo{}, bus.E(bus.NotFound, "there is no issuer %s", name).WithHint("unibusctl issuer list")
	}
	return all[i], nil
}

func issuerListCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "list", Usage: "list the issuers, and whether their keys can be fetched",
		Description: "Lists the platforms, such as Kubernetes or GitHub, that are registered to issue login tokens for pods and CI " +
			"jobs. An account's owners see only their names and URLs.\n\n" +
			"   unibusctl issuer list",
		Action: func(c *cli.Context) error {
			issuers, err := listIssuers(c.Context, a)
			if err != nil {
				return err
			}
			if len(issuers) == 0 && !a.JSON {
				a.Infof("no issuers. To register one, an admin runs: unibusctl issuer add ISSUER URL")
			}
			return term.PrintRows(&a.Console, map[string]any{"issuers": issuers}, issuers, table.Row{"issuer", "keys", "logins", "url"},
				func(i bus.IssuerInfo) table.Row {
					if isAbridged(i) {
						return table.Row{i.Name, "-", "-", i.URL}
					}
					return table.Row{i.Name, describeIssuerKeys(i), i.Logins, i.URL}
				})
		},
	}
}

// isAbridged reports whether the cluster has sent only an issuer's name and URL, as it does to an account's owners.
func isAbridged(i bus.IssuerInfo) bool { return i.ChangedAt.IsZero() }

func describeIssuerKeys(i bus.IssuerInfo) string {
	switch {
	case i.Pasted:
		return fmt.Sprintf("%d pasted", len(i.Keys))
	case i.FetchError != "":
		return fmt.Sprintf("%d, fetch FAILS", len(i.Keys))
	}
	return fmt.Sprintf("%d fetched", len(i.Keys))
}

func issuerShowCommand(a *cmdutil.App) *cli.Command {
	var name bus.IssuerName
	return &cli.Command{
		Name: "show", ArgsUsage: "ISSUER", Usage: "show an issuer's keys, and why a fetch has failed",
		Description: "Shows a token issuer's signing keys and the result of the nodes' last attempt to fetch them. That result isn't " +
			"available with --direct.\n\n" +
			"   unibusctl issuer show prod",
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&name, bus.ParseIssuerName)),
		Action: func(c *cli.Context) error {
			issuer, err := findIssuer(c.Context, a, name)
			switch {
			case err != nil:
				return err
			case a.JSON:
				return a.Print(map[string]any{"issuer": issuer}, nil)
			}

			return a.PrintFields(issuerFields(issuer))
		},
	}
}

// issuerFields returns the labeled lines that "issuer show" prints.
func issuerFields(issuer bus.IssuerInfo) cmdutil.FieldList {
	var fields cmdutil.FieldList
	fields.Add("issuer", issuer.Name)
	fields.Add("url", issuer.URL)
	if isAbridged(issuer) {
		return fields
	}

	fields.Add("keys", describeIssuerKeys(issuer))
	fields.Add("key IDs", strings.Join(record.IssuerKeyIDs(issuer.Keys), " "))
	if issuer.CA != "" {
		fields.Add("CA", "its own")
	}
	if issuer.FetchedAt != nil {
		fields.Add("fetched", wording.FormatTime(issuer.FetchedAt))
	}
	fields.Add("fetch error", wording.OneLine(issuer.FetchError))
	fields.Add("logins", issuer.Logins)
	fields.Add("audiences", issuer.Audience("MACHINE", "NAME"))
	fields.Add("changed", wording.FormatTime(&issuer.ChangedAt))
	return fields
}

func issuerRemoveCommand(a *cmdutil.App) *cli.Command {
	var name bus.IssuerName
	var revokesLogins bool
	return &cli.Command{
		Name: "remove", ArgsUsage: "ISSUER", Usage: "remove an issuer",
		Description: "Stops trusting tokens from ISSUER. If any workload logins still use it, the command fails. To revoke those " +
			"logins and disconnect their clients too, add --revoke-logins.\n\n" +
			"   unibusctl issuer remove prod --revoke-logins --yes",
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "revoke-logins", Usage: "first revoke its workload logins, and close their connections", Destination: &revokesLogins},
		},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&name, bus.ParseIssuerName)),
		Action: func(c *cli.Context) error { return runIssuerRemove(c.Context, a, name, revokesLogins) },
	}
}

// runIssuerRemove asks for confirmation and removes an issuer. With revokesLogins, it first revokes the workload logins
// that use the issuer.
func runIssuerRemove(ctx context.Context, a *cmdutil.App, name bus.IssuerName, revokesLogins bool) error {
	remove := func(ctx context.Context, b cmdutil.Backend) (bus.Change, error) { return b.RemoveIssuer(ctx, name) }
	if !revokesLogins {
		return a.PromptAndMakeChange(ctx, fmt.Sprintf("remove issuer %s?", name), remove)
	}
	// Skip logins that have ended for another reason, but keep those that are already revoked. A second run then
	// confirms the revocations that not every node confirmed the first time.
	logins, err := listWorkloads(ctx, a, workloadFilter{issuer: name})
	if err != nil {
		return err
	}
	logins = slices.DeleteFunc(logins, func(w bus.WorkloadInfo) bool { return w.Ended != "" && w.Ended != bus.TokenRevoked })
	for _, w := range logins {
		if w.Ended == "" {
			a.Infof("Ends: %s.", w)
		}
	}
	if err := a.Confirm(fmt.Sprintf("remove issuer %s, and revoke its workload logins?", name)); err != nil {
		return err
	}

	// Continue after an unconfirmed revocation, because a dead node must not leave the other logins working.
	var unconfirmed error
	for _, w := range logins {
		change, err := revokeQuietly(ctx, a, w)
		if err != nil {
			return err
		}
		unconfirmed = cmp.Or(unconfirmed, cmdutil.CheckConfirmed(change, "repeat the command to confirm it"))
	}
	return cmp.Or(a.MakeChange(ctx, remove), unconfirmed)
}

// revokeQuietly revokes a workload login without printing on stdout, which is reserved for the command's one result.
func revokeQuietly(ctx context.Context, a *cmdutil.App, w bus.WorkloadInfo) (done bus.Change, err error) {
	err = a.RunWithInterruptGrace(ctx, "unibusctl workload list shows the result", func(ctx context.Context, b cmdutil.Backend) (err error) {
		done, err = b.RevokeWorkloadLogin(ctx, w.NKey, w.Name)
		return err
	})
	if err == nil && done.Closed > 0 {
		a.Infof("Closed %s of %s.", wording.Pluralize(done.Closed, "connection"), w)
	}
	return done, err
}
