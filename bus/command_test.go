package bus

import (
	"os/exec"
	"strings"
	"testing"
)

// A shell reads each name in a proposed command as one word, for every possible name.
func TestCommandsAreQuoted(t *testing.T) {
	for name, want := range map[string]string{
		"oplog":              "oplog",
		"/etc/unibus/ca.crt": "/etc/unibus/ca.crt",
		"a .bashrc --force":  "'a .bashrc --force'",
		"x; reboot":          "'x; reboot'",
		"$(reboot)":          "'$(reboot)'",
		"it's":               `'it'\''s'`,
		"~root":              "'~root'",
		"":                   "''",
		"a\x1b]0;b'\\":       `$'a\x1b]0;b\x27\x5c'`,
		"\xff":               `$'\xff'`,
		"a\nb":               `$'a\x0ab'`,
	} {
		line := Command("printf '<%%s>' %s", name)
		if got := strings.TrimPrefix(line, "printf '<%s>' "); got != want {
			t.Errorf("%q is proposed as %s, want %s", name, got, want)
		}
		bash, err := exec.LookPath("bash")
		if err != nil {
			continue
		}
		said, err := exec.Command(bash, "-c", line).Output()
		if err != nil || string(said) != "<"+name+">" {
			t.Errorf("%s: a shell reads %q, %v, want one word %q", line, said, err, name)
		}
	}
}

func TestCommandLeavesTypedArgsUnquoted(t *testing.T) {
	hint := E(Conflict, "x").WithHint("%s --node %s, %d times: %s", ShellLiteral("unibusctl cluster reload"), "n 1", 3,
		[]string{"a", "b c"}).Hint
	if want := "unibusctl cluster reload --node 'n 1', 3 times: a 'b c'"; hint != want {
		t.Errorf("hint %s, want %s", hint, want)
	}
	if again := Command("%s", ShellLiteral(hint)); again != hint {
		t.Errorf("a hint that is passed on becomes %s", again)
	}
}
