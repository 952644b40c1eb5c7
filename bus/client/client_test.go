package client

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/apiconn"
	"unibus.internal/bus/internal/nkey"
	"unibus.internal/bus/sig"
	"unibus.internal/bus/wire/protocol"
)

func newIdentity(t testing.TB) *sig.Identity {
	t.Helper()
	raw := make([]byte, ed25519.SeedSize)
	if _, err := rand.Read(raw); err != nil {
		t.Fatal(err)
	}
	seed := nkey.EncodeSeed(nkeys.PrefixByteUser, raw)
	id, err := sig.ParseIdentity(seed)
	if err != nil {
		t.Fatal(err)
	}
	return id
}

// fakeNode is one node: a TLS server that checks signatures and nonces like a service, and
// then answers as the test wants. Tests with real services cover the routes
// themselves.
type fakeNode struct {
	*httptest.Server
	clockOffset         time.Duration // how far its clock is ahead
	requests            atomic.Int64  // requests with a valid signature
	reusedNonces        atomic.Int64  // requests whose nonce was used before
	instanceID          atomic.Value  // names the process; it refuses requests for others
	boundRequests       atomic.Int64  // requests for this process alone
	misdirectedRequests atomic.Int64  // requests for another one
	nonces              sync.Map
	last                sync.Map // "body", "if-match" and "target" of the newest request
}

func newFakeNode(t testing.TB, answer http.HandlerFunc) *fakeNode {
	t.Helper()
	f := &fakeNode{}
	f.Server = httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		now := time.Now().Add(f.clockOffset)
		w.Header().Set("Date", now.UTC().Format(http.TimeFormat))
		body, err := io.ReadAll(r.Body)
		if err != nil {
			t.Error(err)
		}
		v, err := sig.Verify(r, body, []string{r.Host}, now)
		if err == nil {
			if _, used := f.nonces.LoadOrStore(v.Nonce, true); used {
				f.reusedNonces.Add(1)
				err = sig.ErrSkew // any error will do: a nonce is valid once
			}
		}
		run, _ := f.instanceID.Load().(string)
		if err == nil && v.Run != "" {
			if f.boundRequests.Add(1); v.Run != run {
				f.misdirectedRequests.Add(1)
				err = sig.ErrSkew
			}
		}
		if err != nil {
			writeProblem(w, http.StatusUnauthorized, bus.Unauthenticated, "a signed request is needed", "")
			return
		}
		w.Header().Set(protocol.ProcessIDHeader, run)
		f.requests.Add(1)
		f.last.Store("body", string(body))
		r.Body = io.NopCloser(bytes.NewReader(body))
		f.last.Store("if-match", r.Header.Get("If-Match"))
		f.last.Store("target", r.Method+" "+r.RequestURI)
		answer(w, r)
	}))
	f.Config.ErrorLog = log.New(io.Discard, "", 0)
	f.StartTLS()
	t.Cleanup(f.Close)
	return f
}

func (f *fakeNode) lastRequest(what string) string {
	v, _ := f.last.Load(what)
	s, _ := v.(string)
	return s
}

func writeProblem(w http.ResponseWriter, status int, code bus.Code, detail, hint string) {
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(protocol.Problem{
		Type: protocol.ProblemType + string(code), Title: http.StatusText(status),
		Status: status, Detail: detail, Hint: hint, RequestID: "r1",
	})
}

// respondVerified answers with a confirmed change, or with the caller if that was asked for.
func respondVerified(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	if r.URL.Path == "/v1/me" {
		_, _ = io.WriteString(w, `{"user":{"handle":"alice"}}`)
		return
	}
	_ = json.NewEncoder(w).Encode(bus.Change{What: "done", Revision: 7, Verified: true, Expired: []string{}})
}

// respondNoQuorum answers like a service that cannot commit. The change may have been made.
func respondNoQuorum(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Retry-After", "2")
	writeProblem(w, http.StatusServiceUnavailable, bus.Unavailable, "no quorum", "unibusctl cluster status")
}

// respondNoLease answers like a service that has refused a request before it had any effect.
func respondNoLease(w http.ResponseWriter, r *http.Request) {
	w.Header().Set(protocol.EffectHeader, protocol.EffectNone)
	respondNoQuorum(w, r)
}

func respondTooManyRequests(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Retry-After", "1")
	writeProblem(w, http.StatusTooManyRequests, bus.Unavailable, "too many requests", "")
}

// abortConnection reads the request and closes the connection without a response.
func abortConnection(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }

// closedAddress returns an address at which no server listens.
func closedAddress(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close() //nolint:errcheck // nobody has used it
	return "https://" + l.Addr().String()
}

