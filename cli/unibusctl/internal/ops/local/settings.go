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
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/internal/setting"
)

// Settings reads and checks the operator's settings of the two services.
type Settings struct{ cluster *Cluster }

// Settings returns the cluster's Settings.
func (c *Cluster) Settings() Settings { return Settings{c} }

// SettingsFile returns the path of the optional file with the operator's settings for a service. It applies to all
// nodes.
func (s Settings) SettingsFile(svc Service) string { return s.cluster.Path(string(svc) + ".env") }

// assignment is one KEY=VALUE line.
type assignment struct {
	key, value string
	line       int
	warning    string // why the line may not mean what its author thinks, or ""
}

var (
	assignmentPattern       = regexp.MustCompile(`^(?:export\s+)?([^\s=]+)\s*=(.*)$`)
	quotedValuePattern      = regexp.MustCompile(`^(?:"([^"]*)"|'([^']*)')\s*#.*$`)
	commentPattern          = regexp.MustCompile(`\s+#.*$`)
	secondAssignmentPattern = regexp.MustCompile(`\sUNIBUS_\w+=`)

	// textSettingPattern matches the names of settings that hold paths, commands and other free text, which may contain
	// " #".
	textSettingPattern = regexp.MustCompile(`_(DIR|FILE|CA|CERT|API_KEY|STORE_REPORT|STOP_SERVER|NODE)$`)
)

// readEnvFile parses a file of KEY=VALUE lines. It skips comments, ignores an "export" prefix, and removes quotes
// around values. Its errors don't quote lines, which may hold secrets.
func readEnvFile(path string) (all []assignment, err error) {
	text, err := userfile.ReadText(path)
	if err != nil {
		return nil, err
	}

	for i, line := range strings.Split(string(text), "\n") {
		line = strings.TrimSpace(strings.TrimPrefix(line, "\ufeff")) // concatenated files can have several byte order marks
		if line == "" || line[0] == '#' || line[0] == ';' {
			continue
		}

		m := assignmentPattern.FindStringSubmatch(line)
		if m == nil {
			return nil, bus.E(bus.Invalid, "%s:%d: expected KEY=VALUE", path, i+1)
		}
		a := assignment{key: m[1], line: i + 1}
		a.value, a.warning = parseValue(m[1], m[2])
		all = append(all, a)
	}
	return all, nil
}

// parseValue extracts a setting's value from text, which is everything after the equals sign. It removes quotes and a
// trailing comment. warning is set if the line may not mean what its author intended.
func parseValue(key, text string) (value, warning string) {
	value = strings.TrimSpace(text)
	if m := quotedValuePattern.FindStringSubmatch(value); m != nil { // a quoted value followed by a comment
		return m[1] + m[2], "" // only one of the two groups matches, depending on the kind of quote
	}
	if n := len(value); n >= 2 && strings.ContainsAny(value[:1], `"'`) && value[n-1] == value[0] { // a quoted value
		return value[1 : n-1], ""
	}

	// In a setting that holds free text, " #" doesn't start a comment.
	if commentPattern.MatchString(text) && textSettingPattern.MatchString(key) {
		return value, "# and what follows it are part of the value of " + key + ": put the value in quotes"
	}

	value = strings.TrimSpace(commentPattern.ReplaceAllString(text, ""))
	if secondAssignmentPattern.MatchString(value) {
		return value, "a second setting is part of the value of " + key + ": give it a line of its own"
	}
	return value, ""
}

func applyAssignments(env map[string]string, all []assignment) {
	for _, a := range all {
		env[a.key] = a.value
	}
}

// readSettings returns the assignments in a service's settings file, or nil if there is no such file.
func (s Settings) readSettings(svc Service) ([]assignment, error) {
	all, err := readEnvFile(s.SettingsFile(svc))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return all, err
}

// WarnAboutSettings warns about each line in the services' settings files that has no effect, or probably not the
// intended one.
func (s Settings) WarnAboutSettings() error {
	for _, svc := range []Service{AuthCallout, Membership} {
		settings, err := s.readSettings(svc)
		if err != nil {
			return err
		}

		lineOfKey := map[string]int{}
		for _, a := range settings {
			position := fmt.Sprintf("%s:%d", s.SettingsFile(svc), a.line)
			if mistake := setting.Check("unibus-"+string(svc), a.key); mistake != nil {
				s.cluster.WarnAlways("%s: %s", position, mistake.Problem)
			}
			if a.warning != "" {
				s.cluster.WarnAlways("%s: %s", position, a.warning)
			}
			if earlierLine := lineOfKey[a.key]; earlierLine > 0 {
				s.cluster.WarnAlways("%s: %s is set again, so line %d has no effect", position, a.key, earlierLine)
			}
			lineOfKey[a.key] = a.line
		}
	}
	return nil
}

// CheckSettings has the auth and membership services among the given process keys validate their new settings, so that
// a typo is found before any running service is stopped.
func (s Settings) CheckSettings(keys []string) error {
	for _, n := range s.cluster.LocalNodes() {
		for _, svc := range []Service{AuthCallout, Membership} {
			if !slices.Contains(keys, ProcessKey(n.Name, svc)) {
				continue
			}
			if line, err := s.checkService(n.Name, svc); err != nil {
				return s.badSettingsError("restarted", n.Name, svc, line, err)
			}
		}
	}
	return nil
}

// CheckSettingsOfStopped returns an error if a line in a settings file would make a stopped service exit as soon as it
// starts. It ignores all other failures, because a problem on one node must not keep the other nodes from starting.
func (s Settings) CheckSettingsOfStopped() error {
	for _, svc := range []Service{AuthCallout, Membership} {
		i := slices.IndexFunc(s.cluster.LocalNodes(), func(n inventory.Node) bool { return !s.cluster.IsRunning(n.Name, svc) })
		if i < 0 || !localfile.Exists(s.SettingsFile(svc)) {
			continue
		}

		node := s.cluster.LocalNodes()[i].Name
		if line, err := s.checkService(node, svc); line > 0 {
			return s.badSettingsError("started", node, svc, line, err)
		}
	}
	return nil
}

// checkService runs a service with -check to validate its settings. If the service rejects them, it returns the error
// and the number of the line in the settings file that causes it, or 0 if no line does.
func (s Settings) checkService(node string, svc Service) (line int, err error) {
	cmd, err := s.cluster.defaultCommand(node, svc)
	if err != nil {
		return 0, err
	}
	settings, err := s.readSettings(svc)
	if err != nil {
		return 0, err
	}

	cmd.Args = append(cmd.Args, "-check")
	cmd.Log = s.cluster.Path(node, "log", "check.log") // the running service still writes to its own log
	check := func(lines []assignment) error {
		trial := cmd
		trial.Env = maps.Clone(cmd.Env)
		applyAssignments(trial.Env, lines)
		return trial.Run()
	}

	err = check(settings)

	// The service reports no line number, so drop lines from the end until it accepts the rest. The last line dropped
	// is the bad one.
	for n := len(settings) - 1; n >= 0 && err != nil; n-- {
		errWithoutLine := check(settings[:n])
		if errWithoutLine == nil {
			return settings[n].line, err
		}
		err = errWithoutLine
	}
	return 0, err
}

func (s Settings) badSettingsError(verb, node string, svc Service, line int, err error) error {
	at := s.SettingsFile(svc)
	if line > 0 {
		at = fmt.Sprintf("%s:%d", at, line)
	}
	return bus.E(bus.Invalid, "nothing was %s, because %s would not start: %w", verb, ProcessKey(node, svc), err).
		WithHint("check %s, and repeat the command", at)
}
