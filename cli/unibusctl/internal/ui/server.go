package ui

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"embed"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/wording"
)

//go:embed web
var webFiles embed.FS

// contentSecurityPolicy is the Content-Security-Policy of the page. It allows the page's own scripts
// and connections, and the one style sheet with this digest. It forbids inline
// scripts, forms, frames around the page, and markup that is made from strings.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'sha256-%s'; img-src data:; connect-src 'self'; " +
	"form-action 'none'; base-uri 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"

// buildIndexPage returns the web UI's static HTML page and the Content-Security-Policy for all responses. The style sheet is
// inlined, so that a browser can paint after one response.
func buildIndexPage() (page []byte, policy string) {
	page, _ = webFiles.ReadFile("web/index.html") // the files are embedded in the program
	style, _ := webFiles.ReadFile("web/ui.css")
	digest := sha256.Sum256(style)
	page = bytes.Replace(page, []byte(`<link rel="stylesheet" href="ui.css">`),
		slices.Concat([]byte("<style>"), style, []byte("</style>")), 1)
	return page, fmt.Sprintf(contentSecurityPolicy, base64.StdEncoding.EncodeToString(digest[:]))
}

// idleTimeout limits the wait for a connection's next request. That includes the first, because a busy browser may open
// a connection long before it uses it, and doesn't load a script again if the connection is closed by then.
const idleTimeout = time.Minute

// unauthenticatedReadTimeout limits the time to send a request's body without a session. Any local process could
// otherwise hold connections open forever.
const unauthenticatedReadTimeout = 3 * time.Second

// maxBodyBytes limits the body of every request except a file upload. It allows for the JSON encoding of a 1 MB message.
const maxBodyBytes = 4 << 20

// Limits for requests that anybody on this host can send.
const (
	maxLoginBodyBytes     = 1 << 10
	maxRequestHeaderBytes = 16 << 10
)

// Options configures the web UI's server.
type Options struct {
	Listen         string                                        // loopback address, host:port; port 0 means any free port
	Open           bool                                          // open the page in a browser
	Client         *client.Client                                // acts as the user
	Bus            client.DialConfig                             // also as the user; Run adds its callbacks
	Reach          nodes.Reach                                   // for the health of the nodes
	PrefsFile      string                                        // file with the read positions
	HookExample    func(made bus.HookCreated) (url, curl string) // returns the URL of a hook, and a curl command that uses it
	RewriteHints   func(*bus.Cluster)                            // adapts the suggested commands to a local cluster; may be nil
	RotateCommands func(of bus.Handle) []string                  // returns the commands that replace the user's key
	Rand           io.Reader
	// JoinCommand returns the command that redeems an invite.
	JoinCommand func(ctx context.Context, token string) (string, error)
}

// server is the HTTP backend of the web UI.
type server struct {
	Options
	*authenticator
	API           cachedAPI // wraps Options.Client
	console       Console
	dataChanged   *notifier // notified when messages or the cluster's state change
	accessChanged *notifier // notified when a user's access changes
	manager       *roomManager
	monitor       *clusterMonitor
	queues        *queueMonitor
	prefs         *prefsStore
	sent          sentMessages
	accountConns  accountConns
	directory     userDirectory
	runCtx        context.Context // the context of Run: it ends the open streams

	mu      sync.Mutex
	streams []*eventStream // open streams, the oldest first
}

