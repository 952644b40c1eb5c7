package manual

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"unibus.internal/test/cluster"
)

// A page shows a terminal session in its console blocks. docs/contributing/writing.md describes the notation.
type page struct {
	name       string
	lines      []string
	steps      []*step
	hasCluster bool // false if the page starts a cluster of its own

	accounts []string // the application accounts of its cluster
}

type stepKind int

const (
	runCommand    stepKind = iota
	runSetup               // a command that readers do not see
	saveFile               // a code block that the reader saves
	readTerminals          // a console block without commands: what the running commands have printed
)

type step struct {
	kind    stepKind
	line    int    // of the page, from 1
	user    string // who types the command
	text    string // the command, or the name of the file
	content string // of the file
	indent  string // of its block, inside a list

	fails, inBackground, inOwnTerminal bool

	from, to int      // page.lines[from:to] is the output that the page shows
	rewrite  []string // replaces that output in an update
	differs  bool
}

var (
	promptPattern    = regexp.MustCompile(`^(?:\[([a-z][\w-]*)\])?\$ (.*)`)
	directivePattern = regexp.MustCompile(`^<!-- (setup|given|file|cluster|accounts): (.*) -->$`)
	commentPattern   = regexp.MustCompile(`\s+# ([^'"]*)$`)
)

// pageNames returns the Markdown files of the manual, relative to the repository.
func pageNames() (names []string) {
	for _, pattern := range []string{"README.md", "deploy/*/*.md", "docs/*.md", "docs/*/*.md", "docs/*/*/*.md"} {
		found, _ := filepath.Glob(cluster.RepositoryFile(pattern))
		for _, file := range found {
			if _, err := os.Readlink(file); err == nil { // the former path of a page
				continue
			}
			name, _ := filepath.Rel(cluster.RepositoryFile("."), file)
			names = append(names, name)
		}
	}
	return names
}

func parsePage(name, text string) *page {
	p := &page{name: name, lines: strings.Split(text, "\n"), hasCluster: true}
	var file *step // waits for its code block
	for i := 0; i < len(p.lines); i++ {
		if m := directivePattern.FindStringSubmatch(p.lines[i]); m != nil {
			switch m[1] {
			case "setup", "given":
				p.steps = append(p.steps, &step{kind: runSetup, line: i + 1, user: "admin", text: m[2]})
			case "file":
				file = &step{kind: saveFile, line: i + 1, text: m[2]}
			case "cluster":
				p.hasCluster = m[2] != "none"
			case "accounts":
				p.accounts = strings.Split(m[2], ", ")
			}
		}
		indent, language, hasFence := strings.Cut(p.lines[i], "```")
		isFence := hasFence && strings.TrimSpace(indent) == ""
		length := slices.Index(p.lines[i+1:], indent+"```")
		if !isFence || length < 0 {
			continue
		}
		switch from, to := i+1, i+1+length; {
		case file != nil:
			file.content = dedent(strings.Join(p.lines[from:to], "\n"), indent) + "\n"
			p.steps, file = append(p.steps, file), nil
		case language == "console":
			p.parseConsole(from, to, indent)
		}
		i += length + 1
	}
	return p
}

// dedent removes the indentation of a list item from each line of a code block.
func dedent(text, indent string) string {
	return strings.ReplaceAll(strings.TrimPrefix(text, indent), "\n"+indent, "\n")
}

