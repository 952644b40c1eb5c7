package ui

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/browser"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// This file has what the tests of the console share, and the test of its statements.

// consoleTimeout is long, because a page asks for its figures only every few seconds.
const consoleTimeout = time.Minute

// markup would end the title of the page, if it ever became an element.
const markup = `<img src=x onerror="document.title='gone'">`

// console is a page in either browser.
type console struct {
	browser.Tab
	t *testing.T
}

// inBothBrowsers runs a test with alice's page in Chromium, and then in Firefox.
func (u *uiSuite) inBothBrowsers(t *testing.T, test func(t *testing.T, c console, name string)) {
	t.Run("Chromium", func(t *testing.T) {
		u.Browser.T = t
		page, _ := u.page(t, u.alice)
		test(t, console{page.Tab, t}, "chromium")
	})
	t.Run("Firefox", func(t *testing.T) {
		u.Browser.T = t
		first := browser.Firefox(t)
		c := console{first.OpenTab(browser.ServeUI(t, u.Cluster, u.alice.SeedFile(t)).Link), t}
		c.WaitForText(consoleTimeout, "alice")
		test(t, c, "firefox")
	})
	u.Browser.T = t
}

func quoteJS(s string) string {
	quoted, _ := json.Marshal(s) // a string always has an encoding
	return string(quoted)
}

// visit goes to a page, and waits until it shows a text.
func (c console) visit(place, text string) {
	c.t.Helper()
	c.Eval("location.hash = " + quoteJS("#/"+place))
	c.see(text)
}

// load is like visit, but loads the page again, as a bookmark does.
func (c console) load(place, text string) {
	c.t.Helper()
	c.Eval("window.isOld = true; location.hash = " + quoteJS("#/"+place) + "; location.reload(); true")
	c.Wait(consoleTimeout, "!window.isOld")
	c.see(text)
}

func (c console) see(text string) {
	c.t.Helper()
	c.WaitForText(consoleTimeout, text)
}

// click waits for any preview in the open dialog, as a person would, and then clicks an element.
func (c console) click(css string) {
	c.t.Helper()
	c.Wait(consoleTimeout, `!document.querySelector("dialog[open] [aria-busy]")`)
	c.Wait(consoleTimeout, fmt.Sprintf("(e => !!e && (e.click(), true))(document.querySelector(%s))", quoteJS(css)))
}

func (c console) fill(css, value string) {
	c.t.Helper()
	c.Wait(consoleTimeout, fmt.Sprintf(`(e => !!e && (e.value = %s, e.dispatchEvent(new Event("input")), e.dispatchEvent(new Event("change")), true))(document.querySelector(%s))`,
		quoteJS(value), quoteJS(css)))
}

// confirm submits the open dialog, and waits until it has closed.
func (c console) confirm() {
	c.t.Helper()
	c.click("dialog[open] .main")
	c.Wait(consoleTimeout, `!document.querySelector("dialog[open]")`)
}

// wantTexts waits until the elements that match css have exactly these texts, apart from white space.
func (c console) wantTexts(css string, want ...string) {
	c.t.Helper()
	cluster.WaitFor(c.t, consoleTimeout, css, func() error {
		got := c.Eval(fmt.Sprintf(`[...document.querySelectorAll(%s)].map(e => e.textContent.replace(/\s+/g, " ").trim()).join("|")`, quoteJS(css)))
		if got != strings.Join(want, "|") {
			return fmt.Errorf("got %q, want %q", got, strings.Join(want, "|"))
		}
		return nil
	})
}

func (c console) wantCount(css string, want int) {
	c.t.Helper()
	c.Wait(consoleTimeout, fmt.Sprintf("document.querySelectorAll(%s).length === %d", quoteJS(css), want))
}

// wantMarkupAsText checks that an element shows the text markup, and that the page has made no element of it.
func (c console) wantMarkupAsText(css string) {
	c.t.Helper()
	c.Wait(consoleTimeout, fmt.Sprintf("[...document.querySelectorAll(%s)].some(e => e.textContent.includes(%s))", quoteJS(css), quoteJS(markup)))
	if c.Eval(`!!document.querySelector("img") || document.title === "gone"`) != false {
		c.t.Errorf("a text in %s has become a part of the page", css)
	}
}

