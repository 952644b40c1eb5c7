package serverlog

import (
	"regexp"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/wording"
)

// failurePatterns match the log lines that can explain a failure, most informative first. The second one is for a
// server that can't open its log, which it reports without a log level.
var failurePatterns = []*regexp.Regexp{
	regexp.MustCompile(`(?:\[FTL\] |^panic: )(.*)`),
	regexp.MustCompile(`^[\d/]+ [\d:]+ (error .*)`),
	regexp.MustCompile(`(Failed to reload .*)`),
	regexp.MustCompile(`\[ERR\] (.*)`),
}

// FindFailure returns the message in a server's log lines that best explains why it has failed, or "".
func FindFailure(lines []string) string {
	// The patterns are ordered from most to least informative. For each, prefer the latest line.
	for _, pattern := range failurePatterns {
		for _, line := range slices.Backward(lines) {
			if match := pattern.FindStringSubmatch(line); match != nil {
				return wording.OneLine(bus.RedactSecrets(match[1]))
			}
		}
	}
	return ""
}

// fatalPattern matches the last message of a server that exits: a fatal error, a log that it can't open, or an invalid
// file. It allows no quote before the log level, because a client could put that text in its name.
var fatalPattern = regexp.MustCompile(`^(?:[^"]*\[FTL\] |[\d/]+ [\d:]+ error |nats-server: )`)

// BlamesSettings reports whether a server's log lines show an exit that a setting could have caused. A JetStream
// failure points to the disk instead, because the operator's nats.conf can't configure JetStream.
func BlamesSettings(lines []string) bool {
	return slices.ContainsFunc(lines, func(line string) bool {
		return fatalPattern.MatchString(line) && !strings.Contains(line, "Can't start JetStream")
	})
}
