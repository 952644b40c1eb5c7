package leaves

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
)

// resumeTimeout allows for nats-server's longest pause before it retries a source, and then for two checks of the site.
const resumeTimeout = 5 * time.Minute

// recipe returns a JSON file of the manual, for the named site.
func (w world) recipe(file, site string) (config map[string]any) {
	_, text, _ := strings.Cut(cluster.ReadRepositoryFile(w.T, "docs/programs/leaf-nodes.md"), "<!-- file: "+file+" -->\n```json")
	text, _, _ = strings.Cut(text, "```")
	must(w.T, json.Unmarshal([]byte(strings.ReplaceAll(text, "store7", site)), &config))
	return config
}

// call repeats a JetStream API call until it succeeds.
func (w world) call(nc *nats.Conn, call string, request any) {
	w.T.Helper()
	body, err := json.Marshal(request)
	must(w.T, err)
	cluster.WaitFor(w.T, patience, call, func() error {
		m, err := nc.Request("$JS.API."+call, body, 5*time.Second)
		if err == nil && strings.Contains(string(m.Data), `"err_code"`) && !strings.Contains(string(m.Data), `"config"`) {
			return fmt.Errorf("%s", m.Data)
		}
		return err
	})
}

// send publishes messages that are unique within the test, and returns them once they are acknowledged.
func (w world) send(nc *nats.Conn, subject string, count int) (sent []string) {
	w.T.Helper()
	js := newJetStream(w.T, nc)
	for range count {
		text := subject + " " + nats.NewInbox() // without a message ID, which could hide duplicates
		_, err := js.Publish(w.T.Context(), subject, []byte(text))
		must(w.T, err)
		sent = append(sent, text)
	}
	return sent
}

// countStored returns how often a stream has each payload.
func countStored(ctx context.Context, nc *nats.Conn, name string) (map[string]int, error) {
	js, err := jetstream.New(nc)
	if err != nil {
		return nil, err
	}
	s, err := js.Stream(ctx, name)
	if err != nil {
		return nil, err
	}
	counts := map[string]int{}
	for seq, state := uint64(1), s.CachedInfo().State; seq <= state.LastSeq; seq++ {
		switch m, err := s.GetMsg(ctx, seq); {
		case err == nil:
			counts[string(m.Data)]++
		case !strings.Contains(err.Error(), "not found"):
			return nil, err
		}
	}
	return counts, nil
}

// waitForStored waits until a stream has all of the messages, and returns how many of them it has more than once.
func (w world) waitForStored(nc *nats.Conn, stream string, want []string) (repeated int) {
	w.T.Helper()
	w.waitSlowly("the messages of "+stream, func() error {
		counts, err := countStored(w.T.Context(), nc, stream)
		repeated = 0
		for _, m := range want {
			if err == nil && counts[m] == 0 {
				return fmt.Errorf("%q is missing", m)
			}
			if counts[m] > 1 {
				repeated++
			}
		}
		return err
	})
	return repeated
}

func (w world) wantStoredOnce(nc *nats.Conn, stream string, want []string) {
	w.T.Helper()
	if repeated := w.waitForStored(nc, stream, want); repeated > 0 {
		w.T.Fatalf("%s has %d messages more than once, of %q", stream, repeated, want)
	}
}

// waitSlowly is for conditions that take long to become true, and are expensive to check.
func (w world) waitSlowly(what string, cond func() error) {
	w.T.Helper()
	cluster.WaitFor(w.T, resumeTimeout, what, func() error {
		err := cond()
		if err != nil {
			cluster.Wait(w.T.Context(), 2*time.Second)
		}
		return err
	})
}

// siteStatuses returns what unibusctl status says about each site. Sites never change its exit code.
func (w world) siteStatuses() map[string]bus.SiteStatus {
	w.T.Helper()
	var status struct{ Attention bus.Attention }
	must(w.T, json.Unmarshal([]byte(w.Want(0, "status --json")), &status))
	byName := map[string]bus.SiteStatus{}
	for _, s := range status.Attention.Sites {
		byName[string(s.Name)] = s
	}
	return byName
}

