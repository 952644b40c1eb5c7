package manual

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/browser"
	"unibus.internal/test/tier"
)

// The site works from files alone: its search puts the right page first, no page is wider than a phone, and nothing is
// loaded from a server.
func TestSite(t *testing.T) {
	tier.Long(t)
	site := os.Getenv("UNIBUS_SITE")
	if site == "" {
		t.Skip("UNIBUS_SITE is not set: make docs")
	}
	site = filepath.Clean(site)
	b, root := browser.Start(t), "file://"+site+"/"
	desktop := browser.Viewport{Width: 1400, Height: 900}
	phone := browser.Viewport{Width: 380, Height: 800}

	for query, want := range map[string]string{
		"acknowledge":           "rooms/paging.html",
		"retention":             "rooms/rooms.html",
		"OIDC":                  "operate/single-sign-on.html",
		"work queue":            "rooms/queues.html",
		"failover":              "start/concepts.html",
		"audit log":             "access/users.html",
		"end-to-end encryption": "rooms/encrypted-rooms.html",
	} {
		page := b.Open(root+"operate/watch.html", desktop)
		page.Wait(3*time.Minute, `document.querySelector(".md-search-result__meta").textContent.includes("Type to start")`)
		page.Click(".md-search__input")
		page.Type(query)
		page.Press("End") // the theme searches when a key is released
		page.Wait(time.Minute, `!!document.querySelector(".md-search-result__link")`)
		found := page.Eval(`[...document.querySelectorAll(".md-search-result__item > a")].slice(0, 4).map(a => a.href).join(" ")`)
		if !strings.HasPrefix(fmt.Sprint(found), root+want) {
			t.Errorf("the search for %q finds %s, want %s first", query, strings.ReplaceAll(fmt.Sprint(found), root, ""), want)
		}
		takePicture(page, "search-"+strings.Fields(query)[0])
		page.Close()
	}

	files, _ := filepath.Glob(site + "/*/*.html")
	page := b.Open(root+"index.html", phone)
	for _, file := range append(files, site+"/index.html") {
		page.Do("Page.navigate", map[string]any{"url": "file://" + file})
		page.Wait(time.Minute, fmt.Sprintf(`location.pathname == %q && document.readyState == "complete"`, file))
		if page.Eval(`document.documentElement.scrollWidth > 380`) == true {
			t.Errorf("%s is wider than a phone", file)
		}
	}
	for _, name := range []string{"index", "start/tutorial", "start/concepts", "operate/when-something-is-wrong"} {
		for _, viewport := range []browser.Viewport{desktop, phone} {
			viewport.Height = 2000
			page := b.Open(root+name+".html", viewport)
			page.Wait(time.Minute, `document.readyState == "complete" && document.documentElement.classList.contains("js")`)
			takePicture(page, fmt.Sprintf("%s-%d", filepath.Base(name), viewport.Width))
			page.Close()
		}
	}

	for _, url := range b.RequestedURLs() {
		if strings.HasPrefix(url, "http") {
			t.Errorf("a page loads %s", url)
		}
	}
	for _, problem := range b.PageErrors() {
		t.Error(problem)
	}
}

func takePicture(page *browser.Page, name string) {
	if dir := os.Getenv("UNIBUS_PICTURES"); dir != "" {
		page.Screenshot(filepath.Join(dir, "site-"+name+".png"))
	}
}
