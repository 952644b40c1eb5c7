package callout

import (
	"crypto/ed25519"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// workloadView has the issuer ci, and the machine deploy with a workload login for repository 74.
type workloadView struct {
	accessView
	state    access.State
	hasLease bool
	key      ed25519.PrivateKey
}

func (v *workloadView) Lease() (time.Time, bool) { return v.state.Now.Add(time.Second), v.hasLease }
func (v *workloadView) State() access.State      { return v.state }

func newWorkloadView(t *testing.T) *workloadView {
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	public, err := x509.MarshalPKIXPublicKey(key.Public())
	grant := record.AccountGrant{Account: "shop", Mode: bus.AccountFull}
	machine := record.User{V: record.UserVersion, Key: record.RandomPublicKey(), Handle: "deploy", Role: bus.Member, Status: bus.Active, Machine: true}.
		WithAccountGrants([]record.AccountGrant{grant}).
		WithWorkloadLogins([]bus.WorkloadLogin{{
			ID: "9f86d081884c7d65", Name: "main", Audience: "unibus://c/deploy/main",
			Issuer: "ci", Account: "shop", Claims: []bus.Claim{{Name: "repository_id", Value: "74"}},
		}})
	issuer := bus.Issuer{V: bus.IssuerVersion, Name: "ci", URL: "https://ci.example", Keys: []bus.IssuerKey{{ID: "one", Public: public}}}
	table := access.NewTable(access.Keep{})
	for name, record := range map[string]any{machine.Key.Hex(): machine, access.IssuerRecordKey("ci"): issuer} {
		value, encodeErr := json.Marshal(record)
		if err != nil || encodeErr != nil {
			t.Fatal(err, encodeErr)
		}
		table.Put(stream.Record{Key: name, Revision: 1, Value: value})
	}
	return &workloadView{state: table.At(time.Unix(2000, 0), stream.NewestLevel), hasLease: true, key: key}
}

func (v *workloadView) sign(keyID string, repository, expiry int) string {
	encode := base64.RawURLEncoding.EncodeToString
	signed := encode(fmt.Appendf(nil, `{"alg":"EdDSA","kid":%q}`, keyID)) + "." + encode(fmt.Appendf(nil,
		`{"iss":"https://ci.example","aud":"unibus://c/deploy/main","iat":1000,"exp":%d,"repository_id":"%d","run_id":"9"}`, expiry, repository))
	return signed + "." + encode(ed25519.Sign(v.key, []byte(signed)))
}

// A stranger's token stays out of the audit log, an unknown key closes the login, and a flood of unknown keys causes only one
// request for keys. Each of these logins shows among the machine's refusals.
func TestIdentifyWorkload(t *testing.T) {
	view := newWorkloadView(t)
	requests := 0
	s := &Service{view: view, cfg: Config{Now: func() time.Time { return view.state.Now }}}
	s.dispatch.publish = func(string, []byte) error { requests++; return nil }
	identify := func(token, user string) string {
		c := &authRequest{clientKind: "Client", clientType: "nats", password: token, user: user}
		_, refusal, ok := s.identify(c)
		return fmt.Sprintf("ok=%t %s closes=%t audited=%t shown=%t%s",
			ok, refusal.reason, refusal.closeConn, c.isVerified, c.findRejectedUser(view.state).User != "", c.loginDescription)
	}
	const login = ", account shop, workload login main"
	for _, c := range []struct{ token, user, want string }{
		{view.sign("one", 74, 3000), "x", "ok=true  closes=false audited=true shown=true" + login + ", run 9"},
		{view.sign("one", 74, 3000), "APP_other", "ok=false ambiguous closes=false audited=true shown=true" + login + ", run 9"},
		{view.sign("one", 74, 2000), "x", "ok=false workload_expired closes=false audited=true shown=true" + login + ", run 9"},
		{view.sign("one", 75, 3000), "x", "ok=false workload_claim closes=false audited=false shown=true" + login},
		{view.sign("two", 74, 3000), "x", "ok=false workload_unknown_key closes=true audited=false shown=true" + login},
		{view.sign("three", 74, 3000), "x", "ok=false workload_unknown_key closes=true audited=false shown=true" + login},
	} {
		if got := identify(c.token, c.user); got != c.want {
			t.Errorf("got  %s\nwant %s", got, c.want)
		}
	}
	if requests != 1 {
		t.Errorf("%d requests for keys", requests)
	}
	view.hasLease = false
	if got := identify(view.sign("one", 74, 3000), "x"); got != "ok=false no_lease closes=true audited=false shown=false" {
		t.Errorf("without a lease: %s", got)
	}
}

// A login is not approved if its key was withdrawn between the verification of its token and the decision.
func TestKeyWithdrawnDuringLogin(t *testing.T) {
	view := newWorkloadView(t)
	s := &Service{view: view, cfg: Config{Now: func() time.Time { return view.state.Now }}}
	identity, _, _ := s.identify(&authRequest{clientKind: "Client", clientType: "nats", password: view.sign("one", 74, 3000), user: "x"})
	if got := s.evaluate(identity).outcome; !got.allow {
		t.Errorf("with a trusted key: %+v", got)
	}

	identity.workload.Signer = view.state.SignerOf("ci", bus.IssuerKey{ID: "one", Public: []byte("withdrawn")})
	if got := s.evaluate(identity).outcome; got.allow || !got.closeConn {
		t.Errorf("with a withdrawn key: %+v", got)
	}
}

func (v *workloadView) Access(k bus.UserKey) (*access.Access, error) { return v.state.Access(k) }
