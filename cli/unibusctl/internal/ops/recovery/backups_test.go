package recovery

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"filippo.io/age"

	"unibus.internal/bus"
)

// emptyBackup returns the backup of a cluster without records, in the format of docs/reference/backup.md.
func (d directory) emptyBackup(at time.Time, signerFile string) []byte {
	signer := must(bus.ReadSeed(filepath.Join(d.secrets, signerFile)))
	var file bytes.Buffer
	fmt.Fprintf(&file, "unibus-backup 1\n"+`{"created_at":%q,"signer":%q}`+"\n", at.Format(time.RFC3339), must(signer.PublicKey()))
	w := must(age.Encrypt(&file, d.backupKey.Recipient()))
	fmt.Fprintf(w, `{"unibus_snapshot":1,"at":%q}`+"\n", at.Format(time.RFC3339))
	for _, part := range []string{"users", "rooms", "members", "handles", "room_keys", "audit"} {
		fmt.Fprintf(w, `{"part":%q,"stream":"S","at":"2026-01-01T00:00:00Z"}`+"\n"+`{"end":%[1]q,"count":0}`+"\n", part)
	}
	fmt.Fprintln(w, `{"end":"snapshot","count":6}`)
	check(w.Close())
	sum := sha256.Sum256(file.Bytes())
	signature := must(signer.Sign(append([]byte("unibus/v1/backup\x00"), sum[:]...)))
	return fmt.Appendf(file.Bytes(), "\n%s\n", base64.RawURLEncoding.EncodeToString(signature))
}

// The messages come from the newest complete backup, and access from the newest file. A newer file that is foreign or damaged is
// neither used nor passed over.
func TestChoiceOfBackups(t *testing.T) {
	d := newDirectory(t)
	trust := d.collect().Trust()
	signed := func(hours time.Duration, by string) []byte { return d.emptyBackup(noon.Add(hours*time.Hour), by) }
	const node = "membership-ctrl.nk"
	for name, test := range map[string]struct {
		files   Keys
		want    string
		refusal string
	}{
		"only full backups": {files: Keys{"z.backup": signed(-1, node)}, want: "full.backup full.backup"},
		"by hand":           {files: Keys{"a.backup": signed(1, "ops.nk")}, want: "a.backup a.backup"},
		"states":            {files: Keys{"sub/a.state": signed(2, node), "b.state": signed(1, node)}, want: "full.backup a.state"},
		"an older state":    {files: Keys{"a.state": signed(-1, node)}, want: "full.backup full.backup"},
		"incomplete":        {files: Keys{"a.incomplete.backup": signed(2, node), "a.state": signed(1, node)}, want: "full.backup a.incomplete.backup"},
		"old debris":        {files: Keys{"unibus-20260101T000000Z.state": nil, "notes.txt": nil}, want: "full.backup full.backup"},
		"a foreign backup":  {files: Keys{"a.backup": signed(1, "sys.nk")}, refusal: "is not signed by a key of the recovery file"},
		"a foreign state":   {files: Keys{"a.state": signed(1, "sys.nk")}, refusal: "is not signed by a key of the recovery file"},
		"a cut state":       {files: Keys{"a.state": signed(1, node)[:600]}, refusal: "incomplete"},
		"an empty state":    {files: Keys{"unibus-20260302T000000Z.state": nil}, refusal: "is not a backup"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			check(test.files.write(dir))
			check(os.WriteFile(filepath.Join(dir, "full.backup"), signed(0, node), 0o600))
			list := must(ListBackups(dir))
			full, _ := ChooseFull(list)
			r, choice, err := trust.Open(full, list)
			if test.refusal != "" {
				wantError(t, err, test.refusal)
				return
			}
			if err != nil {
				t.Fatal(err)
			}
			r.Close()
			if got := filepath.Base(choice.Full.Path) + " " + filepath.Base(choice.Access().Path); got != test.want {
				t.Errorf("chose %s, want %s", got, test.want)
			}
		})
	}
}
