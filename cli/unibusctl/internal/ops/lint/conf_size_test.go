package lint

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
)

// repeatNumbered joins count copies of format, each with its number, starting at 1, and the number before it.
func repeatNumbered(format string, count int) string {
	var text strings.Builder
	for i := range count {
		text.WriteString(strings.NewReplacer("THIS", fmt.Sprint(i+1), "LAST", fmt.Sprint(i)).Replace(format))
	}
	return text.String()
}

func TestConfLimits(t *testing.T) {
	for name, c := range map[string]struct {
		text string
		want error
	}{
		"long list":              {"a: [" + strings.Repeat("1,", maxConfTokens) + "]", errTooManyTokens},
		"deep lists":             {"a: " + strings.Repeat("[", maxConfDepth+2), errTooDeep},
		"deep after a long text": {"a: (\n'\n)\nb: " + strings.Repeat("[", maxConfDepth+2) + "'", errTooDeep},
		"deep variables":         {"a0: 1\n" + repeatNumbered("aTHIS: [$aLAST]\n", maxConfDepth+1), errTooDeep},
		"doubling variables":     {"a0: 1\n" + repeatNumbered("aTHIS: [$aLAST, $aLAST]\n", 20), errExpandsTooFar},
		"one long variable":      {"a: '" + strings.Repeat("x", 1<<16) + "'\nb: [" + strings.Repeat("$a,", 1<<10) + "]", errExpandsTooFar},
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "nats.conf")
			writeFile(t, path, c.text+"\n", 0o600)
			_, ownErr := readConf(path)
			_, foreignErr := ParseForeignConf(path, func(string) {})
			for _, err := range []error{ownErr, foreignErr} {
				if err == nil || !strings.Contains(err.Error(), c.want.Error()) {
					t.Errorf("got %v, want %v", err, c.want)
				}
			}
		})
	}
}

func TestConfWithManyUsersIsWithinTheLimits(t *testing.T) {
	const users = 50_000
	path := filepath.Join(t.TempDir(), "nats.conf")
	writeFile(t, path, "READER = {publish: [a, b], subscribe: [c]}\nauthorization { users: [\n"+
		repeatNumbered("{user: uTHIS, password: pTHIS, permissions: $READER}\n", users)+"]}\n", 0o600)
	c := must(readConf(path))(t)
	if got := len(c.root.lookup("authorization.users").list()); got != users {
		t.Errorf("read %d users, want %d", got, users)
	}
}
