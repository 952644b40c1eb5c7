package issuerkeys

import (
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// However many unknown keys arrive and whatever the issuer does, it is asked at most once a minute, and at least once an hour.
func TestFetchesAreBounded(t *testing.T) {
	start := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
	for name, c := range map[string]struct {
		isFlooded, fails, isPasted bool
		want                       int
	}{
		"quiet":   {want: 2},
		"flooded": {isFlooded: true, want: 120},
		"failing": {fails: true, want: 120},
		"pasted":  {isFlooded: true, isPasted: true},
	} {
		issuer := bus.Issuer{Name: "prod", ChangedAt: start, Pasted: c.isPasted}
		var last fetchStatus
		var unknownKeyAt time.Time
		fetches := 0
		for now := start; now.Sub(start) < 2*time.Hour; now = now.Add(time.Second) {
			if c.isFlooded {
				unknownKeyAt = now
			}
			if isDue(issuer, last, unknownKeyAt, now) {
				fetches++
				last = fetchStatus{ChangedAt: issuer.ChangedAt, StartedAt: now, Error: map[bool]string{true: "down"}[c.fails]}
			}
		}
		if fetches != c.want {
			t.Errorf("%s: %d fetches in two hours, want %d", name, fetches, c.want)
		}
	}
}

// Keys come only over TLS, from an issuer that calls itself by its URL.
func TestFetchKeys(t *testing.T) {
	const keySet = `{"keys":[{"kty":"OKP","crv":"Ed25519","kid":"one","x":"O2onvM62pC1io6jQKm8Nc2UyFXcd4kOmOsBIoYtZ2ik"}]}`
	plain := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, keySet) }))
	defer plain.Close()
	mux := http.NewServeMux()
	server := httptest.NewUnstartedServer(mux)
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	defer server.Close()
	mux.Handle("/keys", plain.Config.Handler)
	mux.Handle("/moved", http.RedirectHandler(plain.URL, http.StatusFound))
	mux.HandleFunc("/empty", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"keys":[]}`) })
	mux.HandleFunc("/closed", func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "internal words", http.StatusForbidden) })
	ca := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}))
	for name, c := range map[string]struct{ suffix, keys, ca, want string }{
		"valid":      {"", server.URL + "/keys", ca, "[one] <nil>"},
		"other-ca":   {"", server.URL + "/keys", "", "certificate"},
		"other-name": {"/x", server.URL + "/keys", ca, "calls itself"},
		"no-tls":     {"", plain.URL, ca, "no keys at an https address"},
		"redirect":   {"", server.URL + "/moved", ca, "without TLS"},
		"empty":      {"", server.URL + "/empty", ca, "no signing key"},
		"forbidden":  {"", server.URL + "/closed", ca, "status 403"},
	} {
		issuer := bus.Issuer{URL: server.URL + "/" + name, CA: c.ca}
		mux.HandleFunc("/"+name+"/.well-known/openid-configuration", func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprintf(w, `{"issuer":%q,"jwks_uri":%q}`, issuer.URL+c.suffix, c.keys)
		})
		keys, err := fetchKeys(t.Context(), issuer)
		if got := fmt.Sprint(record.IssuerKeyIDs(keys), err); !strings.Contains(got, c.want) || strings.Contains(got, "internal words") {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}
