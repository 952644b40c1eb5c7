package tier

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

// A test that gives up is green for nobody but the runner, which has asked for that. The tests that it starts have not.
func TestGiveUpFailsOutsideTheRunner(t *testing.T) {
	const childEnv = "UNIBUS_TEST_GIVES_UP"
	if os.Getenv(childEnv) != "" {
		GiveUp(t, "children see %q", os.Getenv(SecondTryEnv))
	}
	for value, want := range map[string]string{"": "--- FAIL", "1": "--- SKIP"} {
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.run=^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), childEnv+"=1", SecondTryEnv+"="+value)
		if out, _ := cmd.Output(); !strings.Contains(string(out), want) || !strings.Contains(string(out), `children see ""`) {
			t.Errorf("%s=%s: want %s:\n%s", SecondTryEnv, value, want, out)
		}
	}
}
