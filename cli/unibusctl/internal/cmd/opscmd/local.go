package opscmd

import (
	"cmp"
	"context"
	"net/netip"
	"strconv"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/term"
)

func LocalCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "local", Usage: "run a cluster on this machine",
		Description: "Three nodes run as your own processes, without root. Their keys, data and logs are in one directory.\n" +
			"One machine is not highly available, but the cluster can grow to three without losing anything.\n" +
			"This needs Linux.\n\n" +
			"   unibusctl local up\n   unibusctl local status\n   unibusctl local down",
		Subcommands: []*cli.Command{
			localUpCommand(a), localDownCommand(a), localStatusCommand(a), localRestartCommand(a), localAccountCommand(a),
			localShareCommand(a), localGrowCommand(a),
			localNodeCommand(a),
		},
	}
}

// withLocalCluster completes command with the flag --dir, and with an action that calls run on the cluster in that directory.
func withLocalCluster(a *cmdutil.App, command cli.Command, run func(*cli.Context, *local.Cluster) error) *cli.Command {
	var dir string
	command.Flags = append(command.Flags, &cli.StringFlag{
		Name: "dir", Usage: "`DIR` of the cluster ($UNIBUS_RUN_DIR); default: ~/.local/share/unibus/local", Destination: &dir,
	})
	command.Action = func(c *cli.Context) error {
		if c.IsSet("dir") && dir == "" { // an empty variable in a script must not mean the default cluster
			return term.Usagef("--dir needs the name of a directory")
		}
		cluster, err := openLocalCluster(a, dir, false)
		if err != nil {
			return err
		}
		return run(c, cluster)
	}
	return &command
}

func openLocalCluster(a *cmdutil.App, dir string, isInUse bool) (*local.Cluster, error) {
	return local.Open(&a.Console, local.Options{Dir: dir, Rand: a.Rand, Live: a.OpenLiveAt, Log: newAuditLog(a, nodes.Reach{}), IsInUse: isInUse})
}

func localUpCommand(a *cmdutil.App) *cli.Command {
	return withLocalCluster(a, cli.Command{
		Name: "up", Usage: "start three nodes, and make you their admin",
		Description: "Repeat it after a reboot or an upgrade: it starts what does not run, and restarts what has changed.\n" +
			"The cluster remembers --host, --listen and --port-offset. Clients use the ports 8470 to 8472 and 4250\n" +
			"to 4252.\n\n" +
			"   unibusctl local up\n   unibusctl local up --host bus.corp.net --foreground",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name: "host", Usage: "`NAME` or IP address by which clients reach this machine ($UNIBUS_LOCAL_HOST); default: 127.0.0.1",
			},
			&cli.StringFlag{
				Name:  "listen",
				Usage: "`127.0.0.1|0.0.0.0`: where clients can connect ($UNIBUS_LOCAL_LISTEN); default: everywhere if there is a --host",
			},
			&cli.StringFlag{Name: "port-offset", Usage: "add `N` to every port: 0, 100, ... 900 ($UNIBUS_PORT_OFFSET)"},
			&cli.BoolFlag{Name: "no-admin", Usage: "leave a new cluster without users, to restore a backup into it"},
			&cli.BoolFlag{Name: "foreground", Usage: "stay, restart processes that end, and stop the cluster on Ctrl-C or SIGTERM"},
		},
	}, func(c *cli.Context, cluster *local.Cluster) error {
		o, err := parseLocalUpOptions(a, c)
		if err != nil {
			return err
		}
		if c.Bool("foreground") {
			return cluster.Supervise(c.Context, o, func(s local.Started) error { return printLocalStart(a, s) })
		}
		started, err := cluster.Up(c.Context, o)
		if err != nil {
			return err
		}
		return printLocalStart(a, started)
	})
}

func parseLocalUpOptions(a *cmdutil.App, c *cli.Context) (o local.UpOptions, err error) {
	setting := func(flag, variable string) (value, asGiven string) {
		if c.IsSet(flag) {
			return c.String(flag), "--" + flag + " " + c.String(flag)
		}
		value = strings.TrimSpace(a.Getenv(variable))
		return value, variable + "=" + value
	}
	if host, given := setting("host", "UNIBUS_LOCAL_HOST"); host != "" {
		o.Host = strings.ToLower(host)
		if err := inventory.CheckHost(o.Host); err != nil {
			return o, term.Usagef("%s %v", given, err)
		}
		if ip, err := netip.ParseAddr(o.Host); err == nil && ip.IsLoopback() && o.Host != "127.0.0.1" {
			return o, term.Usagef("%s: the only loopback address that works is 127.0.0.1", given)
		}
	}
	if listen, given := setting("listen", "UNIBUS_LOCAL_LISTEN"); listen != "" {
		o.Listen = listen
		if listen != "127.0.0.1" && listen != "0.0.0.0" {
			return o, term.Usagef("%s is neither 127.0.0.1 nor 0.0.0.0: the services of a node connect over loopback", given)
		}
	}
	if text, given := setting("port-offset", "UNIBUS_PORT_OFFSET"); text != "" {
		offset, ok := local.ParsePortOffset(text)
		if !ok {
			return o, term.Usagef("%s is not one of 0, 100, 200, ... 900", given)
		}
		o.Ports = local.StandardPorts(offset)
	}
	if base, err := strconv.Atoi(a.Getenv("UNIBUS_PORT_BASE")); err == nil {
		o.Ports = local.ConsecutivePorts(base)
	}
	o.NoAdmin = c.Bool("no-admin")
	return o, nil
}

