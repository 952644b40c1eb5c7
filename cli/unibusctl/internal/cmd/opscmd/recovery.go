package opscmd

import (
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/cli/unibusctl/internal/term"
)

func RecoveryCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "recovery", Usage: "keep all keys of a cluster in one encrypted file",
		Description: "The recovery file holds secrets/, with the backup key, and both CAs. With it another machine or operator\n" +
			"takes over, and with the backups it brings back a lost cluster. status says when it is outdated.",
		Subcommands: []*cli.Command{recoveryCreateCommand(a), recoveryVerifyCommand(a), recoveryUseCommand(a), recoveryRestoreCommand(a)},
	}
}

func recoveryCreateCommand(a *cmdutil.App) *cli.Command {
	var files clusterFiles
	var output recoveryTarget
	return &cli.Command{
		Name: "create", Usage: "write a recovery file; never overwrites one",
		Description: "Asks for a passphrase, unless you name recipients. Whoever opens the file controls the cluster and reads\n" +
			"its backups: keep it off the nodes, and away from the backups. Your own admin key is not in it.\n\n" +
			"   unibusctl recovery create\n" +
			"   unibusctl recovery create --out for-bob.age --recipient age1...",
		Flags: slices.Concat(output.flags(""), offlineFlags(&files)),
		Action: func(*cli.Context) error {
			if err := files.resolve(a, target.AnyCluster); err != nil {
				return err
			}
			return runRecoveryCreate(a, files, output)
		},
	}
}

// offlineFlags returns the flags of a cluster directory for a command that reaches no node.
func offlineFlags(files *clusterFiles) []cli.Flag {
	return slices.DeleteFunc(files.flags(), func(f cli.Flag) bool { return f.Names()[0] == "ssh-config" })
}

func runRecoveryCreate(a *cmdutil.App, files clusterFiles, output recoveryTarget) error {
	// Nobody should type a passphrase twice for a file that cannot be written.
	f, err := collectKeys(a, files)
	if err != nil {
		return err
	}
	if err := output.refuseExisting(files); err != nil {
		return err
	}
	if err := output.prepare(a); err != nil {
		return err
	}
	if err := output.write(a, files); err != nil || !a.JSON {
		return err
	}
	return a.Print(map[string]any{"file": output.path(files), "keys": f.KeyNames()}, nil)
}

func recoveryVerifyCommand(a *cmdutil.App) *cli.Command {
	var files clusterFiles
	var source recoverySource
	return &cli.Command{
		Name: "verify", ArgsUsage: "FILE", Usage: "check that a recovery file opens and is current",
		Description: "Compares it with the keys of the cluster directory, if there is one. Exit code 1 if they differ.\n\n" +
			"   unibusctl recovery verify recovery.age",
		Flags:  slices.Concat(source.flags(), offlineFlags(&files)),
		Before: cmdutil.ParseArgs(cmdutil.StringArg(&source.path)),
		Action: func(*cli.Context) error {
			isNamed := files.Inventory != "" || files.Secrets != ""
			if err := files.resolve(a, target.AnyCluster); err != nil {
				return err
			}
			return runRecoveryVerify(a, files, source, isNamed || term.Exists(files.Secrets))
		},
	}
}

func runRecoveryVerify(a *cmdutil.App, files clusterFiles, source recoverySource, compare bool) error {
	f, err := source.read(a)
	if err != nil {
		return err
	}
	if len(f.Secrets.BackupKeys()) == 0 {
		a.WarnAlways("%s has no backup key, so it cannot read your backups", source.path)
	}
	result := map[string]any{"file": source.path, "created_at": f.CreatedAt, "keys": f.KeyNames(), "compared": compare}
	if !compare {
		return a.PrintResult(result, "%s of %s opens; there are no keys here to compare it with", source.path, term.FormatTime(&f.CreatedAt))
	}
	current, err := collectKeys(a, files)
	if err != nil {
		return err
	}
	if differing := f.Differences(current); len(differing) > 0 {
		return bus.E(bus.Conflict, "%s of %s differs from this directory in %s", source.path, term.FormatTime(&f.CreatedAt), strings.Join(differing, ", ")).
			WithHint("if the file is the older one: unibusctl recovery create --out FILE")
	}
	noteRecoveryFile(a, f, files)
	return a.PrintResult(result, "%s of %s opens, and has the current keys", source.path, term.FormatTime(&f.CreatedAt))
}
