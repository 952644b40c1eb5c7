package join

import (
	"os"
	"path/filepath"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

func newTestJoin(t *testing.T, profile string) *Session {
	t.Helper()
	env := map[string]string{"XDG_CONFIG_HOME": t.TempDir()}
	s := &Session{Console: &term.Console{Env: func(name string) string { return env[name] }}, Token: "ubi_0123456789abcdef_secret"}
	if err := s.FindProfile(profile, ""); err != nil {
		t.Fatal(err)
	}
	return s
}

// Only a generated profile is temporary. A rejected invite removes it with its contents, and an accepted one renames
// it.
func TestOnlyAGeneratedProfileIsTemporary(t *testing.T) {
	for profile, want := range map[string]bool{
		"": true, "joining-staff": false,
		filepath.Join(t.TempDir(), "joining-0123456789abcdef"): false,
	} {
		if got := newTestJoin(t, profile).hasTemporaryProfile(); got != want {
			t.Errorf("--profile %q is temporary: %v, want %v", profile, got, want)
		}
	}
}

func TestJoinKeepsAnotherCAInTheUsersDirectory(t *testing.T) {
	j := newTestJoin(t, t.TempDir())
	if err := os.WriteFile(j.Profile.CA, []byte("the CA of the mail server\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := j.writeCA([]byte("ours\n")); bus.CodeOf(err) != bus.Conflict {
		t.Errorf("ca.crt is overwritten: %v", err)
	}
	if err := j.writeCA([]byte("the CA of the mail server\n")); err != nil {
		t.Errorf("the same CA: %v", err)
	}
}
