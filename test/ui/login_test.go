package ui

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/browser"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// TestUILogin checks in Chromium and Firefox that only its own user can log in to the web UI.
// Package ui tests what needs no browser, such as the expiry of idle sessions.
func TestUILogin(t *testing.T) {
	tier.Long(t)
	f := newUISuite(t, cluster.Options{})
	for _, room := range []bus.RoomID{"one", "two"} {
		f.AddRoom(room, f.alice, bus.RoomOptions{Durable: true})
		f.Join(room, f.bob, bus.Writer)
		if _, err := f.OpenRoom(t, f.bob, room).Publish(t.Context(), "text", []byte("news in "+room)); err != nil {
			t.Fatal(err)
		}
	}
	for _, b := range []struct {
		name  string
		start func(*testing.T) browser.Tab
	}{
		{"Chromium", func(t *testing.T) browser.Tab { f.Browser.T = t; return f.Open("about:blank", browser.Desk).Tab }},
		{"Firefox", browser.Firefox},
	} {
		t.Run(b.name, func(t *testing.T) {
			d := &loginSuite{uiSuite: f, t: t, first: b.start(t)}
			d.checkPlantedCache()
			d.checkUnauthenticated()
			d.checkTwoInstances()
			d.checkLinkFile()
		})
	}
}

// loginSuite is one profile of a browser.
type loginSuite struct {
	*uiSuite
	t     *testing.T
	first browser.Tab
}

// visit opens an address, and waits for a text.
func (l *loginSuite) visit(address, text string) browser.Tab {
	l.t.Helper()
	tab := l.first.OpenTab(address)
	tab.WaitForText(20*time.Second, text)
	return tab
}

func (l *loginSuite) address(link string) *url.URL {
	l.t.Helper()
	u, err := url.Parse(link)
	if err != nil {
		l.t.Fatal(err)
	}
	u.Fragment = ""
	return u
}

// servePlantedPage is a page that stays in the browser when its server has gone: in the cache, or by a
// service worker.
func servePlantedPage(w http.ResponseWriter, r *http.Request) {
	const page = "<!doctype html><title>earlier</title><p>Somebody was here before."
	w.Header().Set("Cache-Control", "max-age=31536000, immutable")
	if r.URL.Path == "/worker.js" {
		w.Header().Set("Content-Type", "text/javascript")
		_, _ = fmt.Fprintf(w,
			`onfetch = e => e.request.mode === "navigate" && e.respondWith(new Response(%q, {headers: {"Content-Type": "text/html"}}))`,
			page)
		return
	}
	_, _ = io.WriteString(w, page)
}

// checkPlantedCache checks that a page cached by an earlier user of the port gets neither the login link nor
// the session, even under the host name of an earlier run.
func (l *loginSuite) checkPlantedCache() {
	seed := l.alice.SeedFile(l.t)
	before := browser.ServeUI(l.t, l.Cluster, seed)
	before.Stop()
	other := httptest.NewServer(http.HandlerFunc(servePlantedPage))
	defer other.Close()
	port := ":" + l.address(other.URL).Port()
	kept := []string{other.URL + "/", "http://localhost" + port + "/", "http://" + l.address(before.Link).Hostname() + port + "/"}
	for i, address := range kept {
		tab := l.visit(address, "Somebody was here before.")
		if i != 1 { // that one has only the cache
			tab.Eval(`navigator.serviceWorker.register("/worker.js").then(() => navigator.serviceWorker.ready).then(() => true)`)
		}
		tab.Close()
	}
	other.Close()

	s := browser.ServeUI(l.t, l.Cluster, seed, "--listen", "127.0.0.1"+port)
	hers := l.visit(s.Link, "alice")
	defer hers.Close()
	for _, address := range kept {
		old := l.visit(address, "Somebody was here before.") // if the old page did not load, this browser would prove nothing
		if got := old.Eval(`new Promise(done => { const c = new BroadcastChannel("session"); c.onmessage = () => done("the session"); c.postMessage({ask: true}); setTimeout(done, 1000, "nothing"); })`); got != "nothing" {
			l.t.Errorf("the page at %s gets %v", address, got)
		}
		old.Close()
	}
	second := l.visit(l.address(s.Link).String()+"#/rooms/two", "alice") // as a tab of her own does
	second.Eval(`location.hash = "#/rooms/%"`)
	second.WaitForText(10*time.Second, "You are not in this room.")
	second.Close()
}

