package userfile

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/nkey/nkeytest"
)

// A file that others can read is refused, except in the credentials directory of
// systemd. If a file contains no user's seed, the error names the file and never
// quotes its content.
func TestReadSeed(t *testing.T) {
	dir := t.TempDir()
	pair, err := nkeytest.NewPair(nkeys.PrefixByteUser)
	if err != nil {
		t.Fatal(err)
	}
	seed, err := pair.Seed()
	if err != nil {
		t.Fatal(err)
	}
	account, err := nkeytest.NewPair(nkeys.PrefixByteAccount)
	if err != nil {
		t.Fatal(err)
	}
	wrong, err := account.Seed()
	if err != nil {
		t.Fatal(err)
	}
	for name, f := range map[string]struct {
		data string
		mode os.FileMode
		want string // in the error; empty: none
	}{
		"good":    {" " + string(seed) + "\r\n", 0o600, ""},
		"group":   {string(seed), 0o640, "others can read (mode 0640)"},
		"world":   {string(seed), 0o604, "others can read (mode 0604)"},
		"account": {string(wrong), 0o600, "not of a user"},
		"text":    {"my diary", 0o600, "holds no nkey seed"},
		"long":    {strings.Repeat("a", maxSecretFileSize+1), 0o600, "is too large for a key: it has 65537 bytes"},
	} {
		path := filepath.Join(dir, name)
		if err := errors.Join(os.WriteFile(path, []byte(f.data), f.mode), os.Chmod(path, f.mode)); err != nil {
			t.Fatal(err)
		}
		got, err := ReadSeed(path)
		switch {
		case f.want != "" && (bus.CodeOf(err) != bus.Invalid || !strings.Contains(err.Error(), f.want) ||
			strings.Contains(err.Error(), f.data)):
			t.Errorf("%s: %v, want %q", name, err, f.want)
		case f.want == "" && err != nil:
			t.Errorf("%s: %v", name, err)
		case f.want == "":
			if again, _ := got.Seed(); string(again) != string(seed) {
				t.Errorf("%s: another seed came back", name)
			}
		}
	}
	if _, err := ReadSeed(filepath.Join(dir, "none")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a missing file: %v", err)
	}
	t.Setenv("CREDENTIALS_DIRECTORY", dir)
	if _, err := ReadSeed(filepath.Join(dir, "group")); err != nil {
		t.Errorf("a credential of systemd: %v", err)
	}
}

// A service may read a file of another user through its group, because root gives it
// keys in this way. The mode of a container's secret does not matter. A file with
// other readers is refused.
func TestSecretFilePermissions(t *testing.T) {
	path := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	given := os.Geteuid() == 0 && os.Chown(path, 4711, 0) == nil // otherwise the file stays our own
	for _, c := range []struct {
		at      string
		mode    os.FileMode
		refused bool
	}{
		{path, 0o640, !given},
		{path, 0o660, true},
		{path, 0o644, true},
		{"/run/secrets/key", 0o444, false},
		{"/run/secrets/../key", 0o444, true},
	} {
		if err := os.Chmod(path, c.mode); err != nil {
			t.Fatal(err)
		}
		info, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		if err := checkSecretFileMode(c.at, info); (err != nil) != c.refused {
			t.Errorf("%s of mode %04o: %v", c.at, c.mode, err)
		}
	}
}
