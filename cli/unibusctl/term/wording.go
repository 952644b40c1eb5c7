package term

import (
	"fmt"
	"regexp"
	"strings"
)

// olderPhrases maps phrases in the errors of released services and commands to the glossary's words. The nodes may run
// any release, and scripts match some of these phrases, so they are replaced only for a terminal.
var olderPhrases = strings.NewReplacer(
	"committed, not proven", "saved, but not confirmed",
	"not proven: still waiting", "not confirmed: still waiting",
	"are not proven on every node", "are not confirmed on every node",
	"is not proven yet", "is not confirmed yet",
	" to prove it", " to confirm it",
	": it proves again", " to confirm it",
	"nobody signs in with a company account here", "single sign-on is not configured on this cluster",
	"would not know company accounts", "would not support single sign-on",
	"a sign-in with their company account", "a single sign-on login",
	"a group of their company account", "a single sign-on group",
	"is revoked, for good", "is permanently revoked",
)

// pluralAfterOne matches the number 1 followed by a noun that unibus counts, in the plural.
var pluralAfterOne = regexp.MustCompile(`(^|[\s(])1 (block|byte|certificate|change|client|connection|document|file|line|member|` +
	`message|node|place|record|replica|room|route|stream)s\b( are| were| have)?`)

var singularVerbs = map[string]string{" are": " is", " were": " was", " have": " has"}

// Reword returns a message of unibus as a terminal shows it: in the glossary's words, and with the singular after the
// number 1. It must not be applied to text that users have written.
func Reword(message string) string {
	return pluralAfterOne.ReplaceAllStringFunc(olderPhrases.Replace(message), func(match string) string {
		m := pluralAfterOne.FindStringSubmatch(match)
		return m[1] + "1 " + m[2] + singularVerbs[m[3]]
	})
}

// Reportf is like Printf for a sentence of unibus that contains no text of users. A terminal gets it reworded.
func (c *Console) Reportf(format string, args ...any) error {
	return c.Printf("%s", c.rewordStdout(fmt.Sprintf(format, args...)))
}

func (c *Console) rewordStdout(message string) string {
	if c.IsPretty() {
		return Reword(message)
	}
	return message
}
