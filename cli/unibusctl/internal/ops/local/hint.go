package local

import (
	"path/filepath"
	"regexp"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

// Find returns the local cluster in dir. It returns nil if dir holds no readable cluster, or if any of its nodes has
// moved to another host.
func Find(console dialog.Console, dir string) *Cluster {
	if dir == "" || !localfile.Exists(filepath.Join(dir, stateFile)) {
		return nil
	}
	if target, err := filepath.EvalSymlinks(dir); err == nil { // the profile "local" is a link
		dir = target
	}

	c, err := Open(console, Options{Dir: dir})
	if err != nil || c.LoadState() != nil || c.LoadInventory() != nil || c.Inventory == nil || len(c.LocalNodes()) < len(c.Inventory.Nodes) {
		return nil
	}
	return c
}

// StartCommand returns the command to suggest when a node is down.
func (c *Cluster) StartCommand() string {
	if c.state.Supervisor.IsAlive() { // the supervisor restarts processes itself, and local up would be rejected
		return string(c.WithDir("unibusctl local status"))
	}
	return string(c.WithDir("unibusctl local up"))
}

var (
	namedNodePattern = regexp.MustCompile(`\bon (n\d)\b`)
	// onHostPhrasePattern matches the phrase that says on which host to run a command.
	onHostPhrasePattern    = regexp.MustCompile(`^on n\d: |, on (?:n\d|the node|that node|each node)($|[;:])`)
	unitPattern            = regexp.MustCompile(`unibus-(nats|membership|authcallout|store)\b`)
	deployedCommandPattern = regexp.MustCompile(strings.Join([]string{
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

// RewriteHint adapts the commands that a message suggests, so that they work on a local cluster. Services always
// suggest those for a deployed node. For example, "systemctl restart unibus-nats, on n2" becomes "unibusctl local
// restart n2".
//
// node is the node that the message is about. Any value that isn't a local node's name means unknown.
func (c *Cluster) RewriteHint(node, text string) string {
	// A host named in the text, as in "on n2", takes precedence.
	if m := namedNodePattern.FindStringSubmatch(text); m != nil {
		node = m[1]
	}
	if _, err := c.localNode(node); err != nil {
		node = ""
	}

	// The inner replacement removes phrases such as ", on n2", and "$1" keeps any punctuation that followed. The outer
	// one rewrites each command.
	suggestsStop := strings.Contains(text, "systemctl stop ")
	return deployedCommandPattern.ReplaceAllStringFunc(onHostPhrasePattern.ReplaceAllString(text, "$1"), func(command string) string {
		// Advice to stop a service and start it again needs care. The stop becomes "local down", which ends the whole
		// cluster, including any supervisor that would restart services. So the start must become "local up", whatever
		// is running now.
		if suggestsStop && strings.HasPrefix(command, "systemctl start ") {
			return string(c.WithDir("unibusctl local up"))
		}
		return c.rewriteCommand(node, command)
	})
}

// rewriteCommand converts one piece of advice for a deployed node into its equivalent for the local cluster. match is a
// piece that deployedCommandPattern has found in a message: a command, some flags, or a path. The cases below have an
// example where it isn't obvious.
//
// If node is empty, commands that need a node use the first one.
func (c *Cluster) rewriteCommand(node, match string) string {
	startsWith := func(prefix string) bool { return strings.HasPrefix(match, prefix) }
	targetNode := node
	if node == "" {
		targetNode = c.LocalNodes()[0].Name
	}

	switch {
	case startsWith("systemctl status"):
		return string(c.WithDir("unibusctl local status"))
	case startsWith("systemctl stop"):
		return string(c.WithDir("unibusctl local down"))
	case startsWith("systemctl restart"):
		return string(c.WithDir(bus.Command("unibusctl local restart %s", targetNode)))
	case startsWith("systemctl start"), startsWith("unibusctl"):
		// The unibusctl commands that match are those that roll out certificates, binaries or configuration. Locally,
		// starting the cluster does all of that.
		return c.StartCommand()
	case startsWith("journalctl"):
		return c.logCommand(node, match)
	case startsWith("; unibusctl deploy plan"): // the end of a list of commands; not needed, because local up keeps the configuration current
		return ""
	case startsWith("nats"): // "nats --context unibus-sys", where "sys" names the key
		key := strings.TrimPrefix(match, "nats --context unibus-")
		return bus.Command("nats --server %s --tlsca %s --nkey %s", strings.Join(nodes.Reach{}.ForInventory(c.Inventory).NATS, ","),
			c.caFile(), c.SeedFile(key))
	case startsWith("--dir pki"): // the flags of a pki command
		return bus.Command("--dir %s --inventory %s", string(c.pki()), c.InventoryFile())
	case startsWith(" " + c.Dir), strings.HasSuffix(match, " --dir"): // a local path, or a command that has its --dir: already rewritten
		return match
	case startsWith("df"): // "df -h /run"; locally, those files are in the cluster's directory
		return bus.Command("df -h %s", c.Dir) + strings.TrimPrefix(match, "df -h /run")
	case startsWith(" /"): // a path such as " /etc/unibus/nats", possibly followed by punctuation
		path := strings.TrimRight(match, " ,;:")
		localPath := strings.NewReplacer(" /var/lib/unibus", "state", " /etc/unibus", "etc").Replace(path)
		return " " + bus.ShellQuote(c.Path(targetNode, localPath)) + match[len(path):]
	}

	// The only other match is "unibus-membership store VERB".
	program := "unibus-membership"
	if c.FindPrograms() == nil {
		program = c.programs[Membership]
	}
	verb := match[strings.LastIndex(match, " ")+1:]
	return bus.Command("%s store %s %s", program, verb, []string{"--dir", c.StoreDir(targetNode)})
}

// logCommand converts a journalctl command line into a command that shows the equivalent local log files: those of
// node, or of all nodes if node is empty.
func (c *Cluster) logCommand(node, journalctl string) string {
	var files []string
	for _, unit := range unitPattern.FindAllStringSubmatch(journalctl, -1) {
		for _, n := range c.LocalNodes() {
			if node == "" || n.Name == node {
				files = append(files, c.LogFile(n.Name, Service(unit[1])))
			}
		}
	}

	// If the original is followed by a pipe, such as into grep, pass on the whole logs.
	if strings.HasSuffix(journalctl, "|") {
		return bus.Command("cat %s |", files)
	}
	return bus.Command("tail -n 50 %s", files)
}