// client returns a Client of this API. The caller closes it.
func (f *fakeNode) client(t testing.TB, id *sig.Identity) *Client {
	t.Helper()
	c, err := New(Config{URLs: []string{f.URL}, TLS: f.Server.Client().Transport.(*http.Transport).TLSClientConfig, Identity: id})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func newClient(t *testing.T, urls ...string) *Client {
	t.Helper()
	pool := x509.NewCertPool()
	probe := httptest.NewTLSServer(http.NotFoundHandler()) // all servers of httptest have the same certificate
	pool.AddCert(probe.Certificate())
	probe.Close()
	c, err := New(Config{URLs: urls, TLS: &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS12}, Identity: newIdentity(t)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

// A success without a body is a lost response: the call is repeated if that is safe, and has an unknown outcome otherwise.
func TestEmptyResponseCountsAsLost(t *testing.T) {
	start := func() (*Client, *fakeNode) {
		var emptied atomic.Bool
		node := newFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
			if emptied.Swap(true) {
				respondVerified(w, r)
			}
		})
		return newClient(t, node.URL), node
	}
	c, node := start()
	if _, err := c.Me(t.Context()); err != nil || node.requests.Load() != 2 {
		t.Errorf("a read: %v after %d requests", err, node.requests.Load())
	}
	c, node = start()
	if _, err := c.CreateRoom(t.Context(), bus.NewRoom{Room: "r"}); bus.CodeOf(err) != bus.Unavailable || node.requests.Load() != 1 {
		t.Errorf("a creation: %v after %d requests", err, node.requests.Load())
	}
	c, _ = start()
	if _, _, _, err := c.Do(t.Context(), http.MethodGet, "/v1/rooms/r/blobs/empty", nil); err != nil {
		t.Errorf("an empty file: %v", err)
	}
}

// An error whose status a proxy has replaced with 200 is a lost response, and never an empty result.
func TestErrorWithSuccessStatusCountsAsLost(t *testing.T) {
	start := func() (*Client, *fakeNode) {
		var hasFailed atomic.Bool
		node := newFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
			if hasFailed.Swap(true) {
				respondVerified(w, r)
				return
			}
			_, _ = io.WriteString(w, `{"type":"urn:unibus:error:unauthenticated","title":"Unauthorized","status":401}`)
		})
		return newClient(t, node.URL), node
	}

	c, node := start()
	if me, err := c.Me(t.Context()); err != nil || me.Handle != "alice" || node.requests.Load() != 2 {
		t.Errorf("a read returned user %q and error %v after %d requests", me.Handle, err, node.requests.Load())
	}

	for _, isBatching := range []bool{false, true} {
		c, node = start()
		if isBatching {
			c.EnableBatching()
		}
		_, err := c.CreateRoom(t.Context(), bus.NewRoom{Room: "r"})
		if bus.CodeOf(err) != bus.Unavailable || node.requests.Load() != 1 {
			t.Errorf("with batching %t, a write returned %v after %d requests", isBatching, err, node.requests.Load())
		}
	}
}

// Me fails, without a retry, if the response describes nobody or another user.
func TestMeRejectsResponseAboutSomeoneElse(t *testing.T) {
	for _, body := range []string{`{}`, `{"user":{"sign_pub":"` + newIdentity(t).Key().Hex() + `"}}`} {
		node := newFakeNode(t, func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, body) })
		_, err := newClient(t, node.URL).Me(t.Context())
		if bus.CodeOf(err) != bus.Internal || node.requests.Load() != 1 {
			t.Errorf("%s: got %v after %d requests", body, err, node.requests.Load())
		}
	}
}

// A call that may be retried goes to the next node after every kind of failure. Any
// other call does so only if the first attempt certainly had no effect.
func TestRetryOnlyIdempotentRequests(t *testing.T) {
	handle, text := bus.Handle("b"), "d"
	someone := newIdentity(t).Key()
	reads := map[string]func(context.Context, *Client) error{
		"read": func(ctx context.Context, c *Client) error { _, err := c.Me(ctx); return err },
	}
	repeated := map[string]func(context.Context, *Client) error{
		"revoke":  func(ctx context.Context, c *Client) error { _, err := c.RevokeUser(ctx, "a", false); return err },
		"suspend": func(ctx context.Context, c *Client) error { _, err := c.SuspendUser(ctx, "a"); return err },
		"resume":  func(ctx context.Context, c *Client) error { _, err := c.ResumeUser(ctx, "a"); return err },
		"rotate":  func(ctx context.Context, c *Client) error { _, err := c.RotateUser(ctx, "a", someone); return err },
		"set member": func(ctx context.Context, c *Client) error {
			_, err := c.SetMember(ctx, "r", "a", bus.Writer)
			return err
		},
		"remove member": func(ctx context.Context, c *Client) error { _, err := c.RemoveMember(ctx, "r", "a"); return err },
		"archive":       func(ctx context.Context, c *Client) error { _, err := c.ArchiveRoom(ctx, "r", false); return err },
		"withdraw":      func(ctx context.Context, c *Client) error { _, _, err := c.WithdrawInvite(ctx, "i"); return err },
		"enroll":        func(ctx context.Context, c *Client) error { _, err := c.Enroll(ctx, "t", ""); return err },
		"patch at a revision": func(ctx context.Context, c *Client) error {
			_, err := c.PatchUser(ctx, "a", bus.UserPatch{Handle: &handle, Revision: 3})
			return err
		},
		"describe at a revision": func(ctx context.Context, c *Client) error {
			_, err := c.PatchRoom(ctx, "r", bus.RoomPatch{Description: &text, Revision: 3})
			return err
		},
		"encryption key": func(ctx context.Context, c *Client) error {
			_, err := c.SetEncryptionKey(ctx, bus.EncryptionKey{N: 1})
			return err
		},
		"raw delete": func(ctx context.Context, c *Client) error {
			_, _, _, err := c.Do(ctx, "DELETE", "/v1/x", nil)
			return err
		},
	}
	once := map[string]func(context.Context, *Client) error{
		"add user": func(ctx context.Context, c *Client) error {
			_, err := c.AddUser(ctx, someone, "a", bus.Member)
			return err
		},
		"create room": func(ctx context.Context, c *Client) error {
			_, err := c.CreateRoom(ctx, bus.NewRoom{Room: "r"})
			return err
		},
		"invite": func(ctx context.Context, c *Client) error {
			_, err := c.CreateInvite(ctx, bus.NewInvite{Role: bus.Member})
			return err
		},
		"patch": func(ctx context.Context, c *Client) error {
			_, err := c.PatchUser(ctx, "a", bus.UserPatch{Handle: &handle})
			return err
		},
		"describe": func(ctx context.Context, c *Client) error {
			_, err := c.PatchRoom(ctx, "r", bus.RoomPatch{Description: &text})
			return err
		},
		"raw post": func(ctx context.Context, c *Client) error {
			status, header, body, err := c.Do(ctx, "POST", "/v1/x", []byte(`{}`))
			if err != nil {
				return err
			}
			return ErrorOf(status, header, body)
		},
	}
	for _, failure := range []struct {
		name     string
		answer   http.HandlerFunc // nil: there is no server at the address
		harmless bool             // the request certainly had no effect
	}{
		{"nothing listens", nil, true},
		{"no lease", respondNoLease, true},
		{"too many", respondTooManyRequests, true},
		{"no quorum", respondNoQuorum, false},
		{"cut", abortConnection, false},
		{"gateway timeout", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusGatewayTimeout) }, false},
	} {
		check := func(kind, name string, do func(context.Context, *Client) error, want int64) {
			t.Run(failure.name+"/"+kind+"/"+name, func(t *testing.T) {
				t.Parallel()
				good := newFakeNode(t, respondVerified)
				bad := closedAddress(t)
				if failure.answer != nil {
					bad = newFakeNode(t, failure.answer).URL
				}
				c := newClient(t, bad, good.URL)
				err := do(t.Context(), c)
				if good.reusedNonces.Load() != 0 {
					t.Error("a nonce was sent twice")
				}
				if got := good.requests.Load(); got != want {
					t.Errorf("the good node was asked %d times, want %d (%v)", got, want, err)
				}
				switch {
				case want == 1 && err != nil:
					t.Errorf("no success at the second node: %v", err)
				case want == 0 && bus.CodeOf(err) != bus.Unavailable:
					t.Errorf("%v is not unavailable", err)
				}
			})
		}
		for name, do := range reads {
			check("reads", name, do, 1)
		}
		for name, do := range repeated {
			check("repeated", name, do, 1)
		}
		for name, do := range once {
			want := int64(0)
			if failure.harmless {
				want = 1
			}
			check("once", name, do, want)
		}
	}
}

