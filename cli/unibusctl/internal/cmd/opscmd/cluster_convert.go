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
)

func clusterConvertCommand(a *cmdutil.App) *cli.Command {
	var from backupSource
	var busSeed string
	return &cli.Command{
		Name: "convert", ArgsUsage: "[FILE]", Usage: "convert the data of a pre-release build (3fdae2c)",
		Description: "Its services must have stopped; the servers of this release run on its data. Users, rooms, messages,\n" +
			"files, invites and the audit log stay. There is no way back but a copy of the data. With FILE, a backup\n" +
			"of that build, they come into this cluster without invites and the older audit log. After an\n" +
			"interruption, repeat the command to continue.\n\n" +
			"   unibusctl --direct cluster convert\n" +
			"   unibusctl --direct cluster convert unibus.backup --signer U... --age-identity backup.key",
		Flags:  append(backupReadFlags(&from), cmdutil.BusSeedFlag(&busSeed)),
		Before: cmdutil.ParseArgs(cmdutil.StringArg(&from.path)),
		Action: func(c *cli.Context) error {
			if from.path == "" {
				return runClusterConvert(c.Context, a, busSeed)
			}
			err := runRestore(c.Context, a, from,
				backup.Options{Contents: backup.Contents{Messages: true, Files: true}, Merge: true}, busSeed)
			if err == nil {
				a.Infof("invites and the audit log up to the backup are not in it: make the invites again, and keep the old data if you need that audit")
			}
			return err
		},
	}
}

const convertTimeout = 4 * time.Hour

func runClusterConvert(ctx context.Context, a *cmdutil.App, busSeed string) error {
	// Use a context without a deadline, so that each request gets its own timeout. A request that is sent while there
	// is no leader never gets a response.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer time.AfterFunc(cmp.Or(a.Timeout, convertTimeout), cancel).Stop()
	ctrl, err := dialOps(ctx, a)
	if err != nil {
		return err
	}
	defer ctrl.Close()
	if busSeed, err = cmdutil.FindBusSeed(busSeed, a.Settings.OpsSeed, "unibusctl cluster convert --help"); err != nil {
		return err
	}
	if err := a.Confirm("convert the data? The only way back is a copy made beforehand"); err != nil {
		return err
	}
	rooms, err := cmdutil.DialMembership(a, busSeed)(ctx)
	if err != nil {
		return err
	}
	defer rooms.Close()
	v, err := convert.Data(ctx, ctrl, rooms, a.Infof)
	switch {
	case err != nil:
		return err
	case a.JSON:
		return a.Print(v, nil)
	case v.Already:
		return a.Printf("nothing is left to convert")
	}
	return a.Reportf("converted %s, %s and %s. Next: unibusctl cluster wait",
		term.ReleasedCount(v.Rooms, "room"), term.ReleasedCount(v.Members, "member"), term.ReleasedCount(v.Messages, "message"))
}
