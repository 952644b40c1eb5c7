package promises

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"
	"golang.org/x/tools/txtar"

	"unibus.internal/test/cluster"
	"unibus.internal/test/controls"
	"unibus.internal/test/tier"
)

// Applications that were compiled with the baseline's SDK keep working: its TestSDK passes with today's programs.
func TestFormerSDK(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	overlay, err := controls.Overlay(baseline.tree(t), t.TempDir(), []controls.Edit{
		{File: "test/rooms/room_conversion_test.go", Old: `"passer is writer"`, New: `"passer is now writer"`}, // a sentence isn't promised

		// This follows the upgrade step for new queues.
		{File: "bus/client/example_test.go", Old: `"images", Durable: true`, New: `"images", Durable: true, Retention: bus.Retention{Jobs: true}`},

		// The test sets up its users with server code, which must accept today's storage format. The SDK never reads that format.
		{File: "bus/stream/level.go", Old: "NewestLevel = Level12", New: "NewestLevel = Level12 + 1"},
	})
	if err != nil {
		t.Fatal(err)
	}

	cmd := exec.CommandContext(t.Context(), "go", "test", "-count=1", "-vet=off", "-timeout=60m", "-run", "^TestSDK$", "./rooms")
	cmd.Dir = filepath.Join(baseline.tree(t), "test")
	cmd.Env = append(os.Environ(), cluster.ProgramsEnv+"="+today.bin(t), "GOWORK=off", "CGO_ENABLED=0", "UNIBUS_FULL=", tier.Env+"=",
		"GOFLAGS="+os.Getenv("GOFLAGS")+" -overlay="+overlay) // which also reaches the go command that the test runs
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("TestSDK of %s fails with today's programs: %v\n%s", baseline, err, out)
	}
}

// scriptAmendments change the lines of the baseline's scripts that check a deliberate break, or something that isn't promised, such
// as help, a sentence or a hidden command.
var scriptAmendments = []controls.Edit{
	// These lines use hidden commands and flags that are gone.
	{File: scriptDir + "api.txtar", Old: "unibusctl user invite --expires 10s", New: "unibusctl invite create --expires 10s"},
	{File: scriptDir + "manual.txtar", Old: `stdout '^\.B "\\-\\-kv\\-replicas 3"'`},
	{File: scriptDir + "identity.txtar", Old: `exec unibusctl identity convert d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a
stdout '^nkey +U[A-Z2-7]{55}$'
exits 0 unibusctl identity convert D75A980182B10AB7D54BFED3C964073A0EE172F3DAA62325AF021A68F707511A
exits 1 unibusctl identity convert UABC`},
	{File: scriptDir + "identity.txtar", Old: "unibusctl identity convert 0100", New: "unibusctl user add --handle john --sign-pub 0100"},
	{File: scriptDir + "identity.txtar", Old: "unibusctl identity convert eeff", New: "unibusctl user add --handle john --sign-pub eeff"},

	// A recovery needs the operator's statements.
	{
		File: scriptDir + "recovery.txtar", Old: "second.age --age-identity safe.key --backups none",
		New: "second.age --age-identity safe.key --backups none --revoked none --old-cluster lost",
	},

	// An empty flag is now a usage error.
	{File: scriptDir + "empty_values.txtar", Old: "1 unibusctl invite create --expires-after ''", New: "2 unibusctl invite create --expires-after ''"},
	{File: scriptDir + "empty_values.txtar", Old: "1 unibusctl hook create ops --name h --expires ''", New: "2 unibusctl hook create ops --name h --expires ''"},
	{File: scriptDir + "empty_values.txtar", Old: "1 unibusctl hook renew ops h --expires ''", New: "2 unibusctl hook renew ops h --expires ''"},
}

const scriptDir = "cli/unibusctl/testdata/script/"

// The baseline's scripts end with the same exit codes, and print the same for programs. What stderr says to people may change.
func TestFormerScripts(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	tree := baseline.tree(t)
	amended, err := controls.Apply(tree, scriptAmendments)
	if err != nil {
		t.Fatalf("scriptAmendments: %v", err)
	}
	scripts, err := filepath.Glob(filepath.Join(tree, scriptDir, "*.txtar"))
	if err != nil || len(scripts) < 10 {
		t.Fatalf("%d scripts: %v", len(scripts), err)
	}

	dir := t.TempDir()
	for _, path := range scripts {
		name := filepath.Base(path)
		text, ok := amended[path]
		if !ok {
			text = baseline.readFile(t, scriptDir+name)
		}
		if err := os.WriteFile(filepath.Join(dir, name), stripStderrChecks([]byte(text)), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	bin := today.bin(t)
	testscript.Run(t, testscript.Params{
		Dir:                 dir,
		RequireExplicitExec: true,
		ContinueOnError:     true,
		Cmds:                map[string]func(*testscript.TestScript, bool, []string){"exits": exits},
		Setup: func(env *testscript.Env) error {
			env.Setenv("PATH", bin+string(filepath.ListSeparator)+env.Getenv("PATH"))
			return nil
		},
	})
}

// stripStderrChecks removes what a script expects on stderr, but not that it is empty.
func stripStderrChecks(script []byte) []byte {
	archive := txtar.Parse(script)
	lines := strings.Split(string(archive.Comment), "\n")
	for i, line := range lines {
		if strings.HasPrefix(line, "stderr ") || strings.HasPrefix(line, "cmp stderr ") {
			lines[i] = ""
		}
	}
	archive.Comment = []byte(strings.Join(lines, "\n"))
	return txtar.Format(archive)
}

func exits(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 2 {
		ts.Fatalf("usage: exits CODE COMMAND [ARG...]")
	}
	err := ts.Exec(args[1], args[2:]...)
	code := 0
	if failed := (*exec.ExitError)(nil); errors.As(err, &failed) {
		code = failed.ExitCode()
	} else {
		ts.Check(err)
	}
	if strconv.Itoa(code) != args[0] {
		ts.Fatalf("%v exits %d, want %s", args[1:], code, args[0])
	}
}
