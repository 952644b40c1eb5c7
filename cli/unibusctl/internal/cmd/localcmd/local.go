package localcmd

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
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/cli/unibusctl/internal/ops/local/apply"
	"unibus.internal/cli/unibusctl/internal/ops/local/grow"
	"unibus.internal/cli/unibusctl/internal/ops/local/startup"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/wording"
)

func LocalCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "local", Usage: "run a cluster on this machine",
		Description: "Runs a three-node cluster on this Linux machine, without root. Its keys, data and logs are kept in one\n" +
			"directory.\n\n" +
			"A single machine isn't highly available. You can later move the cluster to three hosts, without losing\n" +
			"data, using `unibusctl local grow`.\n\n" +
			"You can also use it to test your own application, for example in CI. For a complete script, see " +
			"`unibusctl help testing`.\n\n" +
			"   unibusctl local up\n" +
			"   unibusctl local status\n" +
			"   unibusctl local down",
		Subcommands: []*cli.Command{
			localUpCommand(a), localDownCommand(a), localStatusCommand(a), localRestartCommand(a),
			localGrowCommand(a), localNodeCommand(a),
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
		cluster, err := cmdutil.OpenLocalCluster(a, dir)
		if err != nil {
			return err
		}
		a.LocalDir = cluster.Dir
		return run(c, cluster)
	}
	return &command
}

func localUpCommand(a *cmdutil.App) *cli.Command {
	return withLocalCluster(a, cli.Command{
		Name: "up", Usage: "start a three-node cluster on this machine",
		Description: "Starts three nodes as processes on this machine. The first run creates the cluster and makes you its\n" +
			"admin. Run the command again after a reboot or upgrade: it starts any stopped processes and restarts\n" +
			"those that have changed.\n\n" +
			"Clients connect to NATS on ports 4250 to 4252, and to the API on ports 8470 to 8472. To accept clients\n" +
			"from other hosts, set --host. The values of --host, --listen and --port-offset are remembered for later\n" +
			"runs.\n\n" +
			"   unibusctl local up\n" +
			"   unibusctl local up --host bus.corp.net --foreground",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name: "host", Usage: "`NAME` or IP address by which clients reach this machine ($UNIBUS_LOCAL_HOST); default: 127.0.0.1",
			},
			&cli.StringFlag{
				Name:  "listen",
				Usage: "`127.0.0.1|0.0.0.0`: address to listen on ($UNIBUS_LOCAL_LISTEN); default: all interfaces if --host is not loopback",
			},
			&cli.StringFlag{Name: "port-offset", Usage: "add `N` to every port: 0, 100, ... 900 ($UNIBUS_PORT_OFFSET)"},
			&cli.BoolFlag{Name: "no-admin", Usage: "don't create an admin, so that you can restore a backup into the new cluster"},
			&cli.BoolFlag{Name: "foreground", Usage: "stay in the foreground, restart processes that exit, and stop the cluster on Ctrl-C or SIGTERM"},
		},
	}, func(c *cli.Context, cluster *local.Cluster) error {
		o, err := parseLocalUpOptions(a, c)
		if err != nil {
			return err
		}
		if c.Bool("foreground") {
			return startup.Supervise(c.Context, cluster, o, func(s startup.Started) error { return printLocalStart(a, s) })
		}
		started, err := startup.Up(c.Context, cluster, o)
		if err != nil {
			return err
		}
		return printLocalStart(a, started)
	})
}

