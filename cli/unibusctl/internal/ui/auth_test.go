package ui

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/rand"
	"encoding/json"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus/client"
	"unibus.internal/bus/sig"
	"unibus.internal/cli/unibusctl/internal/term"
)

// testServer is a server of the page without a cluster, with a clock that the test sets.
type testServer struct {
	*server
	t   *testing.T
	id  *sig.Identity
	url string

	mu     sync.Mutex
	clock  time.Time
	stderr bytes.Buffer // the server's stderr
}

func (s *testServer) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.stderr.Write(b)
}

func (s *testServer) stderrContains(what string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer s.stderr.Reset()
	return strings.Contains(s.stderr.String(), what)
}

func (s *testServer) now() time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.clock
}

func (s *testServer) advanceClock(d time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.clock = s.clock.Add(d)
}

func newTestServer(t *testing.T) *testServer {
	t.Helper()
	pair, err := nkeys.CreateUser(nkeys.AlgEd25519)
	if err != nil {
		t.Fatal(err)
	}
	seed, err := pair.Seed()
	if err != nil {
		t.Fatal(err)
	}
	id, err := sig.ParseIdentity(seed)
	if err != nil {
		t.Fatal(err)
	}
	api, err := client.New(client.Config{URLs: []string{"https://127.0.0.1:1"}, Identity: id})
	if err != nil {
		t.Fatal(err)
	}
	p := &testServer{t: t, id: id, clock: time.Now()}
	read, err := openPrefs(t.TempDir() + "/alice.nk.read")
	if err != nil {
		t.Fatal(err)
	}
	p.server = &server{
		API: cachedAPI{api}, console: &term.Console{Err: term.NewScreen(p)}, dataChanged: new(notifier),
		accessChanged: new(notifier), prefs: read, runCtx: t.Context(),
	}
	h := httptest.NewUnstartedServer(nil)
	p.authenticator = newAuthenticator(netip.MustParseAddrPort(h.Listener.Addr().String()), p.now, rand.Reader)
	p.manager, p.monitor = newRoomManager(p.server), newClusterMonitor(p.server)
	h.Config.Handler = p.handler()
	h.Start()
	t.Cleanup(h.Close)
	p.url = h.URL
	return p
}

// doRequest sends a request as the page's browser would, after change has modified it.
func (s *testServer) doRequest(method, path, body string, change func(*http.Request)) (int, string) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, method, s.url+path, strings.NewReader(body))
	if err != nil {
		s.t.Fatal(err)
	}
	if method != http.MethodGet {
		r.Header.Set("Origin", s.url)
	}
	if change != nil {
		change(r)
	}
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		s.t.Fatal(err)
	}
	defer resp.Body.Close()                                                     //nolint:errcheck // the body was read
	if strings.HasPrefix(path, "/events") && resp.StatusCode == http.StatusOK { // it never ends
		defer time.AfterFunc(2*time.Second, cancel).Stop()
	}
	text, err := io.ReadAll(resp.Body)
	if err != nil && ctx.Err() == nil {
		s.t.Fatal(err)
	}
	return resp.StatusCode, string(text)
}

// newLinkSecret makes a link and returns its secret, the part behind the #.
func (s *testServer) newLinkSecret() string {
	s.t.Helper()
	link := s.newLoginLink(s.ipAddress)
	return link[strings.Index(link, "#")+1:]
}

func (s *testServer) login(secret string) (session string) {
	s.t.Helper()
	body, _ := json.Marshal(map[string]string{"secret": secret})
	_, text := s.doRequest("POST", "/enter", string(body), nil)
	var out struct{ Session string }
	if err := json.Unmarshal([]byte(text), &out); err != nil {
		s.t.Fatal(err)
	}
	return out.Session
}

func bearer(session string) func(*http.Request) {
	return func(r *http.Request) { r.Header.Set("Authorization", "Bearer "+session) }
}