// checkLook takes the pictures of a view, and checks that axe-core finds nothing in it and that it fits the screen.
func (u *uiSuite) checkLook(t *testing.T, p *browser.Page, name string, height int) {
	t.Helper()
	if p.Eval("!!window.axe") != true {
		p.Eval(cluster.ReadRepositoryFile(t, "bin/tools/axe/node_modules/axe-core/axe.min.js") + ";1")
	}
	for _, look := range []browser.Viewport{browser.Desk, {Width: 800, Height: 700, Dark: true}, {Width: 320, Height: 700}} {
		p.SetViewport(look)
		const violations = `axe.run(document, {resultTypes: ["violations"]}).then(r => r.violations.map(v => v.id + ": " + v.nodes[0].html.slice(0, 200)).join("\n"))`
		if found := p.Eval(violations); found != "" {
			t.Errorf("%s at %d pixels: %v", name, look.Width, found)
		}
		wantToFit(t, p, name, look.Width)
	}
	p.SetViewport(browser.Desk)
	u.screenshot(p, name, height)
}

// wantToFit checks that a view is as wide as the screen, and otherwise names what sticks out.
func wantToFit(t *testing.T, p *browser.Page, name string, width int) {
	t.Helper()
	if wide := p.Eval("document.documentElement.scrollWidth"); wide != float64(width) {
		culprit := p.Eval(`[...document.querySelectorAll("body *")].findLast(e => e.getBoundingClientRect().right > innerWidth)?.outerHTML.slice(0, 300) ?? ""`)
		t.Errorf("%s is %v pixels wide on a screen of %d: %v", name, wide, width, culprit)
	}
}

// runAs runs unibusctl for a user, and returns its stdout.
func (u *uiSuite) runAs(t *testing.T, p *team.Person, args ...string) string {
	t.Helper()
	env := map[string]string{"UNIBUS_IDENTITY": p.SeedFile(t)}
	r := team.RetryCommand(func() cluster.Result { return u.CLIEnvironment(env, nil, args...) })
	if r.Code != 0 {
		t.Fatalf("unibusctl %q: %+v", args, r)
	}
	return r.Stdout
}

// readAs decodes what a command prints with --json.
func (u *uiSuite) readAs(t *testing.T, p *team.Person, into any, args ...string) {
	t.Helper()
	noFailure(t, json.Unmarshal([]byte(u.runAs(t, p, append(args, "--json")...)), into))
}

func noFailure(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// createBackup makes a backup, without which the overview has something to do, and returns its size.
func (u *uiSuite) createBackup(t *testing.T) int64 {
	t.Helper()
	key := filepath.Join(t.TempDir(), "key")
	u.runAs(t, u.alice, "backup", "key", "--out", key)
	u.runAs(t, u.alice, "--direct", "backup", "create", "--out", key+".backup", "--recipients-file", key+".pub")
	file, err := os.Stat(key + ".backup")
	noFailure(t, err)
	return file.Size()
}

// The headlines agree with what stands below them, a health check is no intruder, and a backup has its real size.
func TestUIStatements(t *testing.T) {
	tier.Long(t)
	f := newUISuite(t, cluster.Options{})
	f.CLI("doctor") // whatever it finds, it tries an unknown key, and a user whom it has revoked
	page, _ := f.page(t, f.alice)
	c := console{page.Tab, t}
	c.visit("happened", "admin registered alice")
	c.wantTexts("h1, .ev.no", "No user was denied access.")
	f.API(1, f.bob).Want(t, http.StatusForbidden, "GET", "/v1/users", nil)
	c.see("bob could not do user.list")
	c.wantTexts("h1", "bob was denied access.")

	c.visit("cluster", "No backup is on record.")
	c.see("unibusctl help backups") // a cluster on this machine has no timer
	c.see("The nodes need nothing.")
	size := f.createBackup(t)
	c.visit("happened", fmt.Sprintf("%.1f KiB on ", float64(size)/1024))

	// The command line writes sizes and ages like this.
	for call, want := range map[string]string{
		"size(1023)": "1023 B", "size(1280)": "1.2 KiB", "size(32 << 20)": "32.0 MiB", "size(1 << 30)": "1.0 GiB",
		"lasts(-1)": "0s", "lasts(59_999)": "59s", "lasts(300e3)": "5m", "lasts(3_725e3)": "1h2m", "lasts(36 * 3600e3)": "1d12h",
	} {
		if got := c.Eval(`import("/dom.js").then(dom => dom.` + call + ")"); got != want {
			t.Errorf("%s is %v, want %s", call, got, want)
		}
	}

	// A warning of a healthy node counts in the headline.
	if got := c.Eval(`import("/attention.js").then(a => (a.reset(), a.summary(1)[1].textContent))`); got != "1 other thing needs attention." {
		t.Errorf("with a warning the headline ends with %v", got)
	}
}