// The client signs for the process that has answered last, except for calls that it may
// not repeat. If another process answers, the client signs the call again, and then does
// without that for a while.
func TestSignatureIsBoundToInstance(t *testing.T) {
	t.Parallel()
	node := newFakeNode(t, respondVerified)
	node.instanceID.Store(strings.Repeat("a", 22))
	c := newClient(t, node.URL)
	read := func() error { _, err := c.Me(t.Context()); return err }
	create := func() error { _, err := c.CreateRoom(t.Context(), bus.NewRoom{Room: "r"}); return err }
	remove := func() error { _, err := c.RemoveMember(t.Context(), "r", "a"); return err }
	many := func() (err error) {
		for range apiconn.MinAcceptedToBind - 1 {
			err = errors.Join(err, read())
		}
		return err
	}
	for _, step := range []struct {
		name                 string
		do                   func() error
		asked, bound, others int64 // in all
	}{
		{"the first call", read, 1, 0, 0},
		{"the second", read, 2, 1, 0},
		{"a call that may not be repeated", create, 3, 1, 0},
		{"a change", remove, 4, 1, 0},
		{"after a restart", func() error { node.instanceID.Store(strings.Repeat("b", 22)); return read() }, 5, 2, 1},
		{"the next one", read, 6, 2, 1},
		{"later", func() error {
			c.cluster.Now = func() time.Time { return time.Now().Add(apiconn.SharedAddressTTL + time.Second) }
			node.clockOffset = apiconn.SharedAddressTTL
			return read()
		}, 7, 3, 1},
		{"many more", many, 7 + apiconn.MinAcceptedToBind - 1, 3 + apiconn.MinAcceptedToBind - 1, 1},
		{"a change by one that is alone", remove, 7 + apiconn.MinAcceptedToBind, 3 + apiconn.MinAcceptedToBind, 1},
		{"an answer without sense", func() error {
			node.instanceID.Store("b")
			return read()
		}, 8 + apiconn.MinAcceptedToBind, 4 + apiconn.MinAcceptedToBind, 2},
		{"after it", read, 9 + apiconn.MinAcceptedToBind, 4 + apiconn.MinAcceptedToBind, 2},
	} {
		if err := step.do(); err != nil || node.requests.Load() != step.asked ||
			node.boundRequests.Load() != step.bound || node.misdirectedRequests.Load() != step.others {
			t.Errorf("%s: %v, asked %d, bound %d, for others %d; want %+v", step.name, err, node.requests.Load(),
				node.boundRequests.Load(), node.misdirectedRequests.Load(), step)
		}
	}
}

// The error after a lost response says that the change may have been made. A Conflict after a lost
// response says that the lost attempt may be its cause.
func TestLostResponseReportsUnknownOutcome(t *testing.T) {
	t.Parallel()
	c := newClient(t, newFakeNode(t, abortConnection).URL, newFakeNode(t, respondVerified).URL)
	_, err := c.AddUser(t.Context(), newIdentity(t).Key(), "a", bus.Member)
	if bus.CodeOf(err) != bus.Unavailable || !strings.Contains(err.Error(), "may or may not have been carried out") {
		t.Errorf("a lost answer: %v", err)
	}
	moved := newFakeNode(t, func(w http.ResponseWriter, _ *http.Request) {
		writeProblem(w, http.StatusConflict, bus.Conflict, "it was changed", "read it again")
	})
	role := bus.Admin
	for _, tt := range []struct {
		c    *Client
		want string
	}{
		{newClient(t, moved.URL), "it was changed"},
		{
			newClient(t, newFakeNode(t, abortConnection).URL, moved.URL),
			"it was changed (an earlier attempt got no response, and may have succeeded)",
		},
	} {
		_, err := tt.c.PatchUser(t.Context(), "a", bus.UserPatch{Role: &role, Revision: 4})
		if bus.CodeOf(err) != bus.Conflict || err.Error() != tt.want {
			t.Errorf("got %v, want %s", err, tt.want)
		}
	}
}

