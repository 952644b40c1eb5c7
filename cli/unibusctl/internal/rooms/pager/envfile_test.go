package pager

import (
	"maps"
	"slices"
	"strings"
	"testing"
)

// A file means the same whichever editor has saved it, and nothing in a value is expanded.
func TestParseEnvFile(t *testing.T) {
	const text = "NTFY=https://ntfy.example.org  \n# comment\n; comment\n\n  export NTFY_PASSWORD = pa#ss $HOME/x\n" +
		"COMMAND='printf \"a\\n\" \\\n| cat'\nB=\"say \\\"$X\\\" \\n\"\nC=one\\\ntwo\\ \nEMPTY=\nnonsense\nD=it's"
	want := map[string]string{
		"NTFY": "https://ntfy.example.org", "NTFY_PASSWORD": "pa#ss $HOME/x", "COMMAND": "printf \"a\\n\" \\\n| cat",
		"B": `say "$X" \n`, "C": "onetwo ", "EMPTY": "", "D": "it's",
	}
	windows := strings.ReplaceAll(text, "\n", "\r\n")
	wide := []byte{0xff, 0xfe}
	for _, b := range []byte(windows) {
		wide = append(wide, b, 0)
	}
	for name, data := range map[string]string{"plain": text, "Notepad": "\uFEFF" + windows, "PowerShell": string(wide)} {
		file, err := ParseEnvFile([]byte(data))
		got, ignored := file.Values(), file.Ignored
		if err != nil || !maps.Equal(got, want) || !slices.Equal(ignored, []int{12}) {
			t.Errorf("%s: %q, ignored %d, %v", name, got, ignored, err)
		}
	}
	if _, err := ParseEnvFile([]byte("A=1\nNTFY_TOKEN='secret\n")); err == nil || !strings.Contains(err.Error(), "line 2") ||
		strings.Contains(err.Error(), "secret") {
		t.Errorf("an open quote: %v", err)
	}
}

// The parser keeps a comment in the value, as systemd does, and also says how a shell reads the line.
func TestCommentsAfterValues(t *testing.T) {
	const none = "no comment"
	for line, want := range map[string][2]string{
		"A=alerts  # it's checked": {"alerts  # it's checked", "alerts"},
		"A=a b\t#c #d":             {"a b\t#c #d", "a b"},
		"A= # nothing":             {"# nothing", ""},
		`A="a # b" # c`:            {"a # b# c", "a # b"},
		"A='a # b'":                {"a # b", none},
		"A=a#b\n # c":              {"a#b", none},
		"A=#b":                     {"#b", none},
		"A=echo 'a # b'":           {"echo 'a # b'", none},
	} {
		file, err := ParseEnvFile([]byte(line))
		if err != nil || len(file.Assignments) != 1 {
			t.Fatalf("%q: %v, %v", line, file, err)
		}
		got := [2]string{file.Assignments[0].Value, none}
		if before := file.Assignments[0].BeforeComment; before != nil {
			got[1] = *before
		}
		if got != want {
			t.Errorf("%q: %q, want %q", line, got, want)
		}
	}
}

// No input panics, or gives a variable that an environment cannot hold.
func FuzzParseEnvFile(f *testing.F) {
	for _, seed := range []string{"A=1", "export A='1\n2'\\", "A=\"\\", "\xff\xfeA\x00=\x00", "A='' \"\"x\\\n"} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		file, _ := ParseEnvFile(data)
		for name, value := range file.Values() {
			if name == "" || strings.ContainsAny(name, "=\x00") || strings.Contains(value, "\x00") {
				t.Errorf("%q=%q", name, value)
			}
		}
	})
}

// Values returns the last value of each name.
func (f EnvFile) Values() map[string]string {
	values := map[string]string{}
	for _, a := range f.Assignments {
		values[a.Name] = a.Value
	}
	return values
}

func TestEnvFileLinesAreLimited(t *testing.T) {
	if _, err := ParseEnvFile([]byte(strings.Repeat("a\n", maxEnvFileLines+1))); err == nil || !strings.Contains(err.Error(), "limit of 10000 lines") {
		t.Errorf("got %v", err)
	}
}
