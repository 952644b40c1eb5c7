package recovery

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"filippo.io/age"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/longwork"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/control/record"
)

// emptyBackup returns the backup of a cluster without records.
func (d directory) emptyBackup(at time.Time, signerFile string) []byte {
	return d.backupWith(at, signerFile, contents{})
}

// contents describes the records in a backup.
type contents struct {
	user      bus.Status // of the only user, an admin; there is none if it is empty
	revision  int        // of that user's record
	audit     int        // the length of the audit log
	scope     string     // the header's scope, as JSON; empty in a backup of rc.8
	padding   int        // bytes that stand for messages
	clusterID int        // the year in which the cluster was created, after 2020
}

// backupWith returns a backup in the format of docs/design/backup-format.md.
func (d directory) backupWith(at time.Time, signerFile string, c contents) []byte {
	signer := must(userfile.ReadSeed(filepath.Join(d.secrets, signerFile)))
	var file bytes.Buffer
	fmt.Fprintf(&file, "unibus-backup 1\n"+`{"created_at":%q,"signer":%q,"scope":%s}`+"\n",
		at.Format(time.RFC3339), must(signer.PublicKey()), cmp.Or(c.scope, "null"))
	w := must(age.Encrypt(&file, d.backupKey.Recipient()))
	fmt.Fprintf(w, `{"unibus_snapshot":1,"at":%q,"padding":%q}`+"\n", at.Format(time.RFC3339), strings.Repeat("x", c.padding))
	records := map[string]string{}
	if c.user != "" {
		key := must(bus.ParseUserKey(must(must(userfile.ReadSeed(filepath.Join(d.secrets, "sys.nk"))).PublicKey())))
		user := record.User{V: 1, Key: key, Handle: "mallory", Role: bus.Admin, Status: c.user, CreatedAt: noon}
		if c.user == bus.Revoked {
			user.RevokedAt = &noon
		}
		records["users"] = fmt.Sprintf(`{"key":"%x","rev":%d,"data":%q,"at":"2026-01-01T00:00:00Z"}`+"\n",
			key[:], c.revision, base64.StdEncoding.EncodeToString(must(json.Marshal(user))))
	}
	if c.audit > 0 {
		records["audit"] = fmt.Sprintf(`{"key":"n1","rev":%d,"data":"e30=","at":"2026-01-01T00:00:00Z"}`+"\n", c.audit)
	}
	for _, part := range []string{"users", "rooms", "members", "handles", "room_keys", "audit"} {
		fmt.Fprintf(w, `{"part":%q,"stream":"S","at":"%d-01-01T00:00:00Z"}`+"\n%s"+`{"end":%[1]q,"count":%[4]d}`+"\n",
			part, 2020+c.clusterID, records[part], strings.Count(records[part], "\n"))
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
		"unrelated files": {
			files: Keys{"other/terraform.tfstate.backup": []byte("{}"), "db-20260302T000000Z.state": []byte("rows")}, want: "full.backup full.backup",
		},
		"an overwritten state": {files: Keys{"unibus-20260302T000000Z.state": []byte("{}")}, refusal: "is not a backup"},
		"a cut header":         {files: Keys{"a.state": signed(1, node)[:20]}, refusal: "is not a backup"},
		"a foreign backup":     {files: Keys{"a.backup": signed(1, "sys.nk")}, refusal: "is not signed by a key of the recovery file"},
		"a foreign state":      {files: Keys{"a.state": signed(1, "sys.nk")}, refusal: "is not signed by a key of the recovery file"},
		"a cut state":          {files: Keys{"a.state": signed(1, node)[:600]}, refusal: "incomplete"},
		"an empty state":       {files: Keys{"unibus-20260302T000000Z.state": nil}, refusal: "is not a backup"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			check(test.files.write(dir))
			check(os.WriteFile(filepath.Join(dir, "full.backup"), signed(0, node), 0o600))
			catalog := Catalog{Console: newConsole(io.Discard), Trust: trust}
			check(catalog.AddDirectory(dir))
			choice, err := catalog.ChooseForCluster(t.Context(), "")
			if test.refusal != "" {
				wantError(t, err, test.refusal)
				return
			}
			if err != nil {
				t.Fatal(err)
			}
			choice.Close()
			if got := filepath.Base(choice.Full.Name) + " " + filepath.Base(choice.Access.Name); got != test.want {
				t.Errorf("chose %s, want %s", got, test.want)
			}
		})
	}
}

// newConsole returns a console whose clock shows 48 hours after noon.
func newConsole(stderr io.Writer) *term.Console {
	now := func() time.Time { return noon.Add(48 * time.Hour) }
	return &term.Console{Err: term.NewScreen(stderr), Env: func(string) string { return "" }, Clock: now}
}

// shelf is a Source. The link breaks while a file without contents is fetched.
type shelf map[string][]byte