// If the clock of a node differs, the client signs the request again with that node's
// time, but only once.
func TestClockIsCorrectedOnce(t *testing.T) {
	t.Parallel()
	for _, ahead := range []time.Duration{10 * time.Minute, -3 * time.Hour} {
		good := newFakeNode(t, respondVerified)
		skewed := newFakeNode(t, respondVerified)
		skewed.clockOffset = ahead
		c := newClient(t, skewed.URL, good.URL)
		if _, err := c.AddUser(t.Context(), newIdentity(t).Key(), "a", bus.Member); err != nil || skewed.requests.Load() != 1 {
			t.Errorf("%s ahead: %v, asked %d times", ahead, err, skewed.requests.Load())
		}
		skewed.clockOffset = -2 * ahead // and again when the clock is corrected
		if _, err := c.Me(t.Context()); err != nil || skewed.requests.Load() != 2 {
			t.Errorf("%s ahead: %v, asked %d times", -2*ahead, err, skewed.requests.Load())
		}
		if good.requests.Load() != 0 {
			t.Error("a wrong clock is no reason to ask another node")
		}
	}
	refusals := atomic.Int64{}
	liar := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		n := refusals.Add(1)
		w.Header().Set("Date", time.Now().Add(time.Duration(n)*time.Hour).UTC().Format(http.TimeFormat))
		writeProblem(w, http.StatusUnauthorized, bus.Unauthenticated, "a signed request is needed", "")
	}))
	t.Cleanup(liar.Close)
	if _, err := newClient(t, liar.URL).Me(t.Context()); bus.CodeOf(err) != bus.Unauthenticated || refusals.Load() != 2 {
		t.Errorf("%v after %d requests, want 2", err, refusals.Load())
	}
}

// The node that has answered is asked first by the next calls.
func TestWorkingNodeIsPreferred(t *testing.T) {
	t.Parallel()
	bad, good := newFakeNode(t, respondNoLease), newFakeNode(t, respondVerified)
	c := newClient(t, closedAddress(t), bad.URL, good.URL)
	for range 5 {
		if _, err := c.RevokeUser(t.Context(), "a", false); err != nil {
			t.Fatal(err)
		}
	}
	if bad.requests.Load() != 1 || good.requests.Load() != 5 {
		t.Errorf("the bad node was asked %d times, the good one %d", bad.requests.Load(), good.requests.Load())
	}
}

func TestForwarderRoutes(t *testing.T) {
	t.Parallel()
	node := newFakeNode(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = io.WriteString(w, `{"forward":{"next":7,"revision":3},"now":"2027-01-01T00:00:00Z","forwards":[{"next":7}]}`)
	})
	c := newClient(t, node.URL)
	f, at, err := c.Forwarder(t.Context(), "alerts", "call")
	if err != nil || f.Revision != 3 || at.Year() != 2027 {
		t.Errorf("%+v at %s, %v", f, at, err)
	}
	if f, _, err = c.UpdateForwarder(t.Context(), "alerts", "call", bus.Forward{Next: 7}, 2); err != nil || f.Next != 7 {
		t.Errorf("%+v, %v", f, err)
	}
	if all, err := c.Forwarders(t.Context(), ""); err != nil || len(all) != 1 {
		t.Errorf("%+v, %v", all, err)
	}
}

// If a request's context ends before a node responds, later requests try the other nodes first.
func TestHangingNodeIsAvoided(t *testing.T) {
	t.Parallel()
	hang := func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }
	stuck := []*fakeNode{newFakeNode(t, hang), newFakeNode(t, hang)}
	good := newFakeNode(t, respondVerified)
	c := newClient(t, stuck[0].URL, stuck[1].URL, good.URL)
	for range stuck {
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		if _, err := c.Me(ctx); bus.CodeOf(err) != bus.Unavailable {
			t.Errorf("a node that hangs: %v", err)
		}
		cancel()
	}
	_, err := c.Me(t.Context())
	if n := stuck[0].requests.Load() + stuck[1].requests.Load(); err != nil || n > 2 {
		t.Errorf("%v, after %d questions to nodes that hang, want 2", err, n)
	}
}

// An error has the code, message and hint of the service. A response that does not come from a service
// never becomes a decision such as NotFound.
func TestAPIErrorsAreDecoded(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name   string
		answer http.HandlerFunc
		code   bus.Code
		msg    string
		hint   string
	}{
		{"forbidden", func(w http.ResponseWriter, _ *http.Request) {
			writeProblem(w, 403, bus.Forbidden, "only an admin may do this", "ask one")
		}, bus.Forbidden, "only an admin may do this", "ask one"},
		{"not found", func(w http.ResponseWriter, _ *http.Request) {
			writeProblem(w, 404, bus.NotFound, "no user x", "unibusctl user list")
		}, bus.NotFound, "no user x", "unibusctl user list"},
		{"internal", func(w http.ResponseWriter, _ *http.Request) {
			writeProblem(w, 500, bus.Internal, "", "")
		}, bus.Internal, "internal server error, request r1", ""},
		{"unknown code", func(w http.ResponseWriter, _ *http.Request) {
			writeProblem(w, 418, "teapot", "short", "")
		}, bus.Internal, "short", ""},
		{
			"a stranger's 404", http.NotFound, bus.Internal, "the response is not from unibus, with status 404",
			"unibusctl env shows the address in use",
		},
		{"a stranger's problem", func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/problem+json")
			w.WriteHeader(404)
			_, _ = io.WriteString(w, `{"type":"about:blank","title":"not found"}`)
		}, bus.Internal, "the response is not from unibus, with status 404", "unibusctl env shows the address in use"},
		{
			"a proxy without servers", func(w http.ResponseWriter, _ *http.Request) {
				http.Error(w, "none", http.StatusServiceUnavailable)
			}, bus.Unavailable,
			"the response is not from unibus but from a proxy in front of it, with status 503", "unibusctl cluster status",
		},
		{
			"a redirect", func(w http.ResponseWriter, r *http.Request) {
				http.Redirect(w, r, "https://evil.example/", http.StatusTemporaryRedirect)
			}, bus.Internal,
			"the response is not from unibus, with status 307", "unibusctl env shows the address in use",
		},
		{"no document", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "<html>") }, bus.Internal, "", ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			c := newClient(t, newFakeNode(t, tt.answer).URL)
			_, err := c.RevokeUser(t.Context(), "a", false)
			e, ok := err.(*bus.Error) //nolint:errorlint // the promise is this very type
			if !ok || e.Code != tt.code || e.Hint != tt.hint || (tt.msg != "" && e.Msg != tt.msg) {
				t.Errorf("got %#v", err)
			}
		})
	}
}

