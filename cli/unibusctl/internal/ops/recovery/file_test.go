package recovery

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"

	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
)

var noon = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

const inventoryText = `UNIBUS_CLUSTER=unibus
ROUTE_NETWORK=public
NODE_1="n1 public=198.18.0.1"
NODE_2="n2 public=198.18.0.2"
NODE_3="n3 public=198.18.0.3"
`

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want an error with %q", err, text)
	}
}

// directory is a cluster directory.
type directory struct {
	inventory *inventory.Inventory
	secrets   string
	cas       pki.Dir
	backupKey *age.HybridIdentity
}

var issuer = pki.Issuer{Now: noon, Rand: rand.Reader}

func newDirectory(t *testing.T) directory {
	root := t.TempDir()
	d := directory{secrets: filepath.Join(root, "secrets"), cas: pki.Dir(filepath.Join(root, "pki")), backupKey: must(age.GenerateHybridIdentity())}
	check(os.WriteFile(filepath.Join(root, inventory.FileName), []byte(inventoryText), 0o644))
	d.inventory = must(inventory.Read(filepath.Join(root, inventory.FileName)))
	must(nodeconf.Init(d.secrets, rand.Reader, false))
	check(Keys{"backup.key": []byte(d.backupKey.String()), "offsite/rclone.conf": []byte("pass")}.write(d.secrets))
	check(d.cas.Init(issuer, nil, false))
	_, _, err := d.cas.Issue(issuer, d.inventory.Path, d.inventory.Nodes, false)
	check(err)
	return d
}

func (d directory) collect() *File { return must(Collect(d.inventory.Path, d.secrets, d.cas, noon)) }

func readText(t *testing.T, text []byte, identity age.Identity) (*File, error) {
	path := filepath.Join(t.TempDir(), "recovery.age")
	check(os.WriteFile(path, text, 0o600))
	return Read(path, []age.Identity{identity})
}

// The file gives back every key, also after an editor has saved it, and nothing if it is cut or the passphrase is wrong.
func TestFileRoundTrip(t *testing.T) {
	f := newDirectory(t).collect()
	recipient := must(age.NewScryptRecipient("right"))
	recipient.SetWorkFactor(1)
	text := must(f.Encrypt([]age.Recipient{recipient}))
	says := func(s string) Passphrase { return func() (string, error) { return s, nil } }
	fromNotepad := append([]byte("\uFEFF"), bytes.ReplaceAll(text, []byte("\n"), []byte("\r\n"))...)
	pasted := [][]byte{text, fromNotepad}
	for _, lineEnd := range []string{"", " ", "\n\t  ", "  \n", "\n\n", "\u00a0", "\u200b"} {
		pasted = append(pasted, bytes.ReplaceAll(text, []byte("\n"), []byte(lineEnd)))
	}
	for _, text := range pasted {
		got := must(readText(t, text, says("right")))
		if len(got.Differences(f)) > 0 || string(got.Inventory) != inventoryText || !got.CreatedAt.Equal(noon) {
			t.Errorf("read %q of %s", got.KeyNames(), got.CreatedAt)
		}
	}
	for _, name := range []string{"secrets/ops.nk", "secrets/backup.key", "secrets/offsite/rclone.conf", "pki/cluster-ca.key"} {
		if !slices.Contains(f.KeyNames(), name) {
			t.Errorf("%s is missing", name)
		}
	}
	_, err := readText(t, text, says("wrong"))
	wantError(t, err, "does not open")
	_, err = readText(t, text[:len(text)-100], says("right"))
	wantError(t, err, "is damaged")
	_, err = readText(t, []byte(inventoryText), says("right"))
	wantError(t, err, "is not a recovery file")
}

