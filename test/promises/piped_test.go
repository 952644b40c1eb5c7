package promises

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// Scripts read what commands print into a pipe. So the same command lines print the same tables, columns and identifiers on a
// cluster of the baseline and on one of today. Sentences, stderr and what a terminal shows may change.
func TestPipedOutput(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	comparePiped(t, "piped.txt", runPiped)
}

// The same holds for the commands that need the directory of a cluster, here that of local up.
func TestPipedOutputOfLocalCluster(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	comparePiped(t, "piped-local.txt", runPipedLocally)
}

// comparePiped runs a script of testdata with the baseline's programs and with today's, and compares what they print.
func comparePiped(t *testing.T, script string, runOn func(*testing.T, release, []step) [][]string) {
	t.Helper()
	steps, _ := readPipedScript(t, script)
	old, now := runOn(t, baseline, steps), runOn(t, today, steps)
	for i, s := range steps {
		if !s.json {
			wantOnlyDeliberateBreaks(t, "stdout of unibusctl "+s.line, missingLines(old[i], now[i], s.unordered))
		}
	}
}

func TestPipedScriptHasEveryCommand(t *testing.T) {
	t.Parallel()
	steps, skipped := readPipedScript(t, "piped.txt")
	local, _ := readPipedScript(t, "piped-local.txt")
	steps = append(steps, local...)
	documented, _, _ := strings.Cut(baseline.readPage(t, "reference/commands.md"), "\n## Deprecated commands")
	for _, command := range matches(`(?m)^### unibusctl (.*)`, documented) {
		compared := slices.ContainsFunc(steps, func(s step) bool { return !s.json && strings.HasPrefix(s.line+" ", command+" ") })
		if compared == slices.Contains(skipped, command) {
			t.Errorf("testdata/piped.txt and piped-local.txt must either run or skip %q", command)
		}
	}
}

// step is a command line of a script, whose form testdata/piped.txt describes.
type step struct {
	line                       string
	code, head                 int
	json, unordered, sentences bool
}

func readPipedScript(t *testing.T, script string) (steps []step, skipped []string) {
	t.Helper()
	for line := range strings.Lines(today.readFile(t, "test/promises/testdata/"+script)) {
		line, notes, _ := strings.Cut(strings.TrimSpace(line), " # ")
		if line == "" || line[0] == '#' {
			continue
		}
		if rest, ok := strings.CutPrefix(line, "skip "); ok {
			command, _, _ := strings.Cut(rest, ":")
			skipped = append(skipped, command)
			continue
		}
		steps = append(steps, parseStep(t, line, notes))
	}
	return steps, skipped
}

func parseStep(t *testing.T, line, notes string) step {
	t.Helper()
	var s step
	s.line, s.json = strings.CutPrefix(line, "json ")
	for note := range strings.SplitSeq(notes, ", ") {
		var err error
		switch head, isHead := strings.CutPrefix(note, "head "); {
		case note == "": // the line has no notes
		case note == "unordered":
			s.unordered = true
		case note == "sentences":
			s.sentences = true
		case isHead:
			s.head, err = strconv.Atoi(head)
		default:
			s.code, err = strconv.Atoi(note)
		}
		if err != nil {
			t.Fatalf("%s: unknown note %q", line, note)
		}
	}
	return s
}

// pipedFiles are in the working directory of the script.
var pipedFiles = map[string]string{
	"old.conf":    "accounts { shop { users: [{user: till, password: secret}] } }\n",
	"keys.json":   `{"keys":[{"kty":"EC","crv":"P-256","kid":"one","x":"f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU","y":"x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0"}]}`,
	"more.env":    "ACCOUNT_1=\"ci disk=100MB\"\n",
	"nodes.txt":   "n1\nn2\n",
	"access.yaml": "rooms:\n  planned:\n    members: {admin: owner}\n",
	"users.json":  `{"kind":"user","handle":"imported","sign_pub":"3b6a27bcceb6a42d62a3a8d02a6f0d73653215771de243a63ac048a18b59da29","role":"member","status":"active","expires_at":null}` + "\n",
}