// If a kept connection breaks during a read, net/http repeats the same bytes, whose
// nonce is then used up. The client signs the request again.
func TestBrokenKeepAliveRequestIsSignedAgain(t *testing.T) {
	t.Parallel()
	asked := atomic.Int64{}
	f := newFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		if asked.Add(1) == 2 {
			abortConnection(w, r)
		}
		respondVerified(w, r)
	})
	c := newClient(t, f.URL)
	for n := range 3 {
		if _, err := c.Me(t.Context()); err != nil {
			t.Errorf("read %d: %v", n, err)
		}
	}
	if f.reusedNonces.Load() != 1 {
		t.Errorf("net/http repeated %d times: this test shows nothing any more", f.reusedNonces.Load())
	}
	if asked.Load() != 4 {
		t.Errorf("asked %d times, want 4", asked.Load())
	}
}

// A node with an untrusted certificate gets no request, and the error names the cause.
func TestUntrustedCertificateIsRejected(t *testing.T) {
	t.Parallel()
	f := newFakeNode(t, respondVerified)
	c, err := New(Config{
		URLs: []string{f.URL},
		TLS:  &tls.Config{RootCAs: x509.NewCertPool(), MinVersion: tls.VersionTLS12}, Identity: newIdentity(t),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := c.Me(t.Context()); bus.CodeOf(err) != bus.Unauthenticated ||
		!strings.HasSuffix(err.Error(), "shows a certificate that the CA in use has not signed") {
		t.Errorf("got %v", err)
	}
	if f.requests.Load() != 0 {
		t.Error("it was asked all the same")
	}
}

// The client reads its CA file at each connect, so a running program accepts a new CA
// without a restart.
func TestCAFileIsReadAtEachConnect(t *testing.T) {
	t.Parallel()
	f := newFakeNode(t, respondVerified)
	f.Config.SetKeepAlivesEnabled(false)
	file := filepath.Join(t.TempDir(), "client-ca.crt")
	trust := func(certs ...*x509.Certificate) {
		t.Helper()
		var out []byte
		for _, c := range certs {
			out = append(out, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})...)
		}
		if err := os.WriteFile(file, out, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	stranger := selfSigned(t)
	trust(stranger)
	c, err := New(Config{URLs: []string{f.URL}, CAFile: file, Identity: newIdentity(t)})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for _, step := range []struct {
		trust []*x509.Certificate
		want  bool
	}{
		{[]*x509.Certificate{stranger}, false},
		{[]*x509.Certificate{stranger, f.Certificate()}, true},
		{[]*x509.Certificate{f.Certificate()}, true},
		{nil, false}, // a damaged file: no server is trusted
	} {
		trust(step.trust...)
		if _, err := c.Me(t.Context()); (err == nil) != step.want {
			t.Errorf("trusting %d: %v, want an answer: %v", len(step.trust), err, step.want)
		}
	}
	if _, err := c.Me(t.Context()); bus.CodeOf(err) != bus.Unavailable || !strings.Contains(err.Error(), file) {
		t.Errorf("a running program must try again, and name the file: %v", err)
	}
	if _, err := New(Config{URLs: []string{f.URL}, CAFile: file, Identity: newIdentity(t)}); bus.CodeOf(err) != bus.Invalid {
		t.Errorf("a file without certificates: %v", err)
	}
}

func selfSigned(t *testing.T) *x509.Certificate {
	t.Helper()
	_, key, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour), IsCA: true,
		BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	return cert
}

// Every call ends with its context, whatever the node does, and leaves no goroutine
// behind.
func TestContextCancelsRequest(t *testing.T) {
	before := runtime.NumGoroutine()
	release := make(chan struct{})
	changeCtx, cutOff := context.WithCancel(t.Context())
	defer cutOff()
	f := newFakeNode(t, func(_ http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet { // a read may arrive after its caller has given up
			cutOff()
		}
		<-release
	})
	c := newClient(t, f.URL, f.URL, f.URL)
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	started := time.Now()
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			_, err := c.Me(ctx)
			if bus.CodeOf(err) != bus.Unavailable || !strings.Contains(err.Error(), "in time") {
				t.Errorf("a read: %v", err)
			}
			_, err = c.SetMember(ctx, "r", "a", bus.Writer)
			if bus.CodeOf(err) != bus.Unavailable {
				t.Errorf("a change: %v", err)
			}
		})
	}
	wg.Wait()
	if took := time.Since(started); took >= apiconn.ReadTimeout { // that timeout would end the requests too
		t.Errorf("it took %s", took)
	}
	if _, err := c.SetMember(changeCtx, "r", "a", bus.Writer); !strings.Contains(err.Error(), "may or may not have been carried out") {
		t.Errorf("a change that was cut off: %v", err)
	}
	close(release)
	c.Close()
	f.Close()
	for end := time.Now().Add(20 * time.Second); runtime.NumGoroutine() > before+2; runtime.Gosched() {
		if time.Now().After(end) {
			buf := make([]byte, 1<<20)
			t.Fatalf("%d goroutines became %d:\n%s", before, runtime.NumGoroutine(), buf[:runtime.Stack(buf, true)])
		}
	}
}

