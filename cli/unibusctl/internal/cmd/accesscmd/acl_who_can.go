package accesscmd

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/grantcheck"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/term"
)

// aclWhoCanCommand returns the "acl who-can" command.
func aclWhoCanCommand(a *cmdutil.App) *cli.Command {
	var verb, subject, stream string
	var account bus.AppAccount
	return &cli.Command{
		Name: "who-can", ArgsUsage: "read|write|delete [SUBJECT]", Usage: "list who can read, write or delete a subject or stream",
		Description: "Lists the users, single sign-on groups, open invites, leaf nodes and other accounts that have access to messages " +
			"in an application account, either directly or through JetStream, shares and sites. If you give a wildcard or --stream, the list includes " +
			"everyone who has access to at least one matching message. You must be an admin or auditor.\n\n" +
			"The answer is \"possibly\" if the access needs a specially crafted request, or depends on something that the command " +
			"can't check. You get more definite answers if you have access to the account yourself, because the command can then read the stream settings.\n\n" +
			"   unibusctl acl who-can read pay.salary --account shop\n" +
			"   unibusctl acl who-can delete --stream ORDERS --account shop",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name: "account", Usage: "check in this application `ACCOUNT`; optional if there is only one",
				Action: cmdutil.ParseInto(&account, bus.ParseAppAccount),
			},
			&cli.StringFlag{Name: "stream", Usage: "ask about the stream `NAME` instead of a subject", Destination: &stream},
		},
		Before: cmdutil.ParseArgs(cmdutil.StringArg(&verb), cmdutil.StringArg(&subject)),
		Action: func(c *cli.Context) error {
			q, err := parseQuestion(verb, subject, stream, &account)
			if err != nil {
				return err
			}
			return a.WithBackend(c.Context, inquiryTimeout, func(ctx context.Context, b cmdutil.Backend) error {
				return runACLWhoCan(ctx, a, b, account, q)
			})
		},
	}
}

// whoCanResult is the result of acl who-can.
type whoCanResult struct {
	Account bus.AppAccount `json:"app_account"`
	grantcheck.Question
	grantcheck.Review
	HasSettings bool `json:"stream_settings_read" doc:"False if some stream or consumer settings couldn't be read, which makes more answers 'possibly'."`
}

// runACLWhoCan lists everyone for whom the answer to q is yes or possibly, in the account called name (or the only
// account, if name is empty).
func runACLWhoCan(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, name bus.AppAccount, q grantcheck.Question) error {
	if err := requireAdminOrAuditor(ctx, a, b); err != nil {
		return err
	}

	list, err := grantcheck.ReadAccounts(ctx, b, name)
	if err != nil {
		return err
	}
	account, err := chooseAccount(list, name)
	if err != nil {
		return err
	}

	inquiry, err := newInquiry(ctx, a, b, list, account.Name, q)
	if err != nil {
		return err
	}
	records, err := readAccessRecords(ctx, a, b, inquiry)
	if err != nil {
		return err
	}
	warnOfUnreadStreams(a, inquiry)

	review := inquiry.Review(records)
	if len(list.Missing) > 0 {
		review.Notes = append(review.Notes,
			strings.Join(list.Missing, " and ")+" didn't respond, so any share that is only configured there isn't included.")
	}
	return printWhoCan(a, whoCanResult{account.Name, q, review, inquiry.Problem == nil})
}

// requireAdminOrAuditor returns an error if the caller is an ordinary member. The API lists only a member's own grants,
// so it would look as if nobody else had access.
func requireAdminOrAuditor(ctx context.Context, a *cmdutil.App, b cmdutil.Backend) error {
	if a.Settings.Direct {
		return nil
	}
	me, err := b.Me(ctx)
	if err != nil || me.Role.MayInspect() {
		return err
	}
	return bus.E(bus.Forbidden, "only admins and auditors can see other users' access").WithHint("unibusctl acl can-i --help")
}

// chooseAccount returns the account called name, or the only account if name is empty. It ignores accounts that no
// server has.
func chooseAccount(list bus.AppAccountList, name bus.AppAccount) (bus.AppAccountInfo, error) {
	matches := slices.DeleteFunc(slices.Clone(list.Accounts), func(i bus.AppAccountInfo) bool {
		return !i.Declared || (name != "" && i.Name != name)
	})
	switch {
	case len(matches) == 1:
		return matches[0], nil
	case name == "":
		return bus.AppAccountInfo{}, missingAccountError()
	}
	return bus.AppAccountInfo{}, bus.E(bus.NotFound, "there is no account %s, or you don't have "+
		"permission to see it", name).WithHint("unibusctl account list")
}

func missingAccountError() error {
	return &clierr.UsageError{Problem: "choose an application account with --account", Next: "unibusctl account list"}
}

// readAccessRecords reads everything that can give somebody the access in question.
func readAccessRecords(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, inquiry *grantcheck.Inquiry) (grantcheck.Records, error) {
	r, err := inquiry.ReadRecords(ctx, b)
	if err != nil {
		return r, err
	}

	sso, err := ssoAdminOf(b).SSO(ctx)
	if err != nil && bus.CodeOf(err) != bus.NotFound {
		return r, err
	}
	if sso.Issuer != "" {
		r.Groups = sso.Groups
	}

	r.Now = cmdutil.ClusterNow(a)
	return r, nil
}

// printWhoCan prints the result of "acl who-can": a table of those who have access, followed by notes.
func printWhoCan(a *cmdutil.App, r whoCanResult) error {
	header := table.Row{"kind", "name", "answer", "tokens", "how"}
	err := term.PrintRows(&a.Console, r, r.Holders, header, func(h grantcheck.Holder) table.Row {
		tokens := "-"
		if h.Kind == "user" {
			tokens = strconv.Itoa(h.Tokens + h.Workloads)
		}
		return table.Row{h.Kind, h.Name, h.Verdict.String(), tokens, h.How}
	})
	if err != nil || a.JSON {
		return err
	}

	if len(r.Holders) == 0 {
		a.Infof("Nobody has permission to %s in account %s.", r.Question, r.Account)
	}
	for _, note := range r.Notes {
		a.Infof("%s", note)
	}
	return nil
}
