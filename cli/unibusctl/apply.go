package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/access"
)

func applyCommand(a *app) *cli.Command {
	var file string
	var o access.ApplyOptions
	var p pruneFlag
	return &cli.Command{
		Name: "apply", ArgsUsage: "FILE", Usage: "make users and rooms match a file",
		Description: "Shows the changes, and makes them with --yes. Those that take access away come first. After an\n" +
			"interruption, repeat the command to continue. Users and rooms that are not in the file stay as they\n" +
			"are. access export writes such a file.\n\n" +
			"   unibusctl apply access.yaml\n   unibusctl apply access.yaml --yes\n   unibusctl apply access.yaml --check",
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "check", Usage: "change nothing; exit code 1 if the state differs from the file", Destination: &o.Check},
			&cli.BoolFlag{
				Name: "skip-issuer-check", Usage: "do not ask a new identity provider whether issuer is right", Destination: &o.SkipIssuerCheck,
			},
			&cli.GenericFlag{
				Name: "prune", Value: &p,
				Usage: "suspend users and remove members that the file does not name; if more than a tenth of the people would lose all access, allow it with =`N`, their number",
			},
		},
		Before: parseArgs(stringArg(&file)),
		Action: func(c *cli.Context) error {
			o.Prune, o.MaxLosingAccess, o.Direct = p.enabled, p.maxUsers, a.settings.direct
			o.PrintExposedHooks = func(c bus.Change) {
				printExposedHooks(a, c)
				printExposedTokens(a, c)
			}
			o.Join = func(ctx context.Context) (func(string) string, error) {
				pin, err := caPin(ctx, a)
				return func(token string) string { return formatJoinCommand(a, token, pin) }, err
			}
			f, err := readAccessFile(a, file)
			if err != nil {
				return err
			}
			b, err := openBatchingBackend(c.Context, a)
			if err != nil {
				return err
			}
			defer b.Close()
			o.Accounts = ssoAdminOf(b)
			o.Grants = b
			o.AfterWrite = func(ctx context.Context) string { return replicaStatusLine(ctx, b) }
			return access.Apply(c.Context, &a.Console, b, f, o)
		},
	}
}

// pruneFlag is the value of --prune and --prune=N.
type pruneFlag struct {
	enabled  bool
	maxUsers int
}

// Set reads the value after the equals sign. For --prune without a value, s is "true".
func (p *pruneFlag) Set(s string) (err error) {
	if p.enabled, err = strconv.ParseBool(s); err == nil && s != "1" && s != "0" {
		return nil
	}
	p.enabled = true
	if p.maxUsers, err = strconv.Atoi(s); err != nil || p.maxUsers < 0 {
		return fmt.Errorf("%q is not a number of people", s)
	}
	return nil
}

func (p *pruneFlag) String() string { return "" }

// IsBoolFlag tells the parser that --prune needs no value.
func (p *pruneFlag) IsBoolFlag() bool { return true }

// readAccessFile reads and parses a file. The name - means stdin.
func readAccessFile(a *app, name string) (access.File, error) {
	if name == "-" {
		return access.Parse(a.Stdin())
	}
	file, err := os.Open(name)
	if err != nil {
		return access.File{}, bus.E(bus.Invalid, "%w", err)
	}
	defer file.Close() //nolint:errcheck // read only
	return access.Parse(file)
}

// ssoAdminOf returns the interface through which b reads and changes the single sign-on settings.
func ssoAdminOf(b backend) admin.Accounts {
	if d, ok := b.(*directBackend); ok {
		return admin.LiveAccounts{Live: d.Live}
	}
	api, _ := b.(*client.Client) // the only other kind of backend
	return api
}

// openBatchingBackend opens the backend with request batching enabled, for commands that send many concurrent requests.
func openBatchingBackend(ctx context.Context, a *app) (backend, error) {
	b, err := a.openBackend(ctx)
	if api, ok := b.(*client.Client); ok && err == nil {
		api.EnableBatching()
	}
	return b, err
}

func accessCommand(a *app) *cli.Command {
	return &cli.Command{
		Name: "access", Usage: "export users, rooms and their rights as a file",
		Subcommands: []*cli.Command{{
			Name: "export", Usage: "print the current state as a file for apply",
			Description: "   unibusctl access export > access.yaml",
			Action:      func(c *cli.Context) error { return runAccessExport(c.Context, a) },
		}},
	}
}

func runAccessExport(ctx context.Context, a *app) error {
	b, err := openBatchingBackend(ctx, a)
	if err != nil {
		return err
	}
	defer b.Close()
	ctx, cancel := a.WithTimeout(ctx, access.StateTimeout)
	defer cancel()
	s, err := access.ReadState(ctx, b, a.Now(), a.settings.direct, nil)
	if err != nil {
		return err
	}
	if err := s.ReadSSO(ctx, ssoAdminOf(b)); err != nil {
		return err
	}
	if err := s.ReadGrants(ctx, b); err != nil {
		return err
	}
	f := access.Export(s)
	if slices.ContainsFunc(s.Users, func(u bus.UserInfo) bool { return u.Kind().UsesSSO() && u.Status != bus.Revoked }) {
		a.Infof("users who sign in by SSO are not in the file, nor are roles that somebody gave them; a backup has them")
	}
	if a.JSON {
		return a.Print(f, nil)
	}
	text, err := f.Bytes()
	if err != nil {
		return err
	}
	return a.Out.WriteDocument(text)
}
