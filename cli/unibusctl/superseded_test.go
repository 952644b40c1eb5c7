package main

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/internal/term"
)

// supersededCommands maps each hidden command to arguments that it accepts.
var supersededCommands = map[string]string{
	"local account":    "add shop --disk 1GB",
	"local share":      "add shop stats --service prices.*",
	"user invite":      "--handle bob",
	"room ack":         "alerts 7",
	"identity convert": "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a",
	"cluster convert":  "--direct",
	"cluster replicas": "3 --direct --kv-replicas 3",
}

// isSuperseded reports whether command is a superseded command, or one of its subcommands.
func isSuperseded(command string) bool {
	words := strings.Fields(command)
	return len(words) >= 2 && supersededCommands[words[0]+" "+words[1]] != ""
}

// outputOf runs a command line, and returns what it prints on stdout and stderr.
func outputOf(t *testing.T, args ...string) string {
	t.Helper()
	a, out, errw := testApp()
	runCommandLine(t.Context(), a, args)
	return out.String() + errw.String()
}

// A superseded command is still accepted, but isn't offered by the help, completion or suggestions.
func TestSupersededCommandsAreHidden(t *testing.T) {
	manual := strings.ReplaceAll(outputOf(t, "manual"), `\-`, "-")
	current, superseded, _ := strings.Cut(manual, ".SH SUPERSEDED")

	for command, arguments := range supersededCommands {
		parent, name, _ := strings.Cut(command, " ")
		if why := parseErrorFor(strings.Fields(command+" "+arguments), false); why != "" {
			t.Errorf("%s no longer works: %s", command, why)
		}

		listed := regexp.MustCompile(`(?m)^ *` + name + `(\t|  )`)
		for _, args := range [][]string{{parent, "--help"}, {parent, "", "--generate-bash-completion"}} {
			if out := outputOf(t, args...); strings.Count(out, "\n") < 2 || listed.MatchString(out) {
				t.Errorf("%q should list the subcommands, except %s:\n%s", args, name, out)
			}
		}
		if out := outputOf(t, parent, name+"x"); strings.Contains(out, "did you mean "+name) {
			t.Errorf("a typo suggests %s: %s", command, out)
		}
		if strings.Contains(current, command) || !strings.Contains(superseded, term.Program+" "+command+" ") {
			t.Errorf("the man page should list %s only as superseded", command)
		}
	}
	if out := outputOf(t, "convert"); strings.Contains(out, " convert") {
		t.Errorf("a hidden command is suggested: %s", out)
	}

	offers := []string{current, outputOf(t, "help", "--all"), outputOf(t, "--k", "--generate-bash-completion")}
	if slices.ContainsFunc(offers, func(text string) bool { return strings.Contains(text, "--kv-replicas") }) {
		t.Error("--kv-replicas is still offered")
	}
	if !strings.Contains(superseded, "--kv-replicas") {
		t.Error("the man page should list --kv-replicas as superseded")
	}
}
