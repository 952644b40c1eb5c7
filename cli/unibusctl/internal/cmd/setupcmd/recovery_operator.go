package setupcmd

import (
	"cmp"
	"context"
	"path/filepath"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/backupcmd"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/gitguard"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/recovery"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/cli/unibusctl/internal/term"
)

// newOperator holds what `recovery use` and `recovery restore` have in common: both unpack a recovery file into a
// cluster directory, and make the person who runs them an admin.
type newOperator struct {
	app    *cmdutil.App
	source recoverySource
	files  cmdutil.ClusterFiles
	dir    string
	handle bus.Handle
	dryRun bool

	file *recovery.File // set by open
}

func (o *newOperator) flags() []cli.Flag {
	return slices.Concat([]cli.Flag{
		&cli.StringFlag{
			Name: "handle", Required: true, Usage: "`NAME` to use as your admin username", Action: cmdutil.ParseInto(&o.handle, bus.ParseHandle),
		},
		&cli.StringFlag{Name: "dir", Usage: "`DIR` in which to save nodes.env and the keys; default: the current directory", Destination: &o.dir},
		term.DryRunFlag(&o.dryRun),
	}, o.source.flags(), o.files.Flags())
}

// open decides where the cluster directory will be, and decrypts the recovery file into o.file.
func (o *newOperator) open() (err error) {
	if o.dir != "" && o.files.Inventory != "" {
		return clierr.Usagef("--dir can't be combined with --inventory or UNIBUS_INVENTORY")
	}
	o.files.Inventory = cmp.Or(o.files.Inventory, filepath.Join(o.dir, inventory.FileName))
	if err := o.files.Resolve(o.app, target.NewDirectory); err != nil {
		return err
	}

	o.file, err = o.source.read(o.app)
	return err
}

func (o *newOperator) access() remote.Access { return remote.Access{SSHConfig: o.files.SSHConfig} }

func (o *newOperator) settingsPath() string {
	return filepath.Join(o.files.Dir(), recovery.SettingsName)
}

func (o *newOperator) confirm(summary string, details []string) error {
	o.printPlan(summary, details)
	return o.app.Confirm(summary + "?")
}

func (o *newOperator) printPlan(summary string, details []string) {
	o.app.PrintHeading()
	o.app.Infof("This will %s:", summary)
	for _, line := range details {
		o.app.Infof("- %s", line)
	}
}

// writeKeys writes the recovery file's keys and CAs to the cluster directory, after making Git ignore them. It keeps
// copies of any keys that it replaces.
func (o *newOperator) writeKeys() error {
	// Made lists the directories that this command fills, and Given the secret files that the operator has supplied.
	secrets := gitguard.Secrets{Made: []string{o.files.Secrets, o.files.PKI}, Given: []string{o.source.path, o.source.passphraseFile}}
	if err := gitguard.Protect(o.files.Inventory, secrets); err != nil {
		return err
	}

	if _, err := cmdutil.PreserveKeys(o.app, o.files.Secrets, func() error { return o.file.Secrets.Install(o.files.Secrets) }); err != nil {
		return err
	}
	_, err := cmdutil.PreserveKeys(o.app, o.files.PKI, func() error { return o.file.CAs.Install(o.files.PKI) })
	return err
}

// writeInventory writes inventory to nodes.env. It first writes settings to nats.conf, unless that file exists. The
// order matters, because a repeated command takes nodes.env as a sign that both files are there.
func (o *newOperator) writeInventory(inventory, settings []byte) error {
	if len(settings) > 0 && !localfile.Exists(o.settingsPath()) {
		if err := localfile.Create(o.settingsPath(), settings, 0o644); err != nil {
			return err
		}
	}

	// Write through a symlink, which may point into a Git checkout, rather than replacing it.
	path, err := filepath.EvalSymlinks(o.files.Inventory)
	if err != nil {
		path = o.files.Inventory
	}
	return localfile.Replace(path, inventory, 0o644)
}