// A link works once, within a minute. A wrong secret is refused, and does not use up
// the link.
func TestLoginLinkIsSingleUse(t *testing.T) {
	p := newTestServer(t)
	link := p.newLinkSecret()
	if p.login("") != "" || p.login(link[1:]) != "" || p.login(strings.Repeat("A", len(link))) != "" {
		t.Error("a guess was good")
	}
	session := p.login(link)
	if session == "" || session == link {
		t.Fatalf("the link is exchanged for %q", session)
	}
	if p.login(link) != "" {
		t.Error("the link was good twice")
	}
	if status, text := p.doRequest("POST", "/do/keys", `{"keys":"off"}`, bearer(session)); status != http.StatusOK {
		t.Errorf("the session gets %d %s", status, text)
	}
	if status, _ := p.doRequest("POST", "/do/keys", `{"keys":"off"}`, bearer(link)); status != http.StatusUnauthorized {
		t.Errorf("the secret of the link is good as a session: %d", status)
	}
	old := p.newLinkSecret()
	p.advanceClock(loginLinkTTL)
	if p.login(old) != "" {
		t.Error("the link was good after a minute")
	}
}

// Every login attempt is reported in the terminal, so that a stolen link is noticed.
func TestLoginAttemptsAreReported(t *testing.T) {
	p := newTestServer(t)
	link := p.newLinkSecret()
	if p.login(link) == "" || !p.stderrContains("the page is open in a browser") {
		t.Error("nobody hears that the page is open")
	}
	if p.login(link) != "" || !p.stderrContains("somebody has tried") {
		t.Error("nobody hears that a link was used twice")
	}
}

// A session stays valid while it is used, and expires when idle, because browsers keep its secret on disk.
func TestIdleSessionsExpire(t *testing.T) {
	p := newTestServer(t)
	session := p.login(p.newLinkSecret())
	works := func() bool {
		status, _ := p.doRequest("POST", "/do/keys", `{"keys":"off"}`, bearer(session))
		return status == http.StatusOK
	}
	for range 5 {
		if p.advanceClock(sessionIdleTimeout - time.Second); !works() {
			t.Fatal("a session ends while it is used")
		}
	}
	if p.advanceClock(sessionIdleTimeout); works() {
		t.Error("an unused session is good for ever")
	}
}

// Each run has its own origin, for which no browser has cached anything.
func TestEachRunHasItsOwnOrigin(t *testing.T) {
	one, two := newTestServer(t), newTestServer(t)
	name, _, _ := strings.Cut(one.address, ":")
	if !strings.HasSuffix(name, ".localhost") || strings.HasPrefix(two.address, name) {
		t.Errorf("the addresses are %s and %s", one.address, two.address)
	}
	session := one.login(one.newLinkSecret())
	named := func(host string) func(*http.Request) {
		return func(r *http.Request) {
			bearer(session)(r)
			r.Host = host
			r.Header.Set("Origin", "http://"+one.address)
		}
	}
	if status, text := one.doRequest("POST", "/do/keys", `{"keys":"off"}`, named(one.address)); status != http.StatusOK {
		t.Errorf("at its address: %d %s", status, text)
	}
	if status, _ := one.doRequest("POST", "/do/keys", `{"keys":"off"}`, named(one.ipAddress)); status != http.StatusForbidden {
		t.Errorf("from the page of the other address: %d", status)
	}
}

// The server binds both loopback addresses, so that no other process can answer at its host name.
func TestListensOnBothLoopbackAddresses(t *testing.T) {
	var c net.ListenConfig
	taken, err := c.Listen(t.Context(), "tcp", "[::1]:0")
	if err != nil {
		t.Skip("this machine has no [::1]: ", err)
	}
	defer taken.Close() //nolint:errcheck // the test is over
	if _, err := listenLoopback(t.Context(), netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"),
		addressOf(taken).Port())); err == nil {
		t.Error("the page begins although somebody else answers at its name")
	}
	all, err := listenLoopback(t.Context(), netip.MustParseAddrPort("127.0.0.1:0"))
	if err != nil {
		t.Fatal(err)
	}
	defer closeListeners(all) //nolint:errcheck // the test is over
	for _, at := range []string{"127.0.0.1", "::1"} {
		if l, err := c.Listen(t.Context(), "tcp",
			netip.AddrPortFrom(netip.MustParseAddr(at), addressOf(all[0]).Port()).String()); err == nil {
			t.Errorf("somebody else can answer at %s", l.Addr())
		}
	}
}

