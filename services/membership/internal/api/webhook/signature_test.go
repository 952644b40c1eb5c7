package webhook

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"unibus.internal/internal/control/record"
)

// A message is authenticated by the signature that GitHub or Gitea makes with a valid key of the hook,
// over the whole body.
func TestSignedBody(t *testing.T) {
	now := time.Now()
	old := now.Add(-time.Second)
	h := &record.Hook{Signed: true, Secrets: []record.HookSecret{{Signing: "new"}, {Signing: "old", Until: &old}, {}}}
	sign := func(key, body string) string {
		mac := hmac.New(sha256.New, []byte(key))
		mac.Write([]byte(body))
		return hex.EncodeToString(mac.Sum(nil))
	}
	for what, tt := range map[string]struct {
		name, value string
		offered     bool
		good        bool
	}{
		"GitHub":          {"X-Hub-Signature-256", "sha256=" + sign("new", "hi"), true, true},
		"Gitea":           {"X-Gitea-Signature", sign("new", "hi"), true, true},
		"another body":    {"X-Hub-Signature-256", "sha256=" + sign("new", "ho"), true, false},
		"an expired key":  {"X-Hub-Signature-256", "sha256=" + sign("old", "hi"), true, false},
		"an empty key":    {"X-Hub-Signature-256", "sha256=" + sign("", "hi"), true, false},
		"SHA-1":           {"X-Hub-Signature", "sha1=" + strings.Repeat("0", 40), false, false},
		"nothing":         {"X-Other", "x", false, false},
		"half a hash":     {"X-Hub-Signature-256", "sha256=00", false, false},
		"no hash of zero": {"X-Hub-Signature-256", "sha256=", false, false},
	} {
		r := httptest.NewRequest(http.MethodPost, PostPath, strings.NewReader("hi"))
		r.Header.Set(tt.name, tt.value)
		s := newSignedBody(r, h, now)
		if (s != nil) != tt.offered {
			t.Errorf("%s: a signature is offered: %v", what, s != nil)
			continue
		}
		if s == nil {
			continue
		}
		if _, err := io.Copy(io.Discard, s); err != nil || s.isValid() != tt.good {
			t.Errorf("%s: good is %v, %v", what, s.isValid(), err)
		}
	}
}
