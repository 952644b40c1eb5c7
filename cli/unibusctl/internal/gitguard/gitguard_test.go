package gitguard

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

const key = "AGE-SECRET-KEY-1NOTAREALONE"

func enterRepository(t *testing.T) {
	t.Helper()
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip("there is no git")
	}
	t.Chdir(t.TempDir())
	t.Setenv("HOME", t.TempDir())
	t.Setenv("XDG_CONFIG_HOME", "")
	git(t, "init")
}

func git(t *testing.T, args ...string) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), "git", args...).Output()
	if err != nil {
		t.Fatal(err)
	}
	return strings.Join(strings.Fields(string(out)), " ")
}

func write(t *testing.T, text string, names ...string) {
	t.Helper()
	for _, name := range names {
		if err := errors.Join(os.MkdirAll(filepath.Dir(name), 0o700), os.WriteFile(name, []byte(text), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
}

func TestWhatGitTakes(t *testing.T) {
	for present, want := range map[string]string{
		"passphrase": ".gitignore monitoring/unibus.rules.yml nodes.env",
		"main.tf":    ".gitignore main.tf mine.key monitoring/alertmanager.yml monitoring/unibus.rules.yml nodes.env",
		".gitignore": ".gitignore mine.key monitoring/alertmanager.yml monitoring/unibus.rules.yml nodes.env",
	} {
		t.Run(present, func(t *testing.T) {
			enterRepository(t)
			write(t, "notes", present)
			var texts []string
			for range 2 {
				if err := Protect("nodes.env", Secrets{Made: []string{"my [keys]", t.TempDir()}, Given: []string{"passphrase", ""}}); err != nil {
					t.Fatal(err)
				}
				write(t, "", "nodes.env", "my [keys]/ops.nk", "mine.key", "monitoring/alertmanager.yml", "monitoring/unibus.rules.yml")
				text, _ := os.ReadFile(ignoreFile)
				texts = append(texts, string(text))
			}
			if texts[0] != texts[1] {
				t.Errorf("a second call has changed the file: %q", texts)
			}
			if got := git(t, "ls-files", "--others", "--exclude-standard"); got != want {
				t.Errorf("Git takes %s, want %s", got, want)
			}
		})
	}
}

func TestFindExposed(t *testing.T) {
	enterRepository(t)
	outside := filepath.Join(t.TempDir(), "key")
	write(t, key, "keys/added", "keys/new", "keys/ignored", "unnamed", outside)
	write(t, "plain", "keys/ca.crt", "keys/route.pass", "rclone.conf")
	git(t, "add", "keys/added", "keys/ca.crt")
	write(t, "ignored\nadded\n", ignoreFile)
	exposed, err := FindExposed(t.Context(), []Path{
		{Name: "keys"}, {Name: "keys/new"}, {Name: "rclone.conf", IsSecret: true}, {Name: outside}, {Name: "absent"}, {IsSecret: true},
	})
	root, _ := findRepository(".")
	if got := strings.ReplaceAll(fmt.Sprint(exposed), root+"/", ""); got != "{[keys/added] [keys/new keys/route.pass rclone.conf]}" || err != nil {
		t.Error(got, err)
	}
}

func TestSecretIsFoundInAnyEncoding(t *testing.T) {
	wide := strings.Join(strings.Split(key, ""), "\x00") + "\x00"
	for _, text := range []string{"\uFEFF" + key, "\xff\xfe" + wide, wide, "\x00\x01\n" + key} {
		file := filepath.Join(t.TempDir(), "key")
		write(t, text, file)
		if !containsSecret(file) {
			t.Errorf("no secret is found in %q", text)
		}
	}
}

func TestFailureOfGitIsTold(t *testing.T) {
	enterRepository(t)
	write(t, key, "key")
	write(t, "plain", "notes", ".git/index")
	if _, err := FindExposed(t.Context(), []Path{{Name: "key"}}); !strings.Contains(fmt.Sprint(err), "index") {
		t.Errorf("with a damaged index: %v", err)
	}
	if _, err := FindExposed(t.Context(), []Path{{Name: "notes"}}); err != nil {
		t.Errorf("without a secret: %v", err)
	}
	t.Setenv("PATH", "")
	if _, err := FindExposed(t.Context(), []Path{{Name: "key"}}); err != nil {
		t.Errorf("without Git: %v", err)
	}
}
