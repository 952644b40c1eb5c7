package main

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/internal/setting"
)

// Each of these secrets repeats canary, so that any part of it is found in the output, in either case.
const canary = "canary"

var (
	canarySeed    = "SUA" + strings.Repeat("CANARY", 9) + "C"
	canarySecrets = []string{
		canarySeed,
		"ubc_" + strings.Repeat(canary, 150),
		"ubi_0123456789abcdef_" + strings.Repeat(canary, 5) + "ca",
		"https://n1:8470/hooks/ubh_" + strings.Repeat(canary, 5) + "ca",
		"# created: today\nAGE-SECRET-KEY-1" + strings.Repeat("CANARY", 9),
		"-----BEGIN PRIVATE KEY-----\n" + strings.Repeat("Canary", 10) + "\n-----END PRIVATE KEY-----",
	}
)

// seedAndAnother returns the secrets for trial n. They take turns, because a run is slow with the race detector; UNIBUS_FULL=1 tries all.
func seedAndAnother(n int) []string {
	if os.Getenv("UNIBUS_FULL") != "" {
		return canarySecrets
	}
	return []string{canarySeed, canarySecrets[1+n%(len(canarySecrets)-1)]}
}

// secretTrial runs one command up to its action, which it replaces.
type secretTrial struct {
	t    *testing.T
	path []string
	env  map[string]string
}

// run returns whether the action was reached. It fails the test if the output has a secret.
func (s secretTrial) run(checksArguments bool, words ...string) (isReached bool) {
	s.t.Helper()
	a, out, errw := testApp()
	a.Clock, a.Env = time.Now, func(name string) string { return s.env[name] }
	commands := slices.DeleteFunc(allCommands(a), func(c *cli.Command) bool { return c.Name != s.path[0] })
	leaf := commands[0]
	for _, name := range s.path[1:] {
		leaf = leaf.Command(name)
	}
	for _, f := range leaf.Flags {
		makeOptional(f)
	}
	if !checksArguments {
		leaf.Before = nil
	}
	leaf.Action = func(*cli.Context) error {
		isReached = true
		return fmt.Errorf("an error that repeats %q", words)
	}
	runTree(s.t.Context(), a, newRootCommand(a, commands), slices.Concat(s.path, words))
	if text := out.String() + errw.String(); strings.Contains(strings.ToLower(text), canary) {
		s.t.Errorf("%s %q prints %s", s.path, words, text)
	}
	return isReached
}

func eachCommand(c *cli.Command, path []string, do func(*cli.Command, []string)) {
	if len(c.Subcommands) == 0 {
		do(c, path)
	}
	for _, s := range c.Subcommands {
		eachCommand(s, append(slices.Clone(path), s.Name), do)
	}
}

// No flag prints a secret, and only the flags for content pass a secret to their command.
func TestNoFlagPrintsASecret(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	t.Parallel()
	a, _, _ := testApp()
	root, tried := rootCommand(a), 0
	for _, f := range root.Flags {
		for _, secret := range canarySecrets {
			if (secretTrial{t: t, path: []string{"whoami"}}).run(false, "--"+f.Names()[0]+"="+secret) {
				t.Errorf("--%s takes a secret", f.Names()[0])
			}
		}
	}
	reached := map[string]bool{}
	eachCommand(root, nil, func(c *cli.Command, path []string) {
		for _, f := range c.Flags {
			tried++
			for _, secret := range seedAndAnother(tried) {
				if (secretTrial{t: t, path: path}).run(false, "--"+f.Names()[0]+"="+secret) {
					reached[f.Names()[0]] = true
				}
			}
		}
	})
	for name := range reached {
		if !slices.Contains([]string{"data", "description", "exec", "grep", "header", "ping", "why"}, name) {
			t.Errorf("--%s takes a secret", name)
		}
	}
	if tried < 200 || !reached["exec"] || !reached["grep"] {
		t.Errorf("%d flags were tried, and these take a secret: %v", tried, reached)
	}
}

func TestNoArgumentPrintsASecret(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	t.Parallel()
	a, _, _ := testApp()
	samples := map[string]string{"publish|subscribe": "publish", "SEQ": "1", "[URL]": "https://n1"}
	var reached []string
	tried := 0
	eachCommand(rootCommand(a), nil, func(c *cli.Command, path []string) {
		usage := strings.Fields(c.ArgsUsage)
		for i := range len(usage) + 1 { // also one argument too many
			tried++
			for _, secret := range seedAndAnother(tried) {
				words := []string{"--"}
				for _, name := range usage {
					if sample, ok := samples[name]; ok {
						words = append(words, sample)
					} else {
						words = append(words, "ops")
					}
				}
				words = slices.Replace(words, i+1, min(i+2, len(words)), secret)
				if (secretTrial{t: t, path: path}).run(true, words...) {
					reached = append(reached, usage[min(i, len(usage)-1)])
				}
			}
		}
	})
	reached = slices.DeleteFunc(reached, func(name string) bool { return name == "[INVITE]" }) // it is reached only in the trials whose secret is an invite
	slices.Sort(reached)
	if got := strings.Join(slices.Compact(reached), " "); got != "PATH [ALERT...] [TEXT] [TEXT|-]" {
		t.Errorf("these arguments take a secret: %s", got)
	}
	for _, secret := range canarySecrets { // as a command, and as a flag
		secretTrial{t: t, path: []string{"whoami"}}.run(true, "-"+secret)
		a, out, errw := testApp()
		if runCommandLine(t.Context(), a, []string{"room", secret}); strings.Contains(strings.ToLower(out.String()+errw.String()), canary) {
			t.Error(errw)
		}
	}
}

// No command sees a secret in a variable, other than the invite of join.
func TestNoVariablePrintsASecret(t *testing.T) {
	names := append(setting.Names(dialog.Program), "NATS_URL", "NATS_CA", "NATS_TIMEOUT")
	for _, name := range slices.DeleteFunc(names, func(name string) bool { return name == "UNIBUS_INVITE" }) {
		for _, secret := range canarySecrets {
			if name == "UNIBUS_CREDENTIAL" && strings.HasPrefix(secret, "ubc_") {
				continue // a credential belongs here; credential.txtar tests its errors
			}
			a, out, errw := testApp()
			a.Env = func(n string) string { return map[string]string{name: secret}[n] }
			runCommandLine(t.Context(), a, []string{"env", "--json"})
			if text := out.String() + errw.String() + a.Getenv(name); strings.Contains(strings.ToLower(text), canary) {
				t.Errorf("%s: %s", name, text)
			}
			if !strings.Contains(errw.String(), name+" has a secret") {
				t.Errorf("%s is not named: %s", name, errw)
			}
		}
	}
	a, _, _ := testApp()
	eachCommand(rootCommand(a), nil, func(c *cli.Command, path []string) {
		for _, f := range c.Flags { // the parser reads these from the process
			for _, name := range f.(cli.DocGenerationFlag).GetEnvVars() {
				t.Setenv(name, canarySeed)
				if (secretTrial{t: t, path: path}).run(false) {
					t.Errorf("%s takes a secret from %s", path, name)
				}
				secretTrial{t: t, path: path}.run(false, "--help")
				t.Setenv(name, "")
			}
		}
	})
}
