package opscmd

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
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/offsite"
	"unibus.internal/cli/unibusctl/internal/ops/recovery"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/cli/unibusctl/internal/term"
)

// otherSite has the flags that name where backups are, in place of what an inventory declares.
type otherSite struct {
	named   string
	secrets cli.StringSlice
}

func (o *otherSite) flags() []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{
			Name: "backups", Usage: "search only `DIR`: a local directory, or a backup destination that the nodes can reach", Destination: &o.named,
		},
		&cli.StringSliceFlag{
			Name: "backup-secret", TakesFile: true, Destination: &o.secrets,
			Usage: "access the backup destination with this credentials `FILE`, such as rclone.conf, instead of the configured one (repeat)",
		},
	}
}

// isHere reports whether --backups means a directory of this machine.
func (o *otherSite) isHere() bool {
	_, err := offsite.Parse(o.named)
	return o.named != "" && (term.Exists(o.named) || err != nil)
}

// open returns the named place, or else the declared one, or nil. keys are those of a directory of secrets.
func (o *otherSite) open(declared inventory.BackupSettings, keys recovery.Keys, hosts []*remote.Host) (_ *remote.Site, err error) {
	at := declared.Place
	if o.named != "" {
		at, err = parsePlace(o.named)
	}
	if at == "" {
		return nil, err
	}
	given, err := nodeconf.ReadOffsiteSecrets(o.secrets.Value())
	if err != nil {
		return nil, err
	}
	secrets := keys.Offsite(declared.Secrets)
	maps.Copy(secrets, given)
	return newSite(at, secrets, hosts)
}

// backupSearch finds the backups of a cluster.
type backupSearch struct {
	files   clusterFiles
	site    otherSite
	isDrill bool // it tests what would be left after the loss of the nodes
}

func (s *backupSearch) searchFlags() []cli.Flag {
	isPKI := func(f cli.Flag) bool { return f.Names()[0] == "pki" }
	return append(s.site.flags(), slices.DeleteFunc(s.files.flags(), isPKI)...)
}

// search fills the catalog, after files.resolve. It returns why some sources are missing there, and fails if all are.
func (s *backupSearch) search(ctx context.Context, a *cmdutil.App, catalog *recovery.Catalog) (unlisted []error, err error) {
	if s.site.isHere() {
		return nil, catalog.AddDirectory(s.site.named)
	}
	sources, err := s.sources(a)
	if err != nil {
		return nil, err
	}
	unlisted = catalog.Add(ctx, sources...)
	if len(unlisted) == len(sources) {
		return nil, bus.E(bus.Unavailable, "%w", unlisted[0]).WithHint("fix the error above, or use backups stored on this host with --backups DIR")
	}
	return unlisted, ctx.Err()
}

// sources has the nodes first, because their copies are nearer.
func (s *backupSearch) sources(a *cmdutil.App) (sources []recovery.Source, _ error) {
	if !term.Exists(s.files.Inventory) {
		return nil, &term.UsageError{
			Problem: "cannot locate the backups: there is no " + s.files.Inventory + " to read the backup settings from",
			Next:    "run the command in the cluster directory (which contains nodes.env), or add --backups DIR",
		}
	}
	if local.IsInventory(s.files.Inventory) {
		return nil, &term.UsageError{Problem: "cannot locate the backups: a cluster on one machine doesn't record where " +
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
	isOnlySite := s.isDrill || s.site.named != ""
	switch site, err := s.site.open(inv.Backup, keys, hosts); {
	case err != nil && isOnlySite:
		return nil, err
	case err != nil:
		a.WarnAlways("cannot use the off-site backup destination, so only the nodes are searched: %v", err)
	case site != nil && isOnlySite:
		return []recovery.Source{site}, nil
	case site != nil:
		sources = append(sources, site)
	case inv.Backup.Command != "":
		a.Infof("Only the nodes are searched for backups. To search the copies that BACKUP_COMMAND uploaded, give their location with " +
			"--backups. See: unibusctl help restoring")
	}
	return sources, nil
}

// listedBackup is one row of backup list.
type listedBackup struct {
	Name      string        `json:"name"`
	Kind      recovery.Kind `json:"kind"`
	CreatedAt time.Time     `json:"created_at"`
	Bytes     int64         `json:"bytes"`
	Where     []string      `json:"where"`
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

func runBackupList(ctx context.Context, a *cmdutil.App, s backupSearch, all bool) error {
	if err := s.files.resolve(a, target.AnyCluster); err != nil {
		return err
	}
	catalog := recovery.Catalog{Console: &a.Console}
	unlisted, err := s.search(ctx, a, &catalog)
	if err != nil {
		return err
	}
	rows := mergeCopies(&catalog, all)
	err = term.PrintRows(&a.Console, map[string]any{"backups": rows}, rows, table.Row{"name", "kind", "age", "size", "where"}, func(b listedBackup) table.Row {
		age := term.FormatDuration(max(time.Second, a.Now().Sub(b.CreatedAt)))
		return table.Row{b.Name, string(b.Kind), age, term.FormatSize(b.Bytes), strings.Join(b.Where, ", ")}
	})
	return cmp.Or(err, errors.Join(unlisted...))
}

// mergeCopies gives the copies of a backup one row, unless their sizes differ. The newest is last.
func mergeCopies(catalog *recovery.Catalog, allStates bool) []listedBackup {
	type file struct {
		name  string
		bytes int64
	}
	rows := []listedBackup{}
	rowOf := map[file]int{}
	hasState := false
	for _, c := range catalog.List {
		if c.Kind == recovery.State && hasState && !allStates {
			continue
		}
		hasState = hasState || (c.Kind == recovery.State && !catalog.IsInFuture(c))
		if i, exists := rowOf[file{c.Name, c.Bytes}]; exists {
			rows[i].Where = append(rows[i].Where, c.Where)
			continue
		}
		rowOf[file{c.Name, c.Bytes}] = len(rows)
		rows = append(rows, listedBackup{c.Name, c.Kind, c.CreatedAt, c.Bytes, []string{c.Where}})
	}
	slices.Reverse(rows)
	return rows
}
