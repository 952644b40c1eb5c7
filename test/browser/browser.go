// Package browser controls a real Chromium or Firefox for tests. It needs no automation library, because it speaks
// Chromium's DevTools protocol and Firefox's Marionette protocol directly. The browsers are configured so that they can't
// resolve external hostnames.
package browser

import (
	"bufio"
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"unibus.internal/test/cluster"
)

// Browser is a Chromium that ends with its test.
type Browser struct {
	T   testing.TB // the test that fails if a page does; a subtest may set its own
	out io.Writer

	mu            sync.Mutex
	lastID        int
	pending       map[int]chan reply
	readErr       error
	requestedURLs map[string]bool // addresses that pages have requested
	pageErrors    []string        // exceptions of pages, and errors on their consoles
}

type message struct {
	ID        int    `json:"id,omitempty"`
	SessionID string `json:"sessionId,omitempty"`
	Method    string `json:"method,omitempty"`
	Params    any    `json:"params,omitempty"`
}

type reply struct {
	ID     int             `json:"id"`
	Method string          `json:"method"`
	Params json.RawMessage `json:"params"`
	Result json.RawMessage `json:"result"`
	Error  *struct {
		Message string `json:"message"`
	} `json:"error"`
}

// Start starts a Chromium without a window. It skips the test if Chromium is not
// installed.
func Start(t testing.TB) *Browser {
	t.Helper()
	program, err := exec.LookPath("chromium")
	if err != nil {
		t.Skip("there is no chromium (Debian: apt-get install chromium)")
	}
	read, out, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	in, write, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	home := newHome(t)
	cmd := exec.CommandContext(context.WithoutCancel(t.Context()), program, "--headless=new", "--disable-gpu",
		"--hide-scrollbars", "--disable-dev-shm-usage",
		"--no-first-run", "--disable-extensions", "--disable-component-update", "--disable-background-networking", "--disable-sync", "--disable-quic", "--disable-breakpad",
		"--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE *.localhost, EXCLUDE 127.0.0.1",
		"--user-data-dir="+home, "--remote-debugging-pipe", "about:blank")
	if os.Geteuid() == 0 { // it refuses to start otherwise
		cmd.Args = append(cmd.Args, "--no-sandbox")
	}
	cmd.ExtraFiles = []*os.File{read, write}
	launch(t, cmd, home)
	b := &Browser{T: t, out: out, pending: map[int]chan reply{}, requestedURLs: map[string]bool{}}
	var reading sync.WaitGroup
	reading.Go(func() { b.read(in) })
	t.Cleanup(func() {
		_ = errors.Join(read.Close(), write.Close(), out.Close())
		reading.Wait()
		_ = in.Close()
	})
	return b
}

// read handles the messages of the browser: command replies, requests of pages, and their errors.
func (b *Browser) read(in io.Reader) {
	lines := bufio.NewReader(in)
	for {
		line, err := lines.ReadBytes(0)
		var r reply
		if err == nil {
			err = json.Unmarshal(line[:len(line)-1], &r)
		}
		b.mu.Lock()
		switch {
		case err != nil:
			b.readErr = err
			for id, c := range b.pending {
				delete(b.pending, id)
				close(c)
			}
			b.mu.Unlock()
			return
		case r.Method == "Network.requestWillBeSent":
			var e struct{ Request struct{ URL string } }
			if json.Unmarshal(r.Params, &e) == nil {
				b.requestedURLs[e.Request.URL] = true
			}
		case r.Method == "Runtime.exceptionThrown", r.Method == "Runtime.consoleAPICalled" &&
			bytes.Contains(r.Params, []byte(`"type":"error"`)):
			b.pageErrors = append(b.pageErrors, string(r.Params))
		case r.ID != 0 && b.pending[r.ID] != nil:
			b.pending[r.ID] <- r
			delete(b.pending, r.ID)
		}
		b.mu.Unlock()
	}
}

// RequestedURLs returns the addresses that pages have requested.
func (b *Browser) RequestedURLs() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	var all []string
	for url := range b.requestedURLs {
		all = append(all, url)
	}
	return all
}

// PageErrors returns the exceptions of pages, and the errors on their consoles.
func (b *Browser) PageErrors() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.pageErrors)
}

