package migratecmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/data/migrate/streamcopy"
	"unibus.internal/internal/wording"
)

func migrateCheckCommand(a *cmdutil.App) *cli.Command {
	var sides sidesFlags
	return &cli.Command{
		Name: "check", ArgsUsage: "ACCOUNT", Usage: "compare migrated streams and list users who haven't connected",
		Description: "Checks that `unibusctl migrate copy` copied everything. For each stream, the command shows the message\n" +
			"counts and consumer positions in the old cluster and in unibus, and what each cluster has stored since the copy.\n" +
			"It also lists the account's users who haven't connected to unibus yet.\n\n" +
			"Exits with code 1 if anything is missing from unibus, or if applications are still using the old streams.\n\n" +
			"   unibusctl migrate check shop --from nats://app:PASSWORD@old:4222",
		Flags:  sides.flags(),
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&sides.account, bus.ParseAppAccount)),
		Action: func(c *cli.Context) error {
			return sides.open(c.Context, a, func(s streamcopy.Sides, m cmdutil.MemberClient) error {
				return runMigrateCheck(c.Context, a, s, m.Id.Key().NKey())
			})
		},
	}
}

// migrationCheck is the JSON output of "migrate check".
type migrationCheck struct {
	Account bus.AppAccount          `json:"app_account"`
	OK      bool                    `json:"ok" doc:"True if the check passed. The exit code is 1 if a stream has a problem, or 3 if either cluster doesn't respond."`
	Streams []streamcopy.Comparison `json:"streams"`
	streamcopy.Users
}

// runMigrateCheck compares the streams on both sides, and prints the result along with which users have connected to
// unibus. It returns an error if the streams differ or couldn't be compared. selfKey is the caller's nkey, which is
// left out of the users.
func runMigrateCheck(ctx context.Context, a *cmdutil.App, sides streamcopy.Sides, selfKey string) (err error) {
	check := migrationCheck{Account: sides.Account}
	if check.Streams, err = streamcopy.Check(ctx, sides); err != nil {
		return err
	}

	check.Users, err = cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) (streamcopy.Users, error) {
		return streamcopy.FindUsers(ctx, b, sides.Account, selfKey)
	})
	hasUsers := err == nil
	if !hasUsers { // the streams are still worth showing, for example to someone who isn't an admin
		a.WarnAlways("cannot tell which users have connected: %v", err)
		check.Users = streamcopy.Users{Users: []streamcopy.User{}, Partial: true}
	}

	diffErr := streamcopy.Differences(check.Streams)
	check.OK = diffErr == nil
	if a.JSON {
		return cmp.Or(a.Print(check, nil), diffErr)
	}

	if err := printComparisons(a, check.Streams); err != nil {
		return err
	}
	if diffErr == nil {
		a.Printf("%s", summarizeComparisons(check.Streams, len(sides.Streams) > 0))
		a.Infof("This check compared the message counts, the first and last message of each stream, and the consumers' positions.")
	}

	if hasUsers {
		printUserConnections(a, check.Users)
	}
	return diffErr
}

// summarizeComparisons returns the closing line for streams that have no problems. People switch off their old cluster
// on the strength of it, so it claims no more than was checked. isSelection says that only some streams were compared.
func summarizeComparisons(streams []streamcopy.Comparison, isSelection bool) string {
	switch {
	case slices.ContainsFunc(streams, func(c streamcopy.Comparison) bool { return len(c.Notes) > 0 }):
		return "no other difference was found"
	case isSelection:
		return "unibus has all that the old cluster has in these streams; no others were compared"
	}
	return "unibus has all that the old cluster has"
}

// printComparisons prints a table of the streams and consumers on both sides, followed by their problems and notes.
func printComparisons(a *cmdutil.App, streams []streamcopy.Comparison) error {
	if len(streams) == 0 {
		return a.Printf("this account of the old cluster has no streams")
	}

	err := a.Print(nil, func(t table.Writer) {
		t.AppendHeader(table.Row{"stream, consumer", "old cluster", "unibus"})
		for _, s := range streams {
			t.AppendRow(table.Row{s.Stream, describeExtent(s.Old), describeExtent(s.New)})
			for _, c := range s.Consumers {
				t.AppendRow(table.Row{s.Stream + " " + c.Consumer, describePosition(&c.Old), describePosition(c.New)})
			}
		}
	})

	for _, s := range streams {
		for _, problem := range slices.Concat(s.Problems, s.Notes) {
			a.Printf("%s: %s", s.Stream, problem)
		}
	}
	return err
}

// describeExtent formats a stream's message count, last sequence and messages since the copy as a table cell.
func describeExtent(e *streamcopy.Extent) string {
	if e == nil {
		return "-"
	}
	text := fmt.Sprintf("%d, last %d", e.Messages, e.LastSeq)
	if e.StoredSince != nil && *e.StoredSince > 0 {
		text += fmt.Sprintf(", %d new", *e.StoredSince)
	}
	return text
}

func describePosition(p *streamcopy.Position) string {
	switch {
	case p == nil:
		return "-"
	case p.Unacknowledged > 0:
		return fmt.Sprintf("at %d, %d unacknowledged", p.Delivered, p.Unacknowledged)
	}
	return fmt.Sprintf("at %d", p.Delivered)
}

// printUserConnections prints how many of the account's users are connected to unibus, and lists those that aren't.
func printUserConnections(a *cmdutil.App, users streamcopy.Users) {
	var neverConnected []string
	connected := 0
	for _, user := range users.Users {
		switch {
		case user.Connected:
			connected++
		case user.LastLogin == nil:
			neverConnected = append(neverConnected, string(user.Handle))
		}
	}

	a.Printf("%d of %d users are connected to unibus", connected, len(users.Users))
	for _, user := range users.Users {
		if user.LastLogin != nil { // set only for a user who isn't connected
			a.Printf("not connected now: %s, last login %s", user.Handle, wording.FormatTime(user.LastLogin))
		}
	}

	if len(neverConnected) == 0 {
		return
	}
	a.Printf("not yet connected: %s", strings.Join(neverConnected, ", "))
	if users.Partial {
		a.WarnAlways("the list of users who haven't connected may include some who have, because a node isn't responding or only " +
			"part of the audit log could be read")
	}
}
