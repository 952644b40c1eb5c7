package local

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"regexp"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/setting"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/term"
)

// This file reads and checks the operator's settings of the two services.

// settingsFile returns the optional file with the operator's settings of a service, for all nodes.
func (c *Cluster) settingsFile(s service) string { return c.path(string(s) + ".env") }

// assignment is one KEY=VALUE line.
type assignment struct {
	key, value string
	line       int
	doubt      string // why the line may not mean what its author thinks, or ""
}

var (
	assignmentPattern       = regexp.MustCompile(`^(?:export\s+)?([^\s=]+)\s*=(.*)$`)
	quotedValuePattern      = regexp.MustCompile(`^(?:"([^"]*)"|'([^']*)')\s*#.*$`)
	commentPattern          = regexp.MustCompile(`\s+#.*$`)
	secondAssignmentPattern = regexp.MustCompile(`\sUNIBUS_\w+=`)

	// textSettingPattern matches the names of paths, commands and other texts, of which " #" may be a part.
	textSettingPattern = regexp.MustCompile(`_(DIR|FILE|CA|CERT|API_KEY|STORE_REPORT|STOP_SERVER|NODE)$`)
)

// readEnvFile returns the KEY=VALUE lines of a file. It skips comments and export, and removes quotes around a value. No error
// repeats a line, which may hold a secret.
func readEnvFile(path string) (all []assignment, err error) {
	text, err := bus.ReadText(path)
	if err != nil {
		return nil, err
	}
	for i, line := range strings.Split(string(text), "\n") {
		line = strings.TrimSpace(strings.TrimPrefix(line, "\ufeff")) // files that were joined have more than one byte order mark
		if line == "" || line[0] == '#' || line[0] == ';' {
			continue
		}
		m := assignmentPattern.FindStringSubmatch(line)
		if m == nil {
			return nil, bus.E(bus.Invalid, "%s:%d: expected KEY=VALUE", path, i+1)
		}
		a := assignment{key: m[1], line: i + 1}
		a.value, a.doubt = parseValue(m[1], m[2])
		all = append(all, a)
	}
	return all, nil
}

// parseValue returns the value of key in text, which is all that follows the equals sign.
func parseValue(key, text string) (value, doubt string) {
	value = strings.TrimSpace(text)
	if m := quotedValuePattern.FindStringSubmatch(value); m != nil {
		return m[1] + m[2], ""
	}
	if n := len(value); n >= 2 && strings.ContainsAny(value[:1], `"'`) && value[n-1] == value[0] {
		return value[1 : n-1], ""
	}
	if commentPattern.MatchString(text) && textSettingPattern.MatchString(key) {
		return value, "# and what follows it are part of the value of " + key + ": put the value in quotes"
	}
	value = strings.TrimSpace(commentPattern.ReplaceAllString(text, ""))
	if secondAssignmentPattern.MatchString(value) {
		return value, "a second setting is part of the value of " + key + ": give it a line of its own"
	}
	return value, ""
}

func assign(env map[string]string, all []assignment) {
	for _, a := range all {
		env[a.key] = a.value
	}
}

// readSettings returns the lines of the settingsFile of a service, if it has one.
func (c *Cluster) readSettings(s service) ([]assignment, error) {
	all, err := readEnvFile(c.settingsFile(s))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return all, err
}

// warnAboutSettings names each line of the settings that has no effect, or probably another one than intended.
func (c *Cluster) warnAboutSettings() error {
	for _, s := range []service{authcallout, membership} {
		all, err := c.readSettings(s)
		if err != nil {
			return err
		}
		lines := map[string]int{}
		for _, a := range all {
			at := fmt.Sprintf("%s:%d", c.settingsFile(s), a.line)
			if m := setting.Check("unibus-"+string(s), a.key); m != nil {
				c.WarnAlways("%s: %s", at, m.Problem)
			}
			if a.doubt != "" {
				c.WarnAlways("%s: %s", at, a.doubt)
			}
			if before := lines[a.key]; before > 0 {
				c.WarnAlways("%s: %s is set again, so line %d has no effect", at, a.key, before)
			}
			lines[a.key] = a.line
		}
	}
	return nil
}

// checkSettings lets the programs of these processes check their new settings, so that a typo is found
// before any running service is stopped.
func (c *Cluster) checkSettings(keys []string) error {
	for _, n := range c.localNodes() {
		for _, s := range []service{authcallout, membership} {
			if !slices.Contains(keys, processKey(n.Name, s)) {
				continue
			}
			if line, err := c.checkService(n.Name, s); err != nil {
				return c.badSettingsError("restarted", n.Name, s, line, err)
			}
		}
	}
	return nil
}

// checkSettingsOfStopped returns an error if a line of the settings would make a stopped service exit as soon as it starts. It
// ignores all other faults, because a fault of one node must not keep the other nodes from starting.
func (c *Cluster) checkSettingsOfStopped() error {
	for _, s := range []service{authcallout, membership} {
		i := slices.IndexFunc(c.localNodes(), func(n inventory.Node) bool { return !c.isRunning(n.Name, s) })
		if i < 0 || !term.Exists(c.settingsFile(s)) {
			continue
		}
		node := c.localNodes()[i].Name
		if line, err := c.checkService(node, s); line > 0 {
			return c.badSettingsError("started", node, s, line, err)
		}
	}
	return nil
}

// checkService returns the error with which a service refuses its settings, and the line that causes it, or 0 if none does.
func (c *Cluster) checkService(node string, s service) (line int, err error) {
	cmd, err := c.defaultCommand(node, s)
	if err != nil {
		return 0, err
	}
	all, err := c.readSettings(s)
	if err != nil {
		return 0, err
	}
	cmd.args = append(cmd.args, "-check")
	cmd.log = c.path(node, "log", "check.log") // the running service still writes to its own log
	check := func(lines []assignment) error {
		trial := cmd
		trial.env = maps.Clone(cmd.env)
		assign(trial.env, lines)
		return trial.run()
	}
	err = check(all)
	for n := len(all) - 1; n >= 0 && err != nil; n-- { // the program reports no line number, so drop lines from the end until it accepts the rest
		without := check(all[:n])
		if without == nil {
			return all[n].line, err
		}
		err = without
	}
	return 0, err
}

func (c *Cluster) badSettingsError(verb, node string, s service, line int, err error) error {
	at := c.settingsFile(s)
	if line > 0 {
		at = fmt.Sprintf("%s:%d", at, line)
	}
	return bus.E(bus.Invalid, "nothing was %s, because %s would not start: %w", verb, processKey(node, s), err).
		WithHint("check %s, and repeat the command", at)
}