// Run serves the web UI until ctx is done or the user's identity is permanently rejected. The first line that it prints on
// stdout is the UI's URL.
func Run(ctx context.Context, c Console, o Options) error {
	addr, err := netip.ParseAddrPort(o.Listen)
	if err != nil || !addr.Addr().IsLoopback() {
		return clierr.Usagef("--listen %s is not a loopback address with a port, such as 127.0.0.1:8499", wording.Quote(o.Listen))
	}

	prefs, err := openPrefs(o.PrefsFile)
	if err != nil {
		return err
	}
	listeners, err := listenLoopback(ctx, addr)
	if err != nil {
		return bus.E(bus.Conflict, "cannot listen on %s: %w", addr, err).WithHint("unibusctl ui")
	}

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	s := &server{
		Options: o, API: cachedAPI{o.Client}, authenticator: newAuthenticator(addressOf(listeners[0]), c.Now, o.Rand), console: c,
		dataChanged: new(notifier), accessChanged: new(notifier), prefs: prefs, runCtx: ctx,
	}
	s.manager = newRoomManager(s)
	s.monitor = newClusterMonitor(s)
	s.queues = &queueMonitor{server: s, rooms: map[bus.RoomID]roomQueues{}}

	link := s.newLoginLink(s.address)
	if err := c.Printf("%s", link); err != nil {
		return errors.Join(err, closeListeners(listeners))
	}

	defer s.accountConns.close()
	var workers sync.WaitGroup
	defer workers.Wait()
	defer cancel(nil) // runs before workers.Wait, and stops the workers
	if o.Open {
		workers.Go(func() { s.openBrowser(ctx, link) })
	}
	workers.Go(func() { cancel(s.manager.run(ctx, o.Bus)) }) // if the room manager fails, its error stops the UI
	workers.Go(func() { s.monitor.run(ctx) })
	workers.Go(func() { s.savePrefsLoop(ctx) })
	go s.printLinksOnEnter(ctx)

	httpServer := &http.Server{
		Handler: s.handler(), ReadHeaderTimeout: idleTimeout, IdleTimeout: idleTimeout, MaxHeaderBytes: maxRequestHeaderBytes,
		BaseContext: func(net.Listener) context.Context { return ctx },
	}
	workers.Go(func() { shutDownWhenDone(ctx, httpServer) })

	for _, other := range listeners[1:] {
		workers.Go(func() { _ = httpServer.Serve(other) })
	}
	if err := httpServer.Serve(listeners[0]); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("cannot serve the web UI: %w", err)
	}
	if cause := context.Cause(ctx); !errors.Is(cause, context.Canceled) {
		return cause
	}
	return ctx.Err()
}

// shutDownWhenDone waits until ctx is done, gives the pages a moment to learn why, and then closes httpServer.
func shutDownWhenDone(ctx context.Context, httpServer *http.Server) {
	<-ctx.Done()
	if bus.CodeOf(context.Cause(ctx)) == bus.Unauthenticated {
		<-time.After(time.Second) // lets a reconnecting tab receive the reason too
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second) // time to send the pages their last event
	defer cancel()
	_ = httpServer.Shutdown(ctx)
	_ = httpServer.Close()
}

// printLinksOnEnter prints a new login link each time the user presses Enter, for another tab or because the first link
// has expired.
func (s *server) printLinksOnEnter(ctx context.Context) {
	lines := s.console.WatchEnterKey(ctx)
	if lines == nil {
		return // the console can't be watched for key presses
	}

	s.console.Infof("the login link works once, and expires in a minute. Press Enter for a new link, or Ctrl-C to stop the web UI")
	for range lines {
		if s.console.Printf("%s", s.newLoginLink(s.address)) != nil {
			return
		}
		s.console.Infof("if your browser can't open that address, use: %s", s.newLoginLink(s.ipAddress))
	}
}

// savePrefsLoop saves the preferences every two seconds, and when ctx is canceled. It reports only the first error.
func (s *server) savePrefsLoop(ctx context.Context) {
	tick := time.NewTicker(2 * time.Second)
	defer tick.Stop()
	for warned := false; ; {
		if err := s.prefs.save(); err != nil && !warned {
			warned = true
			s.console.Warn(err)
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			_ = s.prefs.save()
			return
		}
	}
}

