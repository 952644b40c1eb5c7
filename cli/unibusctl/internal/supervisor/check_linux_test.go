package supervisor

import (
	"os"
	"strings"
	"testing"
)

// Check finds a command that fails for every input, never blames a command that can succeed, and runs neither.
func TestCheck(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.Mkdir("app", 0o700); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{
		"good.sh": "#!/bin/sh\ntouch ran\n", "app/run.sh": "#!/usr/bin/env sh\n", "bare.sh": "touch ran\n", "notes.txt": "",
		"windows.sh": "#!/bin/sh\r\n", "other.py": "#!/usr/bin/env no-python\n", "split.sh": "#!/usr/bin/env -S sh -e\n",
	} {
		mode := os.FileMode(0o700)
		if name == "notes.txt" {
			mode = 0o600
		}
		if err := os.WriteFile(name, []byte(text), mode); err != nil {
			t.Fatal(err)
		}
	}
	for line, want := range map[string]string{
		"./missing.sh":                         `"./missing.sh" is not found`,
		`no-tool "a; b" 'c | d' 2>&1 && true`:  `"no-tool" is not found`,
		"A=1 exec './my job.sh' $UNIBUS_SEQ\n": `"./my job.sh" is not found`,
		"cd app && ./good.sh":                  `"./good.sh" is not found`,
		"sh missing.sh":                        "missing.sh is not found",
		"./notes.txt":                          "is not executable",
		"./app":                                "is not executable",
		"./windows.sh":                         `the interpreter of ./windows.sh: "/bin/sh\r" is not found`,
		"./other.py":                           `"no-python" is not found`,
		"touch ran; if true":                   "yntax error",
		"./good.sh":                            "",
		"./bare.sh":                            "",
		"./split.sh":                           "",
		"sh notes.txt":                         "",
		"sh -c 'touch ran'":                    "",
		"cd app && ./run.sh":                   "",
		"echo 'it'\\''s' >ran":                 "",
		"tool=$(cat); $tool":                   "",
		"$(cat)":                               "",
		"./handlers/$UNIBUS_TOPIC":             "",
		`"./handlers/$UNIBUS_TOPIC"`:           "",
		"./go*.sh":                             "",
		"PATH=app run.sh":                      "",
		"no-tool || true":                      "",
		"no-tool\ntrue":                        "",
		"no-tool | cat":                        "",
		"! no-tool":                            "",
		"# a comment":                          "",
		"case $UNIBUS_TOPIC in a) no-tool;; esac": "",
	} {
		err := new(Supervisor).Check(t.Context(), line, os.Environ())
		if (err == nil) != (want == "") || (err != nil && !strings.Contains(err.Error(), want)) {
			t.Errorf("%q: %v, want %q", line, err, want)
		}
	}
	if _, err := os.Stat("ran"); err == nil {
		t.Error("a command has run")
	}
}