// parseLocalUpOptions reads and validates the options of `local up`. Each comes from its flag, or else from its
// environment variable.
func parseLocalUpOptions(a *cmdutil.App, c *cli.Context) (o startup.Options, err error) {
	// source is the flag or variable as the user wrote it, for error messages.
	setting := func(flag, variable string) (value, source string) {
		if c.IsSet(flag) {
			return c.String(flag), "--" + flag + " " + c.String(flag)
		}
		value = strings.TrimSpace(a.Getenv(variable))
		return value, variable + "=" + value
	}

	if host, source := setting("host", "UNIBUS_LOCAL_HOST"); host != "" {
		o.Host = strings.ToLower(host)
		if err := inventory.CheckHost(o.Host); err != nil {
			return o, clierr.Usagef("%s %v", source, err)
		}
		if ip, err := netip.ParseAddr(o.Host); err == nil && ip.IsLoopback() && o.Host != "127.0.0.1" {
			return o, clierr.Usagef("cannot use %s: the only loopback address that works is 127.0.0.1", source)
		}
	}

	if listen, source := setting("listen", "UNIBUS_LOCAL_LISTEN"); listen != "" {
		o.Listen = listen
		if listen != "127.0.0.1" && listen != "0.0.0.0" {
			return o, clierr.Usagef("invalid listen address: %s is neither 127.0.0.1 nor 0.0.0.0. Use one of these, because a node's "+
				"services connect to each other over loopback", source)
		}
	}

	if text, source := setting("port-offset", "UNIBUS_PORT_OFFSET"); text != "" {
		offset, ok := local.ParsePortOffset(text)
		if !ok {
			return o, clierr.Usagef("invalid port offset: %s is not one of 0, 100, 200, ... 900", source)
		}
		o.Ports = local.StandardPorts(offset)
	}
	if base, err := strconv.Atoi(a.Getenv("UNIBUS_PORT_BASE")); err == nil { // if set, it overrides the offset
		o.Ports = local.ConsecutivePorts(base)
	}

	o.NoAdmin = c.Bool("no-admin")
	return o, nil
}

// printLocalStart prints the result of `local up`: the cluster's state, any warnings, and how to act as its admin.
func printLocalStart(a *cmdutil.App, started startup.Started) error {
	if started.IsUnchanged {
		a.Infof("There was nothing to do: all processes are healthy and current.")
	}
	if len(started.Nodes) == len(started.APIURLs) { // no node has moved to a host of its own
		a.Infof("The cluster is up: three nodes on this machine, at %s.", started.APIURLs[0])
		a.Infof("One machine is not highly available. To move to three hosts, see: unibusctl help one-machine")
	} else {
		a.Infof("The cluster is up: %s on this machine, and the others have moved to their own hosts.", wording.Pluralize(len(started.Nodes), "node"))
	}

	if started.HostErr != nil {
		a.Infof("WARNING: this machine can't reach the cluster at its --host address, so your admin commands will fail here: %v", started.HostErr)
	}
	if started.DeclaresBackups { // its inventory schedules backups, which a local cluster doesn't make
		a.WarnAlways("%s. Remove them, and %s", local.MakesNoBackups, local.BackupAdvice)
	}
	if started.IsOldLevel {
		a.Infof("The cluster still uses the storage format of an earlier release. To enable all new features: unibusctl cluster rollout finish")
	}

	currentProfile := cmp.Or(a.Getenv("UNIBUS_PROFILE"), client.SelectedProfile(a.Getenv))
	switch {
	case started.IsEmpty:
		a.Infof("The cluster has no users. To restore a backup into it: %s",
			bus.Command("unibusctl --profile %s --direct restore FILE --age-identity backup.key", started.Profile))
	case a.Getenv(client.CredentialVariable) != "":
		a.Infof("You are still using the credential in %s. To act as the admin, add: %s", client.CredentialVariable, bus.Command("--profile %s", started.Profile))
	case currentProfile == started.Profile || currentProfile == started.Dir:
		a.Infof("You are the cluster's admin, with the profile %s.", started.Profile)
	case strings.Contains(started.Profile, "/") || a.Getenv("UNIBUS_PROFILE") != "": // the profile is a directory, or the variable would override `profile use`
		a.Infof("To act as the cluster's admin: %s", bus.Command("export UNIBUS_PROFILE=%s", started.Profile))
	default:
		a.Infof("You are still using the profile %s. To act as the admin: %s", currentProfile, bus.Command("unibusctl profile use %s", started.Profile))
	}

	if started.IsNew {
		a.Infof("Next, for your NATS applications: unibusctl account add shop")
		a.Infof("Or create a room: unibusctl room create ops --durable")
		a.Infof("The tutorial shows both: unibusctl help tutorial")
	}
	if a.JSON {
		return a.Print(started.Description, nil)
	}
	return nil
}

