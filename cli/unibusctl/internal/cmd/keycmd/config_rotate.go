package keycmd

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/clustercmd"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/wording"
)

func secretNames() []string {
	var names []string
	for _, s := range nodeconf.Secrets() {
		names = append(names, s.Name)
	}
	return names
}

type configRotateOptions struct {
	secrets   []nodeconf.Secret
	stage     string
	node      nodeconf.Node // the settings of every node; Name is not set
	inventory string
	sysSeed   string
	access    remote.Access
}

func configRotateCommand(a *cmdutil.App) *cli.Command {
	var o configRotateOptions
	var secretsByArg [][]nodeconf.Secret
	return &cli.Command{
		Name: "rotate", Usage: "replace keys or the route password without downtime", ArgsUsage: "SECRET...",
		Description: "Replaces secrets while the cluster is running. The command asks for confirmation, and then applies three\n" +
			"stages to the nodes, which reload or restart one at a time. If it is interrupted, run it again.\n\n" +
			"  trust   accept both the old and the new secret\n" +
			"  issue   start using the new secret\n" +
			"  retire  reject the old secret\n\n" +
			"SECRET is all, or one or more of: " + strings.Join(secretNames(), ", ") + ".\n\n" +
			"A server can't accept two route passwords. While you rotate route-password, routes are therefore\n" +
			"protected only by their TLS certificates.\n\n" +
			"To run a single stage, add --stage and --yes. That only changes your secrets directory, so run\n" +
			"`unibusctl cluster apply` before the next stage.\n\n" +
			"   unibusctl config rotate all\n" +
			"   unibusctl config rotate issuer --stage trust --yes",
		Flags: []cli.Flag{
			stageFlag(&o.stage),
			cmdutil.InventoryFlag(&o.inventory),
			cmdutil.SecretsDirFlag(&o.node.Secrets),
			cmdutil.PKISourceFlag((*string)(&o.node.PKI)),
			cmdutil.SysSeedFlag(&o.sysSeed),
			cmdutil.SSHConfigFlag(&o.access),
			localFlag(&o.access),
		},
		Before: cmdutil.ParseArgs(cmdutil.AppendArg(&secretsByArg, parseSecrets)),
		Action: func(c *cli.Context) error {
			given := target.Files{Inventory: o.inventory, Secrets: o.node.Secrets, PKI: string(o.node.PKI), LocalDir: o.access.Local}
			files, err := cmdutil.FindClusterFiles(a, given)
			if err != nil {
				return err
			}
			o.inventory = files.Inventory
			o.node.Secrets = files.Secrets
			o.node.PKI = pki.Dir(files.PKI)
			o.access.Local = files.LocalDir
			o.secrets = slices.Concat(secretsByArg...)

			if o.stage == "" {
				return rotateSecrets(c.Context, a, o)
			}
			return rotateSecretsOneStage(c.Context, a, o)
		},
	}
}

// parseSecrets returns the secret with the given name, or every secret for "all".
func parseSecrets(name string) ([]nodeconf.Secret, error) {
	if name == "all" {
		return nodeconf.Secrets(), nil
	}
	for _, s := range nodeconf.Secrets() {
		if s.Name == name {
			return []nodeconf.Secret{s}, nil
		}
	}
	return nil, clierr.Usagef("secret name %s is not one of %s", wording.Quote(name), strings.Join(secretNames(), ", "))
}

// rotatedSecret is one secret in the JSON output of config rotate.
type rotatedSecret struct {
	Secret         string `json:"secret"`
	AlreadyAtStage bool   `json:"already"` // the secret had reached this stage before the command ran
}

// applySecretsStage carries out one rotation stage for each of o.secrets. It changes only the secrets directory, not
// the nodes.
func applySecretsStage(a *cmdutil.App, o configRotateOptions) error {
	for _, s := range o.secrets {
		if err := s.ApplyStage(o.node.Secrets, o.stage, a.Rand); err != nil {
			return err
		}
		if s.Name == "membership-ctrl" && o.stage == pki.StageRetire {
			a.Infof("Existing backups were signed with the old membership-ctrl key, which a new recovery file won't trust, so " +
				"make a new full backup.")
		}
	}
	return nil
}

