package remote

import (
	"context"
	"regexp"
	"slices"
	"strings"

	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/term"
)

var (
	// quotedPattern matches the parts of a command in which an operator of the shell is only text.
	quotedPattern = regexp.MustCompile(`\\.|"(\\.|[^"\\])*"|\s#.*`)
	// programPattern matches the first word of a command, after any variables, if it is a plain name or an absolute path.
	programPattern = regexp.MustCompile(`^\s*(?:\w+=[^\s(]*\s+)*(/[\w/.+-]+|\w[\w.+-]*)(?:\s|$)`)
	// separatorPattern matches what stands between two commands.
	separatorPattern = regexp.MustCompile(`&&|[;|]`)
)

// programsOf returns the programs that a line for sh plainly calls.
func programsOf(line string) (programs []string) {
	for _, command := range separatorPattern.Split(quotedPattern.ReplaceAllString(line, `""`), -1) {
		if m := programPattern.FindStringSubmatch(command); m != nil && !slices.Contains(programs, m[1]) {
			programs = append(programs, m[1])
		}
	}
	return programs
}

// CheckBackupPrograms finds the programs that the machine lacks for copying backups off the site.
func (m *Machine) CheckBackupPrograms(ctx context.Context, inv *inventory.Inventory, severity term.Severity) (term.Findings, error) {
	programs := programsOf(inv.Backup.Command)
	if inv.Backup.Place.IsRemote() {
		programs = []string{"rclone"}
	}
	if len(programs) == 0 {
		return nil, nil
	}
	output, err := m.Host.Run(ctx, append([]string{"machine_programs"}, programs...)...)
	missing := output.All("missing")
	if len(missing) == 0 {
		return nil, err
	}
	return m.finding(severity, "install that with its package manager",
		"it has no %s, without which its backups do not leave the site", strings.Join(missing, ", ")), nil
}
