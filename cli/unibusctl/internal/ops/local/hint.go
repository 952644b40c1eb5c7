package local

import (
	"path/filepath"
	"regexp"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/term"
)

// Find returns the cluster in dir, or nil unless dir holds one whose nodes are all on this machine.
func Find(console *term.Console, dir string) *Cluster {
	if dir == "" || !term.Exists(filepath.Join(dir, stateFile)) {
		return nil
	}
	if target, err := filepath.EvalSymlinks(dir); err == nil { // the profile "local" is a link
		dir = target
	}
	c, err := Open(console, Options{Dir: dir})
	if err != nil || c.loadState() != nil || c.loadInventory() != nil || c.inventory == nil || len(c.localNodes()) < len(c.inventory.Nodes) {
		return nil
	}
	return c
}

// InventoryFile returns the path of the cluster's inventory.
func (c *Cluster) InventoryFile() string { return c.path(inventory.FileName) }

// StartCommand returns the command to suggest when a node is down.
func (c *Cluster) StartCommand() string {
	if c.state.Supervisor.isAlive() { // it restarts processes by itself, and up would be refused
		return string(c.withDir("unibusctl local status"))
	}
	return string(c.withDir("unibusctl local up"))
}

var (
	namedNodePattern = regexp.MustCompile(`\bon (n\d)\b`)
	// placePattern matches the words that say on which machine to run a command.
	placePattern   = regexp.MustCompile(`^on n\d: |, on (?:n\d|the node|that node|each node)($|[;:])`)
	unitPattern    = regexp.MustCompile(`unibus-(nats|membership|authcallout|store)\b`)
	commandPattern = regexp.MustCompile(strings.Join([]string{
		`systemctl (?:status|start|stop|restart)(?: unibus-(?:nats|membership|authcallout|store)\b| unibus\.target)+`,
		`journalctl(?: -u unibus-(?:nats|membership|authcallout|store)\b)+(?: -n \d+| \|)?`,
		`(?:runuser -u unibus-nats -- )?\S*unibus-membership store [a-z-]+(?: --dir)?`,
		`unibusctl\spki renew(?: --node \w+)? --dir pki --inventory nodes\.env(?: --yes)?`,
		`unibusctl (?:--direct )?cluster rollout (?:upgrade|restart|reload)(?: --yes)?`,
		`unibusctl\scluster apply(?: --programs)?`,
		`unibusctl\sdeploy stage \.\.\. --yes, and on each node: systemctl reload unibus-nats`,
		`; unibusctl\sdeploy plan$`,
		`nats --context unibus-(?:ops|sys)`,
		`--dir pki --inventory nodes\.env(?: --nodes)?`,
		`df -h /run(?:$|[ ,;])`,
		` /(?:var/lib|etc)/unibus(?:/[\w./]+|$|[ ,;:])`,
	}, "|"))
)

// RewriteHint replaces the commands in a text that are meant for a deployed node, which has systemd units and its own
// machine, with commands that do the same in a local cluster. The services write such texts, and do not know how they were
// started. node is the node that the text is about; any other value means that it is not known.
func (c *Cluster) RewriteHint(node, text string) string {
	if m := namedNodePattern.FindStringSubmatch(text); m != nil {
		node = m[1]
	}
	if _, err := c.localNode(node); err != nil {
		node = ""
	}
	isSequence := strings.Contains(text, "systemctl stop ")
	return commandPattern.ReplaceAllStringFunc(placePattern.ReplaceAllString(text, "$1"), func(command string) string {
		if isSequence && strings.HasPrefix(command, "systemctl start ") { // the stop becomes local down, which also ends the supervisor
			return string(c.withDir("unibusctl local up"))
		}
		return c.rewriteCommand(node, command)
	})
}

// rewriteCommand rewrites one match of commandPattern. node may be empty.
func (c *Cluster) rewriteCommand(node, command string) string {
	is := func(prefix string) bool { return strings.HasPrefix(command, prefix) }
	someNode := node
	if node == "" {
		someNode = c.localNodes()[0].Name
	}
	switch {
	case is("systemctl status"):
		return string(c.withDir("unibusctl local status"))
	case is("systemctl stop"):
		return string(c.withDir("unibusctl local down"))
	case is("systemctl restart"):
		return string(c.withDir(bus.Command("unibusctl local restart %s", someNode)))
	case is("systemctl start"), is("unibusctl"): // up renews certificates, and applies programs and configuration
		return c.StartCommand()
	case is("journalctl"):
		return c.logCommand(node, command)
	case is("; unibusctl deploy plan"): // up keeps the configuration current
		return ""
	case is("nats"):
		key := strings.TrimPrefix(command, "nats --context unibus-")
		return bus.Command("nats --server %s --tlsca %s --nkey %s", strings.Join(nodes.Reach{}.ForInventory(c.inventory).NATS, ","),
			c.caFile(), c.seedFile(key))
	case is("--dir pki"):
		return bus.Command("--dir %s --inventory %s", string(c.pki()), c.InventoryFile())
	case is(" " + c.Dir), strings.HasSuffix(command, " --dir"): // the text has been rewritten before
		return command
	case is("df"): // the directory of the store's report
		return bus.Command("df -h %s", c.Dir) + strings.TrimPrefix(command, "df -h /run")
	case is(" /"):
		path := strings.TrimRight(command, " ,;:")
		inNode := strings.NewReplacer(" /var/lib/unibus", "state", " /etc/unibus", "etc").Replace(path)
		return " " + bus.ShellQuote(c.path(someNode, inNode)) + command[len(path):]
	}
	program := "unibus-membership"
	if c.findPrograms() == nil {
		program = c.programs[membership]
	}
	verb := command[strings.LastIndex(command, " ")+1:]
	return bus.Command("%s store %s %s", program, verb, []string{"--dir", c.storeDir(someNode)})
}

// logCommand returns the command that shows the logs which a call of journalctl asks for: the logs of
// node, or of all nodes.
func (c *Cluster) logCommand(node, journalctl string) string {
	var files []string
	for _, unit := range unitPattern.FindAllStringSubmatch(journalctl, -1) {
		for _, n := range c.localNodes() {
			if node == "" || n.Name == node {
				files = append(files, c.logFile(n.Name, service(unit[1])))
			}
		}
	}
	if strings.HasSuffix(journalctl, "|") {
		return bus.Command("cat %s |", files)
	}
	return bus.Command("tail -n 50 %s", files)
}