func (b *Browser) call(session, method string, params, into any) error {
	answer := make(chan reply, 1)
	b.mu.Lock()
	b.lastID++
	id := b.lastID
	data, err := json.Marshal(message{ID: id, SessionID: session, Method: method, Params: params})
	if err == nil && b.readErr == nil {
		b.pending[id] = answer
		_, err = b.out.Write(append(data, 0))
	}
	err = errors.Join(err, b.readErr)
	b.mu.Unlock()
	if err != nil {
		return fmt.Errorf("%s: %w", method, err)
	}
	select {
	case r, ok := <-answer:
		switch {
		case !ok:
			return fmt.Errorf("%s: the browser has ended", method)
		case r.Error != nil:
			return fmt.Errorf("%s: %s", method, r.Error.Message)
		case into != nil:
			return json.Unmarshal(r.Result, into)
		}
		return nil
	case <-time.After(30 * time.Second):
		return fmt.Errorf("%s: no answer", method)
	}
}

// Page is one tab with its own storage.
type Page struct {
	Tab
	b                *Browser
	session, context string
}

// Viewport is the size and the colour scheme of a page.
type Viewport struct {
	Width, Height int
	Dark          bool
	Animations    bool // with animations, which most people have
}

// Open opens an address in a new tab that shares nothing with the others.
func (b *Browser) Open(url string, viewport Viewport) *Page {
	b.T.Helper()
	var context struct{ BrowserContextID string }
	if err := b.call("", "Target.createBrowserContext", map[string]any{}, &context); err != nil {
		b.T.Fatal(err)
	}
	return b.open(context.BrowserContextID, url, viewport)
}

// WaitForNewTab runs action, such as a Ctrl-click, and returns the tab that it opens.
func (p *Page) WaitForNewTab(action func()) *Page {
	p.b.T.Helper()
	tabs := func() (all []string) {
		var out struct {
			TargetInfos []struct{ TargetID, Type, BrowserContextID string }
		}
		if err := p.b.call("", "Target.getTargets", map[string]any{}, &out); err != nil {
			p.b.T.Fatal(err)
		}
		for _, t := range out.TargetInfos {
			if t.Type == "page" && t.BrowserContextID == p.context {
				all = append(all, t.TargetID)
			}
		}
		return all
	}
	var fresh []string
	before := tabs()
	action()
	cluster.WaitReady(p.b.T, 10*time.Second, "another tab", func() error {
		fresh = slices.DeleteFunc(tabs(), func(id string) bool { return slices.Contains(before, id) })
		if len(fresh) == 0 {
			return errors.New("there is none")
		}
		return nil
	})
	return p.b.attach(p.context, fresh[0])
}

// GrantPermissions grants permissions, such as notifications, to all tabs of the page's window.
func (p *Page) GrantPermissions(permissions ...string) {
	p.b.T.Helper()
	if err := p.b.call("", "Browser.grantPermissions",
		map[string]any{"permissions": permissions, "browserContextId": p.context}, nil); err != nil {
		p.b.T.Fatal(err)
	}
}

func (b *Browser) open(context, url string, viewport Viewport) *Page {
	b.T.Helper()
	var target struct{ TargetID string }
	if err := b.call("", "Target.createTarget", map[string]any{"url": "about:blank", "browserContextId": context}, &target); err != nil {
		b.T.Fatal(err)
	}
	p := b.attach(context, target.TargetID)
	p.SetViewport(viewport)
	p.Do("Page.navigate", map[string]any{"url": url})
	return p
}

func (b *Browser) attach(context, target string) *Page {
	b.T.Helper()
	var attached struct{ SessionID string }
	if err := b.call("", "Target.attachToTarget", map[string]any{"targetId": target, "flatten": true}, &attached); err != nil {
		b.T.Fatal(err)
	}
	p := &Page{b: b, session: attached.SessionID, context: context}
	p.Tab = Tab{
		t: &b.T, eval: p.evaluate,
		openTab: func(url string) Tab { return b.open(context, url, Viewport{Width: 1400, Height: 800}).Tab },
		close:   func() error { return b.call("", "Target.closeTarget", map[string]any{"targetId": target}, nil) },
	}
	p.Do("Network.enable", nil)
	p.Do("Page.enable", nil)
	p.Do("Runtime.enable", nil)
	return p
}

