package remote

import (
	"context"
	"regexp"
	"slices"
	"strings"

	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

var (
	// quotedPattern matches the parts of a command line in which shell operators are only text: escapes, double-quoted
	// strings and comments.
	quotedPattern = regexp.MustCompile(`\\.|"(\\.|[^"\\])*"|\s#.*`)
	// programPattern matches the first word of a command, after any variables, if it is a plain name or an absolute path.
	programPattern = regexp.MustCompile(`^\s*(?:\w+=[^\s(]*\s+)*(/[\w/.+-]+|\w[\w.+-]*)(?:\s|$)`)
	// separatorPattern matches the operators that separate two commands.
	separatorPattern = regexp.MustCompile(`&&|[;|]`)
)

// programsOf returns the programs that a shell command line calls, without duplicates. It recognizes only plain names
// and absolute paths.
func programsOf(line string) (programs []string) {
	// Blank out quoted text and comments, split the line at operators such as && and |, and take each command's first
	// word.
	for _, command := range separatorPattern.Split(quotedPattern.ReplaceAllString(line, `""`), -1) {
		if m := programPattern.FindStringSubmatch(command); m != nil && !slices.Contains(programs, m[1]) {
			programs = append(programs, m[1])
		}
	}
	return programs
}

// CheckBackupPrograms checks that the host has the programs needed to upload backups off-site. If any are missing, it
// returns a finding with the given severity.
func (m *Machine) CheckBackupPrograms(ctx context.Context, inv *inventory.Inventory, severity diag.Severity) (diag.Findings, error) {
	// Backups are uploaded either by the operator's own command, or with rclone if the destination is remote.
	programs := programsOf(inv.Backup.Command)
	if inv.Backup.Place.IsRemote() {
		programs = []string{"rclone"}
	}
	if len(programs) == 0 {
		return nil, nil
	}

	// Ask the host which of the programs are missing.
	output, err := m.Host.Run(ctx, append([]string{"machine_programs"}, programs...)...)
	missing := output.All("missing")
	if len(missing) == 0 {
		return nil, err
	}
	return m.finding(severity, "install that with its package manager",
		"it has no %s, without which its backups do not leave the site", strings.Join(missing, ", ")), nil
}