func (p *page) parseConsole(from, to int, indent string) {
	var last *step
	if from == to || !promptPattern.MatchString(dedent(p.lines[from], indent)) {
		last = &step{kind: readTerminals, line: from, from: from, to: from, indent: indent}
		p.steps = append(p.steps, last)
	}
	for i := from; i < to; i++ {
		m := promptPattern.FindStringSubmatch(dedent(p.lines[i], indent))
		if m == nil {
			last.to = i + 1
			continue
		}
		last = &step{kind: runCommand, line: i + 1, user: "admin", text: m[2], indent: indent}
		if m[1] != "" {
			last.user = m[1]
		}
		for strings.HasSuffix(last.text, `\`) && i+1 < to {
			i++
			last.text += "\n" + p.lines[i]
		}
		if comment := commentPattern.FindStringSubmatch(last.text); comment != nil {
			last.text = strings.TrimSuffix(last.text, comment[0])
			last.fails = strings.Contains(comment[1], "fails")
			last.inOwnTerminal = strings.Contains(comment[1], "keeps running")
		}
		last.text, last.inBackground = strings.CutSuffix(last.text, " &")
		last.from, last.to = i+1, i+1
		p.steps = append(p.steps, last)
	}
}

func (p *page) shownOutput(s *step) (lines []string) {
	for _, line := range p.lines[s.from:s.to] {
		lines = append(lines, dedent(line, s.indent))
	}
	return lines
}

// updatedText returns the page with the real output wherever the shown one differs.
func (p *page) updatedText() string {
	lines := slices.Clone(p.lines)
	for _, s := range slices.Backward(p.steps) {
		if s.differs {
			lines = slices.Replace(lines, s.from, s.to, s.rewrite...)
			for i, line := range s.rewrite {
				lines[s.from+i] = s.indent + line
			}
		}
	}
	return strings.Join(lines, "\n")
}

// omission is a line that stands for any number of lines.
const omission = "..."

// varying matches what differs from run to run. Days and hours are compared, because they come from flags and defaults.
var varying = regexp.MustCompile(strings.Join([]string{
	`(\b|_)U[A-Z2-7]*(\.\.\.|…)`,                             // a key
	`\bage1\w*(\.\.\.)?`,                                     // the recipient of backups
	`\b(\d{4}-)?\d\d-\d\d([T ]\d\d:\d\d(:\d\d(\.\d+)?)?Z?)?`, // a date
	`\b\d\d:\d\d(:\d\d(\.\d+)?)?`,
	`\b[0-9a-f]{8,}\b`, `\b[0-9a-f]{4}\.\.\.`, // IDs and hashes
	`\b\d{5}( \d{5})+\b`,                // a fingerprint
	`"value":"[\w -]{12,}"|Msg-Id: \w+`, // the ID of a message
	`[+-]?\b(\d+m)?\d+(\.\d+)? ?(µs|ms|s|m)\b`,
	`\b\d+(\.\d+)? ?(B|bytes)\b`, `\b\d+\.\d+ ?[KMG]iB\b`,
	`\b(RECEIVED|FETCHED|sent|stored|audit) \d+|\d+ checks`,
	`\bn[123]\b|127\.0\.0\.1:847\d`, // any node can lead or answer, and one that is down may be known only by its address
}, "|"))

func maskOutput(lines []string) string {
	return varying.ReplaceAllString(strings.Join(strings.Fields(strings.Join(lines, " ")), " "), "§")
}

// outputMatches reports whether real output is what a page shows, apart from spacing and the varying parts.
func outputMatches(shown, got []string) bool {
	var parts []string
	for {
		end := slices.Index(shown, omission)
		if end < 0 {
			break
		}
		parts, shown = append(parts, regexp.QuoteMeta(maskOutput(shown[:end]))), shown[end+1:]
	}
	parts = append(parts, regexp.QuoteMeta(maskOutput(shown)))
	return regexp.MustCompile("^" + strings.Join(parts, ".*") + "$").MatchString(maskOutput(got))
}

// abridge leaves out the middle of real output, and keeps as many lines at each end as the page has shown.
func abridge(shown, got []string) []string {
	head := slices.Index(shown, omission)
	tail := len(shown) - head - 1
	if head < 0 || head+tail >= len(got) {
		return got
	}
	return slices.Concat(got[:head], []string{omission}, got[len(got)-tail:])
}

func TestOutputMatches(t *testing.T) {
	for _, c := range []struct {
		shown, got string
		want       bool
	}{
		{"Revoked bob in 12 ms on n1.", "Revoked  bob in 1.5 s\non n3.", true},
		{"key UB32ASU3... at 2026-12-26 10:15", "key UDXK2MA7... at 2027-01-02 09:00", true},
		{"_INBOX_UB32ASU3...", "_INBOX_UDXK2MA7...", true},
		{"first\n...\nlast", "first\nsecond\nthird\nlast", true},
		{"first\n...", "other\nfirst", false},
		{"Revoked bob.", "Revoked ann.", false},
		{"valid for 1d", "valid for 7d", false},
		{"confirmed on all 3 nodes", "confirmed on all 2 nodes", false},
		{"", "a warning", false},
		{"done", "done\na warning", false},
	} {
		if got := outputMatches(strings.Split(c.shown, "\n"), strings.Split(c.got, "\n")); got != c.want {
			t.Errorf("%q matches %q: %v", c.got, c.shown, got)
		}
	}
}

func TestUpdateReplacesOnlyOutput(t *testing.T) {
	const text = "Text\n\n```console\n$ one     # fails\nold\n...\n[bob]$ two \\\n  more &\n```\n\n```console\n```\n"
	p := parsePage("page.md", text)
	if len(p.steps) != 3 || !p.steps[0].fails || p.steps[1].user != "bob" || !p.steps[1].inBackground || p.steps[2].kind != readTerminals {
		t.Fatalf("%+v", p.steps)
	}
	for _, s := range p.steps {
		s.rewrite, s.differs = abridge(p.shownOutput(s), []string{"a", "b"}), true
	}
	const want = "Text\n\n```console\n$ one     # fails\na\n...\n[bob]$ two \\\n  more &\na\nb\n```\n\n```console\na\nb\n```\n"
	if got := p.updatedText(); got != want {
		t.Errorf("got:\n%s", got)
	}
}

func TestBlocksInsideListsAreRun(t *testing.T) {
	const console = "1. Text\n\n   ```console\n   $ one\n   old\n   ...\n   ```\n"
	p := parsePage("page.md", console)
	if len(p.steps) != 1 || p.steps[0].text != "one" {
		t.Fatalf("%+v", p.steps)
	}
	s := p.steps[0]
	s.rewrite, s.differs = abridge(p.shownOutput(s), []string{"new", "more"}), true
	if got := p.updatedText(); got != strings.Replace(console, "old", "new", 1) {
		t.Errorf("got:\n%s", got)
	}
	if got := blockCommands("1. Text\n\n   ```\n   unibusctl status\n   ```\n"); len(got) != 1 || !slices.Equal(got[0], []string{"unibusctl status"}) {
		t.Errorf("a plain block has the commands %q", got)
	}
}

// knownSetups are the commands that a page may hide, each with the page that tells the reader to run it, and its words there.
var knownSetups = []struct{ pattern, page, words string }{
	{`^export UNIBUS_RUN_DIR=\$PWD/\.run$|^unibusctl local up$`, "README.md", "make up"},
	{`^unibusctl account add shop\b`, "docs/operate/connect.md", "account add shop"},
	{`^unibusctl token create billing `, "docs/operate/connect.md", "token create billing"},
	{`^nats .* kv add carts `, "docs/operate/connect.md", "kv add carts"},
	{`^nats .* kv put carts `, "docs/operate/connect.md", "kv put carts"},
	{`^unibusctl account add stats$`, "docs/operate/change.md", "$ unibusctl account add stats"},
	{`^unibusctl account grant shop admin$`, "docs/programs/accounts.md", "$ unibusctl account grant shop admin"},
	{`^unibusctl account context shop$`, "docs/programs/accounts.md", "$ unibusctl account context shop"},
	{`^unibusctl token create store7 `, "docs/programs/leaf-nodes.md", "$ unibusctl token create store7"},
	{`^person `, "docs/access/users.md", "$ unibusctl invite create"},
}

// A hidden set-up only waits, or does what an earlier page has told the reader to do.
func TestSetupsAreKnownToReaders(t *testing.T) {
	allowed := `^sh -c 'until unibusctl .*; do sleep \d; done'$`
	for _, known := range knownSetups {
		allowed += "|" + known.pattern
		if !strings.Contains(cluster.ReadRepositoryFile(t, known.page), known.words) {
			t.Errorf("%s no longer shows %q", known.page, known.words)
		}
	}
	allowedPattern := regexp.MustCompile(allowed)
	setupPattern := regexp.MustCompile(`(?m)^<!-- setup: (.*) -->$`)
	for _, name := range pageNames() {
		for _, setup := range setupPattern.FindAllStringSubmatch(cluster.ReadRepositoryFile(t, name), -1) {
			for command := range strings.SplitSeq(setup[1], " && ") {
				if !allowedPattern.MatchString(command) {
					t.Errorf("%s hides a command that its reader has not run; show it: %s", name, command)
				}
			}
		}
	}
}
