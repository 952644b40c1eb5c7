package network

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"unibus.internal/test/browser"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// The guide's script runs in Chromium with nats.js: it subscribes and publishes, and a revoke closes it. A page of
// another origin gets no connection.
func TestBrowser(t *testing.T) {
	tier.Long(t)
	modules := os.Getenv("UNIBUS_BROWSER_MODULES")
	if modules == "" {
		t.Skip("UNIBUS_BROWSER_MODULES is not set: make ui")
	}
	var bundle []byte
	pages := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/app.js" {
			w.Header().Set("Content-Type", "text/javascript")
			_, _ = w.Write(bundle)
			return
		}
		fmt.Fprint(w, `<!doctype html><body><script src="app.js"></script>`)
	}))
	origin := "http://" + pages.Listener.Addr().String()
	w := newWorld(t, cluster.Options{Env: map[cluster.Service]map[string]string{cluster.Membership: {"UNIBUS_BROWSER_ORIGINS": origin}}})
	ann := w.addWriter("ann")

	script := regexp.MustCompile("(?s)```js\n(.*?)```").FindStringSubmatch(cluster.ReadRepositoryFile(t, "docs/operate/load-balancer.md"))[1]
	script = strings.Replace(script, "export async function", "globalThis.follow = async function", 1)
	build := exec.CommandContext(t.Context(), filepath.Join(modules, ".bin", "esbuild"), "--bundle", "--external:crypto", "--log-level=error")
	build.Env, build.Stderr = append(os.Environ(), "NODE_PATH="+modules), t.Output()
	build.Stdin = strings.NewReader(strings.ReplaceAll(script, "wss://bus.corp.net/nats", w.webSocketURL(1)))
	bundle, err := build.Output()
	if err != nil {
		t.Fatal(err)
	}
	pages.Start()
	defer pages.Close()

	seed, _ := ann.Pair.Seed()
	arguments, _ := json.Marshal([]string{string(seed), ann.Key().NKey(), "chat"})
	b := browser.Start(t)
	open := func(origin string) *browser.Page {
		page := b.Open(origin, browser.Viewport{Width: 800, Height: 600})
		page.Do("Security.setIgnoreCertificateErrors", map[string]any{"ignore": true}) // it does not know the cluster's CA
		page.Wait(patience, "!!globalThis.follow")
		page.Eval(fmt.Sprintf(`void follow(...%s, (text) => document.body.append(text + " ")).then(
			() => document.body.append("closed"), (err) => document.body.append("failed: " + err))`, arguments))
		return page
	}
	page := open(origin)
	page.WaitForText(patience, "hello from a browser")
	w.admin("room", "pub", "chat", "hello from a terminal")
	page.WaitForText(patience, "hello from a terminal")

	var token struct{ Secret string }
	if err := json.Unmarshal([]byte(w.admin("hook", "create", "kept", "--name", "page", "--read", "--json")), &token); err != nil {
		t.Fatal(err)
	}
	read := fmt.Sprintf(`fetch("%s/read?from=new", {headers: {Authorization: "Bearer %s"}}).then((r) => r.status, () => 0)`,
		w.APIURL(1), token.Secret)
	if status := page.Eval(read); status != 200.0 {
		t.Errorf("the page reads with a token: status %v", status)
	}
	foreign := open(strings.Replace(origin, "127.0.0.1", "localhost", 1))
	foreign.WaitForText(patience, "failed: ")
	if status := foreign.Eval(read); status != 0.0 {
		t.Errorf("a foreign page reads with a token: status %v", status)
	}

	w.admin("user", "revoke", "ann")
	t.Logf("the page is disconnected %s after the revoke has returned", page.WaitForText(patience, "disconnect"))
	page.WaitForText(patience, "closed")
}