// rotateSecretsOneStage implements `config rotate --stage`. A key rotation has three stages: trust, issue and retire.
// This runs one of them in the secrets directory, and the operator must then apply it to the nodes. Without --yes it
// only shows the plan.
func rotateSecretsOneStage(ctx context.Context, a *cmdutil.App, o configRotateOptions) error {
	stage := o.stage
	dir := o.node.Secrets
	if err := nodeconf.Check(dir); err != nil {
		return err
	}

	// Find out which of the secrets have yet to go through this stage.
	var results []rotatedSecret
	isAnyPending := false
	for _, s := range o.secrets {
		isPending, err := s.IsStagePending(dir, stage)
		if err != nil {
			return err
		}
		results = append(results, rotatedSecret{s.Name, !isPending}) // the second field is AlreadyAtStage
		isAnyPending = isAnyPending || isPending
	}

	// Before a later stage begins, the nodes must be running with the previous one. Trust is the first stage.
	if isAnyPending && stage != pki.StageTrust {
		if err := o.checkDeployed(ctx, a); err != nil {
			return err
		}
	}

	a.PrintHeading()

	if a.Yes {
		if err := cmdutil.ChangeKeys(a, dir, func() error { return applySecretsStage(a, o) }); err != nil {
			return err
		}
	}

	// Access that was granted with the ops key outlives that key, so the operator should review it.
	printGrantsIfRetiringOpsKey(ctx, a, o)
	return printRotationStage(a, o, results)
}

// checkDeployed reads the inventory into o.node, and returns an error unless the nodes run with the current secrets.
func (o *configRotateOptions) checkDeployed(ctx context.Context, a *cmdutil.App) error {
	endpoints, err := cmdutil.EndpointsWithSysSeed(a, o.sysSeed)
	if err != nil {
		return err
	}
	if o.node.Inventory, err = inventory.Read(o.inventory); err != nil {
		return err
	}
	return rollout.CheckDeployed(ctx, endpoints, o.access, o.node)
}

// printRotationStage prints the state of each secret after one stage, and how to apply that stage to the nodes.
func printRotationStage(a *cmdutil.App, o configRotateOptions, results []rotatedSecret) error {
	stage := o.stage

	// Each secret takes effect through either "cluster rollout reload" or "cluster rollout upgrade", which restarts the
	// nodes. If any secret needs the restart, that covers the others too. max picks it, because "upgrade" sorts after
	// "reload".
	rolloutCommand := ""
	for _, s := range o.secrets {
		rolloutCommand = max(rolloutCommand, s.ApplyCommand)
	}

	// There are two ways to apply the stage. The message for people suggests the simple one, `cluster apply`. The table
	// for scripts, at the end, has the separate commands in its "then" column.
	manualApplyCommands := fmt.Sprintf("unibusctl deploy stage ... --yes, and %s ... --yes", rolloutCommand)
	if a.Yes {
		a.Infof("Next: unibusctl cluster apply. Then run the next stage, unless this was the last one (retire).")
	} else {
		a.Infof("Nothing was changed. To go ahead, run the same command with --yes")
	}

	if a.IsPretty() {
		return cmdutil.ShowList(a, results, table.Row{"secret", "stage", "state"}, func(s rotatedSecret) table.Row {
			if a.Yes || s.AlreadyAtStage {
				return table.Row{s.Secret, stage, "done in this directory"}
			}
			return table.Row{s.Secret, stage, "planned"}
		})
	}
	return term.PrintRows(&a.Console, map[string]any{"stage": stage, "done": a.Yes, "secrets": results}, results,
		table.Row{"secret", "stage", "done", "then"}, func(s rotatedSecret) table.Row {
			return table.Row{s.Secret, stage, a.Yes || s.AlreadyAtStage, manualApplyCommands}
		})
}