// checkUnauthenticated checks that nobody gets in with a wrong or used link, from another origin, in a frame,
// or through a foreign host name. The terminal reports each attempt.
func (l *loginSuite) checkUnauthenticated() {
	s := browser.ServeUI(l.t, l.Cluster, l.alice.SeedFile(l.t))
	own := l.address(s.Link)
	reported := func(what string, times int) {
		l.t.Helper()
		cluster.WaitFor(l.t, 5*time.Second, "the terminal", func() error {
			if strings.Count(s.Output.String(), what) != times {
				return errors.New(s.Output.String())
			}
			return nil
		})
	}
	hers := l.visit(s.Link, "alice")
	defer hers.Close()
	reported("the page is open in a browser", 1)
	for _, link := range []string{s.Link, own.String() + "#" + strings.Repeat("A", 43)} {
		l.visit(link, "This page needs a new link.").Close()
	}
	reported("somebody has tried to open the page", 2)
	for _, path := range []string{"/events?at=rooms/one", "/rooms/one/files/a.txt"} {
		if status := hers.Eval(fmt.Sprintf("fetch(%q).then(r => r.status)", path)); status != 401.0 {
			l.t.Errorf("without the session %s answers %v", path, status)
		}
	}

	other := httptest.NewServer(http.HandlerFunc(servePlantedPage))
	defer other.Close()
	foreign := l.visit(other.URL, "Somebody was here before.")
	ask := fmt.Sprintf(`fetch(%q, {method: "POST", body: "{}", headers: {Authorization: "Bearer %s"}}).then(() => "an answer", () => "nothing")`,
		own.String()+"do/keys", hers.Eval("sessionStorage.session"))
	if here, there := hers.Eval(ask), foreign.Eval(ask); here != "an answer" || there != "nothing" {
		l.t.Errorf("with the session the page gets %v, and one of another origin %v", here, there)
	}
	// Inside a frame the page would try this link, and the terminal would say so.
	foreign.Eval(fmt.Sprintf(`new Promise(done => { document.body.append(Object.assign(document.createElement("iframe"), {src: %q, onload: () => done(true)})); setTimeout(done, 2000, true); })`, s.Link))
	cluster.Hold(l.t, time.Second, "no frame shows the page", func() error {
		if strings.Count(s.Output.String(), "somebody has tried") != 2 {
			return errors.New(s.Output.String())
		}
		return nil
	})
	foreign.Close()

	foreign = l.visit("http://rebound.localhost:"+own.Port()+"/", "This page is only at "+own.String())
	defer foreign.Close()
	if got := foreign.Eval("fetch('/enter', {method: 'POST', body: '{}'}).then(r => r.status)"); got != 403.0 {
		l.t.Errorf("a foreign name for this machine gets %v", got)
	}
}

// checkTwoInstances checks that read marks from two concurrent runs with one identity are both kept for the next run.
func (l *loginSuite) checkTwoInstances() {
	seed, rooms := l.alice.SeedFile(l.t), []bus.RoomID{"one", "two"}
	if err := os.WriteFile(seed+".read", []byte("{}"), 0o600); err != nil { // she has used the page before, and read nothing
		l.t.Fatal(err)
	}
	unread := func(room bus.RoomID) string {
		return fmt.Sprintf(`!!document.querySelector("#list a[href='#/rooms/%s'] .count")`, room)
	}
	runs := []*browser.UIProcess{browser.ServeUI(l.t, l.Cluster, seed), browser.ServeUI(l.t, l.Cluster, seed)}
	for i, room := range rooms {
		tab := l.visit(runs[i].Link, "alice")
		tab.Eval(fmt.Sprintf(`location.hash = "#/rooms/%s"`, room))
		tab.WaitForText(10*time.Second, "news in "+string(room))
		tab.Wait(10*time.Second, "!"+unread(room))
		tab.Close()
	}
	for _, s := range runs {
		s.Stop()
	}
	if data, err := os.ReadFile(seed + ".read"); err != nil || !strings.Contains(string(data), `"read":{"one":1,"two":1}`) {
		l.t.Errorf("she has read %s: %v", data, err)
	}
}

// checkLinkFile checks that the browser gets the link from a file that only the user can read.
func (l *loginSuite) checkLinkFile() {
	t := l.t
	home, err := os.MkdirTemp(l.Dir, "home-*")
	if err == nil {
		err = os.WriteFile(filepath.Join(home, "xdg-open"),
			[]byte("#!/bin/sh\necho \"$@\" >$HOME/new && mv $HOME/new $HOME/opened\n"), 0o700)
	}
	if err != nil {
		t.Fatal(err)
	}
	cmd := l.CLICommand(map[string]string{"UNIBUS_IDENTITY": l.alice.SeedFile(t), "HOME": home, "DISPLAY": ":0", "PATH": home + ":" + os.Getenv("PATH")}, "ui")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	var way string
	cluster.WaitReady(t, 10*time.Second, "a browser", func() error {
		output, err := os.ReadFile(filepath.Join(home, "opened"))
		way = strings.TrimSpace(string(output))
		return err
	})
	if info, err := os.Stat(way); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("%v %v", info, err)
	}
	l.visit("file://"+way, "alice").Close()
	_ = cmd.Process.Signal(syscall.SIGINT)
	_ = cmd.Wait()
	if _, err := os.Stat(way); err == nil {
		t.Error("the file is still there")
	}
}
