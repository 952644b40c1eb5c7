package backup

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// A lost cluster comes back from a directory that also holds archived, unrelated and future-dated files, and a revoked user stays
// revoked. While the only file with the revocation is archived, both the recovery and the drill stop.
//
// A cluster on one machine is recovered in two steps: recovery restore chooses the backups and writes the keys, and restore loads them.
func TestRecoveryFromAnUntidyDestination(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	l := cluster.NewLocalRunner(t)
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctl := func(code int, words string, args ...string) string {
		t.Helper()
		return l.CLI(l.Home, code, words, args...)
	}
	home := func(name string) string { return filepath.Join(l.Home, name) }
	site, secrets := t.TempDir(), filepath.Join(l.Dir, "secrets")
	key := filepath.Join(secrets, "backup.key")
	named := func(at time.Time, kind string) string {
		return filepath.Join(site, "unibus-"+at.UTC().Format("20060102T150405Z")+"-n1."+kind)
	}
	backUpState := func(path string) {
		t.Helper()
		ctl(0, "", "--direct", "backup", "state", "--always", "--recipients-file", key+".pub", "--exec", bus.Command("cat >%s", path))
	}
	// An archived file is listed, but can't be read.
	archive := func(path string) error { return os.Symlink(home("in cold storage"), path) }

	ctl(0, "", "local", "up")
	ctl(0, "", "room", "create", "ops", "--durable")
	for _, user := range []string{"carol", "mallory"} {
		ctl(0, "", "identity", "new", "--out", home(user+".nk"))
		ctl(0, "", "user", "add", user, must(must(userfile.ReadSeed(home(user+".nk"))).PublicKey()))
		ctl(0, "", "room", "add", "ops", user)
	}
	ctl(0, "", "backup", "key", "--out", home("safe.key"))
	ctl(0, "", "backup", "key", "--out", key)
	ctl(0, "", "recovery", "create", "--recipients-file", home("safe.key.pub"), "--out", home("recovery.age"))

	future := time.Now().AddDate(0, 1, 0)
	backUpState(named(future, "state"))
	ctl(0, "", "--direct", "backup", "create", "--out", named(future, "backup"), "--recipients-file", key+".pub")
	for _, kind := range []string{"state", "backup"} {
		check(redate(named(future, kind), future, filepath.Join(secrets, "ops.nk")))
		check(archive(named(time.Now().AddDate(-1, 0, 0), kind)))
	}
	check(os.WriteFile(filepath.Join(site, "terraform.tfstate.backup"), []byte("{}"), 0o600))
	ctl(0, "", "pub", "ops", "after the clocks were corrected")
	full := named(time.Now(), "backup")
	ctl(0, "", "--direct", "backup", "create", "--out", full, "--recipients-file", key+".pub")
	ctl(0, "", "user", "revoke", "mallory", "--yes")
	revocation := named(time.Now(), "state")
	backUpState(home("revocation.state"))
	check(archive(revocation))

	drill := []string{"backup", "drill", "--backups", site, "--secrets", secrets}
	recovery := []string{
		"recovery", "restore", home("recovery.age"), "--age-identity", home("safe.key"), "--backups", site, "--handle", "admin",
		"--dir", l.Dir, "--files-only", "--yes",
	}
	ctl(0, filepath.Base(revocation), "backup", "list", "--backups", site)
	ctl(1, "--ignore-backup "+revocation, drill...)
	ctl(0, "", "local", "down")
	check(os.RemoveAll(l.Dir))
	ctl(1, "--ignore-backup "+revocation, recovery...)
	if _, err := os.Stat(l.Dir); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the stopped recovery has written files: %v", err)
	}

	check(os.Rename(home("revocation.state"), revocation))
	ctl(0, "the newest backup is "+revocation, recovery...)
	said := ctl(0, "the restore worked", drill...)
	if !strings.Contains(said, "dated in the future") || strings.Contains(said, "are lost") {
		t.Errorf("the drill said:\n%s", said)
	}
	var chosen struct {
		File  string `json:"file"`
		State struct {
			File string `json:"file"`
		} `json:"state_backup"`
	}
	check(json.Unmarshal(must(l.CLICommand(l.Home, append(drill, "--json")...).Output()), &chosen))
	if chosen.File != full || chosen.State.File != revocation {
		t.Fatalf("the drill chose %+v, want %s and %s", chosen, full, revocation)
	}

	ctl(0, "", "local", "up", "--no-admin")
	ctl(0, "are lost", "--direct", "restore", chosen.File, "--state-backup", chosen.State.File, "--age-identity", key,
		"--revoked", "none", "--yes")
	cluster.WaitFor(t, time.Minute, "carol to read the restored room", func() error {
		out, err := l.CLICommand(l.Home, "history", "ops", "--identity", home("carol.nk")).CombinedOutput()
		if err != nil || !strings.Contains(string(out), "after the clocks were corrected") {
			return fmt.Errorf("%s%w", out, err)
		}
		return nil
	})
	ctl(0, "revoked", "--direct", "user", "show", "mallory")
	if out, err := l.CLICommand(l.Home, "history", "ops", "--identity", home("mallory.nk")).CombinedOutput(); err == nil {
		t.Errorf("mallory reads the room: %s", out)
	}
}

// redate rewrites a backup's header and signature as a node would have written them if its clock had shown at.
func redate(path string, at time.Time, seed string) error {
	lines := strings.SplitN(string(must(os.ReadFile(path))), "\n", 3)
	header := regexp.MustCompile(`"created_at":"[^"]*"`).ReplaceAllString(lines[1], `"created_at":"`+at.UTC().Format(time.RFC3339)+`"`)
	const signatureLineBytes = 88
	signed := lines[0] + "\n" + header + "\n" + lines[2][:len(lines[2])-signatureLineBytes]
	sum := sha256.Sum256([]byte(signed))
	signature := must(must(userfile.ReadSeed(seed)).Sign(append([]byte("unibus/v1/backup\x00"), sum[:]...)))
	return os.WriteFile(path, []byte(signed+"\n"+base64.RawURLEncoding.EncodeToString(signature)+"\n"), 0o600)
}
