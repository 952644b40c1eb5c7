package monitoring

import (
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus/wire/userfile"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/tier"
)

// scraped is a cluster on one machine.
type scraped struct {
	*cluster.LocalRunner
	client *http.Client
}

// One command lets a real Prometheus scrape a cluster. Its secret opens nothing else, can be replaced without a restart, and
// works without a quorum. The scenario monitoring of test/fleet does this on three machines.
func TestDirectScrapes(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := scraped{LocalRunner: cluster.NewLocalRunner(t)}
	s.run("", "local", "up")
	s.run("", "account", "add", "shop")
	roots, err := userfile.LoadRootCAs(s.Describe().CA)
	if err != nil {
		t.Fatal(err)
	}
	s.client = &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}}
	started := s.Describe().Nodes
	s.wantScrapes("", http.StatusUnauthorized)

	first := s.configure("6 of 6 targets")
	p := &prometheus{url: "http://" + cluster.Loopback(cluster.ReservePorts(t))}
	external.Start(t, external.Find(t, "prometheus", "prometheus"), "--config.file="+filepath.Join(s.Dir, "monitoring", "prometheus.yml"),
		"--storage.tsdb.path="+t.TempDir(), "--web.listen-address="+strings.TrimPrefix(p.url, "http://"), "--log.level=warn")
	cluster.WaitFor(t, time.Minute, "all targets to be scraped", func() error { return p.targetsUp(6) })
	s.checkOpensNothingElse(first)
	checkTilesEndWithTheirData(t, p)

	s.configure("up to date")
	s.configure("already has a secret", "--out", t.TempDir())
	second := s.configure("6 of 6 targets", "--add-secret")
	s.wantScrapes(first, http.StatusOK)
	third := s.configure("6 of 6 targets", "--new-secret")
	s.wantScrapes(first, http.StatusUnauthorized)
	s.wantScrapes(second, http.StatusUnauthorized)
	s.run("only on loopback", "monitoring", "off")
	s.wantScrapes(third, http.StatusUnauthorized)
	last := s.configure("6 of 6 targets")
	s.wantScrapes(third, http.StatusUnauthorized)
	s.run("", "local", "up")
	if now := s.Describe().Nodes; !reflect.DeepEqual(now, started) {
		t.Errorf("processes were restarted: %v, and before %v", now, started)
	}

	s.Must(0, "kill", "n2")
	s.Must(0, "kill", "n3")
	cluster.WaitFor(t, 90*time.Second, "the alert, by the newest secret", func() error { return p.checkFiring("UnibusQuorumLost") })
	s.wantScrapes(last, http.StatusOK)
}

func (s scraped) run(words string, args ...string) {
	s.T.Helper()
	s.T.Log(s.CLI(s.Home, 0, words, args...))
}

// configure runs monitoring config, and returns the secret.
func (s scraped) configure(words string, flags ...string) string {
	s.T.Helper()
	s.run(words, append([]string{"monitoring", "config"}, flags...)...)
	secret, err := os.ReadFile(filepath.Join(s.Dir, "monitoring", "unibus.secret"))
	if err != nil {
		s.T.Fatal(err)
	}
	return strings.TrimSpace(string(secret))
}

func (s scraped) wantStatus(method, path, secret string, want int) {
	s.T.Helper()
	req, err := http.NewRequestWithContext(s.T.Context(), method, s.Describe().Nodes[0].APIURL+path, nil)
	if err != nil {
		s.T.Fatal(err)
	}
	req.Header.Set("Authorization", "Bearer "+secret)
	resp, err := s.client.Do(req)
	if err != nil {
		s.T.Fatal(err)
	}
	_ = resp.Body.Close()
	if resp.StatusCode != want {
		s.T.Errorf("%s %s: status %d, want %d", method, path, resp.StatusCode, want)
	}
}

func (s scraped) wantScrapes(secret string, status int) {
	s.T.Helper()
	s.wantStatus("GET", "/metrics/membership", secret, status)
	s.wantStatus("GET", "/metrics/authcallout", secret, status)
}

func (s scraped) checkOpensNothingElse(secret string) {
	for _, path := range []string{"/v1/me", "/v1/users", "/v1/cluster", "/debug/pprof/", "/varz", "/metrics/authcallout/../debug/pprof/"} {
		s.wantStatus("GET", path, secret, http.StatusUnauthorized)
	}
	s.wantStatus("POST", "/metrics/authcallout", secret, http.StatusUnauthorized)
	s.wantStatus("GET", "/read", secret, http.StatusNotFound)
	s.wantStatus("POST", "/hooks", secret, http.StatusNotFound)
	nc, err := nats.Connect(s.Describe().Nodes[0].NATSURL, nats.RootCAs(s.Describe().CA), nats.Token(secret))
	if !errors.Is(err, nats.ErrAuthorization) {
		nc.Close()
		s.T.Errorf("a login with the secret: %v", err)
	}
}

// checkTilesEndWithTheirData checks that each tile has a value, and none at a time when the newest sample is 90 s old.
func checkTilesEndWithTheirData(t *testing.T, p *prometheus) {
	for _, text := range monitoringFiles(t) {
		var board dashboard
		_ = json.Unmarshal([]byte(text), &board) // the rules have no panels
		for _, panel := range board.Panels {
			if panel.Type != "stat" {
				continue
			}
			expr := dashboardVariables.Replace(panel.Targets[0].Expr)
			cluster.WaitFor(t, time.Minute, panel.Title, func() error {
				n, err := p.query(expr)
				if err == nil && n == 0 && !strings.Contains(expr, "unibus_backup_") { // this cluster has no backups
					return errors.New("no data")
				}
				return err
			})
			var later struct{ Data struct{ Result []any } }
			err := p.get(fmt.Sprintf("/api/v1/query?query=%s&time=%d", url.QueryEscape(expr), time.Now().Unix()+90), &later)
			if err != nil || len(later.Data.Result) > 0 {
				t.Errorf("without data, %q shows %v: %v", panel.Title, later.Data.Result, err)
			}
		}
	}
}
