package term

import (
	"regexp"
	"strings"

	"unibus.internal/cli/unibusctl/internal/wording"
)

// nodePhrases lists outdated phrases that nodes send, each followed by its current wording. Nodes may run any release,
// so changing the source wouldn't fix what they send.
//
// Don't add to this list. Correct a message where it is created, with a [wording.Text] if piped output must keep the old
// wording.
var nodePhrases = []string{
	"not proven: still waiting", "not confirmed: still waiting", // bus/lease/proof.go, bus/change/store.go
	"nobody signs in with a company account here", "single sign-on is not configured on this cluster", // sso.go of the API and the SDK
	"would not know company accounts", "would not support single sign-on", // bus/change/sso.go
	"a sign-in with their company account", "a single sign-on login", // bus/api_users.go
}

var nodePhraseReplacer = strings.NewReplacer(nodePhrases...)

// pluralAfterOne matches a count such as "1 files", which nodes write. unibusctl itself uses [wording.Pluralize].
var pluralAfterOne = regexp.MustCompile(`(^|[\s(])1 (account|block|byte|certificate|change|check|client|connection|consumer|day|` +
	`document|file|host|line|member|message|node|place|record|replica|room|route|service|stream|user)s\b( are| were| have)?`)

var singularVerbs = map[string]string{" are": " is", " were": " was", " have": " has"}

// rewordNodePhrases prepares a message that may quote a node for display at a terminal. It replaces outdated phrases,
// and corrects plurals such as "1 files are". It must not be applied to text written by users.
func rewordNodePhrases(message string) string {
	return pluralAfterOne.ReplaceAllStringFunc(nodePhraseReplacer.Replace(message), func(match string) string {
		m := pluralAfterOne.FindStringSubmatch(match)
		return m[1] + "1 " + m[2] + singularVerbs[m[3]]
	})
}

// ForStdoutQuotingNodes is like [Console.ForStdout], but for a message that may include text from a node. At a
// terminal, it also updates the node's outdated phrases.
func (c *Console) ForStdoutQuotingNodes(t wording.Text) string {
	t.Reworded = rewordNodePhrases(t.Current())
	return c.ForStdout(t)
}