// ensureCertificates issues any node certificates that the PKI directory lacks.
func (o *newOperator) ensureCertificates(inv *inventory.Inventory) error {
	for _, n := range inv.Nodes {
		if _, err := pki.Dir(o.files.PKI).Ensure(cmdutil.NewIssuer(o.app), inv, n); err != nil {
			return err
		}
	}
	return nil
}

// useProfile saves and selects the operator's profile for the cluster directory. The profile's key is the one from the
// --identity flag, or else its existing key, or else a new one.
func (o *newOperator) useProfile(inv *inventory.Inventory) error {
	a := o.app
	if !strings.HasPrefix(a.SettingSource("identity"), "flag ") {
		return useClusterProfile(a, o.files, inv)
	}

	// Check the key file from the flag, and store its path in the profile first.
	if a.IsStdin(a.Settings.Identity) {
		return clierr.Usagef("--identity cannot be - (stdin), because the path of the key file must be saved in your profile")
	}
	if _, err := cmdutil.ReadKey(a.Settings.Identity); err != nil {
		return err
	}
	profile, err := clusterProfile(a, o.files, inv)
	if err != nil {
		return err
	}
	if profile.Identity, err = filepath.Abs(a.Settings.Identity); err != nil {
		return err
	}
	if err := profile.Save(); err != nil {
		return err
	}

	return useClusterProfile(a, o.files, inv)
}

// becomeAdmin registers the profile's key as the key of the admin named o.handle, logging in with the operator's ops
// seed. It returns whether the admin was added, kept or given a new key. An existing admin's key is replaced only if
// mayReplace is set.
func (o *newOperator) becomeAdmin(ctx context.Context, mayReplace bool) (recovery.AdminAction, error) {
	a := o.app
	key, err := cmdutil.ReadKey(a.Settings.Identity)
	if err != nil {
		return "", err
	}

	direct, err := a.OpenLive(ctx, cmdutil.LiveOptions{Dial: a.Endpoints().DialOps, SyncTimeout: backupcmd.InitialSyncTimeout})
	if err != nil {
		return "", err
	}
	defer direct.Close()
	ctx, cancel := a.WithTimeout(ctx, dialog.ChangeTimeout)
	defer cancel()

	if keyOwner, err := direct.User(ctx, key.NKey()); err == nil && keyOwner.Status != bus.Revoked && keyOwner.Handle != o.handle {
		return "", bus.E(bus.Conflict, "the personal key on this computer is already registered to user %s", keyOwner.Handle).
			WithHint("use --handle %s; or make a key for %s with unibusctl identity new --out FILE, and add --identity FILE", keyOwner.Handle, o.handle)
	}

	// Look up who has the username, if anyone, and decide what to do.
	var existingUser *bus.UserInfo
	if user, err := direct.User(ctx, string(o.handle)); err == nil {
		existingUser = &user.UserInfo
	} else if bus.CodeOf(err) != bus.NotFound {
		return "", err
	}
	action, err := recovery.DecideAdmin(existingUser, key, mayReplace)
	if err != nil || action == recovery.AdminKept {
		return action, err
	}

	var change bus.Change
	if action == recovery.AdminAdded {
		change, err = direct.AddUser(ctx, key, o.handle, bus.Admin)
	} else {
		change, err = cmdutil.RotateKey(ctx, a, direct, existingUser.NKey, key)
	}
	if err != nil {
		return "", err
	}

	if action == recovery.AdminReplaced {
		a.Infof("The previous key of user %s was revoked. If someone else may have the computer with that key, act on any warnings "+
			"below about exposed secrets.", o.handle)
	}
	cmdutil.PrintExposedHooks(a, change)
	cmdutil.PrintConsequences(a, change)
	return action, cmdutil.CheckConfirmed(change, "unibusctl status, and repeat the command")
}
