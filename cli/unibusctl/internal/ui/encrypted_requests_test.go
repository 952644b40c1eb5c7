package ui

import (
	"crypto/aes"
	"crypto/cipher"
	"encoding/base64"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func (s *testServer) encrypt(text string) []byte {
	block, err := aes.NewCipher(s.requestKey)
	if err != nil {
		s.t.Fatal(err)
	}
	out := append(s.randomBytes(aes.BlockSize), text...)
	cipher.NewCTR(block, out[:aes.BlockSize]).XORKeyStream(out[aes.BlockSize:], out[aes.BlockSize:])
	return out
}

// Only the run that has given out a key can read a request with it, and the key replaces no session.
func TestEncryptedRequests(t *testing.T) {
	ours, next := newTestServer(t), newTestServer(t)
	session := ours.login(ours.newLinkSecret())
	target, body := ours.encrypt("/do/keys"), ours.encrypt(`{"keys":"off"}`)
	for name, c := range map[string]struct {
		to           *testServer
		session      string
		target, body []byte
		want         int
	}{
		"ours":           {ours, session, target, body, http.StatusOK},
		"the next run":   {next, next.login(next.newLinkSecret()), target, body, http.StatusBadRequest},
		"no session":     {ours, "", target, body, http.StatusUnauthorized},
		"a short target": {ours, session, target[:3], body, http.StatusBadRequest},
		"a short body":   {ours, session, target, body[:3], http.StatusBadRequest},
		"another route":  {ours, session, ours.encrypt("/enter"), body, http.StatusBadRequest},
	} {
		status, text := c.to.doRequest("POST", "/do/keys", string(c.body), func(r *http.Request) {
			bearer(c.session)(r)
			r.Header.Set(encryptedTargetHeader, base64.StdEncoding.EncodeToString(c.target))
		})
		if status != c.want {
			t.Errorf("%s: %d %s, want %d", name, status, text, c.want)
		}
	}
	if _, text := ours.doRequest("POST", "/enter", `{"secret":"wrong"}`, nil); strings.Contains(text, "requestKey") {
		t.Errorf("a wrong link gets %s", text)
	}
}

func FuzzDecryptRequest(f *testing.F) {
	f.Add(strings.Repeat("A", 32), "body")
	f.Fuzz(func(t *testing.T, header, body string) {
		r := httptest.NewRequest("POST", "/do/", strings.NewReader(body))
		r.Header.Set(encryptedTargetHeader, header)
		if plain, err := decryptRequest(r, make([]byte, secretSize)); err == nil && !strings.HasPrefix(plain.URL.Path, "/do/") {
			t.Errorf("it leads to %s", plain.URL)
		}
	})
}
