package webhook

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"hash"
	"io"
	"net/http"
	"strings"
	"time"

	"unibus.internal/internal/control/record"
)

// GitHub, Gitea, Forgejo and others sign their messages with a secret that they never send. The URL then contains only
// the hook's username.

// signedBody verifies the signature of a body that is read through it.
type signedBody struct {
	io.Reader
	io.Closer
	macs      []hash.Hash // one for each valid key of the hook
	signature []byte
}

// newSignedBody wraps a webhook's request body so that its HMAC signature can be verified after reading. It returns nil
// if the request has no signature header or the hook has no valid signing secret.
func newSignedBody(r *http.Request, h *record.Hook, now time.Time) *signedBody {
	s := &signedBody{Closer: r.Body}
	for _, name := range []string{"X-Hub-Signature-256", "X-Gitea-Signature", "X-Hub-Signature"} {
		sum, err := hex.DecodeString(strings.TrimPrefix(r.Header.Get(name), "sha256="))
		if err == nil && len(sum) == sha256.Size {
			s.signature = sum
			break
		}
	}

	// The hook can have several valid secrets after a renewal, so compute a MAC for each.
	macWriters := []io.Writer{}
	for _, secret := range h.ValidSecrets(now) {
		if secret.Signing != "" {
			mac := hmac.New(sha256.New, []byte(secret.Signing))
			s.macs = append(s.macs, mac)
			macWriters = append(macWriters, mac)
		}
	}
	if s.signature == nil || len(macWriters) == 0 {
		return nil
	}

	s.Reader = io.TeeReader(r.Body, io.MultiWriter(macWriters...))
	return s
}

// isValid reports whether the signature matches. The body must have been read to its end. A nil signedBody
// is valid: the request was authenticated by a secret.
func (s *signedBody) isValid() bool {
	if s == nil {
		return true
	}
	matches := false
	for _, mac := range s.macs {
		matches = hmac.Equal(mac.Sum(nil), s.signature) || matches
	}
	return matches
}
