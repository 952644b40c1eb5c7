package term

import (
	"fmt"
	"regexp"
	"strings"
)

// olderPhrases replaces outdated wording in the messages of released services and commands with the current terms. It is
// applied only to terminal output, because scripts match some of the old phrases. Nodes may run any release, so they may still
// send them.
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

	// Health checks.
	"nodes may serve", "nodes are ready",
	"no node may serve", "no node is ready",
	"takes no write:", "accepts no writes:",
	"which proves no damage; ask again", "which need not mean damage; check again",
	"empty no node, because", "do not empty any node, because",
	"replace no replica of", "do not replace any replica of",

	// Checks of certificates and configuration.
	"is no PEM file, or damaged", "is damaged, or not a PEM file",
	"is no certificate of unibus", "is not a certificate of unibus",
	"is no server certificate", "is not a server certificate",
	"is no route certificate", "is not a route certificate",
	"is no api certificate", "is not an API certificate",
	"may make further authorities", "may sign further CAs",
	"is the key of an authority, and this is a node", "is the key of a CA, which must not be on a node",
	"is itself an authority", "is itself a CA",
	"another authority", "another CA",
	"the node shows another one: reload it", "the node still presents another certificate: reload it",
	"the running server trusts others: reload it", "the running server still trusts other CAs: reload it",
	"no answer of the callout would be believed", "the server would reject every answer of the auth callout",
	"is no user of account", "is not a user of account",
	"is in no auth_users", "is not listed in auth_users",
	"which is no user's public key", "which is not a user's public key",
	"which is no node of", "which is not a node of",
	"a reload is refused as a whole", "the server would refuse a reload",
)

// pluralAfterOne matches the number 1 followed by one of a fixed set of plural nouns, as in "1 files".
var pluralAfterOne = regexp.MustCompile(`(^|[\s(])1 (account|block|byte|certificate|change|check|client|connection|consumer|day|` +
	`document|file|host|line|member|message|node|place|record|replica|room|route|service|stream|user)s\b( are| were| have)?`)

var singularVerbs = map[string]string{" are": " is", " were": " was", " have": " has"}

// Reword prepares one of unibus's own messages for display in a terminal. It replaces outdated terms and uses the singular
// after the number 1. It must not be applied to text written by users.
func Reword(message string) string {
	return pluralAfterOne.ReplaceAllStringFunc(olderPhrases.Replace(message), func(match string) string {
		m := pluralAfterOne.FindStringSubmatch(match)
		return m[1] + "1 " + m[2] + singularVerbs[m[3]]
	})
}

// Reportf is like Printf, but applies Reword if stdout is a terminal. The text must not contain anything written by users.
func (c *Console) Reportf(format string, args ...any) error {
	return c.Printf("%s", c.RewordStdout(fmt.Sprintf(format, args...)))
}

// RewordStdout applies Reword if stdout is a terminal.
func (c *Console) RewordStdout(message string) string {
	if c.IsPretty() {
		return Reword(message)
	}
	return message
}

// JoinFirst joins at most limit of names with commas, and says how many more of total there are.
func JoinFirst(names []string, limit, total int) string {
	names = names[:min(len(names), limit)]
	text := strings.Join(names, ", ")
	if more := total - len(names); more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	return text
}

// JoinWithOr joins two or more words as "a, b or c".
func JoinWithOr(words []string) string {
	last := len(words) - 1
	return strings.Join(words[:last], ", ") + " or " + words[last]
}

// CountAre returns "1 change is" or "2 changes are".
func CountAre(n int, noun string) string {
	if n == 1 {
		return Pluralize(n, noun) + " is"
	}
	return Pluralize(n, noun) + " are"
}

// CountWere returns "1 change was" or "2 changes were".
func CountWere(n int, noun string) string {
	if n == 1 {
		return Pluralize(n, noun) + " was"
	}
	return Pluralize(n, noun) + " were"
}
