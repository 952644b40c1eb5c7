package local

import (
	"path/filepath"
	"regexp"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/term"
)

// Find returns the local cluster in dir. It returns nil if dir holds no readable cluster, or if any of its nodes has
// moved to another host.
func Find(console *term.Console, dir string) *Cluster {
	if dir == "" || !localfile.Exists(filepath.Join(dir, stateFile)) {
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
	if c.state.Supervisor.isAlive() { // the supervisor restarts processes itself, and local up would be rejected
		return string(c.withDir("unibusctl local status"))
	}
	return string(c.withDir("unibusctl local up"))
}

var (
	namedNodePattern = regexp.MustCompile(`\bon (n\d)\b`)
	// hostPhrasePattern matches the phrase that says on which host to run a command.
	hostPhrasePattern = regexp.MustCompile(`^on n\d: |, on (?:n\d|the node|that node|each node)($|[;:])`)
	unitPattern       = regexp.MustCompile(`unibus-(nats|membership|authcallout|store)\b`)
	commandPattern    = regexp.MustCompile(strings.Join([]string{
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

// RewriteHint adapts a message from a service to a local cluster. The services don't know how they were started, so
// they suggest commands for a deployed node, such as systemctl. RewriteHint replaces those with local equivalents. node
// is the node that the message is about; any value that isn't a local node's name means unknown.
func (c *Cluster) RewriteHint(node, text string) string {
	// A host named in the text, as in "on n2", takes precedence.
	if m := namedNodePattern.FindStringSubmatch(text); m != nil {
		node = m[1]
	}
	if _, err := c.localNode(node); err != nil {
		node = ""
	}

	// Remove phrases such as ", on n2", keeping the punctuation after them, and then rewrite each command.
	stopsFirst := strings.Contains(text, "systemctl stop ")
	return commandPattern.ReplaceAllStringFunc(hostPhrasePattern.ReplaceAllString(text, "$1"), func(command string) string {
		// A preceding "systemctl stop" becomes "local down", which also stops the supervisor, so only "local up" can
		// follow it.
		if stopsFirst && strings.HasPrefix(command, "systemctl start ") {
			return string(c.withDir("unibusctl local up"))
		}
		return c.rewriteCommand(node, command)
	})
}

// rewriteCommand converts a command or path meant for a deployed node (one match of commandPattern) to its equivalent
// in the local cluster. If node is empty, commands that need a node use the first one.
func (c *Cluster) rewriteCommand(node, command string) string {
	startsWith := func(prefix string) bool { return strings.HasPrefix(command, prefix) }
	targetNode := node
	if node == "" {
		targetNode = c.localNodes()[0].Name
	}

	switch {
	case startsWith("systemctl status"):
		return string(c.withDir("unibusctl local status"))
	case startsWith("systemctl stop"):
		return string(c.withDir("unibusctl local down"))
	case startsWith("systemctl restart"):
		return string(c.withDir(bus.Command("unibusctl local restart %s", targetNode)))
	case startsWith("systemctl start"), startsWith("unibusctl"): // local up renews certificates, and applies new binaries and configuration
		return c.StartCommand()
	case startsWith("journalctl"):
		return c.logCommand(node, command)
	case startsWith("; unibusctl deploy plan"): // not needed: local up keeps the configuration up to date
		return ""
	case startsWith("nats"): // the NATS CLI with a context, such as unibus-sys, whose suffix names the key
		key := strings.TrimPrefix(command, "nats --context unibus-")
		return bus.Command("nats --server %s --tlsca %s --nkey %s", strings.Join(nodes.Reach{}.ForInventory(c.inventory).NATS, ","),
			c.caFile(), c.seedFile(key))
	case startsWith("--dir pki"):
		return bus.Command("--dir %s --inventory %s", string(c.pki()), c.InventoryFile())
	case startsWith(" " + c.Dir), strings.HasSuffix(command, " --dir"): // the text has already been rewritten
		return command
	case startsWith("df"): // locally, the store's report is in the cluster's directory rather than /run
		return bus.Command("df -h %s", c.Dir) + strings.TrimPrefix(command, "df -h /run")
	case startsWith(" /"): // a path on the node, possibly followed by punctuation
		path := strings.TrimRight(command, " ,;:")
		localPath := strings.NewReplacer(" /var/lib/unibus", "state", " /etc/unibus", "etc").Replace(path)
		return " " + bus.ShellQuote(c.path(targetNode, localPath)) + command[len(path):]
	}

	// The only other match is "unibus-membership store VERB".
	program := "unibus-membership"
	if c.findPrograms() == nil {
		program = c.programs[membership]
	}
	verb := command[strings.LastIndex(command, " ")+1:]
	return bus.Command("%s store %s %s", program, verb, []string{"--dir", c.storeDir(targetNode)})
}

// logCommand converts a journalctl command line into a command that shows the equivalent local log files: those of
// node, or of all nodes if node is empty.
func (c *Cluster) logCommand(node, journalctl string) string {
	var files []string
	for _, unit := range unitPattern.FindAllStringSubmatch(journalctl, -1) {
		for _, n := range c.localNodes() {
			if node == "" || n.Name == node {
				files = append(files, c.logFile(n.Name, service(unit[1])))
			}
		}
	}

	// If the original is followed by a pipe, such as into grep, pass on the whole logs.
	if strings.HasSuffix(journalctl, "|") {
		return bus.Command("cat %s |", files)
	}
	return bus.Command("tail -n 50 %s", files)
}
