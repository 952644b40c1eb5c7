package watchcmd

import (
	"cmp"
	"context"
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/term"
)

func connProblemsCommand(a *cmdutil.App) *cli.Command {
	var q bus.ConnectionEventQuery
	return &cli.Command{
		Name: "problems", Usage: "list refused logins and lost connections, with what to do",
		Description: "The newest come first. It also has the clients whose key or token belongs to no user. The nodes keep\n" +
			"these in memory, for a week at most. Permission violations are in unibusctl logs.\n\n" +
			"   unibusctl conn problems\n   unibusctl conn problems --account shop --since 10m",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "user", Usage: "only those of `USER`", Action: cmdutil.SkipIfEmpty(cmdutil.ParseInto(&q.User, cmdutil.ParseUserName))},
			&cli.StringFlag{
				Name: "account", Usage: "only those of the application account `ACCOUNT`",
				Action: cmdutil.SkipIfEmpty(cmdutil.ParseInto(&q.Account, bus.ParseAppAccount)),
			},
			&cli.StringFlag{
				Name: "since", Value: "24h", Usage: "begin at this `TIME`, or this long ago (90m, 7d)",
				Action: cmdutil.SkipIfEmpty(cmdutil.ParseInto(&q.Since, a.ParsePastTime)),
			},
			&cli.BoolFlag{Name: "all", Usage: "also routine disconnects, as when a client closes its connection", Destination: &q.All},
		},
		Action: func(c *cli.Context) error { return runConnProblems(c.Context, a, q) },
	}
}

func runConnProblems(ctx context.Context, a *cmdutil.App, q bus.ConnectionEventQuery) error {
	if a.Settings.Direct {
		return &term.UsageError{
			Problem: "only the membership services know refusals and disconnects, and --direct does not ask them",
			Next:    "unibusctl --direct audit list --kind denial",
		}
	}
	api, err := a.OpenAPI()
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

// showConnectionProblems prints one paragraph for each event.
func showConnectionProblems(a *cmdutil.App, list bus.ConnectionEventList, since time.Time) error {
	events := list.Events
	if a.IsBrief() {
		events = events[:min(len(events), cmdutil.MaxShownProblems)]
	}
	for i, e := range events {
		var f cmdutil.FieldList
		f.Add("User", cmp.Or(string(e.Handle), e.NKey, "(none)"))
		cmdutil.AddEvent(a, &f, e, map[bus.Explanation]bool{})
		if i > 0 {
			a.PrintText("\n")
		}
		if err := a.PrintFields(f); err != nil {
			return err
		}
	}
	switch {
	case list.Total == 0:
		a.Infof("no refused logins or lost connections since %s", term.FormatTime(&since))
	case list.Total > len(events):
		a.Infof("%d older ones are not shown: select with --user or --account", list.Total-len(events))
	}
	return nil
}
