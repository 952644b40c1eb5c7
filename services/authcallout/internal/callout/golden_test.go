package callout

import (
	"bytes"
	"encoding/json"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
)

// goldenExchange has all bytes of one exchange with a nats-server. The keys are those of
// newKeyFixture, and the time is testTime. The only random values, jti and the nonces of
// the encryption, come from ChaCha8 with a seed of zeros.
type goldenExchange struct {
	Header   string `json:"nats_server_xkey"` // header of the request
	Request  []byte `json:"request"`          // encrypted, made by the library that the servers use
	UserJWT  string `json:"user_jwt"`
	Admitted []byte `json:"admitted"` // encrypted
	Denied   []byte `json:"denied"`   // encrypted
}

// TestGoldenExchange compares the bytes on the wire with stored ones. During an
// upgrade two versions serve one cluster, so a change of the format must not
// happen by accident.
func TestGoldenExchange(t *testing.T) {
	raw, err := os.ReadFile(filepath.Join("testdata", "exchange.json"))
	must(t, err)
	var want goldenExchange
	must(t, json.Unmarshal(raw, &want))
	s := newKeyFixture(t)
	msg := nats.NewMsg(Subject)
	msg.Data = want.Request
	msg.Header.Set(serverKeyHeader, want.Header)
	c, err := s.newDecoder().open(msg)
	must(t, err)
	req, reason := verifyKeyLogin(c)
	if reason != "" {
		t.Fatal(reason)
	}
	m := newTestMinter(t, s.keys)
	m.rand = rand.NewChaCha8([32]byte{})
	a := s.access(t, access.Grant{Room: "dev", Role: bus.Reader},
		access.Grant{Room: "log", Role: bus.Owner, Durable: true}, access.Grant{Room: "ops", Role: bus.Writer})
	end := testTime.Add(time.Hour) // earlier than any jitter
	a.User.ExpiresAt = &end
	admitted, err := m.admit(c, req, a, testTime.Add(responseTTL))
	must(t, err)
	denied, err := m.deny(c, testTime.Add(responseTTL))
	must(t, err)
	answer, _ := s.decodeResponse(t, admitted)
	if answer.Jwt != want.UserJWT {
		t.Errorf("the user JWT is\n%s, want\n%s", answer.Jwt, want.UserJWT)
	}
	if !bytes.Equal(admitted, want.Admitted) || !bytes.Equal(denied, want.Denied) {
		got, _ := json.MarshalIndent(goldenExchange{want.Header, want.Request, answer.Jwt, admitted, denied}, "", "  ")
		t.Errorf("the exchange is\n%s", got)
	}
}
