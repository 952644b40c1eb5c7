package setupcmd

import (
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/internal/wording"
)

func RecoveryCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "recovery", Usage: "save a cluster's keys in an encrypted file, and recover from it",
		Description: "Creates and uses recovery files. A recovery file is an encrypted copy of the cluster's private keys\n" +
			"(including the key that decrypts backups) and its two certificate authorities. Use it to manage the\n" +
			"cluster from another computer or to add an operator. Together with your backups, it also lets you rebuild\n" +
			"a lost cluster.\n\n" +
			"`unibusctl status` warns you when your recovery file is out of date.",
		Subcommands: []*cli.Command{recoveryCreateCommand(a), recoveryVerifyCommand(a), recoveryUseCommand(a), recoveryRestoreCommand(a)},
	}
}

func recoveryCreateCommand(a *cmdutil.App) *cli.Command {
	var files cmdutil.ClusterFiles
	var output recoveryTarget
	return &cli.Command{
		Name: "create", Usage: "save the cluster's keys in a new recovery file",
		Description: "Writes an encrypted copy of the cluster's keys and CAs. Your personal admin key isn't included, and\n" +
			"existing files are never overwritten. You are asked for a passphrase, unless you encrypt to an age public\n" +
			"key with --recipient.\n\n" +
			"Anyone who can decrypt the file can control the cluster and read its backups. Keep it off the nodes, and\n" +
			"separate from the backups.\n\n" +
			"   unibusctl recovery create\n" +
			"   unibusctl recovery create --out for-bob.age --recipient age1...",
		Flags: slices.Concat(output.flags(""), offlineFlags(&files)),
		Action: func(*cli.Context) error {
			if err := files.Resolve(a, target.AnyCluster); err != nil {
				return err
			}
			return runRecoveryCreate(a, files, output)
		},
	}
}

// offlineFlags returns the flags that locate a cluster directory, without the ssh flag, for a command that doesn't
// contact the nodes.
func offlineFlags(files *cmdutil.ClusterFiles) []cli.Flag {
	return slices.DeleteFunc(files.Flags(), func(f cli.Flag) bool { return f.Names()[0] == "ssh-config" })
}

// runRecoveryCreate implements `recovery create`. It encrypts the cluster's keys into a new recovery file.
func runRecoveryCreate(a *cmdutil.App, files cmdutil.ClusterFiles, output recoveryTarget) error {
	// Check the keys and the path first, so that nobody types a passphrase twice for a file that can't be written.
	file, err := collectKeys(a, files)
	if err != nil {
		return err
	}
	if err := output.checkNotExists(files); err != nil {
		return err
	}

	if err := output.prepare(a); err != nil {
		return err
	}
	if err := output.write(a, files); err != nil || !a.JSON {
		return err
	}
	return a.Print(map[string]any{"file": output.path(files), "keys": file.KeyNames()}, nil)
}

func recoveryVerifyCommand(a *cmdutil.App) *cli.Command {
	var files cmdutil.ClusterFiles
	var source recoverySource
	return &cli.Command{
		Name: "verify", ArgsUsage: "FILE", Usage: "check that a recovery file can be decrypted and is up to date",
		Description: "Decrypts the recovery file and, if you have the cluster directory, compares the file with the keys there.\n" +
			"Exits with code 1 if they differ.\n\n" +
			"   unibusctl recovery verify recovery.age",
		Flags:  slices.Concat(source.flags(), offlineFlags(&files)),
		Before: cmdutil.ParseArgs(cmdutil.StringArg(&source.path)),
		Action: func(*cli.Context) error {
			isDirGiven := files.Inventory != "" || files.Secrets != ""
			if err := files.Resolve(a, target.AnyCluster); err != nil {
				return err
			}
			return runRecoveryVerify(a, files, source, isDirGiven || localfile.Exists(files.Secrets))
		},
	}
}

// runRecoveryVerify implements `recovery verify`. It decrypts a recovery file. If compare is set, it also returns an
// error if the file's keys differ from those in the cluster directory.
func runRecoveryVerify(a *cmdutil.App, files cmdutil.ClusterFiles, source recoverySource, compare bool) error {
	file, err := source.read(a)
	if err != nil {
		return err
	}
	if len(file.Secrets.BackupKeys()) == 0 {
		a.WarnAlways("recovery file %s has no backup key, so you can't use it to decrypt your backups", source.path)
	}

	result := map[string]any{"file": source.path, "created_at": file.CreatedAt, "keys": file.KeyNames(), "compared": compare}
	if !compare {
		return a.PrintResult(result, "%s of %s opens; there are no keys here to compare it with", source.path, wording.FormatTime(&file.CreatedAt))
	}

	current, err := collectKeys(a, files)
	if err != nil {
		return err
	}
	if differing := file.Differences(current); len(differing) > 0 {
		return bus.E(bus.Conflict, "recovery file %s (created %s) doesn't match the cluster directory. "+
			"These keys differ: %s", source.path, wording.FormatTime(&file.CreatedAt), strings.Join(differing, ", ")).
			WithHint("if the recovery file is out of date, create a new one: unibusctl recovery create --out FILE")
	}

	// Note that this file is current, so that `status` can tell when it becomes outdated.
	recordRecoveryFile(a, file, files)
	return a.PrintResult(result, "%s of %s opens, and has the current keys", source.path, wording.FormatTime(&file.CreatedAt))
}
