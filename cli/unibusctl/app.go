package main

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/accesscmd"
	"unibus.internal/cli/unibusctl/internal/cmd/backupcmd"
	"unibus.internal/cli/unibusctl/internal/cmd/clustercmd"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/cmd/keycmd"
	"unibus.internal/cli/unibusctl/internal/cmd/localcmd"
	"unibus.internal/cli/unibusctl/internal/cmd/migratecmd"
	"unibus.internal/cli/unibusctl/internal/cmd/roomcmd"
	"unibus.internal/cli/unibusctl/internal/cmd/setupcmd"
	"unibus.internal/cli/unibusctl/internal/cmd/watchcmd"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// allCommands returns all top-level commands.
func allCommands(a *cmdutil.App) []*cli.Command {
	return []*cli.Command{
		clustercmd.BootstrapCommand(a),
		migratecmd.ImportCommand(a),
		migratecmd.MigrateCommand(a),
		accesscmd.JoinCommand(a),
		accesscmd.WhoamiCommand(a),
		accesscmd.UserCommand(a),
		accesscmd.InviteCommand(a),
		accesscmd.AccountCommand(a, clustercmd.AccountCommands(a)),
		clustercmd.ShareCommand(a),
		migratecmd.ProxyCommand(a),
		accesscmd.TokenCommand(a),
		accesscmd.WorkloadCommand(a),
		accesscmd.IssuerCommand(a),
		accesscmd.CredentialCommand(a),
		roomcmd.RoomCommand(a),
		roomcmd.RequestCommand(a),
		roomcmd.ReplyCommand(a),
		accesscmd.ApplyCommand(a),
		accesscmd.AccessCommand(a),
		accesscmd.SSOCommand(a),
		roomcmd.HookCommand(a),
		roomcmd.QueueCommand(a),
		watchcmd.StreamCommand(a),
		watchcmd.ConsumerCommand(a),
		roomcmd.AlertCommand(a),
		watchcmd.ConnCommand(a),
		accesscmd.ACLCommand(a),
		accesscmd.AuditCommand(a),
		clustercmd.ClusterCommand(a, watchcmd.ClusterStatusCommand(a), watchcmd.ClusterCheckCommand(a), watchcmd.ClusterWaitCommand(a),
			setupcmd.ClusterInitCommand(a), backupcmd.ClusterConvertCommand(a)),
		watchcmd.UICommand(a),
		watchcmd.DoctorCommand(a),
		watchcmd.CheckCommand(a),
		backupcmd.BackupCommand(a),
		backupcmd.RestoreCommand(a),
		setupcmd.RecoveryCommand(a),
		clustercmd.MonitoringCommand(a),
		accesscmd.IdentityCommand(a),
		keycmd.PKICommand(a),
		keycmd.ConfigCommand(a),
		clustercmd.DeployCommand(a),
		localcmd.LocalCommand(a),
		accesscmd.ProfileCommand(a),
		accesscmd.EnvCommand(a),
		versionCommand(a),
		accesscmd.APICommand(a),
		a.CompletionCommand(),
		a.ManualCommand(func() *cli.Command { return rootCommand(a) }),
	}
}

// runCommandLine executes one command line and returns the exit code, as listed in main.go.
func runCommandLine(ctx context.Context, a *cmdutil.App, argv []string) int {
	return runTree(ctx, a, rootCommand(a), argv)
}

// runTree runs the command line argv against the command tree root, reports any error, and returns the exit code.
func runTree(ctx context.Context, a *cmdutil.App, root *cli.Command, argv []string) int {
	a.QuickStart = quickStartText
	a.Guide = showGuide
	a.Syntax = commandSyntax()
	a.Interrupted = ctx.Done()
	a.CompleteArg = func(ctx context.Context, command, noun, partial string, before []string) []string {
		return completeNames(ctx, a, command, noun, partial, before)
	}

	// Make commands that reach nodes over ssh use the operator's personal logins, which are saved with the profiles.
	ctx = remote.WithOwnLogins(ctx, client.ProfilesDir(a.Getenv))
	isParsed := false
	err := a.Run(ctx, root, argv, func(c *cli.Context) error {
		isParsed = true
		if err := a.Configure(c); err != nil {
			return err
		}
		a.FlagsForSuggestion = a.ClusterFlagsFor // only now is the profile known to be valid
		return configureOutput(a, c)
	})
	if !isParsed { // the correction for an invalid command line must address the same cluster too
		a.FlagsForSuggestion = a.ClusterFlagsFor
	}

	// ctx is canceled by a signal. In that case report only "interrupted", unless the error is an OutcomeError, which
	// says what the command had done by then.
	if err != nil && ctx.Err() != nil {
		if outcome := new(clierr.OutcomeError); errors.As(err, &outcome) {
			a.ReportError(completeHint(a, err))
		} else {
			a.ReportError(errors.New("interrupted"))
		}
		return clierr.ExitInterrupted
	}
	return a.ReportError(completeHint(a, explainError(ctx, a, err)))
}

