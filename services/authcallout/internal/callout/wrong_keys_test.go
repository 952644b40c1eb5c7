package callout

import (
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"unibus.internal/internal/natsd/sys"
)

// Only a request for other keys is reported to its server's node. A late one, as under overload, isn't.
func TestWrongKeysAreReported(t *testing.T) {
	for _, tt := range []struct {
		name       string
		editClaims func(*requestParts)
		editMsg    func(*nats.Msg)
		isReported bool
	}{
		{name: "a valid request"},
		{name: "a late request", editClaims: func(p *requestParts) { p.claims["iat"] = testTime.Add(-time.Minute).Unix() }},
		{name: "a truncated request", editMsg: func(m *nats.Msg) { m.Data = m.Data[:8] }},
		{name: "no xkey", editMsg: func(m *nats.Msg) { m.Header = nil }, isReported: true},
		{name: "another xkey", editMsg: func(m *nats.Msg) { m.Data[len(m.Data)-1]++ }, isReported: true}, // which looks the same to the service
		{
			name: "another issuer", isReported: true,
			editClaims: func(p *requestParts) { p.claims["sub"] = newTestKeyPair(t, nkeys.PrefixByteAccount, 35).pub },
		},
	} {
		f := newServiceFixture(t)
		f.service.cfg.Node = "n1"
		var published []string
		f.service.dispatch.publish = func(subject string, data []byte) error {
			published = append(published, subject+" "+string(data))
			return nil
		}

		parts := f.requestParts(t)
		if tt.editClaims != nil {
			tt.editClaims(parts)
		}
		msg := parts.message(t)
		msg.Reply = replySubject("n2", "x")
		if tt.editMsg != nil {
			tt.editMsg(msg)
		}
		f.handleAndWait(t, f.newJob(msg))

		if got := slices.Contains(published, "unibus.ask.wrong-keys."+sys.PeerID("n2")+" n1"); got != tt.isReported {
			t.Errorf("%s: reported is %t, want %t", tt.name, got, tt.isReported)
		}
	}
}
