package accesscmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/wording"
)

// WorkloadCommand returns the "workload" command.
func WorkloadCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "workload", Usage: "let pods and CI jobs log in without a stored secret",
		Description: "A workload login is a rule that accepts identity tokens from a platform such as Kubernetes or GitHub. Matching " +
			"pods or jobs connect to one application account as one machine user. They send their platform's token as the " +
			"NATS token or password. See `unibusctl help workload-logins`.",
		Subcommands: []*cli.Command{
			workloadCreateCommand(a), workloadListCommand(a), workloadShowCommand(a), workloadRevokeCommand(a), workloadTestCommand(a),
		},
	}
}

// workloadRef names one workload login.
type workloadRef struct{ user, name string }

func (r *workloadRef) parseArgs() cli.BeforeFunc {
	return cmdutil.ParseArgs(cmdutil.ParseInto(&r.user, cmdutil.ParseUserName), cmdutil.ParseInto(&r.name, bus.ParseWorkloadName))
}

// workloadCreateCommand returns the "workload create" command.
func workloadCreateCommand(a *cmdutil.App) *cli.Command {
	var ref workloadRef
	var rule bus.WorkloadRule
	var maxSession time.Duration
	var replace bool
	var claims cmdutil.WholeValues
	return &cli.Command{
		Name: "create", ArgsUsage: "USER NAME", Usage: "let a pod or CI job log in with its platform's token",
		Description: "Creates a login rule called NAME for the machine user USER, and prints the audience that its tokens must have. " +
			"A token is accepted if it comes from --issuer, has only that audience, and matches every --claim exactly. " +
			"Tokens issued before you created the rule are rejected.\n\n" +
			"If you are an owner of the account rather than an admin, a USER that doesn't exist is added with full access. Its name must " +
			"start with the account's, like shop-web.\n\n" +
			"The claims must include sub or, for CI, the ID of the repository, project or pipeline. If a claim's value contains a comma, " +
			"put the value in quotes and a backslash before the comma (\\,). See `unibusctl help workload-logins`.\n\n" +
			"   unibusctl workload create billing k8s --issuer prod --account shop --claim sub=system:serviceaccount:shop:billing\n" +
			"   unibusctl workload create deploy main --issuer github --account shop --claim repository_id=74 --claim ref=refs/heads/main --claim event_name=push",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name: "issuer", Usage: "registered `ISSUER` that signs the tokens",
				Action: cmdutil.ParseInto(&rule.Issuer, bus.ParseIssuerName),
			},
			&cli.StringFlag{
				Name: "account", Usage: "application `ACCOUNT` to connect to",
				Action: cmdutil.ParseInto(&rule.Account, bus.ParseAppAccount),
			},
			&cmdutil.RepeatableFlag{Name: "claim", Usage: "a claim that each token must have: `NAME=VALUE` (repeat)", Value: &claims},
			&cli.StringFlag{
				Name: "max-session", Usage: "close connections within this `DURATION`, so that clients must present a valid token again",
				Action: cmdutil.ParseInto(&maxSession, bus.ParseSeconds),
			},
			&cli.BoolFlag{Name: "replace", Usage: "replace the whole rule of an existing login, and close its connections", Destination: &replace},
		},
		Before: ref.parseArgs(),
		Action: func(c *cli.Context) (err error) {
			if rule.Claims, err = parseClaimFlags(a, claims); err != nil {
				return err
			}
			if rule.Issuer == "" || rule.Account == "" {
				return clierr.Usagef("a workload login needs --issuer ISSUER, --account ACCOUNT and --claim NAME=VALUE")
			}
			rule.MaxSessionSeconds = int64(maxSession / time.Second)
			return runWorkloadCreate(c.Context, a, ref, rule, replace)
		},
	}
}

// runWorkloadCreate creates a workload login, or with replace changes its rule. It prints the audience that the login's
// tokens must have.
func runWorkloadCreate(ctx context.Context, a *cmdutil.App, ref workloadRef, rule bus.WorkloadRule, replace bool) error {
	if err := rule.Validate(); err != nil {
		return err
	}
	if replace {
		if err := confirmNarrowerRule(ctx, a, ref, rule); err != nil {
			return err
		}
	}

	if err := addWorkloadService(ctx, a, ref, rule); err != nil {
		return err
	}

	var created *bus.WorkloadInfo
	var inboxPrefix string
	err := a.MakeChange(ctx, func(ctx context.Context, b cmdutil.Backend) (bus.Change, error) {
		change, err := b.SetWorkloadLogin(ctx, ref.user, ref.name, rule, replace)
		created = change.Workload
		if created != nil {
			inboxPrefix = lookUpInboxPrefix(ctx, b, ref.user, created.Account)
		}
		return change, err
	})

	if created != nil {
		warnOfRule(ctx, a, rule) // the login was stored, even if err says that this isn't confirmed
	}
	if created == nil || a.JSON {
		return err
	}
	if wait := created.NotBefore.Sub(cmdutil.ClusterNow(a)); wait > 0 {
		a.Infof("Because of an earlier revocation or suspension, only tokens issued from %s onwards are accepted.", wording.FormatTime(&created.NotBefore))
	}
	printInboxSetting(a, inboxPrefix)
	return cmp.Or(err, a.Printf("Audience: %s", created.Audience))
}

