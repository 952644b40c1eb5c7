package plan

import (
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nkeys"

	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/cli/unibusctl/internal/data/migrate/oldconf"
	"unibus.internal/internal/control/record"
)

// planInto saves the old files in dir, and writes their plan into its folder move.
func planInto(t *testing.T, dir string, files map[string]string) (*Plan, string, accessfile.Installation) {
	t.Helper()
	var paths []string
	for name, text := range files {
		path := filepath.Join(dir, name)
		paths = append(paths, path)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	old, err := oldconf.Read(time.Now(), paths...)
	if err != nil {
		t.Fatal(err)
	}
	out := filepath.Join(dir, "move")
	p, err := Make(old, Options{Dir: out})
	if err == nil {
		_, err = p.Write(out, true)
	}
	if err != nil {
		t.Fatal(err)
	}
	for id, installation := range p.installations {
		return p, id, installation
	}
	t.Fatal("the plan has no installation")
	return nil, "", accessfile.Installation{}
}

// Only a plan for the same configuration in the same directory has the same ID, and remembers the keys of deleted users.
func TestPlanContinuesTheEarlierOne(t *testing.T) {
	const without = "authorization {users: [{user: worker}]}"
	key := record.RandomPublicKey().NKey()
	with := "authorization {users: [{user: worker}, {nkey: " + key + "}]}"
	dir := t.TempDir()
	_, first, _ := planInto(t, dir, map[string]string{"site.conf": with})
	for _, c := range []struct {
		name, dir, file, text string
		isSame, isLeftOut     bool
		words                 string
	}{
		{"deleted", dir, "site.conf", without, true, true, "apply suspends them. Who: app-u"},
		{"once more", dir, "site.conf", without, true, true, ""},
		{"back", dir, "site.conf", with, true, false, ""},
		{"another directory", t.TempDir(), "site.conf", with, false, false, ""},
		{"another configuration", dir, "payroll.conf", without, false, false, "Its programs keep their access"},
	} {
		p, id, got := planInto(t, c.dir, map[string]string{c.file: c.text})
		text := describe(t, p)
		if (id == first) != c.isSame || slices.Contains(got.LeftOut, key) != c.isLeftOut || !strings.Contains(text, c.words) {
			t.Errorf("%s: after %s: %s", c.name, first, text)
		}
	}
}

// A key is not kept if a creds file with it is known to be withdrawn. If that cannot be known, the plan says so.
func TestRevokedKeysAreNotKept(t *testing.T) {
	account, _ := nkeys.CreateAccount(nkeys.AlgEd25519)
	removedSigner, _ := nkeys.CreateAccount(nkeys.AlgEd25519)
	accountKey, _ := account.PublicKey()
	key := record.RandomPublicKey().NKey()
	sign := func(signer nkeys.KeyPair, subject string, issuedAt int, fields string) string {
		issuer, _ := signer.PublicKey()
		encode := base64.RawURLEncoding.EncodeToString
		text := encode([]byte(`{"typ":"JWT"}`)) + "." +
			encode(fmt.Appendf(nil, `{"name":"x","iss":%q,"sub":%q,"iat":%d,"nats":{%s}}`, issuer, subject, issuedAt, fields))
		signature, _ := signer.Sign([]byte(text))
		return text + "." + encode(signature)
	}
	user := fmt.Sprintf(`"type":"user","subs":-1,"issuer_account":%q`, accountKey)
	for _, c := range []struct {
		name, revoked string
		olderSigner   nkeys.KeyPair // nil: the plan does not get the older file
		isKept        bool
		words         string
	}{
		{"another user", record.RandomPublicKey().NKey(), account, true, "checks only the key"},
		{"by its key", key, nil, false, "that file would work again"},
		{"with all users", "*", account, false, "that file would work again"},
		{"with its signing key", record.RandomPublicKey().NKey(), removedSigner, false, "that file would work again"},
		{"perhaps", "*", nil, false, "Account x has revoked all earlier creds files"},
	} {
		files := map[string]string{
			"account.jwt": sign(account, accountKey, 20, `"type":"account","limits":{"subs":-1,"conn":-1},"revocations":{"`+c.revoked+`":20}`),
			"newer.jwt":   sign(account, key, 30, user),
		}
		if c.olderSigner != nil {
			files["older.creds"] = sign(c.olderSigner, key, 10, user)
		}
		p, _, got := planInto(t, t.TempDir(), files)
		text := describe(t, p)
		if (p.Programs[0].NKey == key) != c.isKept || slices.Contains(got.LeftOut, key) == c.isKept || !strings.Contains(text, c.words) {
			t.Errorf("%s: %s", c.name, text)
		}
	}
}
