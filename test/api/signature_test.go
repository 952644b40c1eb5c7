package api

import (
	"bufio"
	"bytes"
	"crypto/rand"
	"encoding/json"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus/sig"
	"unibus.internal/test/external"
)

// signatureScript is a script that uses another implementation of RFC 9421.
const signatureScript = "testdata/node/signature.cjs"

type nodeSigned struct {
	Headers map[string]string
	Base    string
}

// signWithNode returns the three headers of a request that Node.js signs now, with its
// own nonce.
func signWithNode(t testing.TB, n *external.Script, seedFile, method, url string, body []byte) http.Header {
	t.Helper()
	var signed nodeSigned
	n.MustCall(t, map[string]any{"op": "sign", "seed_file": seedFile, "method": method, "url": url, "body": body}, &signed)
	h := http.Header{}
	for name, value := range signed.Headers {
		h.Set(name, value)
	}
	return h
}

// serverSide returns the request and the body that a server reads when req is sent.
func serverSide(t testing.TB, req *http.Request) (*http.Request, []byte) {
	t.Helper()
	var wire bytes.Buffer
	if err := req.Write(&wire); err != nil {
		t.Fatal(err)
	}
	r, err := http.ReadRequest(bufio.NewReader(&wire))
	if err != nil {
		t.Fatal(err)
	}
	body, err := io.ReadAll(r.Body)
	if err != nil {
		t.Fatal(err)
	}
	return r, body
}

// TestSignatureInterop checks that another implementation accepts the signatures of
// unibus, and that unibus accepts those of the other one. So docs/design/protocol.md section
// 7.1 is enough to write a client.
func TestSignatureInterop(t *testing.T) {
	t.Parallel()
	n := external.NewScript(t, signatureScript)
	pair, err := nkeys.CreateUser(nkeys.AlgEd25519)
	if err != nil {
		t.Fatal(err)
	}
	seed, err := pair.Seed()
	if err != nil {
		t.Fatal(err)
	}
	seedFile := filepath.Join(t.TempDir(), "alice.nk")
	if err := os.WriteFile(seedFile, append(seed, '\n'), 0o600); err != nil {
		t.Fatal(err)
	}
	id, err := sig.ParseIdentity(seed)
	if err != nil {
		t.Fatal(err)
	}
	authorities := []string{"n1.example.org:8470", "bus.example.org"}

	for _, tc := range []struct{ name, method, url, body string }{
		{"get", "GET", "https://n1.example.org:8470/v1/me", ""},
		{"root", "GET", "https://n1.example.org:8470", ""},
		{"query", "GET", "https://n1.example.org:8470/v1/rooms/ops/messages?after=17&limit=100&x=%C3%A4", ""},
		{"body", "POST", "https://n1.example.org:8470/v1/users", `{"handle":"alice","role":"member"}`},
		{"bytes", "PUT", "https://n1.example.org:8470/v1/rooms/ops/blobs/a%20b", "\x00\xff\r\n"},
		{"delete", "DELETE", "https://n1.example.org:8470/v1/rooms/ops/members/alice?why=left", ""},
		{"default port", "PATCH", "https://bus.example.org:443/v1/users/alice", `{}`},
		{"capitals", "GET", "https://N1.Example.ORG:8470/v1/me", ""},
	} {
		t.Run("they sign/"+tc.name, func(t *testing.T) {
			headers := signWithNode(t, n, seedFile, tc.method, tc.url, []byte(tc.body))
			req, err := http.NewRequest(tc.method, tc.url, strings.NewReader(tc.body))
			if err != nil {
				t.Fatal(err)
			}
			req.Header = headers
			req.Host = strings.TrimSuffix(req.URL.Host, ":443") // as the HTTP client of Node.js sends it
			r, body := serverSide(t, req)
			got, err := sig.Verify(r, body, authorities, time.Now())
			if err != nil || got.Key != id.Key() || len(got.Nonce) != 22 {
				t.Fatalf("%+v, %v: %v", got, err, headers)
			}
			r.Method = "OPTIONS"
			if _, err := sig.Verify(r, body, authorities, time.Now()); err == nil {
				t.Error("another method is accepted as well")
			}
		})
		t.Run("we sign/"+tc.name, func(t *testing.T) {
			req, err := http.NewRequest(tc.method, tc.url, strings.NewReader(tc.body))
			if err != nil {
				t.Fatal(err)
			}
			nonce, err := sig.NewNonce(rand.Reader)
			if err != nil {
				t.Fatal(err)
			}
			if err := sig.Sign(req, []byte(tc.body), id, time.Now(), nonce); err != nil {
				t.Fatal(err)
			}
			headers := map[string]string{}
			for name := range req.Header {
				headers[name] = req.Header.Get(name)
			}
			for _, try := range []struct {
				method string
				want   bool
			}{{tc.method, true}, {"OPTIONS", false}} {
				var answer struct{ Verified bool }
				n.MustCall(t, map[string]any{
					"op": "verify", "key": id.Key().NKey(), "method": try.method, "url": tc.url,
					"headers": headers,
				}, &answer)
				if answer.Verified != try.want {
					t.Errorf("node verifies %s as %s: %t, want %t", tc.method, try.method, answer.Verified, try.want)
				}
			}
		})
	}

	// Node.js computes the same signatures as the stored test vectors.
	t.Run("vectors", func(t *testing.T) {
		data, err := os.ReadFile("../../bus/sig/testdata/vectors.json")
		if err != nil {
			t.Fatal(err)
		}
		var vectors struct {
			Seed     string
			Requests []struct {
				nodeSigned
				Name, Method, URL, Body, Nonce string
				Created                        int64
			}
		}
		if err := json.Unmarshal(data, &vectors); err != nil {
			t.Fatal(err)
		}
		seedFile := filepath.Join(t.TempDir(), "seed.nk")
		if err := os.WriteFile(seedFile, []byte(vectors.Seed), 0o600); err != nil {
			t.Fatal(err)
		}
		if len(vectors.Requests) < 3 {
			t.Fatalf("%d vectors", len(vectors.Requests))
		}
		for _, v := range vectors.Requests {
			var got nodeSigned
			n.MustCall(t, map[string]any{
				"op": "sign", "seed_file": seedFile, "method": v.Method, "url": v.URL, "body": []byte(v.Body), "created": v.Created, "nonce": v.Nonce,
			}, &got)
			if got.Base != v.Base {
				t.Errorf("%s: base\n%s\nwant\n%s", v.Name, got.Base, v.Base)
			}
			for name, want := range v.Headers {
				if got.Headers[name] != want {
					t.Errorf("%s: %s: %q, want %q", v.Name, name, got.Headers[name], want)
				}
			}
		}
	})
}