func printLocalStart(a *cmdutil.App, s local.Started) error {
	if s.IsUnchanged {
		a.Infof("There was nothing to do: all processes are healthy and current.")
	}
	if len(s.Nodes) == len(s.APIURLs) {
		a.Infof("The cluster is up: three nodes on this machine, at %s.", s.APIURLs[0])
		a.Infof("One machine is not highly available. To grow: unibusctl help one-machine")
	} else {
		a.Infof("The cluster is up: %s on this machine, and the others have moved.", term.Pluralize(len(s.Nodes), "node"))
	}
	if s.HostErr != nil {
		a.Infof("WARNING: this machine does not reach the cluster under that name, and so neither does its admin: %v", s.HostErr)
	}
	if s.DeclaresBackups {
		a.WarnAlways("%s. Remove them, and %s", local.MakesNoBackups, local.BackupAdvice)
	}
	if s.IsOldLevel {
		a.Infof("Its data have the format of an earlier release. To get all new features: unibusctl cluster rollout finish")
	}
	inUse := cmp.Or(a.Getenv("UNIBUS_PROFILE"), client.SelectedProfile(a.Getenv))
	switch {
	case s.IsEmpty:
		a.Infof("It has no users. Next: %s", bus.Command("unibusctl --profile %s --direct restore FILE --age-identity backup.key", s.Profile))
	case a.Getenv(client.CredentialVariable) != "":
		a.Infof("You still use the credential in %s. To act as the admin, add: %s", client.CredentialVariable, bus.Command("--profile %s", s.Profile))
	case inUse == s.Profile || inUse == s.Dir:
		a.Infof("You are its admin, with the profile %s.", s.Profile)
	case strings.Contains(s.Profile, "/") || a.Getenv("UNIBUS_PROFILE") != "":
		a.Infof("To act as its admin: %s", bus.Command("export UNIBUS_PROFILE=%s", s.Profile))
	default:
		a.Infof("You still use the profile %s. To act as the admin: %s", inUse, bus.Command("unibusctl profile use %s", s.Profile))
	}
	if s.IsNew {
		a.Infof("Next, for your NATS programs: unibusctl account add shop")
		a.Infof("Or create a room: unibusctl room create ops --durable")
		a.Infof("The tutorial shows both: unibusctl help tutorial")
	}
	if a.JSON {
		return a.Print(s.Description, nil)
	}
	return nil
}

func localDownCommand(a *cmdutil.App) *cli.Command {
	return withLocalCluster(a, cli.Command{
		Name: "down", Usage: "stop the nodes, and keep their data",
		Description: "To delete the cluster, remove its directory afterwards.\n\n   unibusctl local down",
	}, func(c *cli.Context, cluster *local.Cluster) error {
		wasRunning, err := cluster.Down(c.Context)
		switch {
		case err != nil:
			return err
		case wasRunning:
			a.Infof("Stopped the cluster; its data stay in %s.", cluster.ShortDir())
		default:
			a.Infof("Nothing is running in %s.", cluster.ShortDir())
		}
		if a.JSON {
			return a.Print(map[string]any{"dir": cluster.Dir, "was_running": wasRunning}, nil)
		}
		return nil
	})
}

func localStatusCommand(a *cmdutil.App) *cli.Command {
	return withLocalCluster(a, cli.Command{
		Name: "status", Usage: "show each process and its health",
		Description: "Exit code 0 if all are healthy, else 3.\n\n   unibusctl local status",
	}, func(c *cli.Context, cluster *local.Cluster) error {
		status, unhealthy := cluster.Status(c.Context)
		if len(status.Processes) == 0 {
			return unhealthy
		}
		err := term.PrintRows(&a.Console, status, status.Processes, table.Row{"node", "service", "pid", "port", "state"},
			func(p local.ProcessStatus) table.Row {
				if p.PID == 0 {
					return table.Row{p.Node, p.Service, "-", p.Port, p.State}
				}
				return table.Row{p.Node, p.Service, p.PID, p.Port, p.State}
			})
		return cmp.Or(err, unhealthy)
	})
}

