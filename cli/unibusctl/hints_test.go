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

	"unibus.internal/cli/unibusctl/term"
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

var (
	// hintEndPattern matches the punctuation that may stand behind a command in a message.
	hintEndPattern = regexp.MustCompile("[;,:.)]( |$)| \\(|\\)|\\.\\.| >|%v|[`\"]| &&")
	// placeholderPattern matches a value that a program, Prometheus or systemd puts into a text.
	placeholderPattern = regexp.MustCompile(`%[a-z.0-9]+|{{.*?}}|\$\{?\w+\}?`)
	// proseWordPattern matches a word of a sentence.
	proseWordPattern = regexp.MustCompile(`^[A-Za-z]+$`)
)

// Every command that a message proposes exists, with its flags and as many arguments as it
// needs. TestDocs in test/manual follows the hints of common mistakes on a cluster.
func TestHintsCanBeFollowed(t *testing.T) {
	checked, renamed := 0, commandSyntax().Deprecated
	forEachMessage(t, func(where, text string) {
		for _, command := range strings.Split(text, term.Program+" ")[1:] {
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
			if name := strings.Join(words[:min(2, len(words))], " "); renamed[name] != "" && !strings.HasPrefix(where, "room_request.go") { // its table output is frozen for scripts
				t.Errorf("%s: %s is now %s", where, name, renamed[name])
			}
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
	})
	if checked < 100 {
		t.Errorf("only %d hints were checked", checked)
	}
}

// Every flag that a message mentions, as in "the same command with --force", exists on some command.
func TestMessagesNameRealFlags(t *testing.T) {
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
	collect(a.rootCommand())
	guesses := commandSyntax().Hints
	foreign := regexp.MustCompile(`\b(nats|nats-server|unibus-membership|curl|prometheus|systemctl|journalctl) .*`)
	flag := regexp.MustCompile(`[a-z,;:] --([a-z][a-z-]*)`)
	forEachMessage(t, func(where, text string) {
		for _, m := range flag.FindAllStringSubmatch(foreign.ReplaceAllString(text, ""), -1) {
			if _, guess := guesses[text]; !guess && !slices.Contains(flags, m[1]) {
				t.Errorf("%s: no command has --%s: %s", where, m[1], text)
			}
		}
	})
}