// confirmNarrowerRule warns and asks for confirmation if replacing a workload login's rule adds conditions for tokens,
// which may lock out applications that can log in now.
func confirmNarrowerRule(ctx context.Context, a *cmdutil.App, ref workloadRef, rule bus.WorkloadRule) error {
	logins, _ := listWorkloads(ctx, a, workloadFilter{user: ref.user}) // the change reports its own errors
	i := slices.IndexFunc(logins, func(w bus.WorkloadInfo) bool { return w.Name == ref.name && w.Ended == "" })
	if i < 0 {
		return nil
	}

	rule.MaxSessionSeconds = 0 // a session limit keeps nobody out

	// Terms describes a rule as a list of phrases. Keep those that the existing rule doesn't have.
	newConditions := slices.DeleteFunc(rule.Terms(), func(condition string) bool { return slices.Contains(logins[i].Terms(), condition) })
	if len(newConditions) == 0 {
		return nil
	}

	warning := fmt.Sprintf("this closes the connections of the %s. Clients can reconnect only if their tokens have %s",
		logins[i], strings.Join(newConditions, ", "))
	return warnAndConfirm(a, warning, "replace the rule of this workload login?")
}

func warnOfRule(ctx context.Context, a *cmdutil.App, rule bus.WorkloadRule) {
	issuer, _ := findIssuer(ctx, a, rule.Issuer) // only for a warning
	for _, warning := range rule.WarningsFor(issuer.URL) {
		a.Infof("WARNING: %s.", warning)
	}
}

type workloadFilter struct {
	user    string
	account bus.AppAccount
	issuer  bus.IssuerName
}

// listWorkloads returns the workload logins that match the filter, sorted by user.
func listWorkloads(ctx context.Context, a *cmdutil.App, f workloadFilter) ([]bus.WorkloadInfo, error) {
	logins, err := cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) ([]bus.WorkloadInfo, error) {
		c, err := readCaller(ctx, a, b)
		if err != nil {
			return nil, err
		}
		list := func(account bus.AppAccount, user string) ([]bus.WorkloadInfo, error) {
			return b.FindWorkloadLogins(ctx, bus.WorkloadQuery{Account: account, User: user})
		}
		return listLogins(c, f.account, f.user, list, func(w bus.WorkloadInfo) bus.AppAccount { return w.Account })
	})
	logins = slices.DeleteFunc(logins, func(w bus.WorkloadInfo) bool { return f.issuer != "" && w.Issuer != f.issuer })
	slices.SortStableFunc(logins, func(x, y bus.WorkloadInfo) int { return cmp.Compare(x.Handle, y.Handle) })
	return logins, err
}

func workloadListCommand(a *cmdutil.App) *cli.Command {
	var f workloadFilter
	return &cli.Command{
		Name: "list", Usage: "list workload logins",
		Description: "Lists the rules that let pods and CI jobs log in with their platform's tokens. To see each rule's " +
			"audience, add --verbose.\n\n" +
			"Rules that recently stopped working, for example because they were revoked, are listed too, with the reason. If you create " +
			"a new rule with the same name as one of these, only the new rule is listed.\n\n" +
			"   unibusctl workload list --account shop",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name: "user", Usage: "only logins that belong to `USER`",
				Action: cmdutil.ParseInto(&f.user, cmdutil.ParseUserName),
			},
			&cli.StringFlag{
				Name: "account", Usage: "only logins for `ACCOUNT`",
				Action: cmdutil.ParseInto(&f.account, bus.ParseAppAccount),
			},
			&cli.StringFlag{
				Name: "issuer", Usage: "only logins that use `ISSUER`",
				Action: cmdutil.ParseInto(&f.issuer, bus.ParseIssuerName),
			},
		},
		Action: func(c *cli.Context) error {
			logins, err := listWorkloads(c.Context, a, f)
			if err != nil {
				return err
			}
			if len(logins) == 0 && !a.JSON {
				a.Infof("no matching workload logins are visible to you. To create one: unibusctl workload create --help")
			}
			return printWorkloads(a, logins)
		},
	}
}

