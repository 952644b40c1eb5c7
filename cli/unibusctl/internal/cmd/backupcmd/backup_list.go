package backupcmd

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/offsite"
	"unibus.internal/cli/unibusctl/internal/ops/recovery"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/wording"
)

// BackupLocation holds the flags that say where to look for backups, overriding the inventory.
type BackupLocation struct {
	Path    string // --backups: a local directory or a backup destination
	Secrets cli.StringSlice
}

// Flags returns the flags that say where to look for backups, and with which credentials.
func (l *BackupLocation) Flags() []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{
			Name: "backups", Usage: "search only `DIR`: a local directory, or a backup destination that the nodes can reach", Destination: &l.Path,
		},
		&cli.StringSliceFlag{
			Name: "backup-secret", TakesFile: true, Destination: &l.Secrets,
			Usage: "access the backup destination with this credentials `FILE`, such as rclone.conf, instead of the configured one (repeat)",
		},
	}
}

// IsLocalDir reports whether --backups names a directory on this host, rather than a destination that the nodes access.
func (l *BackupLocation) IsLocalDir() bool {
	_, err := offsite.Parse(l.Path)
	return l.Path != "" && (localfile.Exists(l.Path) || err != nil)
}

// Open returns the off-site backup destination that --backups names, or else the one in the configured settings, or nil
// if there is neither. It is accessed through hosts. Its credentials come from keys (the contents of a secrets
// directory), overridden by any --backup-secret files.
func (l *BackupLocation) Open(configured inventory.BackupSettings, keys recovery.Keys, hosts []*remote.Host) (_ *remote.Site, err error) {
	destination := configured.Place
	if l.Path != "" {
		destination, err = parseDestination(l.Path)
	}
	if destination == "" { // none is set, or --backups is invalid
		return nil, err
	}

	flagSecrets, err := nodeconf.ReadOffsiteSecrets(l.Secrets.Value())
	if err != nil {
		return nil, err
	}
	secrets := keys.Offsite(configured.Secrets)
	maps.Copy(secrets, flagSecrets)
	return newDestination(destination, secrets, hosts)
}

// backupSearch finds the backups of a cluster.
type backupSearch struct {
	files    cmdutil.ClusterFiles
	location BackupLocation
	isDrill  bool // for `backup drill`, which tests what would be left if the nodes were lost
}

// searchFlags returns the flags for finding backups. That needs no certificates, so --pki is left out.
func (s *backupSearch) searchFlags() []cli.Flag {
	isPKI := func(f cli.Flag) bool { return f.Names()[0] == "pki" }
	return append(s.location.Flags(), slices.DeleteFunc(s.files.Flags(), isPKI)...)
}

// search adds the backups that it finds to catalog. listErrs has an error for each source that could not be listed, and
// err is set if none could. Call s.files.resolve first.
func (s *backupSearch) search(ctx context.Context, a *cmdutil.App, catalog *recovery.Catalog) (listErrs []error, err error) {
	if s.location.IsLocalDir() {
		return nil, catalog.AddDirectory(s.location.Path)
	}

	sources, err := s.sources(a)
	if err != nil {
		return nil, err
	}
	listErrs = catalog.Add(ctx, sources...)
	if len(listErrs) == len(sources) {
		return nil, bus.E(bus.Unavailable, "%w", listErrs[0]).WithHint("fix the error above, or use backups stored on this host with --backups DIR")
	}
	return listErrs, ctx.Err()
}

// sources returns where to look for backups: the nodes first, because their copies are nearer, and then the off-site
// destination. For `backup drill`, which tests what would be left if the nodes were lost, or with --backups, only the
// destination is used if there is one.
func (s *backupSearch) sources(a *cmdutil.App) (sources []recovery.Source, _ error) {
	if !localfile.Exists(s.files.Inventory) {
		return nil, &clierr.UsageError{
			Problem: "cannot locate the backups: there is no " + s.files.Inventory + " to read the backup settings from",
			Next:    "run the command in the cluster directory (which contains nodes.env), or add --backups DIR",
		}
	}
	if local.IsInventory(s.files.Inventory) {
		return nil, &clierr.UsageError{Problem: "cannot locate the backups: a cluster on one machine doesn't record where " +
			"its backups are stored", Next: "add --backups DIR"}
	}

	inv, err := inventory.Read(s.files.Inventory)
	if err != nil {
		return nil, err
	}
	hosts, err := remote.Hosts(inv, remote.Access{SSHConfig: s.files.SSHConfig})
	if err != nil {
		return nil, err
	}
	keys, err := recovery.ReadKeys(s.files.Secrets)
	if err != nil {
		return nil, err
	}
	for _, h := range hosts {
		sources = append(sources, remote.NodeBackups{Host: h})
	}

	isOffsiteOnly := s.isDrill || s.location.Path != ""
	switch destination, err := s.location.Open(inv.Backup, keys, hosts); {
	case err != nil && isOffsiteOnly:
		return nil, err
	case err != nil:
		a.WarnAlways("cannot use the off-site backup destination, so only the nodes are searched: %v", err)
	case destination != nil && isOffsiteOnly:
		return []recovery.Source{destination}, nil
	case destination != nil:
		sources = append(sources, destination)
	case inv.Backup.Command != "":
		a.Infof("Only the nodes are searched for backups. To search the copies that BACKUP_COMMAND uploaded, give their location with " +
			"--backups. See: unibusctl help restoring")
	}
	return sources, nil
}

