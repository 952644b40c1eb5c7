package main

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdtest"
	"unibus.internal/cli/unibusctl/internal/guide"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/docs"
)

// helpScreens returns the help of every command in a window of 80 columns, by the command's name.
func helpScreens(t *testing.T) map[string]string {
	t.Helper()
	screens := map[string]string{}
	var walk func(path []string, c *cli.Command)
	walk = func(path []string, c *cli.Command) {
		a, out, errw := testApp()
		a.Out = term.NewTerminalScreen(out, 80)
		if code := runCommandLine(t.Context(), a, append(slices.Clone(path), "--help")); code != clierr.ExitDone {
			t.Fatalf("%s --help: exit %d: %s", path, code, errw)
		}
		screens[strings.Join(path, " ")] = out.String()
		for _, s := range c.Subcommands {
			walk(append(slices.Clone(path), s.Name), s)
		}
	}
	a, _, _ := testApp()
	walk(nil, rootCommand(a))
	walk([]string{"help", "--all"}, &cli.Command{})
	if len(screens) < 100 {
		t.Fatalf("only %d help screens", len(screens))
	}
	return screens
}

func TestHelpFits80Columns(t *testing.T) {
	for name, screen := range helpScreens(t) {
		cmdtest.CheckWidth(t, name+" --help", screen)
	}
	cmdtest.CheckWidth(t, "the first commands", quickStartText)
}

// An example that the help has wrapped is still one command line for a shell.
func TestWrappedExamplesCanBePasted(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	wrapped := 0
	for name, screen := range helpScreens(t) {
		_, examples, _ := strings.Cut(screen, "\nExample:\n")
		wrapped += strings.Count(examples, "\\\n")
		for line := range strings.Lines(strings.ReplaceAll(examples, "\\\n", "")) {
			for _, example := range commandsIn(line) {
				if why := parseErrorFor(example, false); why != "" {
					t.Errorf("%s: %s: %s", name, line, why)
				}
			}
		}
	}
	if wrapped == 0 {
		t.Error("no example was wrapped")
	}
}

func TestEverydayHelpFitsOneScreen(t *testing.T) {
	screens := helpScreens(t)
	if strings.Count(screens[""], "\n") > 30 || !strings.Contains(screens[""], "unibusctl help --all") {
		t.Errorf("the everyday help:\n%s", screens[""])
	}
	if !strings.Contains(screens["help --all"], "bootstrap") {
		t.Errorf("the whole help:\n%s", screens["help --all"])
	}
}

func TestHelpGroupsEveryCommand(t *testing.T) {
	for name, screen := range helpScreens(t) {
		if _, rest, found := strings.Cut(screen, "Other commands:"); found {
			t.Errorf("%s: add these to commandGroups:%s", name, strings.Split(rest, "\n\n")[0])
		}
	}
}

// Every guess runs the command that the user means, with these flags and arguments.
func TestGuessedCommandsRun(t *testing.T) {
	for line, want := range map[string]string{
		"status":                         "cluster status",
		"health -o json":                 "cluster status",
		"account info":                   "whoami",
		"account info --json":            "whoami",
		"account info shop":              "account show shop",
		"get nodes":                      "cluster status",
		"node ls":                        "cluster status",
		"cluster info":                   "cluster status",
		"version":                        "version",
		"pub ops hi":                     "room pub ops hi",
		"--json pub ops status":          "room pub ops status",
		"sub ops -f":                     "room sub --follow=true ops",
		"logs ops":                       "room history ops",
		"stream ls":                      "stream list",
		"streams":                        "stream list",
		"kv ls":                          "stream list",
		"consumer report ORDERS":         "consumer list ORDERS",
		"ls":                             "room list",
		"ls users":                       "user list",
		"pub users hi":                   "room pub users hi",
		"user ls":                        "user list",
		"users --role admin":             "user list --role=admin",
		"rooms create ops":               "room create ops",
		"get users":                      "user list",
		"get user bob":                   "user show bob",
		"get room ops":                   "room show ops",
		"room get ops plan.pdf":          "room get ops plan.pdf",
		"describe room ops":              "room show ops",
		"room info ls":                   "room show ls",
		"create room ops --retention 7d": "room create --max-age=7d ops",
		"add room ops":                   "room create ops",
		"room add ops bob":               "room add ops bob",
		"room edit ops --retention=7d":   "room set --max-age=7d ops",
		"suspend user bob":               "user suspend bob",
		"user rm bob":                    "user revoke bob",
		"hook rm alerts backup":          "hook revoke alerts backup",
		"invite rm 0123456789abcdef":     "invite withdraw 0123456789abcdef",
		"invite create bob --room ops":   "invite create --handle=bob",
		"user add bob UA":                "user add --handle=bob --sign-pub=UA",
		"user create --handle bob UA":    "user add --handle=bob --sign-pub=UA",
		"webhook add alerts backup":      "hook create --name=backup alerts",
		"identity new bob.nk":            "identity new --out=bob.nk",
		"context ls":                     "profile list",
	} {
		a, _, _ := testApp()
		root, got := rootCommand(a), ""
		var record func(commands []*cli.Command)
		record = func(commands []*cli.Command) {
			for _, command := range commands {
				record(command.Subcommands)
				command.Action = func(c *cli.Context) error {
					words := strings.Fields(a.Command)[1:]
					for _, f := range command.Flags {
						if _, repeats := f.(*cli.StringSliceFlag); c.IsSet(f.Names()[0]) && !repeats {
							words = append(words, "--"+f.Names()[0]+"="+c.String(f.Names()[0]))
						}
					}
					got = strings.Join(append(words, c.Args().Slice()...), " ")
					return nil
				}
			}
		}
		record(root.Subcommands)
		if err := a.Run(t.Context(), root, strings.Fields(line), nil); err != nil || got != want {
			t.Errorf("%s runs %q, want %q: %v", line, got, want, err)
		}
	}
}

