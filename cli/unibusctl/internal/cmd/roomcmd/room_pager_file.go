package roomcmd

import (
	"errors"
	"maps"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/rooms/pager"
	"unibus.internal/internal/setting"
	"unibus.internal/internal/wording"
)

// This file reads the pager's --env-file. A questionable line gets only a warning, because a pager that does not start
// is worse.

// maxEnvFileBytes limits the file of --env-file, which may be a pipe.
const maxEnvFileBytes = 1 << 20

// pagerFile has the last assignment of each name in the file of --env-file.
type pagerFile map[string]pager.Assignment

// wordSettings are the pager's settings in which # is never valid after a space, so that it can only begin a comment.
var wordSettings = []string{
	"ROOM", "NTFY", "NTFY_TOKEN", "EXEC_TIMEOUT", "EXEC_FROM", "FIRST", "WAIT", "MIN_SEVERITY", "QUOTA", "PING",
}

// readPagerFile returns the assignments in the pager's --env-file, or none if path is empty. It warns about lines that
// probably don't do what their author meant.
func readPagerFile(a *cmdutil.App, path string) (pagerFile, error) {
	if path == "" {
		return nil, nil
	}

	data, err := readEnvFile(a, path)
	if err != nil {
		return nil, err
	}
	parsed, err := pager.ParseEnvFile(data)
	if err != nil {
		return nil, clierr.Usagef("--env-file: %v", err)
	}

	for _, line := range parsed.Ignored { // systemd ignores them too
		a.WarnAlways("line %d of --env-file is ignored, because it is not NAME=VALUE", line)
	}

	file := pagerFile{}
	for _, line := range parsed.Assignments {
		// Decide whether a trailing "# ..." is a comment or part of the value.
		switch {
		case line.BeforeComment == nil: // there is none
		case slices.Contains(wordSettings, line.Name): // these values can't contain " #", so drop the comment
			line.Value = *line.BeforeComment
		case line.Name == "COMMAND" && strings.HasPrefix(line.Value, *line.BeforeComment+" "): // the shell that runs COMMAND skips the comment
		default:
			a.WarnAlways("line %d of --env-file: the # comment is treated as part of the value of %s. Put comments on a separate line, "+
				"or quote the whole value", line.Line, line.Name)
		}

		if earlier, isSet := file[line.Name]; isSet {
			a.WarnAlways("line %d of --env-file sets %s again, so line %d has no effect", line.Line, line.Name, earlier.Line)
		}
		file[line.Name] = line
	}
	return file, nil
}

func readEnvFile(a *cmdutil.App, path string) ([]byte, error) {
	data, err := a.ReadFileOrStdin(path, maxEnvFileBytes)
	if errors.Is(err, userfile.ErrFileTooLarge) {
		return nil, clierr.Usagef("--env-file is larger than %s", wording.FormatSize(maxEnvFileBytes))
	}
	if err != nil {
		return nil, bus.E(bus.Invalid, "cannot open --env-file: %w", err)
	}
	return data, nil
}

// invalidValueError returns the error for the setting name, which comes from the file or else from the environment.
func (f pagerFile) invalidValueError(name string, err error) error {
	if line, ok := f[name]; ok {
		return clierr.Usagef("invalid setting %s of --env-file, line %d: %v", name, line.Line, err)
	}
	return clierr.Usagef("invalid value in the variable %s: %v", name, err)
}

// warnUnknownVariables warns about variables in the --env-file that nothing appears to use. They may be typos, and a
// misspelled FIRST would page the wrong people.
func (p *pagerCommand) warnUnknownVariables(a *cmdutil.App, file pagerFile) {
	known := []string{"ROOM", "NTFY_USER", "NTFY_PASSWORD", "NTFY_TOKEN"}
	for _, s := range p.settings() {
		known = append(known, s.variable)
	}
	known = append(known, setting.Names(dialog.Program)...) // under systemd the file is also the environment, so it may hold unibusctl's own settings

	for _, name := range slices.Sorted(maps.Keys(file)) {
		isForNetwork := strings.HasPrefix(name, "SSL_CERT_") || strings.HasSuffix(strings.ToUpper(name), "_PROXY")
		if isForNetwork || slices.Contains(known, name) || strings.Contains(p.Forwarder.Command, name) {
			continue
		}
		a.WarnAlways("%s in --env-file may be a typo: this variable isn't a pager setting, and doesn't appear in the --exec command (line %d)%s",
			name, file[name].Line, wording.DidYouMean(strings.ToUpper(name), known))
	}
}
