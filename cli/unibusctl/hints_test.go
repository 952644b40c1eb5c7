package main

import (
	"fmt"
	"go/scanner"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/dialog"
)

// forEachMessage calls see for each user-visible text: the string literals of all programs, and the lines of alert rules
// and systemd units.
func forEachMessage(t *testing.T, see func(where, text string)) {
	t.Helper()
	for _, dir := range []string{"../../bus", "../../internal", "../../services", "../../deploy", "."} {
		err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
			if err != nil || !slices.Contains([]string{".go", ".yml", ".service"},
				filepath.Ext(path)) || strings.HasSuffix(path, "_test.go") {
				return err
			}
			source, err := os.ReadFile(path)
			if filepath.Ext(path) != ".go" {
				for n, line := range strings.Split(strings.ReplaceAll(string(source), "\\\n", ""), "\n") {
					if !strings.HasPrefix(line, "#") {
						see(fmt.Sprintf("%s:%d", path, n+1), line)
					}
				}
				return err
			}
			var s scanner.Scanner
			file := token.NewFileSet().AddFile(path, -1, len(source))
			s.Init(file, source, nil, 0)
			for at, kind, literal := s.Scan(); kind != token.EOF; at, kind, literal = s.Scan() {
				// Several lines, or an indented one, are the help of a command: TestHelpOfEveryCommand.
				if text, _ := strconv.Unquote(literal); kind == token.STRING && !strings.Contains(text,
					"\n") && !strings.HasPrefix(text, "  ") {
					see(file.Position(at).String(), text)
				}
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}

// forEachHelpText calls see for each paragraph and flag description in the help, and each command in the overview. It skips the
// indented examples, which TestHelpOfEveryCommand checks.
func forEachHelpText(see func(where, text string)) {
	for _, column := range regexp.MustCompile(`  +|\n`).Split(quickStartText, -1) {
		see("the overview", column)
	}
	paragraphEnd := regexp.MustCompile(`(?m)^(  .*)?$`)
	var walk func(name string, c *cli.Command)
	walk = func(name string, c *cli.Command) {
		for _, paragraph := range paragraphEnd.Split(c.Description, -1) {
			see(name+" --help", strings.Join(strings.Fields(paragraph), " "))
		}
		for _, f := range c.Flags {
			if documented, ok := f.(cli.DocGenerationFlag); ok {
				see(name+" --help", documented.GetUsage())
			}
		}
		for _, s := range c.Subcommands {
			walk(name+" "+s.Name, s)
		}
	}
	a, _, _ := testApp()
	walk(dialog.Program, rootCommand(a))
}

var (
	// hintEndPattern matches the punctuation that may stand behind a command in a message.
	hintEndPattern = regexp.MustCompile("[;,:.)]( |$)| \\(|\\)|\\.\\.| >|%v|[`\"]| &&")
	// placeholderPattern matches a value that a program, Prometheus or systemd puts into a text.
	placeholderPattern = regexp.MustCompile(`%[a-z.0-9]+|{{.*?}}|\$\{?\w+\}?`)
	// proseWordPattern matches a word of a sentence.
	proseWordPattern = regexp.MustCompile(`^[A-Za-z]+$`)
)

// Every command that a message or help text proposes exists, with its flags and as many arguments as it
// needs. TestDocs in test/manual follows the hints of common mistakes on a cluster.
func TestHintsCanBeFollowed(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	checked := 0
	check := func(where, text string) {
		for _, command := range strings.Split(text, dialog.Program+" ")[1:] {
			if end := hintEndPattern.FindStringIndex(command); end != nil {
				command = command[:end[0]]
			}
			words := strings.Fields(placeholderPattern.ReplaceAllString(command, "1"))
			if len(words) == 0 || !regexp.MustCompile(`^(--)?[a-z]`).MatchString(words[0]) || slices.Contains([]string{
				"and", "with",
				"drill",
			}, words[0]) {
				continue
			}
			checked++
			why := parseErrorFor(words, true)
			for last := len(words) - 1; last > 0 && strings.Contains(why, "argument") && proseWordPattern.MatchString(words[last]); last-- { // drop trailing prose after the command
				words = words[:last]
				why = parseErrorFor(words, true)
			}
			if why != "" { // a value may also be a list of flags
				why = parseErrorFor(strings.Fields(placeholderPattern.ReplaceAllString(command, "")), true)
			}
			if why != "" {
				t.Errorf("%s: unibusctl %s: %s", where, command, why)
			}
		}
	}
	forEachMessage(t, check)
	forEachHelpText(check)
	if checked < 100 {
		t.Errorf("only %d hints were checked", checked)
	}
}

// Every flag that a message mentions, as in "the same command with --force", exists on some command.
func TestMessagesNameRealFlags(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	flags := []string{"help", "version"}
	var collect func(c *cli.Command)
	collect = func(c *cli.Command) {
		for _, f := range c.Flags {
			flags = append(flags, f.Names()...)
		}
		for _, s := range c.Subcommands {
			collect(s)
		}
	}
	a, _, _ := testApp()
	collect(rootCommand(a))
	guesses := commandSyntax().Hints
	foreign := regexp.MustCompile(`\b(nats|nats-server|unibus-membership|curl|prometheus|systemctl|journalctl|tar) .*|\bage --.*`)
	flag := regexp.MustCompile(`[a-z,;:] --([a-z][a-z-]*)`)
	forEachMessage(t, func(where, text string) {
		for _, m := range flag.FindAllStringSubmatch(foreign.ReplaceAllString(text, ""), -1) {
			if _, guess := guesses[text]; !guess && !slices.Contains(flags, m[1]) {
				t.Errorf("%s: no command has --%s: %s", where, m[1], text)
			}
		}
	})
}

// supersededPattern matches the building blocks, and the commands whose job a newer one does. cluster rollout restart and finish,
// cluster convert and cluster check --deep have no successor.
var supersededPattern = regexp.MustCompile(`\b(deploy (?:plan|stage|start|status)|rollout (?:upgrade|reload)|` +
	`cluster (?:reload|gate|wait|check(?: --deep)?)|config init|pki (?:init|issue))\b`)

// supersededExceptions lists the files whose messages may name such commands, and why.
var supersededExceptions = []struct{ commands, files, why string }{
	{
		"config init, pki init, pki issue, deploy stage, deploy start, rollout upgrade, rollout reload, cluster reload",
		"keycmd/config.go keycmd/config_rotate.go keycmd/pki.go deploy/plan.go rollout/rollout.go rollout/reload.go backupcmd/cluster_convert.go",
		"a building block names its own input or next step",
	},
	{"deploy stage", "operation/log.go rollout/facts.go internal/natsd/stream/bootstrap.go", "cluster apply needs a cluster that answers and takes writes"},
	{"deploy stage", "pki/state.go", "a node with a damaged certificate may be down, and cluster apply restarts nothing then"},
	{"deploy stage, deploy start", "setupcmd/cluster_init.go", "it continues an installation that was begun by hand"},
	{"deploy stage, deploy start, cluster wait", "deploy/conversion.go local/conversion.go", "a conversion needs a stopped cluster, and takes a while"},
	{"deploy plan", "deploy/guard.go", "no other command shows how the files on a node differ"},
	{"deploy status", "install/cluster.go", "status needs a profile, which cluster init has not made yet"},
	{"pki init, pki issue", "pki/hints.go pki/node.go", "pki renew needs running nodes and existing CAs"},
	{"pki init", "pki/rotate.go", "it names the cause, not the remedy"},
	{"cluster check", "internal/control/rescue/repair.go", "with --direct it writes to every stream, and names the frozen one"},
	{
		"cluster wait",
		"internal/control/rescue/repair.go internal/natsd/stream/find.go backup/restore.go backupcmd/cluster_convert.go clustercmd/cluster_repair.go keycmd/config.go deploy/units.go localcmd/local.go " +
			"bus/copy_progress.go nodes/verdict.go gate/suspect.go resync/refill_suspect.go " +
			"internal/room/history/raise.go services/membership/internal/node/suspect/decide.go services/membership/internal/node/restart.go " +
			"services/membership/internal/node/assignments/decide.go",
		"the remedy is to wait, and status --watch never ends",
	},
	{"cluster reload", "services/membership/internal/node/loadedconf/accounts.go", "local up mends the file, but does not know of a reload by hand"},
	{
		"cluster gate, config init, deploy plan, deploy stage, rollout upgrade, rollout reload",
		"clustercmd/cluster_finish.go doctor/gateway.go lint/files.go lint/rules.go nodeconf/secrets.go services/membership/internal/rooms/gateway/gateway.go",
		"they name the step that made a file, or that a node on its own needs",
	},
	{"cluster reload", "clustercmd/cluster_finish_lists.go", "cluster apply needs ssh"},
	{"deploy stage", "rollout/nats_conf.go", "only it installs nats.conf together with changes that depend on it"},
	{"deploy plan", "local/hint.go", "it replaces that hint"},
	{"config init, pki init", "cmdutil/profile_hints.go", "it lists the commands that need no profile"},
}

var groupFolderPattern = regexp.MustCompile(`^internal/(cmd|ops|data)/`)

// A message names the newest command that does the job.
func TestHintsNameTheNewestCommand(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	isUsed := make([]bool, len(supersededExceptions))
	forEachMessage(t, func(where, text string) {
		file, _, _ := strings.Cut(strings.TrimPrefix(filepath.ToSlash(where), "../../"), ":")
		file = groupFolderPattern.ReplaceAllString(file, "")
		for _, command := range supersededPattern.FindAllString(text, -1) {
			isExcepted := command == "cluster check --deep"
			for i, e := range supersededExceptions {
				if slices.Contains(strings.Split(e.commands, ", "), command) && slices.Contains(strings.Fields(e.files), file) {
					isUsed[i] = true
					isExcepted = true
				}
			}
			if !isExcepted {
				t.Errorf("%s names %s: name the newest command, or add an exception: %s", where, command, text)
			}
		}
	})
	if i := slices.Index(isUsed, false); i >= 0 {
		t.Errorf("this exception is no longer needed: %v", supersededExceptions[i])
	}
}

// Only the help of a building block names superseded commands.
func TestEverydayHelpNamesTheNewestCommand(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	isBuildingBlock := func(command string) bool {
		for parent, groups := range commandGroups() {
			for _, g := range groups {
				isBelow := func(name string) bool { return strings.HasPrefix(command+" ", strings.TrimSpace(parent+" "+name)+" ") }
				if g.Title == "Building blocks" && slices.ContainsFunc(g.Commands, isBelow) {
					return true
				}
			}
		}
		return false
	}
	for name, screen := range helpScreens(t) {
		if name == "help --all" || isBuildingBlock(name) {
			continue
		}
		for _, command := range supersededPattern.FindAllString(strings.Join(strings.Fields(screen), " "), -1) {
			if command != name && command != "cluster check --deep" {
				t.Errorf("%s --help names %s", name, command)
			}
		}
	}
}