// Do sends a command of the DevTools protocol.
func (p *Page) Do(method string, params map[string]any) {
	p.b.T.Helper()
	if params == nil {
		params = map[string]any{}
	}
	if err := p.b.call(p.session, method, params, nil); err != nil {
		p.b.T.Fatal(err)
	}
}

// HeapBytes returns the memory that scripts of the page hold, in bytes, after a garbage collection.
// A live page makes new garbage before it is measured, so the lowest of a few samples counts. A leak is in all of them.
func (p *Page) HeapBytes() int {
	p.b.T.Helper()
	samples := make([]int, 5)
	for i := range samples {
		var out struct{ UsedSize float64 }
		p.Do("HeapProfiler.collectGarbage", nil)
		if err := p.b.call(p.session, "Runtime.getHeapUsage", map[string]any{}, &out); err != nil {
			p.b.T.Fatal(err)
		}
		samples[i] = int(out.UsedSize)
	}
	p.b.T.Logf("samples of the heap, in bytes: %v", samples)
	return slices.Min(samples)
}

// MeasureFirstPaint reloads the page and returns the time to its first paint.
func (p *Page) MeasureFirstPaint() time.Duration {
	p.b.T.Helper()
	p.Do("Page.bringToFront", nil) // a tab behind others is not painted
	p.Eval("window.old = true")
	p.Do("Page.reload", nil)
	p.Wait(10*time.Second, "!window.old && performance.getEntriesByType('paint').length > 0")
	ms, _ := p.Eval("performance.getEntriesByType('paint')[0].startTime").(float64)
	return time.Duration(ms * float64(time.Millisecond))
}

// SetDownloadDir has the page save files in a directory.
func (p *Page) SetDownloadDir(dir string) {
	p.b.T.Helper()
	if err := p.b.call("", "Browser.setDownloadBehavior",
		map[string]any{"behavior": "allow", "downloadPath": dir, "browserContextId": p.context}, nil); err != nil {
		p.b.T.Fatal(err)
	}
}

// SetViewport changes the size and the colour scheme.
func (p *Page) SetViewport(l Viewport) {
	p.b.T.Helper()
	scheme := map[bool]string{false: "light", true: "dark"}[l.Dark]
	motion := map[bool]string{false: "reduce", true: "no-preference"}[l.Animations]
	p.Do("Emulation.setDeviceMetricsOverride",
		map[string]any{"width": l.Width, "height": l.Height, "deviceScaleFactor": 1, "mobile": false})
	p.Do("Emulation.setEmulatedMedia", map[string]any{"features": []map[string]string{{
		"name":  "prefers-color-scheme",
		"value": scheme,
	}, {"name": "prefers-reduced-motion", "value": motion}}})
}

func (p *Page) evaluate(expression string) (any, error) {
	var out struct {
		Result           struct{ Value any }
		ExceptionDetails *struct {
			Text      string
			Exception struct{ Description string }
		}
	}
	err := p.b.call(p.session, "Runtime.evaluate",
		map[string]any{"expression": expression, "awaitPromise": true, "returnByValue": true, "userGesture": true}, &out)
	if err == nil && out.ExceptionDetails != nil {
		err = fmt.Errorf("%s: %s %s", expression, out.ExceptionDetails.Text, out.ExceptionDetails.Exception.Description)
	}
	return out.Result.Value, err
}

// Type types text into the element that has the focus.
func (p *Page) Type(text string) {
	p.b.T.Helper()
	p.Do("Input.insertText", map[string]any{"text": text})
}

var keyCodes = map[string]int{"Enter": 13, "Tab": 9, "Escape": 27, "ArrowDown": 40, "ArrowUp": 38, " ": 32}

// Press presses keys, one after the other: Enter, Tab, Shift+Tab, j.
func (p *Page) Press(keys ...string) {
	p.b.T.Helper()
	for _, key := range keys {
		modifiers := 0
		if k, shift := strings.CutPrefix(key, "Shift+"); shift {
			key, modifiers = k, 8
		}
		params := map[string]any{"type": "keyDown", "key": key, "modifiers": modifiers, "windowsVirtualKeyCode": keyCodes[key]}
		if key == "Enter" {
			params["text"] = "\r"
		} else if len(key) == 1 {
			params["text"] = key
		}
		p.Do("Input.dispatchKeyEvent", params)
		p.Do("Input.dispatchKeyEvent", map[string]any{
			"type": "keyUp", "key": key, "modifiers": modifiers,
			"windowsVirtualKeyCode": keyCodes[key],
		})
	}
}