// apply and import name the command for a file that is not theirs, whether or not it exists.
func TestFilesOfOtherCommandsGetAHint(t *testing.T) {
	t.Chdir(t.TempDir())
	for name, text := range map[string]string{"nodes.env": "UNIBUS_CLUSTER=unibus\n", "nats-server.conf": "port: 4222\n"} {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for line, want := range map[string]string{
		"apply nodes.env":         "Try: unibusctl cluster apply\n",
		"apply nats.conf --yes":   "Try: unibusctl cluster apply\n",
		"import nats-server.conf": "Try: unibusctl migrate plan nats-server.conf\n",
		"import missing.conf":     "Try: unibusctl migrate plan missing.conf\n",
	} {
		a, _, errw := testApp()
		if code := runCommandLine(t.Context(), a, strings.Fields(line)); code != clierr.ExitFailed || !strings.HasSuffix(errw.String(), want) {
			t.Errorf("%s: exit %d, want %q in: %s", line, code, want, errw)
		}
	}
}

// A guess that would do something else than the user means runs nothing, and gets a hint.
func TestWrongGuessesGetAHint(t *testing.T) {
	for line, want := range map[string]string{
		"sub --account shop":       "Try: unibusctl account context --help",
		"pub a.b --account=shop":   "Try: unibusctl account context --help",
		"logout":                   "Try: unibusctl profile --help",
		"node add":                 "a new row in nodes.env",
		"node drain n1":            "Try: unibusctl help maintenance",
		"config show":              "Try: unibusctl cluster fetch",
		"apply":                    "Try: unibusctl cluster apply",
		"apply --config k0s.yaml":  "Try: unibusctl cluster apply",
		"import a.conf --yes":      "Try: unibusctl migrate plan a.conf",
		"node remove n3":           "Try: unibusctl cluster replace",
		"cluster upgrade":          "cluster apply --programs",
		"reload":                   "Try: unibusctl cluster apply",
		"server report jetstream":  "Try: unibusctl status",
		"server raft step-down":    "Try: unibusctl cluster balance",
		"describe node n1":         "Try: unibusctl status",
		"add_vhost shop":           "Try: unibusctl account",
		"account rm shop":          "Try: unibusctl account remove shop",
		"reset":                    "Try: unibusctl help uninstall",
		"oncall":                   "Try: unibusctl help pager",
		"stream add ORDERS":        "Try: unibusctl account context --help",
		"user create --pub x":      "or 'account grant' for an existing user",
		"user add a --publish x":   "Try: unibusctl token create NAME --account ACCOUNT",
		"user add billing":         "unibusctl token create NAME --account ACCOUNT",
		"user creds billing":       "Try: unibusctl token create NAME --account ACCOUNT",
		"user rotate billing":      "Try: unibusctl token rotate ID",
		"logs -n 20":               "Try: unibusctl cluster logs --since",
		"logs --tail=20 --json":    "unibusctl cluster logs --since",
		"logs --limit 20":          "Try: unibusctl cluster logs --since",
		"logs -n 20 ops":           "--limit N prints the newest N",
		"backup create":            "unibusctl backup now",
		"cert status":              "Try: unibusctl pki status --live",
		"cluster_status":           "'stream list'",
		"members ops":              "did you mean room members?",
		"revoke bob":               "did you mean user revoke or account revoke or token revoke?",
		"staus":                    "did you mean status?",
		"tap":                      "unknown command \"tap\"\n",
		"delete room ops":          "did you mean archive?",
		"room rm ops":              "unibusctl room archive ops",
		"room members add ops bob": "room add and room remove change them",
		"invite bob":               "Try: unibusctl invite create --help",
		"apply -f access.yaml":     "the file is the argument",
		"room add ops":             "Try: unibusctl room create ops",
		"room get ops":             "Try: unibusctl room show ops",
		"user add bob":             "Try: unibusctl invite create --help",
		"invite create bob ann":    "unexpected argument \"ann\"\n",
		"user list --context prod": "--profile NAME",
		"user list -o yaml":        "--output must be json, wide or table",
		"sub ops --since 1h":       "--from 10m",
	} {
		a, out, errw := testApp()
		if code := runCommandLine(t.Context(), a,
			strings.Fields(line)); code != clierr.ExitUsage || out.Len() > 0 || !strings.Contains(errw.String(), want) {
			t.Errorf("%s: exit %d, want %q in: %s", line, code, want, errw)
		}
	}
}

// A NATS subject in place of a room keeps its exit code, and leads to the nats CLI.
func TestSubjectsLeadToTheNATSCLI(t *testing.T) {
	for line, want := range map[string]bool{
		"publish orders.new hello": true, "sub orders.>": true, "request prices.get x": true,
		"pub on_call hello": false, "pub room.ops.chat hello": false, "room show orders.new": false,
		"consumer delete shop/ORDERS typo": true, "consumer delete on_call typo": false,
	} {
		a, _, errw := testApp()
		if code := runCommandLine(t.Context(), a, strings.Fields(line)); code != 1 || strings.Contains(errw.String(), "unibusctl account context") != want {
			t.Errorf("%s: exit %d: %s", line, code, errw)
		}
	}
}

// Each entry of the syntax names what exists, and none hides a command or is hidden by one.
func TestSyntaxMatchesTheCommands(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	syntax, screens := commandSyntax(), helpScreens(t)
	for name, target := range syntax.Aliases {
		if screens[name] != "" || screens[target] == "" {
			t.Errorf("%q is a command, or %q is none", name, target)
		}
	}
	for command, flags := range syntax.PositionalFlags {
		for _, flag := range flags {
			if !strings.Contains(screens[command], "  --"+flag+" ") {
				t.Errorf("%s has no flag --%s", command, flag)
			}
		}
	}
	for guess, hint := range syntax.Hints {
		words := strings.Fields(guess)
		if why := parseErrorFor(words, true); !strings.Contains(why, hint.Problem) {
			t.Errorf("%s does not get its hint, but: %s", guess, why)
		}
		for _, next := range commandsIn(hint.Next) {
			if why := parseErrorFor(next, false); why != "" {
				t.Errorf("the hint for %s: %s", guess, why)
			}
		}
	}
}

func TestGuidesAreFoundByTopic(t *testing.T) {
	pages, _ := guide.Pages(docs.Guides)
	for file, topics := range guideTopics {
		page, found := guide.Find(pages, file)
		for _, topic := range topics {
			a, out, _ := testApp()
			if runCommandLine(t.Context(), a, []string{"help", topic}); !found || !strings.HasPrefix(out.String(), page.Title+"\n") {
				t.Errorf("help %s does not print %s, but: %.60s", topic, file, out)
			}
		}
	}
}

func TestOutputFlagSelectsJSON(t *testing.T) {
	a, out, errw := testApp()
	a.Version = "v1.2.3"
	if code := runCommandLine(t.Context(), a, []string{"version", "-o", "json"}); code != 0 || out.String() != "{\n  \"version\": \"v1.2.3\"\n}\n" {
		t.Errorf("exit %d: %s%s", code, out, errw)
	}
}

// retiredWords are those that the glossary has replaced.
var retiredWords = regexp.MustCompile(`for good|for ever|company account|lease holders|\bthe audit[^ ]|\bthe audit [^l]|\ba shift\b|` +
	`\bbudget\b|prolong|\b[Tt]he page\b|\ba forward\b|room (admit|refuse|hide|forwards|call)\b`)

func TestHelpUsesTheGlossary(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	for name, screen := range helpScreens(t) {
		if word := retiredWords.FindString(strings.Join(strings.Fields(screen), " ")); word != "" {
			t.Errorf("%s --help says %q", name, word)
		}
	}
}