func localDownCommand(a *cmdutil.App) *cli.Command {
	return withLocalCluster(a, cli.Command{
		Name: "down", Usage: "stop the local cluster, keeping its data",
		Description: "Stops all three nodes. To start them again, run `unibusctl local up`. To delete the cluster permanently,\n" +
			"remove its directory after stopping it.\n\n" +
			"   unibusctl local down",
	}, func(c *cli.Context, cluster *local.Cluster) error {
		wasRunning, err := cluster.Down(c.Context)
		switch {
		case err != nil:
			return err
		case wasRunning:
			a.Infof("Stopped the cluster; its data is kept in %s.", cluster.ShortDir())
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
		Description: "Lists the local cluster's processes with their PID, port and state. Exits with code 0 if all are healthy,\n" +
			"and 3 otherwise.\n\n" +
			"   unibusctl local status",
	}, func(c *cli.Context, cluster *local.Cluster) error {
		status, healthErr := cluster.Status(c.Context)
		if len(status.Processes) == 0 {
			return healthErr
		}

		err := term.PrintRows(&a.Console, status, status.Processes, table.Row{"node", "service", "pid", "port", "state"},
			func(p local.ProcessStatus) table.Row {
				if p.PID == 0 {
					return table.Row{p.Node, p.Service, "-", p.Port, p.State}
				}
				return table.Row{p.Node, p.Service, p.PID, p.Port, p.State}
			})
		return cmp.Or(err, healthErr)
	})
}

func localRestartCommand(a *cmdutil.App) *cli.Command {
	var node string
	return withLocalCluster(a, cli.Command{
		Name: "restart", ArgsUsage: "NODE", Usage: "restart the processes of one node",
		Description: "Restarts one node of the local cluster while the other two keep serving. It first checks the node's\n" +
			"nats-server settings, and stops nothing if they are invalid. If the node is serving, it also waits until\n" +
			"the other two are healthy.\n\n" +
			"The command waits until nats-server runs again, but not until the node is ready. Check `unibusctl status`\n" +
			"before you restart another.\n\n" +
			"   unibusctl local restart n2",
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&node, cmdutil.ParseNode)),
	}, func(c *cli.Context, cluster *local.Cluster) error {
		if err := apply.Restart(c.Context, cluster, node); err != nil {
			return err
		}
		a.Infof("Restarted %s. Before you restart another node, run: unibusctl cluster wait", node)
		if a.JSON {
			return a.Print(map[string]any{"dir": cluster.Dir, "node": node}, nil)
		}
		return nil
	})
}

func localGrowCommand(a *cmdutil.App) *cli.Command {
	var o grow.TargetHosts
	return withLocalCluster(a, cli.Command{
		Name: "grow", Usage: "move a local cluster to three hosts",
		Description: "Moves the nodes one at a time, so that two are always serving. Users, rooms, messages and keys are\n" +
			"preserved.\n\n" +
			"First write an inventory file (nodes.env) that lists the hosts for n1, n2 and n3. Only n1 may stay on\n" +
			"this machine. The cluster's keys are copied into the directory that contains the file. For the steps, see\n" +
			"`unibusctl help one-machine`.\n\n" +
			"Without --yes, the command only checks the hosts. If the move fails, fix the problem and run it again.\n\n" +
			"   unibusctl local grow --inventory nodes.env --yes",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name: "inventory", Required: true, TakesFile: true, Usage: "inventory `FILE` that lists the three hosts", Destination: &o.TargetFile,
			},
			&cli.StringFlag{Name: "ssh-config", TakesFile: true, Usage: "ssh configuration `FILE`, passed to ssh -F", Destination: &o.SSHConfig},
			&cli.StringFlag{Name: "bin", Usage: "`DIR` containing the binaries to install; default: this release's binaries", Destination: &o.Bin},
			&cli.StringFlag{Name: "units", Usage: "`DIR` containing the systemd units, as for cluster init", Destination: &o.Units},
			&cli.StringFlag{Name: "dead", Usage: "confirm that the host to which `NODE` was previously moved is permanently off", Destination: &o.Dead},
			cmdutil.IgnoreIncompleteFlag(&o.IgnoresIncomplete),
		},
	}, func(c *cli.Context, cluster *local.Cluster) error {
		grown, err := grow.Run(c.Context, cluster, o)
		if err != nil {
			return err
		}
		err = term.PrintRows(&a.Console, map[string]any{"done": a.Yes, "nodes": grown.Moves}, grown.Moves,
			table.Row{"node", "machine", "moved"}, func(m grow.Move) table.Row { return table.Row{m.Node, m.SSH, m.Done} })

		if !a.Yes {
			a.Infof("Nothing was changed. To go ahead, run the same command with --yes")
			return err
		}
		a.Infof("The cluster runs on three machines. Its keys are now beside %s: back them up.", o.TargetFile)
		a.Infof("Directory %s has old copies of keys and messages, and is no longer needed.", cluster.Dir)
		cmdutil.PrintProfileStatus(a, grown.Profile)
		return err
	})
}

