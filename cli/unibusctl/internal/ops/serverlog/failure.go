package serverlog

import (
	"regexp"
	"slices"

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
