package watchcmd

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/internal/wording"
)

func connProblemsCommand(a *cmdutil.App) *cli.Command {
	var q bus.ConnectionEventQuery
	return &cli.Command{
		Name: "problems", Usage: "show rejected logins, denied subjects and dropped connections",
		Description: "Use this to find out why a client can't connect, keeps disconnecting, gets no replies, or is denied a subject.\n" +
			"Events are listed newest first, each with a fix. The nodes keep them in memory for up to a week.\n\n" +
			scopeHelp +
			"Only admins and auditors see logins with an unknown key or token. A denied subject can contain a bucket's key,\n" +
			"so even they need full or read-only access to the account to see it.\n\n" +
			"   unibusctl conn problems\n" +
			"   unibusctl conn problems --account shop --since 10m",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name: "user", Usage: "show only entries for `USER`", Action: cmdutil.ParseInto(&q.User, cmdutil.ParseUserName),
			},
			&cli.StringFlag{
				Name: "account", Usage: "show only entries for the application account `ACCOUNT`",
				Action: cmdutil.ParseInto(&q.Account, bus.ParseAppAccount),
			},
			&cli.StringFlag{
				Name: "since", Value: "24h", Usage: "show entries since `TIME`: a timestamp, or a duration such as 90m or 7d",
				Action: cmdutil.ParseInto(&q.Since, a.ParsePastTime),
			},
			&cli.BoolFlag{Name: "all", Usage: "include normal disconnects, such as a client closing its connection", Destination: &q.All},
		},
		Action: func(c *cli.Context) error { return runConnProblems(c.Context, a, q) },
	}
}

// runConnProblems prints the connection events that match q.
func runConnProblems(ctx context.Context, a *cmdutil.App, q bus.ConnectionEventQuery) error {
	if a.Settings.Direct {
		return &clierr.UsageError{
			Problem: "this command doesn't work with --direct, which bypasses the membership services that track rejected logins and disconnects",
			Next:    "unibusctl --direct audit list --kind denial",
		}
	}

	api, err := a.OpenAPI()
	if err != nil {
		return err
	}
	defer api.Close()

	ctx, cancel := a.WithTimeout(ctx, dialog.ReadTimeout)
	defer cancel()
	list, err := api.ConnectionEvents(ctx, q)
	if err != nil {
		return err
	}

	if a.JSON {
		return a.Print(list, nil)
	}

	// The nodes' records may not reach back as far as requested.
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

	for i, event := range events {
		var fields cmdutil.FieldList
		fields.Add("User", cmp.Or(string(event.Handle), event.NKey, "(none)"))
		cmdutil.AddEvent(a, &fields, event, map[bus.Explanation]bool{}) // a new map for each event, so that no explanation is skipped as already shown
		if i > 0 {
			a.PrintText("\n")
		}
		if err := a.PrintFields(fields); err != nil {
			return err
		}
	}

	switch {
	case list.Total == 0:
		a.Infof("no refused logins or lost connections since %s", wording.FormatTime(&since))
	case list.Total > len(events):
		a.Infof("%d more events are not shown: filter with --user or --account", list.Total-len(events))
	}

	hasViolations := slices.ContainsFunc(list.Events, func(e bus.ConnectionEvent) bool { return e.Kind == bus.Violation })
	if gap := cmdutil.DescribeViolationGap(list.ViolationCoverage); gap != "" {
		a.Infof("Permission violations are %s.", gap)
	} else if !hasViolations && list.Total == len(list.Events) {
		if list.ViolationCoverage.Since.After(since) {
			since = list.ViolationCoverage.Since
		}
		a.Infof("no permission violations since %s", wording.FormatTime(&since))
	}
	notePartial(a, list.IsPartial)
	return nil
}
