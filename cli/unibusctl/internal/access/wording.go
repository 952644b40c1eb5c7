package access

import (
	"regexp"

	"unibus.internal/cli/unibusctl/internal/term"
)

// rewrites lists the patterns that reword a plan's steps and notes for display in a terminal. The original texts cannot
// change, because piped and JSON output contain them. The first matching pattern wins, and text after the match is kept.
var rewrites = []struct {
	pattern  *regexp.Regexp
	sentence string
}{
	{regexp.MustCompile(`^make (\S+) a admin$`), "make $1 an admin"},
	{regexp.MustCompile(`^add (\S+), (\w+)$`), "add user $1 as $2"},
	{regexp.MustCompile(`^invite (\S+), `), "invite $1 as "},
	{regexp.MustCompile(`^set the budget of`), "set the quota multiplier of"},
	{regexp.MustCompile(`^end the access of (\S+): never$`), "remove the expiry of $1"},
	{regexp.MustCompile(`^end the access of (\S+): `), "set the expiry of $1 to "},
	{regexp.MustCompile(`^make room (\S+), owned by`), "create room $1, owned by"},
	{regexp.MustCompile(`^make room (\S+) durable, for good`), "make room $1 durable"},
	{regexp.MustCompile(`^make (hook \S+ of room)`), "create $1"},
	{regexp.MustCompile(`^describe room`), "set the description of room"},
	{regexp.MustCompile(`^let the members of room (\S+) into room (\S+) when they ask`), "approve requests for room $2 from members of $1"},
	{regexp.MustCompile(`^stop letting the members of room (\S+) into room (\S+)`), "stop approving requests for room $2 from members of $1"},
	{regexp.MustCompile(`^let people in by their accounts at`), "enable single sign-on with"},
	{regexp.MustCompile(`^let nobody in by a company account any more`), "disable single sign-on"},
	{regexp.MustCompile(`^change what company accounts open, and for how long`), "update the single sign-on settings"},
	{regexp.MustCompile(`^the provider of accounts stays as it is until room (\S+) is there`), "single sign-on is unchanged until room $1 exists"},
	{regexp.MustCompile(`^(grant_to of room \S+ waits until room \S+) is there`), "$1 exists"},
	{regexp.MustCompile(`^(\S+) is not let in: their access ended at`), "$1 is not added: their access expired at"},
	{regexp.MustCompile(`^the end of (hook \S+ of room \S+) changes with its secret`), "the expiry of $1 changes only with a new secret"},
	{regexp.MustCompile(`^(\S+) is (\w+ of room \S+) for good, which an end in the file does not change`), "$1 is a permanent $2, which an expiry in the file does not change"},
	{regexp.MustCompile(`^(hook \S+) reads room (\S+), so an owner of the room makes it`), "$1 is a read token, which an owner of room $2 must create"},
}

// reword returns the text of a plan's step or note, reworded for display in a terminal.
func reword(text string) string {
	for _, r := range rewrites {
		if m := r.pattern.FindStringSubmatchIndex(text); m != nil {
			return string(r.pattern.ExpandString(nil, r.sentence, text, m)) + text[m[1]:]
		}
	}
	return term.Reword(text)
}

// forOutput rewords a step or note if stdout is a terminal.
func (a *applier) forOutput(text string) string {
	if a.IsPretty() {
		return reword(text)
	}
	return text
}