// elementCenter returns the center of the first element that matches a selector.
func (p *Page) elementCenter(css string) (x, y any) {
	p.b.T.Helper()
	quoted, _ := json.Marshal(css)
	p.Wait(5*time.Second, fmt.Sprintf("!!document.querySelector(%s)", quoted))
	at, ok := p.Eval(fmt.Sprintf("(e => { e.scrollIntoView({block: 'nearest'}); const r = e.getBoundingClientRect(); return [r.x + r.width / 2, r.y + r.height / 2]; })(document.querySelector(%s))", quoted)).([]any)
	if !ok || len(at) != 2 {
		p.b.T.Fatalf("%s is nowhere", css)
	}
	return at[0], at[1]
}

// Ctrl is a key that is held during a click.
const Ctrl = 2

// guardPress is a script that keeps a press from the page if the element has moved away from the pointer.
const guardPress = `(css => {
  const guard = window.pressGuard = { hasMissed: false, end: new AbortController() };
  const options = { capture: true, signal: guard.end.signal };
  addEventListener("pointerdown", ({ clientX: x, clientY: y }) => {
    const box = document.querySelector(css)?.getBoundingClientRect();
    guard.hasMissed = Boolean(box) && (x < box.left || x > box.right || y < box.top || y > box.bottom);
  }, options);
  for (const kind of ["pointerdown", "mousedown", "pointerup", "mouseup", "click"]) {
    addEventListener(kind, e => { if (guard.hasMissed) { e.preventDefault(); e.stopImmediatePropagation(); } }, options);
  }
})(%s)`

// MouseDown holds the mouse button down on an element, with the given modifier keys, until release is called.
// Live data can move the element between aiming and pressing. Then MouseDown aims again, as a person does.
func (p *Page) MouseDown(css string, keys int) (release func()) {
	p.b.T.Helper()
	const maxAttempts = 5
	quoted, _ := json.Marshal(css)
	for range maxAttempts {
		x, y := p.elementCenter(css)
		mouse := func(kind string) {
			p.Do("Input.dispatchMouseEvent", map[string]any{"type": kind, "x": x, "y": y, "button": "left", "clickCount": 1, "modifiers": keys})
		}
		p.Eval(fmt.Sprintf(guardPress, quoted))
		mouse("mousePressed")
		hasMissed := p.Eval("pressGuard.hasMissed") == true
		if hasMissed {
			mouse("mouseReleased")
		}
		p.Eval("pressGuard.end.abort()")
		if !hasMissed {
			return func() { mouse("mouseReleased") }
		}
	}
	p.b.T.Fatalf("%s has moved away from %d clicks", css, maxAttempts)
	return nil
}

// Click clicks on an element, as a mouse does.
func (p *Page) Click(css string) {
	p.b.T.Helper()
	p.MouseDown(css, 0)()
}

// Tap touches the screen where an element is, as a finger does. again touches the same spot.
func (p *Page) Tap(css string) (again func()) {
	p.b.T.Helper()
	x, y := p.elementCenter(css)
	again = func() {
		p.Do("Input.dispatchTouchEvent", map[string]any{"type": "touchStart", "touchPoints": []map[string]any{{"x": x, "y": y}}})
		p.Do("Input.dispatchTouchEvent", map[string]any{"type": "touchEnd", "touchPoints": []any{}})
	}
	again()
	return again
}

// Screenshot saves a screenshot as a PNG.
func (p *Page) Screenshot(path string) {
	p.b.T.Helper()
	p.Eval("new Promise(drawn => requestAnimationFrame(() => requestAnimationFrame(drawn)))")
	var out struct{ Data string }
	err := p.b.call(p.session, "Page.captureScreenshot", map[string]any{"format": "png", "optimizeForSpeed": false}, &out)
	if err == nil {
		var data []byte
		if data, err = base64.StdEncoding.DecodeString(out.Data); err == nil {
			err = os.WriteFile(path, data, 0o644)
		}
	}
	if err != nil {
		p.b.T.Fatal(err)
	}
}
