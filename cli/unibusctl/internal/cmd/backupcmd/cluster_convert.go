package backupcmd

import (
	"cmp"
	"context"
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/cmd/clustercmd"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/cli/unibusctl/internal/data/convert"
	"unibus.internal/internal/natsd/stream"
)

func ClusterConvertCommand(a *cmdutil.App) *cli.Command {
	var source backupSource
	var busSeed string
	return &cli.Command{
		Name: "convert", ArgsUsage: "[FILE]", Usage: "convert the data of rc.6 or earlier to the current storage format",
		Description: "Converts data that is too old for this release, whose nodes accept no clients until then. This can't be\n" +
			"undone. Stop every node, copy its data and start this release before you run the command. For the steps,\n" +
			"see `unibusctl help older-releases`.\n\n" +
			"Users, permissions, messages, files, invites and the audit log are kept. If the command is interrupted,\n" +
			"run it again to continue.\n\n" +
			"To import a backup from before the first release instead, pass it as FILE. Such a backup doesn't include\n" +
			"invites or the audit log. Later backups need only `unibusctl restore`.\n\n" +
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

// runClusterConvert implements `cluster convert`. After asking for confirmation, it converts the data of an earlier
// release in place. busSeed is the value of --bus-seed.
func runClusterConvert(ctx context.Context, a *cmdutil.App, busSeed string) error {
	// Limit the total time with a timer that cancels ctx. A deadline on ctx wouldn't do, because it replaces the short
	// default timeout of each request. A request that is sent during a leader election is never answered, and would
	// then use up all of the time.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer time.AfterFunc(cmp.Or(a.Timeout, convertTimeout), cancel).Stop()

	// The data is in two NATS accounts. controlConn reaches the users and permissions, with the operator's key.
	controlConn, err := clustercmd.DialOps(ctx, a)
	if err != nil {
		return err
	}
	defer controlConn.Close()

	// roomsConn will reach the rooms' messages, with the membership service's key for the account BUS. Find that key
	// before asking.
	if busSeed, err = cmdutil.FindBusSeed(busSeed, a.Settings.OpsSeed, "unibusctl cluster convert --help"); err != nil {
		return err
	}

	if err := a.Confirm("convert the data? Only a copy of it can undo this"); err != nil {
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
	return a.Printf("converted the data to storage format version %d. The nodes notice that within a few seconds. Next: unibusctl cluster wait",
		stream.OldestRunnableLevel)
}