// printWorkloads prints a table of workload logins. A terminal gets the audience and claims only with --verbose.
func printWorkloads(a *cmdutil.App, logins []bus.WorkloadInfo) error {
	header := table.Row{"user", "name", "account", "issuer", "status", "audience", "claims"}
	if a.IsBrief() {
		header = header[:5]
	}
	return term.PrintRows(&a.Console, map[string]any{"workload_logins": logins}, logins, header, func(w bus.WorkloadInfo) table.Row {
		return table.Row{w.Handle, w.Name, w.Account, w.Issuer, workloadStatus(w), w.Audience, joinClaims(w.RequiredClaims())}[:len(header)]
	})
}

func workloadStatus(w bus.WorkloadInfo) string { return cmp.Or(describeTokenEnd(w.Ended), "valid") }

func joinClaims(claims []bus.Claim) string {
	words := make([]string, len(claims))
	for i, c := range claims {
		words[i] = c.String()
	}
	return strings.Join(words, " ")
}

func workloadShowCommand(a *cmdutil.App) *cli.Command {
	var ref workloadRef
	return &cli.Command{
		Name: "show", ArgsUsage: "USER NAME", Usage: "show a workload login, with its audience and claims",
		Description: "Shows what a pod's or CI job's token must contain to log in as the machine user USER through the rule called " +
			"NAME.\n\n" +
			"   unibusctl workload show billing k8s",
		Before: ref.parseArgs(),
		Action: func(c *cli.Context) error { return runWorkloadShow(c.Context, a, ref) },
	}
}

// runWorkloadShow prints one workload login. If the login has ended, it also prints the command that creates it again.
func runWorkloadShow(ctx context.Context, a *cmdutil.App, ref workloadRef) error {
	logins, err := listWorkloads(ctx, a, workloadFilter{user: ref.user})
	i := slices.IndexFunc(logins, func(w bus.WorkloadInfo) bool { return w.Name == ref.name })
	switch {
	case err != nil:
		return err
	case i < 0:
		return bus.E(bus.NotFound, "user %s has no workload login %s (a login rule for pods and CI jobs)",
			ref.user, ref.name).WithHint("unibusctl workload list")
	case a.JSON:
		return a.Print(map[string]any{"workload_login": logins[i]}, nil)
	}

	login := logins[i]
	var fields cmdutil.FieldList
	fields.Add("login", fmt.Sprintf("%s of %s", login.Name, login.Handle))
	fields.Add("status", workloadStatus(login))
	fields.Add("account", login.Account)
	fields.Add("issuer", login.Issuer)
	fields.Add("audience", login.Audience)
	for _, c := range login.RequiredClaims() {
		fields.Add("claim", c)
	}
	if login.MaxSessionSeconds != 0 {
		fields.Add("max session", wording.FormatDuration(time.Duration(login.MaxSessionSeconds)*time.Second))
	}
	if login.Ended == "" {
		fields.Add("tokens from", wording.FormatTime(&login.NotBefore)) // earlier tokens are rejected
	} else {
		defer a.Infof("To create it again, an admin or an owner of the account runs: %s", cmdutil.CreateWorkloadCommand(login))
	}
	return a.PrintFields(fields)
}

func workloadRevokeCommand(a *cmdutil.App) *cli.Command {
	var ref workloadRef
	return &cli.Command{
		Name: "revoke", ArgsUsage: "USER NAME", Usage: "revoke a workload login and close its connections",
		Description: "Stops pods or CI jobs from logging in as USER through the rule called NAME. Tokens issued before the revocation " +
			"never work again, even if you recreate the rule.\n\n" +
			"The command waits until every node has closed the affected connections. You can safely run it again to confirm " +
			"this.\n\n" +
			"   unibusctl workload revoke billing k8s --yes",
		Before: ref.parseArgs(),
		Action: func(c *cli.Context) error {
			beforePrompt(c.Context, a, func(ctx context.Context, b cmdutil.Backend) error {
				logins, err := listWorkloads(ctx, a, workloadFilter{user: ref.user})
				if i := slices.IndexFunc(logins, func(w bus.WorkloadInfo) bool { return w.Name == ref.name }); i >= 0 {
					q := bus.ConnectionQuery{Account: logins[i].Account, User: logins[i].NKey}
					printLoginsInUse(ctx, a, b, q, bus.Credentials{Workloads: logins[i : i+1]})
				}
				return err
			})
			return a.PromptAndMakeChange(c.Context, fmt.Sprintf("revoke workload login %s of %s?", ref.name, ref.user),
				func(ctx context.Context, b cmdutil.Backend) (bus.Change, error) {
					return b.RevokeWorkloadLogin(ctx, ref.user, ref.name)
				})
		},
	}
}

