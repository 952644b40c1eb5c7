package rooms

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// After join, and again after a rotation, the nats CLI reaches JetStream through its context, and env has the same
// prefixes for programs.
func (w *world) clientSettingsFollowTheKey(t *testing.T) {
	w.mustRun(t, "room", "create", "prefixes", "--durable")
	var invite struct{ Join string }
	noError(t, json.Unmarshal([]byte(w.mustRun(t, "invite", "create", "nadia", "--room", "prefixes:writer", "--json")), &invite))
	home := filepath.Join(t.TempDir(), "it's $(my) home")
	run := func(words ...string) string {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), "sh", "-c", strings.Join(words, " "))
		cmd.Env = []string{"XDG_CONFIG_HOME=" + home, "PATH=" + w.Bin + ":" + filepath.Dir(cluster.NatsCLI(t)) + ":" + os.Getenv("PATH")}
		stderr := new(strings.Builder)
		cmd.Stderr = stderr
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("%v: %v: %s%s", words, err, out, stderr)
		}
		return string(out)
	}
	run(invite.Join)
	identity := filepath.Join(home, "unibus", "nadia", "identity.nk")
	check := func() {
		t.Helper()
		me := team.PublicKey(t, identity)
		got := run(`eval "$(unibusctl env --shell)"; echo "$UNIBUS_IDENTITY|$UNIBUS_INBOX_PREFIX|$UNIBUS_JS_PREFIX|$ME";`,
			`test -f "$UNIBUS_CA"`)
		if want := identity + "|_INBOX_" + me + "|js." + me + "|" + me + "\n"; got != want {
			t.Errorf("env --shell gives %q, want %q", got, want)
		}
		var env struct{ Client map[string]string }
		if err := json.Unmarshal([]byte(run("unibusctl env --json")), &env); err != nil || env.Client["js_prefix"] != "js."+me {
			t.Errorf("env --json gives %v: %v", env.Client, err)
		}
		if got := run("nats stream ls --names"); got != "ROOM_prefixes\n" {
			t.Errorf("the nats CLI finds the streams %q", got)
		}
	}
	check()
	next := team.NewPerson(t, "nadia")
	run("unibusctl user rotate nadia --yes --sign-pub", next.Key().NKey(), bus.Command("&& mv %s %s", next.SeedFile(t), identity))
	check()
}
