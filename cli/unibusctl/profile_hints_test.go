package main

import (
	"cmp"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/term"
)

// A suggested command repeats the flags that chose the cluster, unless it needs none or is meant for someone else.
func TestSuggestionsKeepTheCluster(t *testing.T) {
	l := newLaptop(t, "exit 255")
	t.Chdir(l.dir)
	a, _, _ := l.run(nil, "cluster apply --profile prod --inventory prod/nodes.env --timeout 20ms")
	expand := strings.NewReplacer("PROFILE", "--profile prod", "INVENTORY", "--inventory prod/nodes.env").Replace

	for message, want := range map[string]string{
		"Next: unibusctl status":                                   "Next: unibusctl PROFILE status",
		"first: unibusctl --direct room remove ops bob":            "first: unibusctl PROFILE --direct room remove ops bob",
		"run `unibusctl cluster apply`. Then wait":                 "run `unibusctl PROFILE cluster apply INVENTORY`. Then wait",
		"unibusctl cluster apply --programs, which upgrades":       "unibusctl PROFILE cluster apply --programs INVENTORY, which upgrades",
		"The next unibusctl cluster apply will restart it":         "The next unibusctl PROFILE cluster apply INVENTORY will restart it",
		"unibusctl cluster refill n1 --stream 'a b'.":              "unibusctl PROFILE cluster refill n1 --stream 'a b' INVENTORY.",
		"unibusctl deploy start --inventory other.env --yes":       "unibusctl PROFILE deploy start --inventory other.env --yes",
		"unibusctl cluster wait; then: unibusctl logs":             "unibusctl PROFILE cluster wait; then: unibusctl PROFILE logs INVENTORY",
		"n3 runs on host h. To check: unibusctl status":            "n3 runs on host h. To check: unibusctl PROFILE status",
		"unibusctl room list; an admin runs: unibusctl user list":  "unibusctl PROFILE room list; an admin runs: unibusctl user list",
		"unibusctl room pub ops 'run unibusctl status'":            "unibusctl PROFILE room pub ops 'run unibusctl status'",
		"it isn't up: unibusctl status; the node's log says why":   "it isn't up: unibusctl PROFILE status; the node's log says why",
		`printf %s 'it'\''s for unibusctl status' | nats`:          "",
		`the client "my unibusctl status" was rejected`:            "",
		"ask the operator to run: unibusctl cluster apply":         "",
		"run it again: cd /tmp && unibusctl cluster apply":         "",
		"on the node: unibusctl config check --dir /etc/unibus":    "",
		"unibusctl cluster rollout finish --yes --profile staging": "",
		"unibusctl restore --help, or unibusctl help recover":      "",
		"unibusctl local up":                                       "",
		"/usr/bin/unibusctl status":                                "",
		"this unibusctl is too old":                                "",
	} {
		got := a.CompleteCommands(message)
		if want = expand(cmp.Or(want, message)); got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
		if again := a.CompleteCommands(got); again != got {
			t.Errorf("a second pass gives %s", again)
		}
	}
}

// Commands are completed in messages on both streams, whether the command succeeds or fails, but never in data.
func TestMessagesKeepTheProfile(t *testing.T) {
	l := newLaptop(t, "exit 255")
	a, _, stderr := l.run(nil, "backup now --profile prod")
	if !strings.Contains(stderr, "Try: unibusctl --profile prod backup declare") {
		t.Errorf("the error's hint has no profile: %s", stderr)
	}

	if _, _, stderr := l.run(nil, "pub ops deploys hello --profile prod"); !strings.Contains(stderr, "Try: unibusctl --profile prod pub ops") {
		t.Errorf("the usage error's hint has no profile: %s", stderr)
	}

	const hint = "unibusctl cluster wait"
	for name, tt := range map[string]struct {
		print       func()
		isCompleted bool
	}{
		"Infof":         {func() { a.Infof(hint) }, true},
		"WarnAlways":    {func() { a.WarnAlways(hint) }, true},
		"PrintResult":   {func() { _ = a.PrintResult(nil, hint) }, true},
		"PrintWrapped":  {func() { _ = a.PrintWrapped(hint) }, true},
		"PrintPlan":     {func() { _ = a.PrintPlan("wait", hint) }, true},
		"PrintMessage":  {func() { _ = a.PrintMessage("bob:", hint) }, false},
		"PrintFields":   {func() { _ = a.PrintFields([][2]string{{"Payload", hint}}) }, false},
		"PrintDataLine": {func() { _ = a.PrintDataLine(hint) }, false},
		"PrintText":     {func() { _ = a.PrintText(hint) }, false},
	} {
		var output strings.Builder
		a.Out = term.NewScreen(&output)
		a.Err = a.Out
		tt.print()
		if strings.Contains(output.String(), "unibusctl --profile prod cluster wait") != tt.isCompleted {
			t.Errorf("%s prints %s", name, &output)
		}
	}
}