func (shelf) String() string { return "the shelf" }

func (s shelf) List(context.Context) (map[string]int64, error) {
	sizes := map[string]int64{}
	for name, data := range s {
		sizes[name] = int64(len(data))
	}
	return sizes, nil
}

func (s shelf) Fetch(_ context.Context, name string, w io.Writer) error {
	if s[name] == nil {
		return errors.New("broken link")
	}
	_, err := w.Write(s[name])
	return err
}

// Among backups that must be fetched, the signed time decides, and none that is newer is passed over in silence.
func TestChoiceAtAnotherSite(t *testing.T) {
	d := newDirectory(t)
	at := func(hour int) time.Time { return noon.Add(time.Duration(hour) * time.Hour) }
	name := func(hour int, suffix string) string { return "unibus-" + at(hour).Format(timeInName) + "-n1." + suffix }
	signed := func(hour int) []byte { return d.emptyBackup(at(hour), "membership-ctrl.nk") }
	longOutage := shelf{}
	for hour := range 30 {
		longOutage[name(hour+1, "incomplete.backup")] = signed(hour + 1)
	}
	for what, c := range map[string]struct {
		files          shelf
		named, ignored string
		full, access   int
		says           string
		isRefused      bool
	}{
		"renamed":      {files: shelf{name(5, "backup"): signed(-5), name(6, "state"): signed(-6), name(1, "state"): signed(1)}, access: 1},
		"incomplete":   {files: longOutage, access: 30, says: "passed over: " + name(30, "incomplete.backup")},
		"no complete":  {files: longOutage, ignored: name(0, "backup"), full: 30, access: 30},
		"an earlier":   {files: shelf{name(1, "backup"): signed(1)}, named: name(0, "backup"), access: 1},
		"cut, and old": {files: shelf{name(1, "backup"): signed(1)[:600], name(2, "state"): signed(2)}, access: 2, says: "no signature at its end"},
		"cut":          {files: shelf{name(1, "backup"): signed(1)[:600]}, isRefused: true, says: "no signature at its end"},
		"cut, ignored": {files: shelf{name(1, "backup"): signed(1)[:600]}, ignored: name(1, "backup")},
		"broken link":  {files: shelf{name(1, "backup"): nil, name(2, "state"): signed(2)}, isRefused: true, says: "broken link"},
		"second copy":  {files: shelf{name(0, "backup"): nil}, says: "broken link"},
	} {
		t.Run(what, func(t *testing.T) {
			var said bytes.Buffer
			catalog := Catalog{Console: newConsole(&said), Trust: d.collect().Trust()}
			defer catalog.Close()
			check(errors.Join(catalog.Add(t.Context(), c.files, shelf{name(0, "backup"): signed(0)})...))
			catalog.Ignore(c.ignored)
			choice, err := catalog.ChooseForCluster(t.Context(), c.named)
			if c.isRefused {
				wantError(t, err, c.says)
				return
			}
			check(err)
			defer choice.Close()
			if !choice.CreatedAt.Equal(at(c.full)) || !choice.StateAt().Equal(at(c.access)) || !strings.Contains(said.String(), c.says) {
				t.Errorf("chose %s and %s, and said:\n%s", choice.Full, choice.Access, &said)
			}
		})
	}
}

// The check of a large backup takes minutes. It tells how far it is, and an interrupt does not make the file look damaged.
func TestCheckShowsProgressAndCanBeStopped(t *testing.T) {
	d := newDirectory(t)
	trust := d.collect().Trust()
	file := d.emptyBackup(noon, "ops.nk")
	path := filepath.Join(t.TempDir(), "a.backup")
	check(os.WriteFile(path, slices.Insert(file, 600, make([]byte, 3<<20)...), 0o600))
	synctest.Test(t, func(t *testing.T) {
		ctx, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		var said string
		ctx = longwork.WithLog(ctx, func(format string, args ...any) {
			said = fmt.Sprintf(format, args...)
			interrupt()
		})
		<-time.After(time.Minute)
		_, _ = trust.open(ctx, must(readCandidate(path)))
		catalog := Catalog{Console: newConsole(io.Discard), Trust: trust}
		if _, err := catalog.Open(ctx, path); !errors.Is(err, context.Canceled) || !strings.HasPrefix(said, "checking the backup's signature: 1") {
			t.Errorf("%v, after %q", err, said)
		}
	})
}

func TestHintListsTheNamedBackups(t *testing.T) {
	catalog := Catalog{Console: newConsole(io.Discard), Named: "my backups"}
	_, err := catalog.Open(t.Context(), "unibus-20270101T000000Z.backup")
	const want = "unibusctl backup list --backups 'my backups'"
	if failure, ok := errors.AsType[*bus.Error](err); !ok || failure.Hint != want {
		t.Errorf("got %#v, want the hint %q", err, want)
	}
}