// runPiped runs steps with the programs of a release on a new cluster.
func runPiped(t *testing.T, r release, steps []step) (printed [][]string) {
	t.Helper()
	c := cluster.Start(t, cluster.Options{Bin: r.bin(t), Authcallout: true, Membership: true, Long: true, Accounts: []string{"shop"}})
	defer func() {
		for _, i := range c.Nodes() {
			c.Kill(i)
		}
	}()
	// A profile that begins with all addresses has none to learn, and so lists the same in every release.
	apis := c.APIURL(1) + "," + c.APIURL(2) + "," + c.APIURL(3)
	values := []string{"{dir}", c.Dir, "{api}", c.APIURL(1), "{apis}", apis, "{nats}", c.NATSURL(1)}
	return r.runSteps(t, steps, c.Dir, values, func(dir string, args []string) cluster.Result {
		timedOut := func(got cluster.Result) bool { return args[0] == "doctor" && got.DoctorTimedOut() }
		return c.RepeatAfterStall(func() cluster.Result { return runIn(dir, c.CLICommand(nil, args...)) }, timedOut)
	})
}

// runPipedLocally runs steps with the programs of a release, whose first one starts a local cluster.
func runPipedLocally(t *testing.T, r release, steps []step) (printed [][]string) {
	t.Helper()
	local := cluster.NewLocalRunner(t)
	local.Bin = r.bin(t)
	defer local.Must(0, "down")
	return r.runSteps(t, steps, local.Dir, []string{"{dir}", local.Dir}, func(dir string, args []string) cluster.Result {
		return runIn(dir, local.CLICommand(local.Home, args...))
	})
}

func runIn(dir string, cmd *exec.Cmd) cluster.Result {
	var stderr strings.Builder
	cmd.Dir, cmd.Stderr = dir, &stderr
	stdout, _ := cmd.Output() // the exit code tells
	return cluster.Result{Stdout: string(stdout), Stderr: stderr.String(), Code: cmd.ProcessState.ExitCode()}
}

