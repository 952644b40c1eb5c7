package ui

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"os"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/browser"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// In Chromium and Firefox, what is typed or uploaded arrives whole at the unibusctl that has served the page, and the next
// listener on its port can read none of it.
func TestUISendsOnlyToItsProcess(t *testing.T) {
	tier.Long(t)
	f := newUISuite(t, cluster.Options{})
	for room, start := range map[bus.RoomID]func(*testing.T) browser.Tab{
		"chromium": func(t *testing.T) browser.Tab { f.Browser.T = t; return f.Open("about:blank", browser.Desk).Tab },
		"firefox":  browser.Firefox,
	} {
		f.AddRoom(room, f.bob, bus.RoomOptions{Durable: true})
		t.Run(string(room), func(t *testing.T) {
			l := &loginSuite{uiSuite: f, t: t, first: start(t)}
			l.checkOwnProcessReads(room)
			l.checkNextListenerReadsNothing(room)
		})
	}
}

func (l *loginSuite) visitRoom(link string, room bus.RoomID) browser.Tab {
	tab := l.visit(link, "bob")
	tab.Eval(fmt.Sprintf(`location.hash = "#/rooms/%s"`, room))
	tab.Wait(cluster.Patience, fmt.Sprintf(`document.querySelector("#write")?.placeholder === "Write to %s"`, room))
	return tab
}

func typeScript(text string) string {
	return fmt.Sprintf(`Object.assign(document.querySelector("#write"), {value: %q}).dispatchEvent(new Event("input"))`, text)
}

// checkOwnProcessReads uploads an empty file and one of several chunks, and leaves the page with a draft that is not saved yet.
func (l *loginSuite) checkOwnProcessReads(room bus.RoomID) {
	seed := l.bob.SeedFile(l.t)
	tab := l.visitRoom(browser.ServeUI(l.t, l.Cluster, seed).Link, room)
	defer tab.Close()
	for name, lines := range map[bus.BlobName]int{"empty.txt": 0, "größer als 8 MB.txt": 1_300_000} {
		tab.Eval(strings.Replace(chooseFileScript(string(name), "a line\n"), "],", fmt.Sprintf(".repeat(%d)],", lines), 1))
		api := l.SDK(l.t, l.bob)
		var stored bytes.Buffer
		cluster.WaitFor(l.t, time.Minute, string(name), func() error {
			stored.Reset()
			_, err := api.GetBlob(l.t.Context(), room, name, &stored, sdk.BlobOptions{})
			return err
		})
		if stored.String() != strings.Repeat("a line\n", lines) {
			l.t.Errorf("%s arrives as %d other bytes", name, stored.Len())
		}
	}
	tab.Wait(cluster.Patience, `document.querySelectorAll("#said .file").length === 2 && !document.querySelector("#own article")`)
	draft := "last words in " + string(room)
	tab.Eval(`window.later = setTimeout.bind(window), window.setTimeout = () => 0, ` + typeScript(draft)) // no timer saves it
	tab.Eval(`window.later(() => location.reload(), 1000)`)
	cluster.WaitFor(l.t, 10*time.Second, "the draft on disk", func() error {
		if saved, err := os.ReadFile(seed + ".read"); !bytes.Contains(saved, []byte(draft)) {
			return fmt.Errorf("it has %s (%w)", saved, err)
		}
		return nil
	})
}

// checkNextListenerReadsNothing holds back the page's requests, as a busy browser does, until the test has the port.
func (l *loginSuite) checkNextListenerReadsNothing(room bus.RoomID) {
	const secret = "confidential"
	s := browser.ServeUI(l.t, l.Cluster, l.bob.SeedFile(l.t))
	tab := l.visitRoom(s.Link, room)
	defer tab.Close()
	tab.Eval(`(() => {
		const send = fetch.bind(window), released = new Promise(go => window.release = go);
		window.held = [];
		window.fetch = (to, how) => (window.held.push(to), released.then(() => send(to, how)));
	})()`)
	requests := map[string]string{
		"/do/say":   typeScript(secret) + `, document.querySelector("#write").form.requestSubmit()`,
		"/do/draft": typeScript(secret),
		"/rooms/":   chooseFileScript(secret+".txt", secret),
		"/events":   fmt.Sprintf(`location.hash = "#/rooms/%s/%s"`, room, secret),
	}
	for _, path := range []string{"/do/say", "/do/draft", "/rooms/", "/events"} {
		tab.Eval(requests[path])
		tab.Wait(cluster.Patience, fmt.Sprintf("window.held.some(to => to.startsWith(%q))", path))
	}
	if err := s.Process.Kill(); err != nil {
		l.t.Fatal(err)
	}
	s.Stop()
	received := l.recordRequests(l.address(s.Link).Port())
	tab.Eval("window.release()")
	cluster.WaitFor(l.t, 10*time.Second, "the requests", func() error {
		for path := range requests {
			if !strings.Contains(received.String(), " "+path) {
				return fmt.Errorf("there is none for %s", path)
			}
		}
		return nil
	})
	if got := received.String(); strings.Contains(got, secret) {
		l.t.Errorf("the next listener reads %q", got)
	}
	tab.Wait(cluster.Patience, `document.querySelectorAll("#own .fault").length === 2`) // neither message nor file counts as sent
	tab.WaitForText(cluster.Patience, "unibusctl ui has ended.")
	if got := tab.Eval("sessionStorage.length"); got != 0.0 {
		l.t.Errorf("a reload would find %v secrets", got)
	}
}

// recordRequests listens on a port of loopback, and responds to each request as if it had succeeded.
func (l *loginSuite) recordRequests(port string) *cluster.Buffer {
	var listener net.Listener
	cluster.WaitReady(l.t, 5*time.Second, "the port", func() (err error) {
		listener, err = new(net.ListenConfig).Listen(l.t.Context(), "tcp", "127.0.0.1:"+port)
		return err
	})
	received := new(cluster.Buffer)
	server := &http.Server{ReadHeaderTimeout: cluster.Patience, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		request, _ := httputil.DumpRequest(r, true) // a broken one is missed by the test
		_, _ = received.Write(request)
		_, _ = io.WriteString(w, "{}")
	})}
	go func() { _ = server.Serve(listener) }()
	l.t.Cleanup(func() { _ = server.Close() })
	return received
}
