package term

import (
	"slices"
	"strings"

	"unibus.internal/cli/unibusctl/internal/clierr"
)

// rejectEmptyValues returns a usage error if a flag or an optional argument is blank, unless Syntax.MayBeEmpty lists it.
// The usual cause is an unset variable in a script. A command would take the value as omitted, and so select every
// user, or use the default cluster.
func (l *commandLine) rejectEmptyValues() error {
	isRejected := func(name, value string) bool {
		return strings.TrimSpace(value) == "" && !slices.Contains(l.syntax.MayBeEmpty[l.commandPath()], name)
	}

	for _, word := range slices.Concat(l.flags...) {
		if flag, value, hasValue := strings.Cut(word, "="); hasValue && isRejected(flag, value) {
			return clierr.Usagef("%s has an empty value: give it one, or omit the flag", flag)
		}
	}

	// ArgsUsage names the arguments, and its last name covers any further ones. A required argument has no default to
	// be mistaken for, so the command's own parser judges it.
	usage := strings.Fields(l.selectedCommand().ArgsUsage)
	for i, value := range l.args {
		placeholder := usage[min(i, len(usage)-1)]
		name := strings.Trim(placeholder, "[].|-") // "[FILE...]" becomes "FILE"
		if strings.HasPrefix(placeholder, "[") && isRejected(name, value) {
			return clierr.Usagef("the argument %s is empty: give it a value, or omit it", name)
		}
	}
	return nil
}
