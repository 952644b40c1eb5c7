package oldconf

import (
	"encoding/base64"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nkeys"
)

// selfSigned returns the JWT of an account with these claims, or of one of its users.
func selfSigned(t testing.TB, account nkeys.KeyPair, kind, fields string) string {
	t.Helper()
	public, _ := account.PublicKey() // the pair has one
	encode := base64.RawURLEncoding.EncodeToString
	text := encode([]byte(`{"typ":"JWT"}`)) + "." + encode(fmt.Appendf(nil, `{"iss":%q,"sub":%[1]q,"nats":{"type":%q%s}}`, public, kind, fields))
	signature, err := account.Sign([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	return text + "." + encode(signature)
}

func readJWTs(texts ...string) *reader {
	r := newReader(time.Time{})
	for _, text := range texts {
		r.addJWT(value{file: "test.jwt"}, text)
	}
	if r.err == nil {
		r.readOperatorMode()
	}
	return r
}

// A claim that a later release of NATS has added is named, a limit on a login is kept, and a JWT that
// was altered is refused.
func TestJWTs(t *testing.T) {
	key, _ := nkeys.CreateAccount(nkeys.AlgEd25519)
	account := selfSigned(t, key, "account", `,"colour":"red","limits":{"subs":-1,"conn":-1}`)
	r := readJWTs(account, selfSigned(t, key, "user", `,"src":["10.0.0.0/8"],"subs":-1,"payload":1048576`))
	if r.err != nil || len(r.Settings) != 1 || r.Settings[0] != (Setting{"accounts.colour", "test.jwt", r.Accounts[0].ID, true}) {
		t.Fatalf("%+v: %v", r.Settings, r.err)
	}
	if got := fmt.Sprint(r.Accounts[0].Users[0].Restrictions); got != "[only from 10.0.0.0/8]" {
		t.Error(got)
	}
	other := selfSigned(t, key, "account", "")
	changed := other[:strings.LastIndex(other, ".")] + account[strings.LastIndex(account, "."):]
	if err := readJWTs(changed).err; err == nil || !strings.Contains(err.Error(), "signature") {
		t.Errorf("a changed JWT: %v", err)
	}
}

func FuzzJWTs(f *testing.F) {
	f.Add(`,"exports":[{"subject":"a.>","token_req":true}],"imports":[{"subject":"a.b","token":"x"}],"limits":{"tiered_limits":{"R1":{}}}`,
		`,"pub":{"allow":["{{tag(a)}}"]},"resp":{"max":1},"tags":["a:b"]`)
	key, _ := nkeys.CreateAccount(nkeys.AlgEd25519)
	f.Fuzz(func(t *testing.T, account, user string) {
		readJWTs(selfSigned(t, key, "account", account), selfSigned(t, key, "user", user))
		readJWTs(account)
	})
}
