package main

import (
	"context"
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/term"
)

func connProblemsCommand(a *app) *cli.Command {
	var q bus.ConnectionEventQuery
	return &cli.Command{
		Name: "problems", Usage: "list refused logins and lost connections, with what to do",
		Description: "The newest come first. It also has the clients whose key or token belongs to no user. The nodes keep\n" +
			"these in memory, for a week at most. Permission violations are in unibusctl logs.\n\n" +
			"   unibusctl conn problems\n   unibusctl conn problems --account shop --since 10m",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "user", Usage: "only those of `USER`", Action: skipIfEmpty(parseInto(&q.User, parseUserName))},
			&cli.StringFlag{
				Name: "account", Usage: "only those of the application account `ACCOUNT`",
				Action: skipIfEmpty(parseInto(&q.Account, bus.ParseAppAccount)),
			},
			&cli.StringFlag{
				Name: "since", Value: "24h", Usage: "begin at this `TIME`, or this long ago (90m, 7d)",
				Action: skipIfEmpty(parseInto(&q.Since, a.parsePastTime)),
			},
			&cli.BoolFlag{Name: "all", Usage: "also routine disconnects, as when a client closes its connection", Destination: &q.All},
		},
		Action: func(c *cli.Context) error { return runConnProblems(c.Context, a, q) },
	}
}

func runConnProblems(ctx context.Context, a *app, q bus.ConnectionEventQuery) error {
	if a.settings.direct {
		return &term.UsageError{
			Problem: "only the membership services know refusals and disconnects, and --direct does not ask them",
			Next:    "unibusctl --direct audit list --kind denial",
		}
	}
	api, err := a.openAPI()
	if err != nil {
		return err
	}
	defer api.Close()
	ctx, cancel := a.WithTimeout(ctx, term.ReadTimeout)
	defer cancel()
	list, err := api.ConnectionEvents(ctx, q)
	if err != nil {
		return err
	}
	if a.JSON {
		return a.Print(list, nil)
	}
	if list.KnownSince.After(q.Since) {
		q.Since = list.KnownSince
	}
	return showConnectionProblems(a, list, q.Since)
}

// diagnosisTimeout outlasts the nodes' wait for a server that does not answer.
const diagnosisTimeout = 8 * time.Second

// runUserShow prints a user, with the diagnosis if the caller may have it. The diagnosis is only additional information, so the
// command succeeds without it.
func runUserShow(ctx context.Context, a *app, user string) error {
	return a.readBackend(ctx, func(ctx context.Context, b backend) error {
		u, err := b.User(ctx, user)
		if err != nil {
			return err
		}
		api, isAPI := b.(*client.Client)
		if !isAPI || !mayDiagnose(ctx, api, u) {
			return printUser(a, u, nil)
		}
		ctx, cancel := context.WithTimeout(ctx, diagnosisTimeout)
		defer cancel()
		d, err := api.DiagnoseUser(ctx, u.NKey)
		if err == nil {
			return printDiagnosedUser(a, u, d)
		}
		if bus.CodeOf(err) != bus.NotFound { // a node of an earlier release has no such route
			a.Infof("WARNING: tokens, connections and refusals are not shown: %v", err)
		}
		return printUser(a, u, nil)
	})
}

// mayDiagnose reports whether the caller may get the diagnosis of u. Checking first avoids a denial in the audit log when a
// member looks at another user.
func mayDiagnose(ctx context.Context, api *client.Client, u bus.UserDetail) bool {
	me, err := api.Me(ctx)
	return err == nil && (me.Role.MayInspect() || me.SignPub == u.SignPub)
}
