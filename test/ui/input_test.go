package ui

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"unibus.internal/test/browser"
)

// inputDevice operates a page with real input events. Text is always typed, but the device puts the focus in its field.
type inputDevice interface {
	press(css string) // a link, button or checkbox
	choose(css, value string)
	write(css, text string)
}

// mouse never presses a key.
type mouse struct {
	console
	page *browser.Page
}

// press fails if the element is outside the window or covered, even after scrolling.
func (m mouse) press(css string) {
	m.t.Helper()
	m.Wait(consoleTimeout, fmt.Sprintf(`(e => !!e && (e.scrollIntoView({block: "nearest"}), %s(e)))(document.querySelector(%s))`, isUnderPointer, quoteJS(css)))
	m.page.Click(css)
}

// isUnderPointer is a function that reports whether a click in the middle of an element would reach it.
const isUnderPointer = `(e => (r => e.contains(document.elementFromPoint(r.x + r.width / 2, r.y + r.height / 2)))(e.getBoundingClientRect()))`

func (m mouse) choose(css, value string) {
	m.t.Helper()
	// A native drop-down is a separate window that gets no simulated clicks, so have the browser draw it in the page.
	m.Eval(`(sheet => {
		sheet.replaceSync("select, ::picker(select) { appearance: base-select; }");
		document.adoptedStyleSheets = [sheet];
	})(new CSSStyleSheet())`)
	m.press(css)
	m.press(fmt.Sprintf("%s option[value=%s]", css, quoteJS(value)))
	m.Wait(consoleTimeout, fmt.Sprintf("document.querySelector(%s).value === %s", quoteJS(css), quoteJS(value)))
	m.Eval("document.adoptedStyleSheets = []; true")
}

func (m mouse) write(css, text string) {
	m.t.Helper()
	m.press(css)
	m.page.Type(text)
}

// keyboard never uses the mouse.
type keyboard struct {
	console
	page *browser.Page
}

func (k keyboard) focus(css string) {
	k.t.Helper()
	k.Wait(consoleTimeout, "!!document.querySelector("+quoteJS(css)+")")
	if k.Eval("document.activeElement.matches("+quoteJS(css)+")") != true {
		tabTo(k.t, k.page, css)
	}
	k.Wait(consoleTimeout, isUnderPointer+"(document.activeElement)") // nothing covers it
}

func (k keyboard) press(css string) {
	k.t.Helper()
	k.focus(css)
	if k.Eval(`document.activeElement.type === "checkbox"`) == true {
		k.page.Press(" ")
	} else {
		k.page.Press("Enter")
	}
}

func (k keyboard) choose(css, value string) {
	k.t.Helper()
	k.focus(css)
	distance, _ := k.Eval(fmt.Sprintf("(e => [...e.options].findIndex(o => o.value === %s) - e.selectedIndex)(document.activeElement)", quoteJS(value))).(float64)
	for range int(distance) {
		k.page.Press("ArrowDown")
	}
	for range -int(distance) {
		k.page.Press("ArrowUp")
	}
	k.Wait(consoleTimeout, "document.activeElement.value === "+quoteJS(value))
}

func (k keyboard) write(css, text string) {
	k.t.Helper()
	k.focus(css)
	k.page.Type(text)
}

// stepPictures returns a function that saves a numbered picture of a task's next step, if UNIBUS_PICTURES is set.
func (u *uiSuite) stepPictures(t *testing.T, p *browser.Page, task string) func() {
	dir, step := filepath.Join(u.pictures, "steps"), 0
	return func() {
		t.Helper()
		if u.pictures == "" {
			return
		}
		step++
		noFailure(t, os.MkdirAll(dir, 0o755))
		p.Wait(consoleTimeout, `!document.querySelector("[aria-busy], .checking")`)
		p.Screenshot(filepath.Join(dir, fmt.Sprintf("%s-%02d.png", task, step)))
	}
}