// Each method sends the request that the API documents.
func TestMethodsSendDocumentedRequests(t *testing.T) {
	t.Parallel()
	f := newFakeNode(t, respondVerified)
	c := newClient(t, f.URL)
	key := newIdentity(t).Key()
	handle, role := bus.Handle("b"), bus.Admin
	at := time.Date(2027, 1, 2, 3, 4, 5, 0, time.UTC)
	for _, tt := range []struct {
		do           func(ctx context.Context) error
		target, body string
		ifMatch      string
	}{
		{
			func(ctx context.Context) error { _, err := c.AddUser(ctx, key, "a", bus.Admin); return err },
			"POST /v1/users", `{"sign_pub":"` + key.Hex() + `","handle":"a","role":"admin"}`, "",
		},
		{func(ctx context.Context) error {
			_, err := c.PatchUser(ctx, key.NKey(),
				bus.UserPatch{Handle: &handle, Role: &role, Expires: true, ExpiresAt: &at, Revision: 9})
			return err
		}, "PATCH /v1/users/" + key.NKey(), `{"handle":"b","role":"admin","expires_at":"2027-01-02T03:04:05Z"}`, `"9"`},
		{
			func(ctx context.Context) error {
				_, err := c.PatchUser(ctx, "a", bus.UserPatch{Expires: true})
				return err
			},
			"PATCH /v1/users/a", `{"expires_at":null}`, "",
		},
		{func(ctx context.Context) error {
			_, err := c.RotateUser(ctx, "a", key)
			return err
		}, "POST /v1/users/a/rotate", `{"sign_pub":"` + key.Hex() + `"}`, ""},
		{func(ctx context.Context) error { _, err := c.SuspendUser(ctx, "a"); return err }, "POST /v1/users/a/suspend", "", ""},
		{
			func(ctx context.Context) error {
				_, err := c.CreateInvite(ctx, bus.NewInvite{
					Role: bus.Member, Handle: "n",
					Rooms: []bus.InvitedRoom{{Room: "r", Role: bus.Writer}}, TTL: time.Hour,
				})
				return err
			}, "POST /v1/invites", `{"role":"member","handle":"n","rooms":[{"room":"r","role":"writer"}],"expires_in_seconds":3600}`,
			"",
		},
		{func(ctx context.Context) error {
			_, err := c.Enroll(ctx, "ubi_x", "n")
			return err
		}, "POST /v1/enroll", `{"token":"ubi_x","handle":"n"}`, ""},
		{func(ctx context.Context) error {
			_, err := c.CreateRoom(ctx, bus.NewRoom{Room: "r"})
			return err
		}, "POST /v1/rooms", `{"room":"r","restrict_queues":true}`, ""},
		{func(ctx context.Context) error {
			_, err := c.CreateRoom(ctx, bus.NewRoom{
				Room: "r", Owner: "a",
				Durable: true, Encrypted: true, Description: "d",
			})
			return err
		}, "POST /v1/rooms", `{"room":"r","durable":true,"encrypted":true,"description":"d","owner":"a","restrict_queues":true}`, ""},
		{func(ctx context.Context) error {
			_, err := c.PatchRoom(ctx, "r", bus.RoomPatch{Description: new(string), Revision: 2})
			return err
		}, "PATCH /v1/rooms/r", `{"description":""}`, `"2"`},
		{func(ctx context.Context) error {
			_, err := c.SetMember(ctx, "r", "a", bus.Reader)
			return err
		}, "PUT /v1/rooms/r/members/a", `{"role":"reader"}`, ""},
		{func(ctx context.Context) error {
			_, err := c.RemoveMember(ctx, "r", "a")
			return err
		}, "DELETE /v1/rooms/r/members/a", "", ""},
		{
			func(ctx context.Context) error {
				_, _, err := c.Rooms(ctx, bus.RoomQuery{All: true, After: "q", Limit: 5})
				return err
			},
			"GET /v1/rooms?after=q&all=true&limit=5", "", "",
		},
		{func(ctx context.Context) error {
			_, err := c.Members(ctx, "r", true)
			return err
		}, "GET /v1/rooms/r/members?all=true", "", ""},
		{func(ctx context.Context) error {
			_, _, err := c.Audit(ctx, bus.AuditQuery{User: key.NKey(), Action: "user.add", Room: "r", Since: at, Limit: 10})
			return err
		}, "GET /v1/audit?action=user.add&limit=10&room=r&since=2027-01-02T03%3A04%3A05Z&user=" + key.NKey(), "", ""},
	} {
		if err := tt.do(t.Context()); err != nil {
			t.Errorf("%s: %v", tt.target, err)
		}
		if f.lastRequest("target") != tt.target || f.lastRequest("body") != tt.body || f.lastRequest("if-match") != tt.ifMatch {
			t.Errorf("sent %s %s (If-Match %s)\nwant %s %s (If-Match %s)", f.lastRequest("target"),
				f.lastRequest("body"), f.lastRequest("if-match"), tt.target, tt.body, tt.ifMatch)
		}
	}
}

// Names that would change the path of a request are refused before anything is sent.
func TestPathInjectionIsRejected(t *testing.T) {
	t.Parallel()
	f := newFakeNode(t, respondVerified)
	c := newClient(t, f.URL)
	for _, name := range []string{
		"", ".", "..", "a/b", "a?x=y", "a#b", "../users/b", "A", "a b", "%61", "U",
		strings.Repeat("a", 33),
	} {
		for _, err := range []error{
			func() error { _, err := c.RevokeUser(t.Context(), name, false); return err }(),
			func() error { _, err := c.User(t.Context(), name); return err }(),
			func() error { _, err := c.SetMember(t.Context(), "r", name, bus.Writer); return err }(),
			func() error { _, err := c.Room(t.Context(), bus.RoomID(name)); return err }(),
			func() error { _, err := c.RemoveMember(t.Context(), bus.RoomID(name), "a"); return err }(),
		} {
			if bus.CodeOf(err) != bus.Invalid {
				t.Errorf("%q: %v", name, err)
			}
		}
	}
	for _, path := range []string{"", "v1", "//v1", "/v1/../x", "/v1?", "/v1/%2e", "/v1#x"} {
		if _, _, _, err := c.Do(t.Context(), "GET", path, nil); bus.CodeOf(err) != bus.Invalid {
			t.Errorf("%q: %v", path, err)
		}
	}
	if f.requests.Load() != 0 {
		t.Error("something was sent")
	}
}

