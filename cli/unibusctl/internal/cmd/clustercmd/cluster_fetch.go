package clustercmd

import (
	"context"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/gitguard"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/wording"
)

// shownRevisions is how many revisions `cluster fetch` lists without --verbose.
const shownRevisions = 5

type ClusterFetchOptions struct {
	cmdutil.ClusterFiles
	From   []string
	dryRun bool
}

// clusterFetchResult is the JSON of `cluster fetch`.
type clusterFetchResult struct {
	Revision int                `json:"revision"`
	History  []applied.Revision `json:"history" doc:"The last 100 revisions of the configuration."`
	Changes  []applied.Change   `json:"changes" doc:"How the download changes your local files."`
	Copies   []string           `json:"copies" doc:"Backups of the local files that were overwritten."`
	Done     bool               `json:"done"`
}

func clusterFetchCommand(a *cmdutil.App) *cli.Command {
	var o ClusterFetchOptions
	return &cli.Command{
		Name: "fetch", Usage: "download the cluster's current settings and show who changed them",
		Description: "Downloads the cluster's current settings files (nodes.env and nats.conf) from the nodes. Use this to pick\n" +
			"up changes that another operator has applied. The command records the downloaded revision in\n" +
			"nodes.env.seen, and keeps a copy of each local file that it replaces.\n\n" +
			"You only need ssh access. If you don't have nodes.env yet, specify a node with --from. The command\n" +
			"doesn't download keys or change anything on the nodes.\n\n" +
			"   unibusctl cluster fetch\n" +
			"   unibusctl cluster fetch --dry-run\n" +
			"   unibusctl cluster fetch --from root@bus1.lan",
		Flags: []cli.Flag{
			term.DryRunFlag(&o.dryRun),
			FromFlag(&o.From),
			cmdutil.InventoryFlag(&o.Inventory),
			o.SSHFlag(),
		},
		Action: func(c *cli.Context) error { return runClusterFetch(c.Context, a, o) },
	}
}

// FromFlag returns the --from flag, which collects ssh logins.
func FromFlag(logins *[]string) cli.Flag {
	parse := func(login string) (string, error) {
		if !inventory.IsLogin(login) {
			return "", clierr.Usagef("--from %s is not an ssh login of the form [USER@]HOST", wording.Quote(login))
		}
		return login, nil
	}
	return &cli.StringSliceFlag{
		Name: "from", Usage: "connect to a node over ssh as `USER@HOST`, and try the same user on the other nodes (repeat)",
		Action: cmdutil.ParseIntoList(logins, parse),
	}
}

// runClusterFetch implements `cluster fetch`. It downloads the nodes' record of the last applied nodes.env and
// nats.conf, shows how they differ from the local files, and replaces those unless this is a dry run.
func runClusterFetch(ctx context.Context, a *cmdutil.App, o ClusterFetchOptions) error {
	scope := target.Deployed
	if len(o.From) > 0 {
		scope = target.NewDirectory // with --from, the cluster directory need not exist yet
	}
	if err := o.Resolve(a, scope); err != nil {
		return err
	}

	record, err := o.FetchRecord(ctx, a)
	if err != nil {
		return err
	}
	if record == nil {
		return bus.E(bus.NotFound, "nothing to fetch: the nodes have no record yet of the cluster's settings files "+
			"(nodes.env and nats.conf)").
			WithHint("ask the operator with the newest nodes.env to run: unibusctl cluster apply")
	}
	recorded, err := inventory.Parse("the recorded inventory", []byte(record.Inventory))
	if err != nil {
		return err
	}

	result := clusterFetchResult{Revision: record.Revision(), History: record.History, Changes: []applied.Change{}, Copies: []string{}}
	if inv, localFiles, err := o.ReadFiles(); err == nil { // the local files may not exist yet
		result.Changes = append(result.Changes, applied.Diff(localFiles.Items(inv), record.Files.Items(recorded))...)
	}

	if !o.dryRun {
		backupPaths, err := o.writeFiles(ctx, a, record)
		if err != nil {
			return err
		}
		result.Copies = append(result.Copies, backupPaths...)
		result.Done = true
	}

	if record.IsRolledBack() {
		a.WarnAlways("someone has rolled back the last change, but the downloaded files still contain that change. Applying these files " +
			"would undo the rollback, so review them first.")
	}
	if a.JSON {
		return a.Print(result, nil)
	}
	return printFetched(a, result)
}

// FetchRecord downloads the record of the applied settings from the --from hosts, or else from the nodes in the
// inventory. It returns nil if the nodes have no record.
func (o ClusterFetchOptions) FetchRecord(ctx context.Context, a *cmdutil.App) (*applied.Record, error) {
	if len(o.From) == 0 {
		// Without --from, the local inventory must be readable, because it names the nodes.
		if _, _, err := o.ReadFiles(); err != nil {
			return nil, bus.E(bus.Invalid, "%w", err).WithHint("specify a node to download the settings from: unibusctl cluster fetch --from USER@HOST")
		}
		return deploy.FetchRecord(ctx, &a.Console, o.Options)
	}

	access := remote.Access{SSHConfig: o.SSHConfig}
	var hosts []*remote.Host
	for _, login := range o.From {
		h, err := remote.HostAt(login, access)
		if err != nil {
			return nil, err
		}
		hosts = append(hosts, h)
	}
	return deploy.FetchRecordFrom(ctx, &a.Console, hosts, access)
}

// writeFiles saves what `cluster fetch` has downloaded into the cluster directory: nodes.env and nats.conf. If that
// replaces existing files, it keeps copies of them and returns the copies' paths.
func (o ClusterFetchOptions) writeFiles(ctx context.Context, a *cmdutil.App, record *applied.Record) (backupPaths []string, err error) {
	// ctx has collected the ssh logins that this command used. Save them for later commands.
	if err := remote.SaveLogins(ctx); err != nil {
		a.WarnAlways("%v", err)
	}

	// If there is no nodes.env yet, the directory is new. Set up its .gitignore, so that the keys in the secrets and
	// PKI directories can't be committed. Made means that unibus, not the operator, creates the files there.
	if !localfile.Exists(o.Inventory) {
		if err := gitguard.Protect(o.Inventory, gitguard.Secrets{Made: []string{o.Secrets, o.PKI}}); err != nil {
			return nil, err
		}
	}
	return record.WriteFiles(o.Inventory)
}

// printFetched prints the recent revisions of the cluster's settings, and how the fetch changes the local files.
// result.Done is false for a dry run.
func printFetched(a *cmdutil.App, result clusterFetchResult) error {
	printChanges := func(heading string, changes []applied.Change) {
		_ = a.PrintWrapped("%s", heading) // if stdout is broken, the final Printf reports that
		for _, c := range changes {
			_ = a.PrintWrapped("- %s", c.Text)
		}
	}

	history := result.History
	if !a.Verbose {
		history = history[max(0, len(history)-shownRevisions):]
	}
	for _, revision := range history {
		printChanges(revision.String()+": "+revision.Command, revision.Changes)
	}
	if len(result.Changes) > 0 {
		printChanges("In your files:", result.Changes)
	}

	if !result.Done {
		return a.Printf("Nothing was changed.")
	}
	for _, name := range result.Copies {
		a.Infof("Your previous file, including any unapplied edits, was saved as %s.", name)
	}
	return a.Printf("This directory has revision %d.", result.Revision)
}
