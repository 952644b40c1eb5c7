package accesscmd

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus/wire/protocol"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdtest"
)

func TestEnvMakesOnlyCAFilesAbsolute(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	key, _ := nkeys.CreateUser(nkeys.AlgEd25519)
	seed, _ := key.Seed()
	if err := os.WriteFile("user.nk", seed, 0o600); err != nil {
		t.Fatal(err)
	}

	for ca, want := range map[string]string{protocol.SystemCA: protocol.SystemCA, "ca.crt": filepath.Join(dir, "ca.crt")} {
		a, _, stderr := cmdtest.NewApp()
		a.Settings.CA = ca
		a.Settings.Identity = "user.nk"

		got, err := loadClientSettings(a)
		if err != nil || got.CA != want {
			t.Errorf("--ca %s: got %q, %v, want %q", ca, got.CA, err, want)
		}

		// Other NATS clients don't know the keyword, so env --shell explains it.
		err = printClientVariables(a)
		if hasNote := strings.Contains(stderr.String(), "Leave out their CA option"); err != nil || hasNote != (ca == protocol.SystemCA) {
			t.Errorf("--ca %s: env --shell printed %q on stderr, and returned %v", ca, stderr, err)
		}
	}
}