// The client reads all pages of a list. Pages that never end are an error.
func TestPagination(t *testing.T) {
	t.Parallel()
	next := map[string]string{"": "a", "a": "b", "b": ""}
	f := newFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		after := r.URL.Query().Get("after")
		_ = json.NewEncoder(w).Encode(map[string]any{"users": []bus.UserInfo{{
			Handle:  bus.Handle("u" + after),
			SignPub: newIdentity(t).Key(),
		}}, "next": next[after]})
	})
	c := newClient(t, f.URL)
	users, err := c.AllUsers(t.Context(), bus.UserQuery{Limit: 1, Status: bus.Active})
	if err != nil || len(users) != 3 || users[2].Handle != "ub" ||
		f.lastRequest("target") != "GET /v1/users?after=b&limit=1&status=active" {
		t.Errorf("%+v, last %s (%v)", users, f.lastRequest("target"), err)
	}
	next["b"] = "b"
	if _, err := c.AllUsers(t.Context(), bus.UserQuery{}); bus.CodeOf(err) != bus.Internal {
		t.Errorf("pages without an end: %v", err)
	}
}

// A server that did not answer for one page of a list is missing in the whole list.
func TestConnectionsMergeMissingServers(t *testing.T) {
	t.Parallel()
	pages := map[string]bus.ConnectionList{
		"":  {Servers: "3/3", Missing: []string{}, Next: "a"},
		"a": {Servers: "2/3", Missing: []string{"n3"}, Next: "b"},
		"b": {Servers: "1/2", Missing: []string{"n2"}},
	}
	f := newFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		_ = json.NewEncoder(w).Encode(pages[r.URL.Query().Get("after")])
	})
	list, err := newClient(t, f.URL).Connections(t.Context(), bus.ConnectionQuery{})
	if err != nil || list.Servers != "1/3" || !slices.Equal(list.Missing, []string{"n2", "n3"}) {
		t.Errorf("servers %s, missing %v (%v)", list.Servers, list.Missing, err)
	}
}

func TestConfigIsChecked(t *testing.T) {
	t.Parallel()
	id := newIdentity(t)
	for _, urls := range [][]string{
		nil,
		{"http://h:1"},
		{"h:1"},
		{"https://"},
		{"https://u@h:1"},
		{"https://h:1/v1"},
		{"https://h:1/?x"},
	} {
		if _, err := New(Config{URLs: urls, Identity: id}); bus.CodeOf(err) != bus.Invalid {
			t.Errorf("%q: %v", urls, err)
		}
	}
	if _, err := New(Config{URLs: []string{"https://h:1/"}}); bus.CodeOf(err) != bus.Invalid {
		t.Errorf("no identity: %v", err)
	}
	if _, err := New(Config{URLs: []string{" https://h:1/ ", "https://[::1]:2"}, Identity: id}); err != nil {
		t.Error(err)
	}
}