// rootCommand returns the whole command tree as one command, for the parser, help and
// completion.
func rootCommand(a *cmdutil.App) *cli.Command { return newRootCommand(a, allCommands(a)) }

// newRootCommand returns the root of the command tree. It first wraps every command's action, so that the command runs
// its Before and flag actions, and ends by warning about secret files that Git doesn't ignore.
func newRootCommand(a *cmdutil.App, commands []*cli.Command) *cli.Command {
	cmdutil.InstallParsers(commands)
	cmdutil.InstallGitWarnings(a, commands)
	return &cli.Command{
		Name:        dialog.Program,
		Usage:       "use and operate unibus, a NATS cluster with user management",
		Flags:       append(outputFlags(), cmdutil.GlobalFlags(a)...),
		Subcommands: commands,
		Description: "You can read the guides offline, for example with `unibusctl help accounts`. The topics are: " + listGuides() + ".\n\n" +
			"  unibusctl account add shop\n" +
			"  unibusctl token create billing --account shop --expires never\n" +
			"  unibusctl stream list shop\n" +
			"  unibusctl user list -o json",
	}
}

// completeHint improves the hint in err, the advice that is printed below an error message. It supplies a hint for a
// rejected key or a timeout, and makes any suggested command fit the way that unibusctl was invoked. Usage errors, and
// errors that aren't a bus.Error, are returned unchanged.
func completeHint(a *cmdutil.App, err error) error {
	var usage *clierr.UsageError
	var busErr *bus.Error
	if errors.As(err, &usage) || !errors.As(err, &busErr) {
		return err
	}

	// The API never says why it rejects a key. Suggest the likely cause, which depends on where the key came from.
	hint := busErr.Hint
	if busErr.Code == bus.Unauthenticated && hint == "" && !a.Settings.Direct {
		// By default, from an identity file.
		hint = bus.Command("unibusctl identity show %s: is this the key of an active user?", a.Settings.Identity)

		// From a credential, which an admin issues.
		if a.UsesCredentialKey() {
			hint = bus.Command("an admin runs unibusctl user show %s: has the credential expired, or been replaced?", a.Settings.CredentialKey.Key().NKey())
		}

		// From single sign-on: the profile has a file with a sign-in token, and the identity setting came from that
		// profile, not from a flag or variable.
		if localfile.Exists(a.Settings.Profile.SignIn()) && a.SettingSource("identity") == "profile "+a.Settings.Profile.Name {
			hint = "unibusctl join: your single sign-on session has expired"
		}
	}

	// If this command bypassed the API with --direct, the suggested command must do so too.
	if rest, ok := strings.CutPrefix(hint, dialog.Program+" "); ok && a.Settings.Direct && !strings.HasPrefix(rest, "--direct") {
		hint = dialog.Program + " --direct " + rest
	}

	// Adapt the suggested command to the cluster in use, unless this command works only on files. The rewriter
	// substitutes the equivalent commands for a local development cluster.
	if hint != "" && !isAboutFiles(a.Command) {
		hint = cmdutil.NewHintRewriter(a)("", hint)
	}

	// After a timeout, add advice for slow connections, unless the hint already mentions --timeout.
	if busErr.Code == bus.Unavailable && nodes.IsTimeout(err) && !strings.Contains(hint, "--timeout") {
		hint = strings.TrimPrefix(hint+"; "+nodes.SlowLinkHint, "; ") // TrimPrefix drops the separator if hint was empty
	}
	return bus.E(busErr.Code, "%w", err).WithHint("%s", bus.ShellLiteral(hint))
}

// isAboutFiles reports whether the hints of a command are about the files that it names, and not about the cluster in use.
func isAboutFiles(command string) bool {
	words := strings.Fields(command)
	return len(words) > 1 && slices.Contains([]string{"pki", "config", "local"}, words[1])
}
