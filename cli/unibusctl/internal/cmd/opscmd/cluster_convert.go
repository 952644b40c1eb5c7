package opscmd

import (
	"cmp"
	"context"
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/cli/unibusctl/internal/data/convert"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/cli/unibusctl/internal/wording"
)

func clusterConvertCommand(a *cmdutil.App) *cli.Command {
	var source backupSource
	var busSeed string
	return &cli.Command{
		Name: "convert", ArgsUsage: "[FILE]", Usage: "convert the data of a pre-release build (3fdae2c)",
		Hidden: true, Category: term.Superseded,
		Description: "Converts data written by the pre-release build 3fdae2c to the current format. This can't be undone, so\n" +
			"copy the data first.\n\n" +
			"To convert in place, stop the old build's services, start this release's NATS servers on the same data,\n" +
			"and run the command. Users, rooms, messages, files, invites and the audit log are kept.\n\n" +
			"To import a backup from that build instead, pass it as FILE. Backups don't include invites or the old\n" +
			"audit log.\n\n" +
			"If the command is interrupted, run it again to continue.\n\n" +
			"   unibusctl --direct cluster convert\n" +
			"   unibusctl --direct cluster convert unibus.backup --signer U... --age-identity backup.key",
		Flags:  append(backupReadFlags(&source), cmdutil.BusSeedFlag(&busSeed)),
		Before: cmdutil.ParseArgs(cmdutil.StringArg(&source.path)),
		Action: func(c *cli.Context) error {
			if source.path == "" {
				return runClusterConvert(c.Context, a, busSeed)
			}

			err := runRestore(c.Context, a, source,
				backup.Options{Contents: backup.Contents{Messages: true, Files: true}, Merge: true}, busSeed)
			if err == nil {
				a.Infof("The backup doesn't include invites, or the audit log up to that time. Create the invites again, and keep " +
					"the old data if you need its audit log.")
			}
			return err
		},
	}
}

const convertTimeout = 4 * time.Hour

// runClusterConvert implements `cluster convert`. After asking for confirmation, it converts the data of a pre-release
// build in place. busSeed is the value of --bus-seed.
func runClusterConvert(ctx context.Context, a *cmdutil.App, busSeed string) error {
	// Limit the total time with a timer that cancels ctx. A deadline on ctx wouldn't do, because it replaces the short
	// default timeout of each request. A request that is sent during a leader election is never answered, and would
	// then use up all of the time.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer time.AfterFunc(cmp.Or(a.Timeout, convertTimeout), cancel).Stop()

	// The data is in two NATS accounts. controlConn reaches the users and permissions, with the operator's key.
	controlConn, err := dialOps(ctx, a)
	if err != nil {
		return err
	}
	defer controlConn.Close()

	// roomsConn will reach the rooms' messages, with the membership service's key for the account BUS. Find that key
	// before asking.
	if busSeed, err = cmdutil.FindBusSeed(busSeed, a.Settings.OpsSeed, "unibusctl cluster convert --help"); err != nil {
		return err
	}

	if err := a.Confirm("convert the cluster's data to the current storage format? You can only undo this if you have made a copy"); err != nil {
		return err
	}
	roomsConn, err := cmdutil.DialMembership(a, busSeed)(ctx)
	if err != nil {
		return err
	}
	defer roomsConn.Close()

	result, err := convert.Data(ctx, controlConn, roomsConn, a.Infof)
	switch {
	case err != nil:
		return err
	case a.JSON:
		return a.Print(result, nil)
	case result.Already:
		return a.Printf("nothing is left to convert")
	}

	// ReleasedCount formats a number with its noun, such as "3 rooms".
	return a.Printf("converted %s, %s and %s. Next: unibusctl cluster wait",
		wording.Pluralize(result.Rooms, "room"), wording.Pluralize(result.Members, "member"), wording.Pluralize(result.Messages, "message"))
}
