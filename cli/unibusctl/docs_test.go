package main

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/docs"
)

// documentedCommandPattern matches the commands in a page: lines of code blocks, and text in
// backquotes.
var documentedCommandPattern = regexp.MustCompile("(?m)^[^`\n]*?\\bunibusctl [^\n]*|`unibusctl [^`]*`")

// The parser accepts every command in the documentation, with its words, its flags and
// the number of its arguments. A command within a sentence may lack its arguments.
func TestDocumentedCommandsAreUnderstood(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	checked := map[string]bool{} // building the parser is slow, and the pages repeat many commands
	err := filepath.WalkDir("../..", func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && path == "../../bin" { // what make has built and unpacked
			return fs.SkipDir
		}
		if err != nil || !d.Type().IsRegular() || !strings.HasSuffix(path, ".md") {
			return err
		}
		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		handwritten, _, _ := strings.Cut(string(text), "<!-- The rest of this page is generated.") // the help has its own tests
		block, isConsole := false, false
		for n, line := range strings.Split(handwritten, "\n") {
			if strings.HasPrefix(strings.TrimSpace(line), "```") {
				block, isConsole = !block, slices.Contains([]string{"```console", "```text"}, strings.TrimSpace(line))
				continue
			}
			if isConsole && !strings.Contains(line, "$ ") { // output or a diagram
				continue
			}
			for _, shown := range documentedCommandPattern.FindAllString(line, -1) {
				inline := strings.HasPrefix(shown, "`")
				if !inline && !block {
					continue
				}
				for _, command := range commandsIn(strings.Trim(shown, "`")) {
					key := fmt.Sprintf("%t %q", inline, command)
					if checked[key] {
						continue
					}
					checked[key] = true
					if why := parseErrorFor(command, inline); why != "" {
						t.Errorf("%s:%d: %s: %s", strings.TrimPrefix(path, "../../"), n+1, strings.Join(command, " "), why)
					}
				}
			}
		}
		return nil
	})
	if err != nil || len(checked) < 100 {
		t.Errorf("%d commands were checked: %v", len(checked), err)
	}
}

// commandPrefixPattern matches the words that may precede a command.
var commandPrefixPattern = regexp.MustCompile(`^((\[[\w-]+\])?\$|sudo|[A-Z_]+=.*)$`)

// commandsIn splits a line as a shell does, as far as the pages need it. It returns
// the words after each unibusctl.
func commandsIn(line string) (commands [][]string) {
	var words []string
	end := func() {
		for i, w := range words {
			if w == dialog.Program {
				commands = append(commands, words[i+1:])
			}
			if !commandPrefixPattern.MatchString(w) {
				break
			}
		}
		words = nil
	}
	for _, w := range regexp.MustCompile(`(?:'[^']*'|"[^"]*"|[^\s'"])+`).FindAllString(line, -1) {
		switch {
		case strings.HasPrefix(w, "#"):
			end()
			return commands
		case w == "|" || w == "&&" || w == "||" || w == "&" || strings.HasPrefix(w, ">") || strings.HasPrefix(w,
			"<") || strings.HasPrefix(w, "2>"):
			end()
		case strings.HasSuffix(w, ";"):
			words = append(words, strings.TrimSuffix(w, ";"))
			end()
		default:
			words = append(words, strings.NewReplacer("'", "", `"`, "").Replace(w))
		}
	}
	end()
	return commands
}

// parseErrorFor returns the parser's error for a command, without running it.
func parseErrorFor(words []string, partial bool) (why string) {
	for i, w := range words {
		first, _, choice := strings.Cut(w, "|")
		partial = partial || choice || w == "..." // the documented command is abbreviated
		if words[i] = first; w == "N" {
			words[i] = "1"
		}
	}
	words = slices.DeleteFunc(words, func(w string) bool { return w == "..." })
	a, _, _ := testApp()
	a.Guide = showGuide
	root := rootCommand(a)
	var disarm func([]*cli.Command)
	disarm = func(commands []*cli.Command) {
		for _, c := range commands {
			disarm(c.Subcommands)
			needed, most := argumentRange(c.ArgsUsage)
			c.Action = func(got *cli.Context) error {
				switch n := got.NArg(); {
				case n < needed:
					return clierr.Usagef("%s is missing", c.ArgsUsage)
				case most >= 0 && n > most:
					return clierr.Usagef("too many arguments for %q", c.ArgsUsage)
				}
				return nil
			}
		}
	}
	disarm(root.Subcommands)
	err := a.Run(context.Background(), root, words, nil)
	if err == nil || (partial && (strings.HasSuffix(err.Error(), "is missing") || strings.Contains(err.Error(),
		"needs a command") || strings.Contains(err.Error(), "needs a value"))) {
		return ""
	}
	return err.Error()
}