// An unauthenticated request that stalls has its connection closed.
func TestStalledRequestsTimeOut(t *testing.T) {
	t.Parallel()
	p := newTestServer(t)
	var all sync.WaitGroup
	defer all.Wait()
	for _, path := range []string{"/enter", "/do/say", "/nothing"} {
		conn, err := net.Dial("tcp", p.ipAddress)
		if err != nil {
			t.Fatal(err)
		}
		if _, err = io.WriteString(conn, "POST "+path+" HTTP/1.1\r\nHost: "+p.ipAddress+"\r\nOrigin: "+p.url+"\r\nContent-Length: 100\r\n\r\n{"); err != nil {
			t.Fatal(err)
		}
		all.Go(func() {
			defer conn.Close() //nolint:errcheck // the server closes it
			_ = conn.SetReadDeadline(time.Now().Add(10 * unauthenticatedReadTimeout))
			if _, err := io.ReadAll(conn); err != nil {
				t.Errorf("%s stays open: %v", path, err)
			}
		})
	}
}

// The process sends its proof only to a page with a session, so that the page can
// recognise the process that let it in.
func TestServerProofNeedsSession(t *testing.T) {
	p := newTestServer(t)
	p.serverProof = "proof"
	link, _ := json.Marshal(map[string]string{"secret": p.newLinkSecret()})
	_, text := p.doRequest("POST", "/enter", string(link), nil)
	var in struct{ Session, Proof string }
	if err := json.Unmarshal([]byte(text), &in); err != nil || in.Proof != p.serverProof {
		t.Fatalf("who is let in hears %s: %v", text, err)
	}
	for session, want := range map[string]string{in.Session: p.serverProof, "": ""} {
		r := httptest.NewRequest("GET", p.url+"/events", nil)
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		bearer(session)(r)
		w := httptest.NewRecorder()
		p.handler().ServeHTTP(w, r.WithContext(ctx))
		cancel()
		if got := w.Header().Get("Proof"); got != want {
			t.Errorf("session %q hears the proof %q, want %q", session, got, want)
		}
	}
}