// handler returns the web UI's HTTP handler. It serves static files to anyone on this host, and everything else only to
// requests with a valid session.
func (s *server) handler() http.Handler {
	files, _ := fs.Sub(webFiles, "web") // the folder is embedded in the program
	protected := http.NewServeMux()
	protected.HandleFunc("GET /events", s.handleEvents)
	protected.HandleFunc("POST /do/{what}", s.handleAction)
	protected.HandleFunc("GET /rooms/{room}/files/{name}", fileHandler(s.handleDownload))
	protected.HandleFunc("PUT /rooms/{room}/files/{name}", fileHandler(s.handleUpload))

	page, policy := buildIndexPage()
	mux := http.NewServeMux()
	mux.Handle("GET /{$}", compressingHandler("text/html; charset=utf-8", page))
	mux.Handle("/", scriptHandler(files))
	mux.HandleFunc("POST /enter", s.handleLogin)

	for _, path := range []string{"/events", "/do/", "/rooms/"} {
		mux.HandleFunc(path, func(w http.ResponseWriter, r *http.Request) {
			if !s.checkAndRenewSession(r) {
				writeJSON(w, nil, bus.E(bus.Unauthenticated, "your web UI session has ended").WithHint("unibusctl ui"))
				return
			}
			w.Header().Set("Proof", s.serverProof) // lets the page verify that it still talks to this process
			plain, err := decryptRequest(r, s.requestKey)
			if err != nil {
				writeJSON(w, nil, err)
				return
			}
			protected.ServeHTTP(w, plain)
		})
	}

	// Apply the security headers and the origin check to every request.
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if hasSession := s.checkAndRenewSession(r); !hasSession && r.ContentLength != 0 {
			_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(unauthenticatedReadTimeout))
		}
		h := w.Header()
		h.Set("Content-Security-Policy", policy)
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Referrer-Policy", "no-referrer")
		h.Set("Cross-Origin-Opener-Policy", "same-origin")
		h.Set("Cross-Origin-Resource-Policy", "same-origin")
		h.Set("Cache-Control", "no-store") // another user's process may get this port next
		if !s.hasValidOrigin(r) {
			w.WriteHeader(http.StatusForbidden)
			_, _ = fmt.Fprintf(w, "This page is only at http://%s/\n", s.address) // for a person who typed localhost
			return
		}
		mux.ServeHTTP(w, r)
	})
}

// handleLogin serves POST /enter, which exchanges a login link's secret for a session. It reports each attempt in the
// terminal.
func (s *server) handleLogin(w http.ResponseWriter, r *http.Request) {
	var in struct {
		Secret string `json:"secret"`
	}
	if err := readJSON(r, maxLoginBodyBytes, &in); err != nil {
		writeJSON(w, nil, err)
		return
	}

	session, err := s.redeemLink(in.Secret)
	if err != nil {
		s.console.Infof("WARNING: rejected a web UI login: somebody has tried to open the page: %v", err)
	} else {
		s.console.Infof("someone logged in to the web UI, and the page is open in a browser. If that was not you, press Ctrl-C")
	}

	// The page uses proof to recognize this process later, and encrypts its requests with requestKey. On an error,
	// writeJSON sends only the error.
	writeJSON(w, map[string]any{"session": session, "proof": s.serverProof, "requestKey": s.requestKey}, err)
}

// readJSON decodes a request's JSON body. It rejects unknown fields, and bodies of more than limit bytes.
func readJSON(r *http.Request, limit int64, into any) error {
	d := json.NewDecoder(http.MaxBytesReader(nil, r.Body, limit))
	d.DisallowUnknownFields()
	if err := d.Decode(into); err != nil {
		return bus.E(bus.Invalid, "invalid request: %w", err)
	}
	return nil
}

// errorResponse is an error in the form that the page shows.
type errorResponse struct {
	Code    bus.Code `json:"code"`
	Message string   `json:"say"`
	Hint    string   `json:"next,omitempty"` // the command that helps

	OtherName string `json:"other_name,omitempty"` // a valid file name to suggest instead of a rejected one
}

// fileNameError is the error for an invalid file name.
type fileNameError struct {
	error
	name string
}

func (e fileNameError) Unwrap() error { return e.error }

// newErrorResponse converts err for the browser, with its hint and, for an invalid file name, a valid alternative.
func newErrorResponse(err error) *errorResponse {
	response := &errorResponse{Code: bus.CodeOf(err), Message: wording.Printable(err.Error())}
	if e := new(bus.Error); errors.As(err, &e) {
		response.Hint = wording.Printable(e.Hint)
	}
	if nameErr, isNameErr := errors.AsType[fileNameError](err); isNameErr {
		response.OtherName = bus.SuggestBlobName(nameErr.name)
	}
	return response
}

// writeJSON writes v as the JSON response or, if err is not nil, an errorResponse with the matching HTTP status.
func writeJSON(w http.ResponseWriter, v any, err error) {
	status := http.StatusOK
	if err != nil {
		v = newErrorResponse(err)
		status = cmp.Or(map[bus.Code]int{
			bus.Invalid: http.StatusBadRequest, bus.Unauthenticated: http.StatusUnauthorized, bus.Forbidden: http.StatusForbidden,
			bus.NotFound: http.StatusNotFound, bus.Conflict: http.StatusConflict, bus.Unavailable: http.StatusServiceUnavailable,
		}[bus.CodeOf(err)], http.StatusInternalServerError)
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(v) // the page may have closed the connection
}