func TestBackupKeyOf(t *testing.T) {
	d := newDirectory(t)
	second := must(age.GenerateHybridIdentity())
	d.inventory.Backup.Recipients = []string{second.Recipient().String()}
	before := d.collect().BackupKeyOf(d.inventory)
	check(Keys{"backup-2.key": []byte(second.String())}.write(d.secrets))
	if after := d.collect().BackupKeyOf(d.inventory); before != "" || after != "backup-2.key" {
		t.Errorf("%q without the key, and %q with it", before, after)
	}
}

func TestFileNamesStayInTheirDirectories(t *testing.T) {
	for name, isAccepted := range map[string]bool{
		"ops.nk": true, "offsite/id": true,
		"../nodes.env": false, "offsite/../../x": false, "/x": false, "a/b": false, `..\x`: false, "..": false, ".gitignore": false,
	} {
		var archive bytes.Buffer
		f := File{Inventory: []byte("x"), Secrets: Keys{name: []byte("x")}, CAs: Keys{"client-ca.key": []byte("x")}}
		check(f.writeArchive(&archive))
		if _, err := parseArchive(&archive); (err == nil) != isAccepted {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func FuzzArchive(f *testing.F) {
	var archive bytes.Buffer
	check((&File{Inventory: []byte("x"), Secrets: Keys{"ops.nk": nil}, CAs: Keys{"client-ca.key": nil}}).writeArchive(&archive))
	f.Add(archive.Bytes())
	f.Fuzz(func(t *testing.T, data []byte) {
		file, err := parseArchive(bytes.NewReader(data))
		if err != nil {
			return
		}
		for _, name := range file.KeyNames() {
			if filepath.ToSlash(filepath.Clean(name)) != name {
				t.Errorf("accepted %q", name)
			}
		}
	})
}

func TestPastedPassphrase(t *testing.T) {
	recipient := must(age.NewScryptRecipient("caf\u00e9 noir"))
	recipient.SetWorkFactor(1)
	text := must(newDirectory(t).collect().Encrypt([]age.Recipient{recipient}))
	for typed, opens := range map[string]bool{"caf\u00e9 noir ": true, "cafe\u0301\u00a0noir": true, "cafe noir": false, " ": false} {
		if _, err := readText(t, text, Passphrase(func() (string, error) { return typed, nil })); (err == nil) != opens {
			t.Errorf("%q: %v", typed, err)
		}
	}
}

// Only what a recovery needs from the file outdates it, also if it has come by Git.
func TestOutdated(t *testing.T) {
	d := newDirectory(t)
	if _, err := d.collect().Outdated(d.secrets); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("without a note: %v", err)
	}
	declared := inventoryText + "BACKUP_RECIPIENTS=" + d.backupKey.Recipient().String() + "\n"
	for _, step := range []struct {
		lines string
		keys  Keys
		want  string
	}{
		{lines: "ACCOUNT_1=shop"},
		{keys: Keys{"offsite/rclone.conf": []byte("renewed")}, want: "secrets/offsite/rclone.conf"},
		{lines: "BACKUP_PLACE=/mnt/backups", want: "BACKUP_PLACE"},
		{lines: "BACKUP_PLACE=/mnt/backups BACKUP_SECRETS=login", want: "secrets/offsite/login"},
	} {
		check(d.collect().Note(d.secrets))
		check(step.keys.write(d.secrets))
		check(os.WriteFile(d.inventory.Path, []byte(declared+step.lines), 0o644))
		if got := strings.Join(must(d.collect().Outdated(d.secrets)), " "); got != step.want {
			t.Errorf("after %q: %q is outdated, want %q", step.lines, got, step.want)
		}
	}
}

func TestWorkFactorIsLimited(t *testing.T) {
	header := "age-encryption.org/v1\n-> scrypt " + strings.Repeat("A", 22) + " 19\n" + strings.Repeat("A", 43) + "\n--- " + strings.Repeat("A", 43) + "\n"
	_, err := readText(t, []byte(header), Passphrase(func() (string, error) { return "right", nil }))
	if err == nil || !strings.Contains(err.Error(), "work factor 19, but the limit is 18") {
		t.Errorf("got %v", err)
	}
}
