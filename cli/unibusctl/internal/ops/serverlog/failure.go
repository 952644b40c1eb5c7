package serverlog

import (
	"regexp"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

// failurePatterns match the lines that can explain a failure, the most telling first. A server that cannot open its log reports that
// without a level.
var failurePatterns = []*regexp.Regexp{
	regexp.MustCompile(`(?:\[FTL\] |^panic: )(.*)`),
	regexp.MustCompile(`^[\d/]+ [\d:]+ (error .*)`),
	regexp.MustCompile(`(Failed to reload .*)`),
	regexp.MustCompile(`\[ERR\] (.*)`),
}

// FindFailure returns the message in a server's log lines that best explains why it has failed, or "".
func FindFailure(lines []string) string {
	for _, pattern := range failurePatterns {
		for _, line := range slices.Backward(lines) {
			if match := pattern.FindStringSubmatch(line); match != nil {
				return term.OneLine(bus.RedactSecrets(match[1]))
			}
		}
	}
	return ""
}

// fatalPattern matches the last words of a server that gives up: a fatal error, a log that it cannot open, or an invalid file. It
// allows no quote before the level, because a client could have that in its name.
var fatalPattern = regexp.MustCompile(`^(?:[^"]*\[FTL\] |[\d/]+ [\d:]+ error |nats-server: )`)

// BlamesSettings reports whether a server's log lines show an exit that a setting can cause. A failure of JetStream points to the
// disk instead, because nats.conf cannot configure it.
func BlamesSettings(lines []string) bool {
	return slices.ContainsFunc(lines, func(line string) bool {
		return fatalPattern.MatchString(line) && !strings.Contains(line, "Can't start JetStream")
	})
}