// rotateSecrets replaces the keys in o.secrets. It asks for confirmation once, and then runs the three stages of a
// rotation: trust, issue and retire. Each stage changes the secrets directory and then runs `cluster apply`. After an
// interruption, it continues with the stages that are left.
func rotateSecrets(ctx context.Context, a *cmdutil.App, o configRotateOptions) error {
	dir := o.node.Secrets
	if o.access.Local != "" {
		return &clierr.UsageError{
			Problem: "on a single-machine cluster, rotate keys one stage at a time",
			Next:    "run this command with --yes and --stage trust, issue and retire in turn, and run unibusctl local up after each",
		}
	}

	if err := nodeconf.Check(dir); err != nil {
		return err
	}
	var names []string
	for _, s := range o.secrets {
		names = append(names, s.Name)
	}

	apply := o.applyOptions(names)
	if err := apply.Resolve(a, target.Deployed); err != nil {
		return err
	}

	// Compare the directory with the nodes. drift describes manual changes on the nodes, which the plan shows.
	notYetOnNodes, drift, err := planUnapplied(ctx, a, apply)
	if err != nil {
		return err
	}

	plan := rotation{subject: strings.Join(names, ", "), details: append(drift, "In each stage, the nodes reload or restart one at a time.")}
	if len(slices.Compact(slices.Sorted(slices.Values(names)))) == len(nodeconf.Secrets()) { // every secret was named
		plan.subject = "all keys and the route password"
	}

	// Find each secret's first stage. Normally that is trust. An interrupted rotation repeats the last stage that it
	// reached in the directory, because the nodes may not have received it. An interrupted retire stage leaves no trace
	// in the directory, and shows only in that the secret is not yet on the nodes.
	firstStage := map[string]string{}
	for _, s := range o.secrets {
		firstStage[s.Name] = s.ResumeStage(dir, slices.Contains(notYetOnNodes, s.Name))
		if s.IsBeingRotated(dir) || firstStage[s.Name] != pki.StageTrust { // an earlier run began this rotation
			plan.resumed = append(plan.resumed, s.Name)
		}
	}
	needsStage := func(s nodeconf.Secret, stage string) bool {
		return slices.Contains(pki.StagesFrom(firstStage[s.Name]), stage)
	}

	// Plan each stage that at least one secret needs.
	for _, stage := range pki.Stages() {
		if slices.ContainsFunc(o.secrets, func(s nodeconf.Secret) bool { return needsStage(s, stage) }) {
			plan.stages = append(plan.stages, stage)
		}
	}

	// To run a stage, change the secrets that need it, keeping copies of the old keys, and then update the nodes.
	plan.runStage = func(ctx context.Context, stage string) error {
		stageOptions := o
		stageOptions.stage = stage
		stageOptions.secrets = slices.DeleteFunc(slices.Clone(o.secrets), func(s nodeconf.Secret) bool { return !needsStage(s, stage) })
		if _, err := cmdutil.PreserveKeys(a, dir, func() error { return applySecretsStage(a, stageOptions) }); err != nil {
			return err
		}
		return clustercmd.ApplyCluster(ctx, a, apply)
	}

	if err := plan.run(ctx, a); err != nil {
		return err
	}

	// Access that was granted with the ops key outlives that key, so list it for review. The list is printed only for
	// the retire stage, which is the one that has just finished.
	o.stage = pki.StageRetire
	printGrantsIfRetiringOpsKey(ctx, a, o)
	return plan.reportDone(a)
}

// applyOptions returns the options of the `cluster apply` that follows each stage in the rotation of the named secrets.
func (o *configRotateOptions) applyOptions(names []string) clustercmd.ApplyOptions {
	// It doesn't ask again, so it may make only these changes.
	isChangeAllowed := func(change applied.Change) bool {
		switch change.Item.Kind() {
		case applied.Key:
			return slices.Contains(names, change.Item.Name())
		case applied.Templates: // an interrupted run can leave generated files out of date
			return true
		case applied.Offsite: // these credentials are compared by a hash that is salted with xkey, so a new one makes them look changed
			return slices.Contains(names, "xkey")
		}
		return false
	}

	apply := clustercmd.ApplyOptions{NoResult: true, IsChangeAllowed: isChangeAllowed}
	apply.Inventory = o.inventory
	apply.Secrets = o.node.Secrets
	apply.PKI = string(o.node.PKI)
	apply.SSHConfig = o.access.SSHConfig
	return apply
}

// planUnapplied compares the cluster directory with the nodes before a key rotation. It returns the names of the files
// and secrets that the nodes don't have yet. drift describes what was changed on the nodes other than by `cluster
// apply`, for the rotation's plan. It fails if a node is unreachable, or the files can't be applied or have unrelated
// changes.
func planUnapplied(ctx context.Context, a *cmdutil.App, o clustercmd.ApplyOptions) (names, drift []string, err error) {
	options, _, err := o.RolloutOptions(a)
	if err != nil {
		return nil, nil, err
	}
	application, err := rollout.PlanApply(ctx, &a.Console, options)
	if err != nil {
		return nil, nil, err
	}
	defer application.Close()

	if err := o.OperationPlan(ctx, a, application).Refusal; err != nil {
		return nil, nil, err
	}
	if len(application.Plan.Behind()) > 0 { // the nodes that are down
		return nil, nil, bus.E(bus.Unavailable, "a key rotation needs all nodes, but %s can't be reached", strings.Join(application.Plan.Behind(), " and ")).
			WithHint("unibusctl status")
	}

	for _, c := range application.Plan.Changes {
		names = append(names, c.Item.Name())
	}
	return names, application.Plan.Drift, nil
}
