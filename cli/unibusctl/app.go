package main

import (
	"context"
	"errors"
	"io"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/term"
)

// app is one run of unibusctl, with its streams and settings. Tests build their own.
type app struct {
	term.Console
	rand         io.Reader
	environ      []string // for the names of all variables; their values come from Getenv
	settings     settings
	clockWarning sync.Once    // limits the clock warning to one per run
	clockOffset  atomic.Int64 // cluster time minus local time, in nanoseconds; 0 if negligible or unknown
}

// allCommands returns all top-level commands.
func allCommands(a *app) []*cli.Command {
	return []*cli.Command{
		bootstrapCommand(a),
		importCommand(a),
		migrateCommand(a),
		joinCommand(a),
		whoamiCommand(a),
		userCommand(a),
		inviteCommand(a),
		accountCommand(a),
		shareCommand(a),
		proxyCommand(a),
		tokenCommand(a),
		workloadCommand(a),
		issuerCommand(a),
		credentialCommand(a),
		roomCommand(a),
		requestCommand(a),
		replyCommand(a),
		applyCommand(a),
		accessCommand(a),
		ssoCommand(a),
		hookCommand(a),
		queueCommand(a),
		streamCommand(a),
		consumerCommand(a),
		alertCommand(a),
		connCommand(a),
		aclCommand(a),
		auditCommand(a),
		clusterCommand(a),
		uiCommand(a),
		doctorCommand(a),
		checkCommand(a),
		backupCommand(a),
		restoreCommand(a),
		recoveryCommand(a),
		monitoringCommand(a),
		identityCommand(a),
		pkiCommand(a),
		configCommand(a),
		deployCommand(a),
		localCommand(a),
		profileCommand(a),
		envCommand(a),
		versionCommand(a),
		apiCommand(a),
		a.CompletionCommand(),
		a.ManualCommand(a.rootCommand),
	}
}

// run executes one command line and returns the exit code, as listed in main.go.
func (a *app) run(ctx context.Context, argv []string) int {
	return a.runTree(ctx, a.rootCommand(), argv)
}

func (a *app) runTree(ctx context.Context, root *cli.Command, argv []string) int {
	a.QuickStart = quickStartText
	a.Guide = showGuide
	a.Syntax = commandSyntax()
	a.Interrupted = ctx.Done()
	a.CompleteArg = func(ctx context.Context, command, noun string, before []string) []string {
		return completeNames(ctx, a, command, noun, before)
	}
	err := a.Run(ctx, root, argv, func(c *cli.Context) error {
		if err := a.configure(c); err != nil {
			return err
		}
		return configureOutput(a, c)
	})
	if err != nil && ctx.Err() != nil {
		if what := new(term.OutcomeError); errors.As(err, &what) {
			a.ReportError(completeHint(a, err))
		} else {
			a.ReportError(errors.New("interrupted"))
		}
		return term.ExitInterrupted
	}
	return a.ReportError(completeHint(a, explainError(ctx, a, err)))
}

// rootCommand returns the whole command tree as one command, for the parser, help and
// completion.
func (a *app) rootCommand() *cli.Command { return a.newRootCommand(allCommands(a)) }

func (a *app) newRootCommand(commands []*cli.Command) *cli.Command {
	installParsers(commands)
	return &cli.Command{
		Name:        term.Program,
		Usage:       "use and operate unibus, a NATS cluster with user management",
		Flags:       append(outputFlags(), globalFlags(a)...),
		Subcommands: commands,
		Description: "Guides work offline, as in unibusctl help webhooks: " + listGuides() + ".\n\n" +
			"  unibusctl room create ops --durable\n  unibusctl invite create bob --room ops\n" +
			"  unibusctl pub ops 'deploy begins'\n  unibusctl user list -o json",
	}
}

// completeHint adds this command line's settings, such as --identity and --direct, to the command that err's hint suggests.
func completeHint(a *app, err error) error {
	var usage *term.UsageError
	var e *bus.Error
	if errors.As(err, &usage) || !errors.As(err, &e) {
		return err
	}
	hint := e.Hint
	if e.Code == bus.Unauthenticated && hint == "" && !a.settings.direct { // the API never gives the reason
		hint = bus.Command("unibusctl identity show %s: is this the key of an active user?", a.settings.identity)
		if a.usesCredentialKey() {
			hint = bus.Command("an admin runs unibusctl user show %s: has the credential expired, or been replaced?", a.settings.credentialKey.Key().NKey())
		}
		if term.Exists(a.settings.profile.SignIn()) && a.settingSource("identity") == "profile "+a.settings.profile.Name {
			hint = "unibusctl join: your single sign-on session has expired"
		}
	}
	if rest, ok := strings.CutPrefix(hint, term.Program+" "); ok && a.settings.direct && !strings.HasPrefix(rest, "--direct") {
		hint = term.Program + " --direct " + rest
	}
	if hint != "" && isAboutClusterInUse(a.Command) {
		hint = newHintRewriter(a)("", hint)
	}
	if e.Code == bus.Unavailable && nodes.IsTimeout(err) && !strings.Contains(hint, "--timeout") {
		hint = strings.TrimPrefix(hint+"; "+nodes.SlowLinkHint, "; ")
	}
	return bus.E(e.Code, "%w", err).WithHint("%s", bus.ShellLiteral(hint))
}
