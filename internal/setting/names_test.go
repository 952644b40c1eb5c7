package setting

import (
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func TestMistakesInAFile(t *testing.T) {
	const unknown = " is not a setting of unibus-membership"
	for name, want := range map[string]string{
		"UNIBUS_MAX_WEBSOCKETS": "",
		"GOMEMLIMIT":            "",
		"HTTPS_PROXY":           "",
		"NATS_CA":               "",
		"UNIBUS_MAX_WEBSOCKET":  unknown + ", did you mean UNIBUS_MAX_WEBSOCKETS?",
		"UNIBUS_WEBSOCKETS":     unknown + ", did you mean UNIBUS_MAX_WEBSOCKETS?",
		"UNIBUS_ROOM_RATE":      unknown + ", did you mean UNIBUS_RATE_ROOM?",
		"UNIBUS_LAESE":          unknown + ", did you mean UNIBUS_LEASE?",
		"unibus_lease":          unknown + ", did you mean UNIBUS_LEASE?",
		"UNIBSU_LEASE":          unknown + ", did you mean UNIBUS_LEASE?",
		"UNIBUS-LOG-FORMAT":     unknown + ", did you mean UNIBUS_LOG_FORMAT?",
		"MAX_WEBSOCKETS":        unknown + ", did you mean UNIBUS_MAX_WEBSOCKETS?",
		"UNIBUS_DEBUG":          unknown,
		"UNIBUS_":               unknown,
		"UNIBUS_USER_TTL":       " is a setting of unibus-authcallout, and not of unibus-membership",
	} {
		got := ""
		if m := Check(membership, name); m != nil {
			got = strings.TrimPrefix(m.Problem, name)
		}
		if got != want {
			t.Errorf("%s: %q, want %q", name, got, want)
		}
	}
}

func TestMistakesInAnEnvironment(t *testing.T) {
	for _, c := range []struct{ program, environ, want string }{
		{unibusctl, "LEASE=1 CA=x UNIBUS_NODE=n1 UNIBUS_ROOM=ops UNIBUS_PROFIL=x UNIBUS_DEBUG=1", "UNIBUS_DEBUG UNIBUS_PROFIL"},
		{authcallout, "UNIBUS_MONITOR_URL=x UNIBUS_PROFILE=x UNIBUS_USER_TTL=1h UNIBUS_MAX_WEBSOCKETS=0", "UNIBUS_MAX_WEBSOCKETS"},
		{membership, "UNIBUS_PORT=1", "UNIBUS_PORT"},
		{membership, "KUBERNETES_SERVICE_HOST=k UNIBUS_PORT=1 UNIBUS_API_SERVICE_HOST=h UNIBUS_PORT_8470_TCP_ADDR=h UNIBUS_LEAS=1", "UNIBUS_LEAS"},
	} {
		var got []string
		for _, m := range CheckEnviron(c.program, strings.Fields(c.environ)) {
			got = append(got, m.Name)
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s with %s: %q, want %s", c.program, c.environ, got, c.want)
		}
	}
}

// Whoever adds a variable to a program must add it here, or the program would warn about it.
func TestEveryVariableOfTheProgramsIsKnown(t *testing.T) {
	pattern := regexp.MustCompile(`"(UNIBUS_[A-Z_]*[A-Z])["=]`)
	for program, dir := range map[string]string{
		unibusctl: "../../cli/unibusctl", authcallout: "../../services/authcallout", membership: "../../services/membership",
	} {
		var environ []string
		tree := os.DirFS(dir)
		err := fs.WalkDir(tree, ".", func(path string, _ fs.DirEntry, err error) error {
			isOfTests := strings.HasSuffix(path, "_test.go") || strings.Contains(path, "/cmdtest/")
			if err != nil || !strings.HasSuffix(path, ".go") || isOfTests {
				return err
			}
			text, err := fs.ReadFile(tree, path)
			for _, m := range pattern.FindAllSubmatch(text, -1) {
				environ = append(environ, string(m[1]))
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range CheckEnviron(program, environ) {
			if m.Name != "UNIBUS_ACCESS" && m.Name != "UNIBUS_AUDIT" { // these are names of streams
				t.Error(m.Problem)
			}
		}
		for _, name := range Names(program) {
			if !slices.Contains(environ, name) {
				t.Errorf("%s does not read %s", program, name)
			}
		}
	}
}