// argumentRange returns how many arguments a usage line requires, and how many it allows.
// most is -1 if there is no limit.
func argumentRange(usage string) (needed, most int) {
	for word := range strings.FieldsSeq(usage) {
		if !strings.HasPrefix(word, "[") {
			needed++
		}
		most++
		if strings.Contains(word, "...") {
			return needed, -1
		}
	}
	return needed, most
}

// Every link in the documentation leads to a file of this repository, and to a heading
// in it if the link names one. The pages that code and alerts name exist too.
func TestLinksLeadSomewhere(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	pages := regexp.MustCompile(`\bdocs/[\w./-]+\.(md|json)\b`)
	links := regexp.MustCompile(`\]\(([^):]*)\)`)
	goCode := regexp.MustCompile("(?ms)^```go\n.*?^```$") // a generic function looks like a link
	sitePages := regexp.MustCompile(`^\.\./\.\./(docs/.*|deploy/\w+/README\.md|\w+\.md)$`)
	other := regexp.MustCompile(`[^\p{L}\p{N} _-]`)
	headings := func(text string) map[string]bool {
		found, block := map[string]bool{"": true}, false
		for line := range strings.Lines(text) {
			block = block != strings.HasPrefix(line, "```")
			if id, ok := strings.CutPrefix(line, `<a id="`); ok { // keeps a released link to a renamed heading
				found[strings.TrimSuffix(id, "\"></a>\n")] = true
			}
			if h, ok := strings.CutPrefix(line, "#"); ok && !block {
				h = strings.ToLower(strings.TrimSpace(strings.TrimLeft(h, "#")))
				found[strings.ReplaceAll(other.ReplaceAllString(h, ""), " ", "-")] = true
			}
		}
		return found
	}
	checked := 0
	err := filepath.WalkDir("../..", func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && path == "../../bin" { // what make has built and unpacked
			return fs.SkipDir
		}
		if err != nil || !d.Type().IsRegular() || !slices.Contains([]string{".md", ".go", ".yml", ".service"}, filepath.Ext(path)) {
			return err
		}
		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		for _, page := range pages.FindAllString(string(text), -1) {
			if _, err := os.Stat("../../" + page); err != nil {
				t.Errorf("%s names %s, which does not exist", strings.TrimPrefix(path, "../../"), page)
			}
		}
		if !strings.HasSuffix(path, ".md") {
			return nil
		}
		for _, link := range links.FindAllStringSubmatch(goCode.ReplaceAllString(string(text), ""), -1) {
			checked++
			file, anchor, _ := strings.Cut(link[1], "#")
			target := path
			if file != "" {
				target = filepath.Join(filepath.Dir(path), file)
			}
			if strings.HasPrefix(path, "../../docs/") && strings.HasSuffix(target, ".md") && !sitePages.MatchString(target) {
				t.Errorf("%s links to %s, which make site doesn't include", strings.TrimPrefix(path, "../../"), file)
			}
			there, err := os.ReadFile(target)
			if info, is := os.Stat(target); is == nil && info.IsDir() && anchor == "" {
				err = nil
			}
			if err != nil || (strings.HasSuffix(target, ".md") && !headings(string(there))[anchor]) {
				t.Errorf("%s leads nowhere: %s", strings.TrimPrefix(path, "../../"), link[1])
			}
		}
		return nil
	})
	if err != nil || checked < 100 {
		t.Errorf("%d links were checked: %v", checked, err)
	}
}

// Each released name of a guide still prints that guide, also if its file was renamed.
func TestReleasedGuideNames(t *testing.T) {
	table, err := os.ReadFile("testdata/released-guides.txt")
	if err != nil {
		t.Fatal(err)
	}
	for _, line := range strings.Split(strings.TrimSpace(string(table)), "\n")[1:] {
		words := strings.Fields(line)
		for _, name := range words[1:] {
			file := words[0]
			if name == "proxy" { // now the name of a command, which has a guide of its own
				file = "programs/proxy.md"
			}
			checkGuide(t, name, file)
		}
	}
}

func checkGuide(t *testing.T, name, file string) {
	t.Helper()
	page, err := docs.Guides.ReadFile(file)
	title, _, _ := strings.Cut(strings.TrimPrefix(string(page), "# "), "\n")
	a, out, errw := testApp()
	if code := runCommandLine(t.Context(), a, []string{"help", name}); err != nil || code != clierr.ExitDone || !strings.HasPrefix(out.String(), title+"\n=") {
		t.Errorf("help %s does not print %s (%v), but: %.60s%s", name, file, err, out, errw)
	}
}

// The five main operator guides are available as help topics, and no command of the same name hides them.
func TestOperatorGuides(t *testing.T) {
	for _, name := range []string{"install", "connect", "change", "watch", "recover"} {
		checkGuide(t, name, "operate/"+name+".md")
	}
}

// The guarantees and their exceptions can be read offline, although the known limits are a reference page.
func TestGuaranteesAreHelpTopics(t *testing.T) {
	checkGuide(t, "guarantees", "start/guarantees.md")
	checkGuide(t, "known-limits", "reference/known-limits.md")
}