// Requests without a session, from a page of another origin, or with a foreign host
// name get nothing but the page without data.
func TestUnauthenticatedGetOnlyStaticFiles(t *testing.T) {
	p := newTestServer(t)
	session := p.login(p.newLinkSecret())
	port := p.ipAddress[strings.LastIndex(p.ipAddress, ":"):]
	paths := []struct{ method, path string }{
		{"GET", "/events"}, {"POST", "/do/say"}, {"POST", "/do/keys"}, {"GET", "/rooms/ops/files/a.txt"}, {
			"PUT",
			"/rooms/ops/files/a.txt",
		},
	}
	attacks := map[string]struct {
		status int
		change func(*http.Request)
	}{
		"no session":           {http.StatusUnauthorized, nil},
		"a wrong session":      {http.StatusUnauthorized, bearer(session[1:] + "A")},
		"a session in a query": {http.StatusUnauthorized, func(r *http.Request) { r.URL.RawQuery = "session=" + session }},
		"a session in a cookie": {http.StatusUnauthorized, func(r *http.Request) {
			r.AddCookie(&http.Cookie{Name: "session", Value: session})
		}},
		"a foreign name": {http.StatusForbidden, func(r *http.Request) { bearer(session)(r); r.Host = "rebound.example" + port }},
		"another name":   {http.StatusForbidden, func(r *http.Request) { bearer(session)(r); r.Host = "localhost" + port }},
		"another port":   {http.StatusForbidden, func(r *http.Request) { bearer(session)(r); r.Host = "127.0.0.1:1" }},
		"another origin": {
			http.StatusForbidden,
			func(r *http.Request) { bearer(session)(r); r.Header.Set("Origin", "http://evil.example") },
		},
		"a local file": {http.StatusForbidden, func(r *http.Request) { bearer(session)(r); r.Header.Set("Origin", "null") }},
		"two origins": {http.StatusForbidden, func(r *http.Request) {
			bearer(session)(r)
			r.Header["Origin"] = []string{p.url, "http://evil.example"}
		}},
	}
	for name, attack := range attacks {
		for _, at := range paths {
			if status, text := p.doRequest(at.method, at.path, `{}`, attack.change); status != attack.status {
				t.Errorf("%s: %s %s gets %d %s, want %d", name, at.method, at.path, status, text, attack.status)
			}
		}
	}
	noOrigin := func(r *http.Request) { bearer(session)(r); r.Header.Del("Origin") }
	if status, _ := p.doRequest("POST", "/do/keys", `{"keys":""}`, noOrigin); status != http.StatusForbidden {
		t.Errorf("a change without an origin gets %d", status)
	}
	if status, text := p.doRequest("GET", "/", "", nil); status != http.StatusOK || !strings.Contains(text, `<main id="main"`) {
		t.Errorf("the empty page is %d %s", status, text)
	}
}

// The page sends a strict Content-Security-Policy, loads nothing from other servers,
// uses no inline scripts or markup from strings, and is small.
func TestContentSecurityPolicy(t *testing.T) {
	p := newTestServer(t)
	r, err := http.Get(p.url)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close() //nolint:errcheck // nothing is read
	for _, want := range []string{
		"default-src 'none'", "script-src 'self'", "connect-src 'self'",
		"frame-ancestors 'none'", "require-trusted-types-for 'script'",
	} {
		if !strings.Contains(r.Header.Get("Content-Security-Policy"), want) {
			t.Errorf("the policy lacks %s", want)
		}
	}
	if r.Header.Get("Set-Cookie") != "" || r.Header.Get("Cache-Control") != "no-store" {
		t.Errorf("the headers are %v", r.Header)
	}
	size := 0
	err = fs.WalkDir(webFiles, ".", func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		data, err := webFiles.ReadFile(path)
		size += p.sentSize(t, strings.TrimPrefix(path, "web/"), data)
		for _, bad := range []string{
			"innerHTML", "insertAdjacentHTML", "document.write", "eval(", "<script>", " style=",
			" onclick=", "https://",
		} {
			if bytes.Contains(data, []byte(bad)) {
				t.Errorf("%s holds %s", path, bad)
			}
		}
		return err
	})
	if err != nil || size > 200_000 {
		t.Errorf("the page has %d bytes: %v", size, err)
	}
}

// sentSize returns how many bytes a browser receives for a file, and checks that they decode to the file.
func (s *testServer) sentSize(t *testing.T, name string, want []byte) int {
	t.Helper()
	switch name {
	case "ui.css": // it arrives inside the page
		return 0
	case "index.html":
		name = ""
		want, _ = buildIndexPage()
	}
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, strings.TrimSuffix(s.url, "/")+"/"+name, nil)
	if err != nil {
		t.Fatal(err)
	}
	request.Header.Set("Accept-Encoding", "gzip")
	r, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close() //nolint:errcheck // it is only read
	var sent bytes.Buffer
	script, err := gzip.NewReader(io.TeeReader(r.Body, &sent))
	if err != nil {
		t.Fatalf("%s: %v", name, err)
	}
	if got, err := io.ReadAll(script); err != nil || !bytes.Equal(got, want) {
		t.Errorf("%s arrives as another file: %v", name, err)
	}
	return sent.Len()
}