// checkProblems returns an error unless exactly these sites have these problems. Tests stop sites so often that they may flap.
func (w world) checkProblems(want map[string]bus.SiteProblem) error {
	statuses := w.siteStatuses()
	for name := range want {
		if _, isListed := statuses[name]; !isListed {
			return fmt.Errorf("%s isn't listed", name)
		}
	}
	for name, s := range statuses {
		problems := slices.DeleteFunc(s.Problems, func(p bus.SiteProblem) bool { return p == bus.SiteFlapping })
		if wanted, isFaulty := want[name]; isFaulty != (len(problems) > 0) || (isFaulty && !slices.Equal(problems, []bus.SiteProblem{wanted})) {
			return fmt.Errorf("%s has the problems %q; want %v", name, problems, want)
		}
	}
	return nil
}

func (w world) waitForProblems(want map[string]bus.SiteProblem) {
	w.T.Helper()
	w.waitSlowly("the sites' problems", func() error { return w.checkProblems(want) })
}

// holdProblems checks that nothing else is reported while each linked site is checked at least once more.
func (w world) holdProblems(want map[string]bus.SiteProblem) {
	w.T.Helper()
	cluster.Hold(w.T, 45*time.Second, "the sites' problems", func() error {
		cluster.Wait(w.T.Context(), 3*time.Second)
		return w.checkProblems(want)
	})
}

// backUp makes a backup, and returns the command that restores the account shop from it.
func (w world) backUp() (restore string) {
	dir := w.T.TempDir()
	w.Want(0, fmt.Sprintf("backup key --out %s/key", dir))
	w.Want(0, fmt.Sprintf("--direct backup create --out %[1]s/shop.backup --recipients-file %[1]s/key.pub", dir))
	return fmt.Sprintf("--direct restore %[1]s/shop.backup --account shop --age-identity %[1]s/key --yes", dir)
}

// restore deletes streams and restores them. It returns the output, on one line.
func (w world) restore(office *nats.Conn, command string, streams ...string) string {
	w.T.Helper()
	for _, name := range streams {
		must(w.T, newJetStream(w.T, office).DeleteStream(w.T.Context(), name))
	}
	r := w.CLI(strings.Fields(command)...)
	w.T.Log(r.Stdout, r.Stderr)
	if r.Code != 0 {
		w.T.Fatalf("the restore exited with code %d", r.Code)
	}
	return strings.Join(strings.Fields(r.Stdout+r.Stderr), " ")
}

// remoteSite is a site whose link can be cut, and whose machine can be stopped.
type remoteSite struct {
	*external.Site
	w         world
	name, dir string
	line      *cuttableLine
	nc        *nats.Conn
}

func (w world) newRemoteSite(name string) *remoteSite {
	s := &remoteSite{w: w, name: name, dir: w.siteDir(name), line: &cuttableLine{}}
	w.reroute(s.dir, func(target string) string { return s.line.relayTo(w.T, target) })
	s.start()
	return s
}

// reroute makes a site link through a relay in front of each node.
func (w world) reroute(dir string, relayTo func(target string) string) {
	for _, node := range w.Nodes() {
		external.EditSiteFile(w.T, dir, "link.conf", w.LeafAddress(node), relayTo(w.LeafAddress(node)))
	}
	external.EditSiteFile(w.T, dir, "link.conf", "# account: APP", "ignore_discovered_servers: true")
}

func (s *remoteSite) start() {
	s.Site = external.StartSite(s.w.T, s.w.server(), s.dir)
	s.nc = s.Connect()
}

// takeImage stops the site, copies its directory, and starts it again.
func (s *remoteSite) takeImage() (image string) {
	s.Stop()
	image = filepath.Join(s.w.T.TempDir(), "image")
	must(s.w.T, os.CopyFS(image, os.DirFS(s.dir)))
	s.start()
	return image
}