// localNodeCommand returns the hidden command `local node`, which does for a local node what systemd and ssh do for a
// deployed one. The membership service, other commands and the Makefile call it.
func localNodeCommand(a *cmdutil.App) *cli.Command {
	var words []string
	return withLocalCluster(a, cli.Command{
		Name: "node", Hidden: true, ArgsUsage: "ACTION [ARGUMENT...]", Usage: "control one local node (for internal use)",
		Description: "Stops, starts or repairs one node. unibus uses this command in place of systemd and ssh on a local\n" +
			"cluster. Its actions may change in any release.\n\n" +
			"The actions are: render, kill NODE, empty NODE, replace NODE STREAM, clear NODE STREAM, recover NODE\n" +
			"STREAM, verify NODE SINCE [STREAM], retire NODE ROW, show-disk NODE, accept-disk NODE, and server NODE\n" +
			"stop or start.\n\n" +
			"   unibusctl local node kill n3",
		Before: func(c *cli.Context) error { words = c.Args().Slice(); return nil },
	}, func(c *cli.Context, cluster *local.Cluster) error {
		if len(words) == 1 && words[0] == "render" {
			o, err := parseLocalUpOptions(a, c)
			if err != nil {
				return err
			}
			return startup.Render(c.Context, cluster, o)
		}
		return runLocalNode(c.Context, cluster, words)
	})
}

// runLocalNode performs one action of `local node`. args holds the action, the node's name and any further argument.
func runLocalNode(ctx context.Context, cluster *local.Cluster, args []string) error {
	matches := func(action string, argCount int) bool { return len(args) == 1+argCount && args[0] == action }
	switch {
	case matches("kill", 1):
		return cluster.Kill(ctx, args[1])
	case matches("empty", 1):
		return cluster.Store(args[1]).Empty(ctx)
	case matches("replace", 2):
		return cluster.Store(args[1]).ReplaceReplica(ctx, args[2])
	case matches("clear", 2):
		return cluster.Store(args[1]).ClearDamage(ctx, args[2])
	case matches("recover", 2):
		return cluster.Store(args[1]).OverrideWait(ctx, args[2])
	case matches("verify", 2), matches("verify", 3):
		return cluster.Store(args[1]).Verify(ctx, args[2:]...)
	case matches("show-disk", 1):
		return cluster.Store(args[1]).ShowDisk(ctx)
	case matches("accept-disk", 1):
		return cluster.Store(args[1]).AcceptDisk(ctx)
	case matches("retire", 2):
		return cluster.Retire(ctx, args[1], args[2])
	case matches("server", 2) && args[2] == "stop":
		return cluster.Store(args[1]).HaltServer(ctx)
	case matches("server", 2) && args[2] == "start":
		return cluster.Store(args[1]).ResumeServer(ctx)
	}
	return clierr.Usagef("unknown action %s for a node", wording.Quote(strings.Join(args, " ")))
}
