package promises

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"unibus.internal/test/tier"
)

// Scripts find every documented command, flag, alias and exit code of unibusctl, and need not say more than before.
func TestCommands(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	old, now := run(t, baseline.bin(t), "unibusctl", "manual"), run(t, today.bin(t), "unibusctl", "manual")
	wantPromisesKept(t, "unibusctl", commandFacts(old), commandFacts(now))
}

// run returns everything that a program prints.
func run(t *testing.T, bin, program string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), filepath.Join(bin, program), args...)
	cmd.Env = []string{"HOME=" + t.TempDir()}
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s %s: %v\n%s", program, strings.Join(args, " "), err, out)
	}
	return string(out)
}

var (
	envVarPattern  = regexp.MustCompile(`\$([A-Z][A-Z_]+)`)
	defaultPattern = regexp.MustCompile(`\(default "?([^")]*)"?\)`)
	choicePattern  = regexp.MustCompile(`^[a-z][a-z-]*$`)
)

// commandFacts reads the manual page of unibusctl. It leaves out the hidden duplicates, which the command reference doesn't show.
func commandFacts(manual string) facts {
	f := newFacts()
	lines := strings.Split(strings.ReplaceAll(manual, `\-`, "-"), "\n")
	section, command := "", ""
	for i, line := range lines {
		macro, text, _ := strings.Cut(line, " ")
		text = strings.Trim(text, `"`)
		switch {
		case macro == ".SH":
			section, command = text, ""
			if section == "GLOBAL FLAGS" {
				command = f.promise("unibusctl")
			}
		case strings.HasPrefix(section, "SUPERSEDED"): // the hidden duplicates
		case macro == ".SS":
			name, arguments, _ := strings.Cut(text, " [flags]")
			command = f.promise("%s", name)
			f.addArguments(command, arguments)
		case macro == ".B" && section == "EXIT STATUS":
			f.promise("exit code %s", text)
		case macro == ".B" && section == "ALIASES":
			f.promise("%s means %s", f.promise("alias %s", text), lines[i+1])
		case macro == ".B" && command != "":
			f.addFlag(command, text, lines[i+1])
		}
	}
	return f
}

// addArguments reads a line such as "ROOM [USER...]".
func (f facts) addArguments(command, usage string) {
	for n, word := range strings.Fields(usage) {
		f.promise("%s takes %d arguments", command, n+1)
		if strings.Contains(word, "...") {
			f.promise("%s takes any number of arguments", command)
		}
		switch choices := strings.Split(word, "|"); {
		case strings.HasPrefix(word, "["):
		case len(choices) > 1 && choicePattern.MatchString(choices[0]): // choices may be added, as for a flag
			f.demand(command, fmt.Sprint("argument ", n+1))
			for _, choice := range choices {
				f.promise("%s accepts %s as argument %d", command, choice, n+1)
			}
		default:
			f.demand(command, "argument "+strings.TrimSuffix(word, "..."))
		}
	}
}

// addFlag reads a flag such as "-r, --role member|admin", and its description.
func (f facts) addFlag(command, spelled, usage string) {
	spelled, value, valued := strings.Cut(strings.ReplaceAll(spelled, ", ", ","), " ")
	for name := range strings.SplitSeq(spelled, ",") {
		flag := f.promise("%s %s", command, name)
		if valued {
			f.promise("%s takes a value", flag)
		} else {
			f.promise("%s takes no value", flag)
		}
		for v := range strings.SplitSeq(value, "|") {
			if strings.Contains(value, "|") && choicePattern.MatchString(v) {
				f.promise("%s can be %s", flag, v)
			}
		}
		for _, v := range envVarPattern.FindAllStringSubmatch(usage, -1) {
			f.promise("%s can be set by $%s", flag, v[1])
		}
		if d := defaultPattern.FindStringSubmatch(usage); d != nil {
			f.promise("%s is %s by default", flag, d[1])
		}
		if strings.Contains(usage, "(required)") {
			f.demand(command, name)
		}
	}
}

func TestManualIsRead(t *testing.T) {
	const page = `.SH GLOBAL FLAGS
.TP
.B "\-j, \-\-json"
print data as JSON
.SH COMMANDS
.SS "unibusctl user add [flags] NAME"
register a public key
.TP
.B "\-\-role member|admin"
what they may do ($UNIBUS_ROLE) (default member)
.SH ALIASES
.TP
.B "enrol"
user add
.SH SUPERSEDED COMMANDS AND FLAGS
.SS "unibusctl user invite [flags]"
create an invite
.SH EXIT STATUS
.TP
.B "2"
wrong usage
`
	withVerbs := func(verbs string) facts { return commandFacts(strings.Replace(page, "NAME", verbs, 1)) }
	if got := brokenPromises(withVerbs("get|put"), withVerbs("get|list")); len(got) != 1 || !strings.Contains(got[0], "accepts put") {
		t.Errorf("one verb added and one removed: %q", got)
	}
	old := commandFacts(page)
	for what, c := range map[string]struct{ change, to, want string }{
		"another command":      {".SH ALIASES", ".SS \"unibusctl user list [flags]\"\nlist\n.TP\n.B \"\\-\\-all\"\nall (required)\n.SH ALIASES", ""},
		"one more choice":      {"member|admin", "member|auditor|admin", ""},
		"an optional argument": {"NAME", "[NAME] [MORE...]", ""},
		"a repeated argument":  {"NAME", "NAME...", ""},
		"a removed command":    {"user add", "user new", "gone: unibusctl user add"},
		"a hidden duplicate":   {"user invite", "user other", ""},
		"a command's alias":    {"enrol", "enlist", "gone: alias enrol"},
		"an alias's meaning":   {"\nuser add\n", "\nuser set\n", "gone: alias enrol means user add"},
		"a removed flag":       {`\-\-role`, `\-\-right`, "gone: unibusctl user add --role"},
		"a removed alias":      {`\-j, `, "", "gone: unibusctl -j"},
		"a value":              {`\-\-json`, `\-\-json FORMAT`, "gone: unibusctl --json takes no value"},
		"a removed choice":     {"member|admin", "member|guest", "gone: unibusctl user add --role can be admin"},
		"a removed variable":   {"($UNIBUS_ROLE)", "", "gone: unibusctl user add --role can be set by $UNIBUS_ROLE"},
		"another default":      {"default member", "default admin", "gone: unibusctl user add --role is member by default"},
		"one more argument":    {"NAME", "NAME KEY", "new: unibusctl user add demands argument KEY"},
		"a required flag":      {"they may do", "they may do (required)", "new: unibusctl user add demands --role"},
		"another exit code":    {`"2"`, `"64"`, "gone: exit code 2"},
	} {
		got := brokenPromises(old, commandFacts(strings.Replace(page, c.change, c.to, 1)))
		if first := strings.Join(got[:min(1, len(got))], ""); first != c.want {
			t.Errorf("%s: %q", what, got)
		}
	}
}