// listedBackup is one row of backup list.
type listedBackup struct {
	Name      string        `json:"name"`
	Kind      recovery.Kind `json:"kind" doc:"One of full, incomplete and state. An incomplete backup is missing data that was left out or couldn't be read."`
	CreatedAt time.Time     `json:"created_at"`
	Bytes     int64         `json:"bytes"`
	Where     []string      `json:"where" doc:"The nodes and off-site destination that have the file."`
}

func backupListCommand(a *cmdutil.App) *cli.Command {
	var s backupSearch
	var all bool
	return &cli.Command{
		Name: "list", Usage: "list backups on the nodes and at the backup destination",
		Description: "Connects to the nodes over ssh and lists the available backups, newest last. You can pass a name from the\n" +
			"list to `unibusctl restore`, `unibusctl backup drill` or `unibusctl backup extract`, which fetch and\n" +
			"verify the file.\n\n" +
			"Exits with code 3 if a node or the backup destination didn't respond.\n\n" +
			"   unibusctl backup list",
		Flags: append(s.searchFlags(), &cli.BoolFlag{
			Name:        "all",
			Usage:       "list all state backups (users and permissions, without messages), not just the newest",
			Destination: &all,
		}),
		Action: func(c *cli.Context) error { return runBackupList(c.Context, a, s, all) },
	}
}

// runBackupList implements `backup list`. It prints the backups that it can find, and then returns an error if some
// source could not be listed.
func runBackupList(ctx context.Context, a *cmdutil.App, search backupSearch, allStates bool) error {
	if err := search.files.Resolve(a, target.AnyCluster); err != nil {
		return err
	}
	catalog := recovery.Catalog{Console: &a.Console}
	listErrs, err := search.search(ctx, a, &catalog)
	if err != nil {
		return err
	}

	rows := mergeCopies(&catalog, allStates)
	err = term.PrintRows(&a.Console, map[string]any{"backups": rows}, rows,
		table.Row{"name", "kind", "age", "size", "where"}, func(b listedBackup) table.Row {
			age := wording.FormatDuration(max(time.Second, a.Now().Sub(b.CreatedAt)))
			return table.Row{b.Name, string(b.Kind), age, wording.FormatSize(b.Bytes), strings.Join(b.Where, ", ")}
		})
	return cmp.Or(err, errors.Join(listErrs...))
}

// mergeCopies turns the catalog into rows, oldest first, with one row for all copies of a backup that have the same
// size. Unless allStates is set, it omits older state backups (those with only users and permissions).
func mergeCopies(catalog *recovery.Catalog, allStates bool) []listedBackup {
	type file struct {
		name  string
		bytes int64
	}
	rows := []listedBackup{}
	rowIndex := map[file]int{}
	hasNewestState := false

	// The catalog is sorted newest first. A backup that is dated in the future doesn't count as the newest.
	for _, candidate := range catalog.List {
		if candidate.Kind == recovery.State && hasNewestState && !allStates {
			continue
		}
		hasNewestState = hasNewestState || (candidate.Kind == recovery.State && !catalog.IsInFuture(candidate))

		if i, exists := rowIndex[file{candidate.Name, candidate.Bytes}]; exists {
			rows[i].Where = append(rows[i].Where, candidate.Where)
			continue
		}
		rowIndex[file{candidate.Name, candidate.Bytes}] = len(rows)

		// The last field lists where the backup's copies are.
		rows = append(rows, listedBackup{candidate.Name, candidate.Kind, candidate.CreatedAt, candidate.Bytes, []string{candidate.Where}})
	}

	slices.Reverse(rows)
	return rows
}
