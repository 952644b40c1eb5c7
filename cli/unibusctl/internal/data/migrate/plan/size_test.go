package plan

import (
	"fmt"
	"strings"
	"testing"
)

// numbered joins count copies of format, in which %d stands for the number of the copy.
func numbered(format string, count int) string {
	var text strings.Builder
	for i := range count {
		fmt.Fprintf(&text, format, i)
	}
	return text.String()
}

func TestOversizedInstallationsAreRejected(t *testing.T) {
	users := "users: [" + numbered("{user: u%d},", 2000) + "]"
	withDefault := func(subjects string) string {
		return "authorization {default_permissions: {publish: [" + subjects + "]}, " + users + "}"
	}
	for _, c := range []planCase{
		{"many default subjects", withDefault(numbered("s%d,", 201)), "limit of 400000 subjects"},
		{"long default subject", withDefault(strings.Repeat("s", 5000)), "or 8 MiB"},
		{"many wildcards", "authorization {users: [{user: u, permissions: {subscribe: [" + numbered("s%d.*,", 2300) + "]}}]}", "the limit is 5000000"},
		{"many unfit subjects", "authorization {users: [{user: u, permissions: {publish: [" + numbered("s*%d,", maxUnfitSubjects+1) + "]}}]}", "limit of 5000 subjects"},
		{"many exports", "accounts {a {exports: [" + numbered("{stream: s%d},", maxRules+1) + "]}}", "5001 exports, imports and mappings"},
		{"mappings for many users", "accounts {a {" + users + ", mappings {" + numbered("s%d: t,", 2501) + "}}}", "the limit is 5000000"},
	} {
		c.check(t, Options{})
	}
}

func TestVeryLongSubjectIsWidened(t *testing.T) {
	if got, want := widenToFit(strings.Repeat("a.", 400_000)+"a"), strings.Repeat("a.", 63)+">"; got != want {
		t.Errorf("got %.200q, want %q", got, want)
	}
}