func workloadTestCommand(a *cmdutil.App) *cli.Command {
	var file string
	return &cli.Command{
		Name: "test", ArgsUsage: "FILE", Usage: "check whether a pod's or CI job's token would be accepted",
		Description: "Checks the token in FILE without logging in. Use - to read it from stdin. If the token would be rejected, the " +
			"command explains why and exits with code 1.\n\n" +
			"To see the token's claims, which you can match in a workload login, add --verbose.\n\n" +
			"   unibusctl workload test token.txt",
		Before: cmdutil.ParseArgs(cmdutil.StringArg(&file)),
		Action: func(c *cli.Context) error {
			token, err := readWorkloadToken(a, file)
			if err != nil {
				return err
			}
			result, err := cmdutil.QueryBackend(c.Context, a, func(ctx context.Context, b cmdutil.Backend) (bus.WorkloadTest, error) {
				return testWorkloadToken(ctx, a, b, token)
			})
			if err != nil {
				return err
			}
			return printWorkloadTest(a, checkWorkloadAccount(c.Context, a, result))
		},
	}
}

// testWorkloadToken checks a token against the workload logins that the caller may see. An owner has to ask about each of
// their accounts, and gets the result for the one whose login the token names.
func testWorkloadToken(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, token string) (result bus.WorkloadTest, err error) {
	c, err := readCaller(ctx, a, b)
	if err != nil {
		return result, err
	}
	api, isAPI := b.(*client.Client)
	if !isAPI || !c.actsAsOwner() {
		return b.TestWorkloadToken(ctx, token)
	}

	for _, account := range c.OwnedAccounts {
		if result, err = api.TestWorkloadTokenInAccount(ctx, account, token); err != nil || result.Login != nil {
			break
		}
	}
	return result, err
}

// checkWorkloadAccount changes a successful token test into a failure if no server has the login's account, which the
// auth service's test doesn't check.
func checkWorkloadAccount(ctx context.Context, a *cmdutil.App, result bus.WorkloadTest) bus.WorkloadTest {
	if !result.Admitted {
		return result
	}
	if account, isKnown := fetchAccountInfo(ctx, a, result.Login.Account); isKnown && !account.Declared { // Declared: at least one server has the account
		result.Admitted = false
		result.Failed = "account"
		result.Detail = "no server has account " + string(account.Name)
		result.Hint = "unibusctl account list"
	}
	return result
}

// readWorkloadToken reads a token from a file, or from stdin for "-". It rejects any other secret, such as a seed whose
// file was given by mistake, so that the secret is never sent to a node.
func readWorkloadToken(a *cmdutil.App, name string) (string, error) {
	const maxSize = 32 << 10
	data, err := a.ReadFileOrStdin(name, maxSize)
	if err != nil {
		return "", bus.E(bus.Invalid, "%w", err)
	}
	text, err := userfile.DecodeText("the token file", data)
	if err != nil {
		return "", err
	}

	token := strings.TrimSpace(string(text))
	if !record.IsWorkloadToken(token) || strings.ContainsAny(token, " \n") {
		return "", bus.E(bus.Invalid, "the file must hold only the token, which is a JWT: three dot-separated parts, beginning with 'ey'")
	}
	return token, nil
}

// printWorkloadTest prints the result of "workload test": the checks that a token passes and fails. It returns an error
// if the token would be rejected.
func printWorkloadTest(a *cmdutil.App, result bus.WorkloadTest) error {
	var fields cmdutil.FieldList
	if result.Login != nil {
		fields.Add("login", fmt.Sprintf("%s of %s, for account %s", result.Login.Name, result.Login.Handle, result.Login.Account))
	}
	fields.Add("token of", result.Instance) // the pod or CI run that the token was issued to
	for _, c := range result.Claims {
		if a.Verbose {
			fields.Add("claim", c)
		}
	}
	fields.Add("passes", strings.Join(result.Passed, ", "))
	fields.Add("fails", result.Failed)

	var err error
	if a.JSON {
		err = a.Print(result, nil)
	} else {
		err = a.PrintFields(fields)
	}
	if err != nil || result.Admitted {
		return err
	}

	outcome := "is refused"
	if result.Temporary {
		outcome = "can't be accepted right now, so a client that uses it would retry"
	}
	return bus.E(bus.Conflict, "the token %s: %s", outcome, wording.OneLine(result.Detail)).WithHint("%s", bus.ShellLiteral(result.Hint))
}