// In the directory of prod, with the profile staging selected, no suggestion switches from one cluster to the other.
func TestSuggestionsInAnotherClustersDirectory(t *testing.T) {
	l := newLaptop(t, "exit 255")
	t.Chdir(l.path("prod"))
	check := func(command, want string) {
		t.Helper()
		a, _, _ := l.run(nil, command+" --timeout 20ms")
		if got := a.CompleteCommands("unibusctl cluster apply; unibusctl cluster rollout finish"); got != want {
			t.Errorf("after %s: %s", command, got)
		}
	}

	check("cluster apply", "unibusctl cluster apply; unibusctl --profile prod cluster rollout finish")
	check("status", "unibusctl --profile staging cluster apply; unibusctl cluster rollout finish")

	if err := os.RemoveAll(l.path("unibus/prod")); err != nil {
		t.Fatal(err)
	}
	check("cluster apply", "unibusctl cluster apply; unibusctl --profile PROFILE cluster rollout finish")

	t.Chdir(l.path("staging"))
	check("cluster apply", "unibusctl cluster apply; unibusctl cluster rollout finish")
	check("status", "unibusctl cluster apply; unibusctl cluster rollout finish")
}

// After a command on a local cluster, a suggestion doesn't act on the cluster of the selected profile.
func TestSuggestionsForALocalCluster(t *testing.T) {
	l := newLaptop(t, "exit 255")
	a, _, _ := testApp()
	dir := emptyLocalCluster(t, a).Dir
	if err := os.WriteFile(filepath.Join(dir, "profile.json"), []byte("{}"), 0o600); err != nil {
		t.Fatal(err)
	}

	for selected, want := range map[string]string{
		"staging": "unibusctl --profile " + dir + " cluster rollout finish",
		dir:       "unibusctl cluster rollout finish",
	} {
		a, _, _ := l.run(map[string]string{"UNIBUS_PROFILE": selected}, "local status --dir "+dir)
		if got := a.CompleteCommands("unibusctl cluster rollout finish"); got != want {
			t.Errorf("with the profile %s: %s", selected, got)
		}
	}
}

// Every command that a message of any unibus program suggests gets the profile, apart from the exceptions listed here.
// If this fails for a new hint, write the command in full, or add it to the exceptions.
func TestEveryHintKeepsTheProfile(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	needsNoProfile := regexp.MustCompile(`^(--direct )?(help|local|profile|join|identity|proxy|version|completion|backup key|cluster init|` +
		`config (check|init)|pki init|recovery (restore|use)|--profile|--version|--help)\b|--help`)
	isForSomeoneElse := regexp.MustCompile(`(?i)\b(an|another|trusted|room|new|the) (admin|operator|owner)\b|its owners|creator|\bthey (run|can)\b`)
	// These are a pattern, client names, an example of a guess, and the beginnings of concatenated commands.
	notCommands := regexp.MustCompile(`^(room set \(\?:|migrate ?$|acl$|cluster rollout $|get rooms$)`)
	startsWithCommand := func(text string) bool {
		if end := hintEndPattern.FindStringIndex(text); end != nil {
			text = text[:end[0]]
		}
		words := strings.Fields(strings.TrimPrefix(text, "--direct "))
		return len(words) > 0 && regexp.MustCompile(`^[a-z]`).MatchString(words[0]) && !strings.Contains(strings.Join(words[:min(3, len(words))], " "), "%") &&
			!strings.Contains(parseErrorFor(words, true), "command")
	}

	a, _, _ := newLaptop(t, "exit 255").run(nil, "env --profile prod")
	completed := 0
	forEachMessage(t, func(where, text string) {
		if strings.Contains(where, ".yml:") {
			text = strings.ReplaceAll(text, `"`, "") // these quotes are YAML's, and not part of the message
		}

		parts := strings.Split(a.CompleteCommands(text), dialog.Program+" ")
		for i, command := range parts[1:] {
			lead := strings.Join(parts[:i+1], dialog.Program+" ")
			switch {
			case strings.HasPrefix(command, "--profile prod "):
				completed++
			case needsNoProfile.MatchString(command), notCommands.MatchString(command), isForSomeoneElse.MatchString(lead), strings.HasSuffix(lead, "/"):
			case startsWithCommand(command):
				t.Errorf("%s: no profile in: %s", where, text)
			}
		}
	})
	if completed < 500 {
		t.Errorf("only %d hints were completed", completed)
	}
}