// If a wrong clock makes several requests fail at the same time, each of them is sent
// again, and OnClock is called.
func TestClockCorrectionRetriesConcurrentRequests(t *testing.T) {
	t.Parallel()
	const together = 8
	var arrived sync.WaitGroup
	arrived.Add(together)
	first := atomic.Int64{}
	node := newFakeNode(t, respondVerified)
	node.clockOffset = 5 * time.Minute
	inner := node.Config.Handler
	node.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if first.Add(1) <= together { // all requests are signed before the first is refused
			arrived.Done()
			arrived.Wait()
		}
		inner.ServeHTTP(w, r)
	})
	var told atomic.Int64
	c, err := New(Config{
		URLs: []string{node.URL}, TLS: node.Client().Transport.(*http.Transport).TLSClientConfig, Identity: newIdentity(t),
		OnClock: func(ahead time.Duration) {
			if ahead.Round(time.Minute) == 5*time.Minute {
				told.Add(1)
			}
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	var asking sync.WaitGroup
	for range together {
		asking.Go(func() {
			if _, err := c.Me(t.Context()); err != nil {
				t.Error(err)
			}
		})
	}
	asking.Wait()
	if told.Load() == 0 {
		t.Error("nobody is told of the clock")
	}
}

// If a proxy or a wrong name of the API causes a refusal, the error names that cause,
// not the user's key.
func TestProxyErrorsNameTheirCause(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		answer http.HandlerFunc
		code   bus.Code
		says   string
	}{
		"a name that is not the API's": {func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set(protocol.HostStatusHeader, protocol.HostUnknown)
			writeProblem(w, http.StatusUnauthorized, bus.Unauthenticated, "a signed request is needed", "")
		}, bus.Unauthenticated, "this API does not answer to the name 127.0.0.1:"},
		"a proxy with a Host of its own": {func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get(protocol.RequestedHostHeader) == r.Host {
				w.Header().Set(protocol.HostStatusHeader, protocol.HostChanged)
			}
			writeProblem(w, http.StatusUnauthorized, bus.Unauthenticated, "a signed request is needed", "")
		}, bus.Unauthenticated, "something before the API has changed the name 127.0.0.1:"},
		"a proxy with a limit": {func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(http.StatusRequestEntityTooLarge)
		}, bus.Invalid, "a proxy before the API takes no request of this size"},
		"a web server": {func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Server", "nginx")
			w.WriteHeader(http.StatusNotFound)
		}, bus.Internal, `the response is not from unibus but from "nginx", with status 404`},
	} {
		node := httptest.NewTLSServer(tt.answer)
		t.Cleanup(node.Close)
		_, err := newClient(t, node.URL).Me(t.Context())
		if e := new(bus.Error); !errors.As(err, &e) || e.Code != tt.code || !strings.HasPrefix(e.Msg, tt.says) || e.Hint == "" {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// With Once, Dial returns at once with the reason why each server cannot be reached.
func TestDialOnceReportsCause(t *testing.T) {
	t.Parallel()
	url, trust := untrustedServer(t, "Zm9vYmFyLTEyMw")
	closed := strings.Replace(closedAddress(t), "https:", "tls:", 1)
	for name, tt := range map[string]struct {
		urls  []string
		trust *tls.Config
		code  bus.Code
		says  []string
	}{
		"nobody there": {[]string{closed}, trust, bus.Unavailable, []string{closed + ": connect: connection refused"}},
		"another CA": {
			[]string{url, closed},
			&tls.Config{ServerName: "example.com", MinVersion: tls.VersionTLS12},
			bus.Unauthenticated,
			[]string{url, "has not signed", closed, "refused"},
		},
		"another name": {
			[]string{url},
			&tls.Config{RootCAs: trust.RootCAs, ServerName: "n1.test", MinVersion: tls.VersionTLS12},
			bus.Unauthenticated,
			[]string{url + " shows the certificate of another name"},
		},
	} {
		began := time.Now()
		_, err := Dial(t.Context(), DialConfig{URLs: tt.urls, TLS: tt.trust, Identity: newIdentity(t), Once: true})
		if bus.CodeOf(err) != tt.code || time.Since(began) > 20*time.Second {
			t.Errorf("%s, after %s: %v", name, time.Since(began), err)
			continue
		}
		for _, s := range tt.says {
			if !strings.Contains(err.Error(), s) {
				t.Errorf("%s: %v does not say %q", name, err, s)
			}
		}
	}
}

// A wrong network, clock or certificate is reported within 3 s, however many addresses
// there are.
func TestUnreachableClusterReportsCause(t *testing.T) {
	t.Parallel()
	node := httptest.NewTLSServer(http.NotFoundHandler())
	t.Cleanup(node.Close)
	at := func(year int) *tls.Config {
		trust := node.Client().Transport.(*http.Transport).TLSClientConfig.Clone()
		trust.Time = func() time.Time { return time.Date(year, 1, 1, 0, 0, 0, 0, time.UTC) }
		return trust
	}
	isTimed := os.Getenv("UNIBUS_TIMED") != ""
	silent := blackholeAddress(t)
	for name, tt := range map[string]struct {
		urls        []string
		trust       *tls.Config
		says, hints string
	}{
		"one that is silent": {
			[]string{silent},
			at(2030),
			"no node answers: no node accepts a connection at " + silent, "unibusctl env",
		},
		"three that are silent": {
			[]string{silent, blackholeAddress(t), blackholeAddress(t)},
			at(2030),
			"no node answers: no node accepts a connection at " + silent + ", ", "unibusctl env",
		},
		"an expired certificate": {
			[]string{node.URL},
			at(2100),
			"the certificate of " + node.URL + " has expired on 2084-01-29, and here it is 2100-01-01", "pki renew",
		},
		"a clock that is behind":  {[]string{node.URL}, at(1960), "the clock of this machine is behind", "NTP"},
		"one of three that works": {[]string{silent, blackholeAddress(t), node.URL}, at(2030), "the response is not from unibus", ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, err := New(Config{URLs: tt.urls, TLS: tt.trust, Identity: newIdentity(t)})
			if err != nil {
				t.Fatal(err)
			}
			began := time.Now()
			_, err = c.Me(t.Context())
			e := new(bus.Error)
			if took := time.Since(began); !errors.As(err, &e) || !strings.Contains(e.Msg, tt.says) ||
				!strings.Contains(e.Hint, tt.hints) || (isTimed && took > 4*time.Second) { // it needs 2.5 s
				t.Errorf("after %s: %v", took, err)
			}
		})
	}
}

// A caller can give up just after the search for a node that takes connections.
func TestCancelAfterNodeProbe(t *testing.T) {
	t.Parallel()
	node := httptest.NewTLSServer(http.NotFoundHandler())
	t.Cleanup(node.Close)
	silent := blackholeAddress(t)
	ctx, cancel := context.WithCancel(t.Context())
	c, err := New(Config{URLs: []string{silent, node.URL}, Identity: newIdentity(t), Rand: hookedRand(func(b []byte) {
		if len(b) == 1 { // for the pause before the next node
			b[0] = 255
			cancel()
		}
	})})
	if err != nil {
		t.Fatal(err)
	}
	_, err = c.Me(ctx)
	if bus.CodeOf(err) != bus.Unavailable || !strings.Contains(err.Error(), "no answer from "+silent+" in time") {
		t.Error(err)
	}
}

// hookedRand is a random source that returns zeros, which a test can change.
type hookedRand func([]byte)

func (r hookedRand) Read(b []byte) (int, error) {
	clear(b)
	r(b)
	return len(b), nil
}

// blackholeAddress returns the address of a machine that is off, or behind a firewall that
// drops packets: connections are neither accepted nor refused.
func blackholeAddress(t *testing.T) string {
	t.Helper()
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0)
	if err == nil {
		t.Cleanup(func() { _ = syscall.Close(fd) })
		err = errors.Join(syscall.Bind(fd, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}), syscall.Listen(fd, 0))
	}
	at, nameErr := syscall.Getsockname(fd)
	if err := errors.Join(err, nameErr); err != nil {
		t.Fatal(err)
	}
	address := fmt.Sprintf("127.0.0.1:%d", at.(*syscall.SockaddrInet4).Port)
	for { // until the queue of connections that wait for accept is full
		conn, err := net.DialTimeout("tcp", address, 100*time.Millisecond)
		if err != nil {
			return "https://" + address
		}
		t.Cleanup(func() { _ = conn.Close() })
	}
}