// runSteps runs steps in a new working directory, and returns the masked lines that each has printed.
// values has pairs of a placeholder and its value.
func (r release) runSteps(
	t *testing.T, steps []step, clusterDir string, values []string, unibusctl func(dir string, args []string) cluster.Result,
) (printed [][]string) {
	t.Helper()
	dir := t.TempDir()
	for name, text := range pipedFiles {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	paths := strings.NewReplacer(clusterDir, "DIR", dir, "DIR")
	for _, s := range steps {
		args := append(strings.Fields(strings.NewReplacer(values...).Replace(s.line)), "--yes")
		if s.json {
			args = append(args, "--json")
		}
		got := unibusctl(dir, args)
		if got.Code != s.code {
			t.Errorf("release %s: unibusctl %s: exit code %d, want %d\n%s%s", r, s.line, got.Code, s.code, got.Stdout, got.Stderr)
		}
		if v := any(nil); s.json && json.Unmarshal([]byte(got.Stdout), &v) == nil {
			newFacts().addShape("", v, func(field, value string) { values = append([]string{"{" + field + "}", value}, values...) })
		}
		lines := maskedLines(paths.Replace(got.Stdout))
		if s.head > 0 {
			lines = lines[:min(s.head, len(lines))]
		}
		if s.sentences {
			lines = withoutSentences(lines)
		}
		printed = append(printed, lines)
	}
	return printed
}

// masks replace what differs from run to run, in this order.
var masks = []struct {
	pattern *regexp.Regexp
	with    string
}{
	{regexp.MustCompile(`\bub[a-z]_[\w-]+`), "SECRET"},
	{regexp.MustCompile(`\bage1\w+`), "RECIPIENT"},
	{regexp.MustCompile(`[UAXS][A-Z2-7]{55,}`), "NKEY"},
	{regexp.MustCompile(`\bU[A-Z2-7]{7}\.\.\.`), "NKEY..."},
	{regexp.MustCompile(`\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z`), "TIME"},
	{regexp.MustCompile(`\b[0-9a-f]{64}\b`), "HASH"},
	{regexp.MustCompile(`\b[0-9a-f]{8,32}\b`), "ID"},
	{regexp.MustCompile(`[+-]?\b\d+(\.\d+)? ?(µs|ms|s)\b`), "DURATION"},
	{regexp.MustCompile(`\d+(\.\d+)? ?(B|KiB|MiB|GiB|kB|MB|GB)\b`), "SIZE"},
	{regexp.MustCompile(`\d+`), "N"},
	{regexp.MustCompile(` {2,}`), "  "}, // columns are as wide as their values
}

func maskedLines(stdout string) (lines []string) {
	for _, m := range masks {
		stdout = m.pattern.ReplaceAllString(stdout, m.with)
	}
	for line := range strings.Lines(stdout) {
		lines = append(lines, strings.TrimRight(line, " \n"))
	}
	return lines
}

// noChangePattern matches the documented start of a sentence which says that nothing had to change.
var noChangePattern = regexp.MustCompile(
	`^already_(owner|writer|reader|revoked|suspended|active|rotated|archived|removed|invited|declined|granted|left)?`)

// withoutSentences returns masked lines without their prose, which is any cell of three or more words. A line that is only prose
// is dropped. In a table, the cell keeps its place.
func withoutSentences(lines []string) (kept []string) {
	const sentence = "SENTENCE"
	for _, line := range lines {
		cells := strings.Split(line, "  ")
		for i, cell := range cells {
			if state := noChangePattern.FindString(cell); state != "" {
				cells[i] = state
			} else if len(strings.Fields(cell)) >= 3 {
				cells[i] = sentence
			}
		}

		line = strings.Join(cells, "  ")
		if text := strings.TrimSpace(line); text != sentence && text != "" {
			kept = append(kept, line)
		}
	}
	return kept
}

func TestWithoutSentences(t *testing.T) {
	const stdout = "already_active ann\nadded user ann\n\nubi_secret\nSTATUS  CHECK    DETAIL\nok      streams  all are there\n  run it again\n"
	want := []string{"already_active", "SECRET", "STATUS  CHECK  DETAIL", "ok  streams  SENTENCE"}
	if got := withoutSentences(maskedLines(stdout)); !slices.Equal(got, want) {
		t.Errorf("%q", got)
	}
}

// missingLines returns what a script that reads the old output misses in the new one. An output of
// at most one line is a value, and stays as it is. A longer one may gain lines, and columns at the end.
func missingLines(old, now []string, unordered bool) (problems []string) {
	if len(old) <= 1 {
		if !slices.Equal(old, now) {
			return []string{fmt.Sprintf("%q became %q", old, now)}
		}
		return nil
	}
	rest := now
	for _, want := range old {
		i := slices.IndexFunc(rest, func(line string) bool {
			return line == want || strings.HasPrefix(line, want+"  ") || strings.HasPrefix(line, want+"\t")
		})
		switch {
		case i < 0:
			problems = append(problems, fmt.Sprintf("gone: %q", want))
		case !unordered:
			rest = rest[i+1:]
		}
	}
	return problems
}

func TestMissingLines(t *testing.T) {
	const table, value = "NAME  ROLE\nann   admin\nbobby  member\n", "added user \"ann\" in 7 ms\n"
	for what, c := range map[string]struct{ old, now, want string }{
		"other numbers":       {value, "added user \"ann\" in 1.2 s\n", ""},
		"other widths":        {table, "NAME     ROLE\nann      admin\nbobby    member\n", ""},
		"one more column":     {table, "NAME  ROLE  KEY\nann  admin  a\nbobby  member  b\n", ""},
		"one more line":       {table, table + "2 users\n", ""},
		"a column in between": {table, "NAME  KEY  ROLE\nann  admin\nbobby  member\n", `gone: "NAME  ROLE"`},
		"a longer word":       {table, "NAME  ROLE\nann  administrator\nbobby  member\n", `gone: "ann  admin"`},
		"another order":       {table, "NAME  ROLE\nbobby  member\nann  admin\n", `gone: "bobby  member"`},
		"a reworded value":    {value, "Added ann\n", `["added user \"ann\" in DURATION"] became ["Added ann"]`},
		"text beside a value": {"17\n", "stored as\n17\n", `["N"] became ["stored as" "N"]`},
		"text for nothing":    {"", "no rooms\n", `[] became ["no rooms"]`},
	} {
		if got := strings.Join(missingLines(maskedLines(c.old), maskedLines(c.now), false), "; "); got != c.want {
			t.Errorf("%s: %s", what, got)
		}
	}
}
