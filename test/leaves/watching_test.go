package leaves

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/tier"
)

// The lists mark links, and status names each one that keeps failing, and no other.
func TestOperatorSeesSites(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := start(t, cluster.Options{Long: true})
	external.StartSite(t, w.server(), w.siteDir("healthy")).WaitForLink()
	w.client(1, "till", "shop")
	t.Run("lists", func(t *testing.T) { w.in(t).checkLists() })
	t.Run("the probe is no fault", func(t *testing.T) { w.in(t).checkProbeIsNoFault() })

	w.Want(0, "conn kick healthy --yes")
	w.waitForOutput("conn problems --user healthy", "has connected since")
	w.RenderShares(newsShare)
	w.Want(0, "cluster reload --yes")
	w.waitForOutput("conn problems --user healthy --all", "shares have changed")
	if problems := w.Want(0, "conn problems"); strings.Contains(problems, "shares have changed") {
		t.Errorf("a change of shares is a problem: %s", problems)
	}
	if status := w.atTerminal("status"); strings.Contains(status, "link of") {
		t.Errorf("status names a healthy link: %s", status)
	}

	faults := []struct {
		site  string
		cause func(w world, dir string)
		want  string
	}{
		{"revoked", world.revokeTokenOf, "was refused [^:]*: the login token has ended"},
		{"large", world.forwardLargeMessage, "was closed [^:]*: the site sent a message that is larger"},
		{"twin", world.startTwins, "was closed [^:]*: a server with the same name"},
		{"slow", world.floodIdleLink, "was closed [^:]*: the site read too slowly"},
		{"loop", world.startLoop, "was closed [^:]*: the links form a loop"},
	}
	for _, f := range faults {
		t.Run(f.site, func(t *testing.T) {
			w := w.in(t)
			f.cause(w, w.siteDir(f.site))
			want := regexp.MustCompile("(?i)the link of " + f.site + " " + f.want)
			cluster.WaitFor(t, 5*patience, "status to name the link", func() error {
				if status := w.atTerminal("status"); !want.MatchString(strings.Join(strings.Fields(status), " ")) {
					return errors.New(status + w.CLI("conn", "problems", "--all", "--user", f.site).Stdout)
				}
				return nil
			})
		})
	}
	t.Log(w.atTerminal("status"))
	w.Want(0, "user show revoked", "token create revoked --account shop --leaf --out DIR")
	w.Want(0, "user show large", "Delete that message")
	external.StartSite(t, w.server(), w.siteDir("revoked")).WaitForLink()
}

// atTerminal returns what a command shows at a terminal of 80 columns.
func (w world) atTerminal(line string) string {
	script := external.Find(w.T, "script", "bsdutils")
	cmd := w.CLICommand(map[string]string{"SHELL": "/bin/sh", "NO_COLOR": "1"})
	cmd.Args = []string{script, "-qec", "stty cols 80; " + bus.Command("%s ", cmd.Path) + line, "/dev/null"}
	cmd.Path = script
	out, _ := cmd.Output() // the screen has the error
	return string(out)
}

func (w world) checkLists() {
	for _, line := range []string{"conn list", "token list"} {
		screen := w.atTerminal(line)
		w.T.Log(screen)
		if !regexp.MustCompile(`healthy.*\(leaf node\)`).MatchString(screen) || strings.Count(screen, "leaf node") != 1 {
			w.T.Errorf("%s does not mark just the site", line)
		}
		if piped := w.Want(0, line, "healthy", "till"); strings.Contains(piped, "leaf") {
			w.T.Errorf("%s has changed in a pipe: %s", line, piped)
		}
	}
	w.Want(0, "account show shop", "Leaf nodes are allowed", w.LeafAddress(1))
	if screen := w.atTerminal("account show hq"); strings.Contains(screen, "Leaf nodes") {
		w.T.Errorf("hq allows no leaf nodes: %s", screen)
	}
}

func (w world) checkProbeIsNoFault() {
	if !regexp.MustCompile(`lid:.*maximum account active connections`).MatchString(w.LogTail(1, cluster.NATS, 10_000)) {
		w.T.Error("the probe has left no line in the log")
	}
	w.Want(0, fmt.Sprintf("logs --inventory %s --local %s --json", w.Inventory(), w.Dir), `"entries": []`)
	w.waitForOutput("doctor", "DOCTOR OK")
}

func (w world) revokeTokenOf(dir string) {
	external.StartSite(w.T, w.server(), dir).WaitForLink()
	id, _ := bus.LoginTokenID(tokenIn(dir))
	w.Want(0, "token revoke --yes "+id)
}

func (w world) forwardLargeMessage(dir string) {
	external.EditSiteFile(w.T, dir, "link.conf", "max_payload: ", "max_payload: 8MB # ")
	site := external.StartSite(w.T, w.server(), dir)
	site.WaitForLink()
	local := newJetStream(w.T, site.Connect())
	reader := w.client(1, "reader", "shop")
	createStream(w.T, local, jetstream.StreamConfig{Name: "SCANS"})
	_, err := local.Publish(w.T.Context(), "SCANS", make([]byte, reader.MaxPayload()+1))
	must(w.T, err)
	createStream(w.T, newJetStream(w.T, reader), jetstream.StreamConfig{
		Name: "SCANS", Replicas: 3, Sources: []*jetstream.StreamSource{{Name: "SCANS", Domain: "large"}},
	})
}

// copySite returns a copy of a site's directory. Both link only to n1, because a node compares only the names of its own links.
func (w world) copySite(dir string) string {
	external.EditSiteFile(w.T, dir, "link.conf", w.LeafAddress(2), w.LeafAddress(1))
	external.EditSiteFile(w.T, dir, "link.conf", w.LeafAddress(3), w.LeafAddress(1))
	external.EditSiteFile(w.T, dir, "link.conf", "# account: APP", "ignore_discovered_servers: true")
	second := filepath.Join(w.T.TempDir(), "second")
	must(w.T, os.CopyFS(second, os.DirFS(dir)))
	return second
}

func (w world) startTwins(dir string) {
	external.StartSite(w.T, w.server(), w.copySite(dir))
	external.StartSite(w.T, w.server(), dir)
}

// startLoop links a site to another that has a link already, and then to the cluster too.
func (w world) startLoop(dir string) {
	between := cluster.Loopback(cluster.FreePort(w.T))
	first := w.copySite(dir)
	external.EditSiteFile(w.T, first, "site.conf", `"loop"`, `"first"`)
	external.EditSiteFile(w.T, first, "link.conf", "remotes: [", fmt.Sprintf("listen: %q, remotes: [", between))
	external.StartSite(w.T, w.server(), first).WaitForLink()
	external.EditSiteFile(w.T, dir, "link.conf", "remotes: [", fmt.Sprintf(`remotes: [{url: "nats://%s"}, `, between))
	external.StartSite(w.T, w.server(), dir)
}

func (w world) floodIdleLink(dir string) {
	publisher := w.client(1, "camera", "shop")
	must(w.T, w.link(1, tokenIn(dir)).LeafSub("video"))
	for range 60 {
		must(w.T, publisher.Publish("video", make([]byte, 512<<10)))
	}
}