func localRestartCommand(a *cmdutil.App) *cli.Command {
	var node string
	return withLocalCluster(a, cli.Command{
		Name: "restart", ArgsUsage: "NODE", Usage: "restart the processes of one node",
		Description: "The other two nodes serve meanwhile. It does not wait until the node is ready again.\n\n" +
			"   unibusctl local restart n2",
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&node, parseNode)),
	}, func(c *cli.Context, cluster *local.Cluster) error {
		if err := cluster.Restart(c.Context, node); err != nil {
			return err
		}
		a.Infof("Restarted %s. Before you restart another node: unibusctl cluster wait", node)
		if a.JSON {
			return a.Print(map[string]any{"dir": cluster.Dir, "node": node}, nil)
		}
		return nil
	})
}

func localGrowCommand(a *cmdutil.App) *cli.Command {
	var o local.GrowOptions
	return withLocalCluster(a, cli.Command{
		Name: "grow", Usage: "move the nodes to three machines, one at a time",
		Description: "The inventory names the machines of n1, n2 and n3, as for deploy. Only n1 may stay on this machine.\n" +
			"Two nodes serve at any time, and users, rooms, messages and keys stay as they are. The cluster's keys are\n" +
			"copied beside the inventory. Without --yes it only checks the machines. After a failure, repeat it.\n\n" +
			"   unibusctl local grow --inventory nodes.env --yes",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "inventory", Required: true, TakesFile: true, Usage: "`FILE` with the three machines", Destination: &o.Inventory},
			&cli.StringFlag{Name: "ssh-config", TakesFile: true, Usage: "`FILE` for ssh -F", Destination: &o.SSHConfig},
			&cli.StringFlag{Name: "bin", Usage: "`DIR` of the programs for the nodes, as for cluster init", Destination: &o.Bin},
			&cli.StringFlag{Name: "units", Usage: "`DIR` of the units, as for cluster init", Destination: &o.Units},
			&cli.StringFlag{Name: "dead", Usage: "a moved `NODE` whose earlier machine is permanently switched off", Destination: &o.Dead},
		},
	}, func(c *cli.Context, cluster *local.Cluster) error {
		grown, err := cluster.Grow(c.Context, o)
		if err != nil {
			return err
		}
		err = term.PrintRows(&a.Console, map[string]any{"done": a.Yes, "nodes": grown.Moves}, grown.Moves,
			table.Row{"node", "machine", "moved"}, func(m local.Move) table.Row { return table.Row{m.Node, m.SSH, m.Done} })
		if !a.Yes {
			a.Infof("Nothing was changed. Next: the same with --yes")
			return err
		}
		a.Infof("The cluster runs on three machines. Its keys are now beside %s: back them up.", o.Inventory)
		a.Infof("%s has old copies of keys and messages, and is no longer needed.", cluster.Dir)
		cmdutil.PrintProfileStatus(a, grown.Profile)
		return err
	})
}

// localNodeCommand does for a local node what systemd and ssh do for a deployed one. Its callers are the membership service,
// other commands and the Makefile.
func localNodeCommand(a *cmdutil.App) *cli.Command {
	var words []string
	return withLocalCluster(a, cli.Command{
		Name: "node", Hidden: true, ArgsUsage: "ACTION [ARGUMENT...]", Usage: "act on one node, for other programs",
		Description: "The actions are render, kill NODE, empty NODE, replace NODE STREAM, clear NODE STREAM, recover NODE STREAM,\n" +
			"retire NODE ROW, show-disk NODE, accept-disk NODE, and server NODE stop or start. They may change in\n" +
			"any release.\n\n   unibusctl local node kill n3",
		Before: func(c *cli.Context) error { words = c.Args().Slice(); return nil },
	}, func(c *cli.Context, cluster *local.Cluster) error {
		if len(words) == 1 && words[0] == "render" {
			o, err := parseLocalUpOptions(a, c)
			if err != nil {
				return err
			}
			return cluster.Render(c.Context, o)
		}
		return runLocalNode(c.Context, cluster, words)
	})
}

func runLocalNode(ctx context.Context, cluster *local.Cluster, words []string) error {
	is := func(action string, operands int) bool { return len(words) == 1+operands && words[0] == action }
	switch {
	case is("kill", 1):
		return cluster.Kill(ctx, words[1])
	case is("empty", 1):
		return cluster.EmptyStore(ctx, words[1])
	case is("replace", 2):
		return cluster.ReplaceReplica(ctx, words[1], words[2])
	case is("clear", 2):
		return cluster.ClearDamage(ctx, words[1], words[2])
	case is("recover", 2):
		return cluster.OverrideWait(ctx, words[1], words[2])
	case is("show-disk", 1):
		return cluster.ShowDisk(ctx, words[1])
	case is("accept-disk", 1):
		return cluster.AcceptDisk(ctx, words[1])
	case is("retire", 2):
		return cluster.Retire(ctx, words[1], words[2])
	case is("server", 2) && words[2] == "stop":
		return cluster.HaltServer(ctx, words[1])
	case is("server", 2) && words[2] == "start":
		return cluster.ResumeServer(ctx, words[1])
	}
	return term.Usagef("unknown action %s for a node", term.Quote(strings.Join(words, " ")))
}
