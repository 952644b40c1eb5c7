package monitoring

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

var (
	metricWord = regexp.MustCompile(`\bunibus_[a-z0-9_]+\b`)
	// Queries use a histogram with these suffixes, and the documentation without them.
	seriesSuffix = regexp.MustCompile(`_(bucket|sum|count)$`)
)

func metricsIn(text string) []string {
	found := metricWord.FindAllString(text, -1)
	slices.Sort(found)
	return slices.Compact(found)
}

// withLabels spells a metric so that the order of its labels does not matter.
func withLabels(name string, labels []string) string {
	return name + "{" + strings.Join(slices.Sorted(slices.Values(labels)), ", ") + "}"
}

// documentedMetrics returns the metrics in docs/reference/metrics.md by heading, with their labels.
func documentedMetrics(t testing.TB) map[string][]string {
	t.Helper()
	out := map[string][]string{}
	heading := ""
	for line := range strings.Lines(cluster.ReadRepositoryFile(t, "docs/reference/metrics.md")) {
		if h, ok := strings.CutPrefix(line, "## "); ok {
			heading = strings.TrimSpace(h)
		}
		for _, m := range regexp.MustCompile("`(unibus_[a-z0-9_]+)(?:{(.*?)})?`").FindAllStringSubmatch(line, -1) {
			out[heading] = append(out[heading], withLabels(m[1], strings.Split(m[2], ", ")))
		}
	}
	return out
}

// TestMetricsAreDocumented checks that docs/reference/metrics.md lists exactly the metrics of
// the services, and that dashboards and alerts use no others.
func TestMetricsAreDocumented(t *testing.T) {
	var made []string
	literal := regexp.MustCompile(`"(unibus_[a-z0-9_]+)"`)
	for _, dir := range []string{"../../services", "../../bus", "../../internal"} {
		err := filepath.WalkDir(dir, func(path string, d os.DirEntry, err error) error {
			if err != nil || d.IsDir() || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
				return err
			}
			b, err := os.ReadFile(path)
			// A field, and keys of the servers' metadata.
			noMetrics := strings.NewReplacer(`json:"`, "", `ConfigDigestKey = "`, "",
				`AppSharesKey = "`, "", `LeafAccountsKey  = "`, "", `leafAddressesKey = "`, "", `singleReplicaAccountsKey = "`, "")
			for _, m := range literal.FindAllStringSubmatch(noMetrics.Replace(string(b)), -1) {
				made = append(made, m[1])
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	slices.Sort(made)
	made = slices.Compact(made)
	var rows []string
	for _, names := range documentedMetrics(t) {
		for _, name := range names {
			rows = append(rows, metricWord.FindString(name))
		}
	}
	slices.Sort(rows)
	if twice := len(rows) - len(slices.Compact(slices.Clone(rows))); twice != 0 {
		t.Errorf("%d metrics stand twice in docs/reference/metrics.md", twice)
	}
	for _, name := range made {
		if !slices.Contains(rows, name) {
			t.Errorf("%s is missing in docs/reference/metrics.md", name)
		}
	}
	for _, name := range rows {
		if !slices.Contains(made, name) {
			t.Errorf("docs/reference/metrics.md has %s, which nothing makes", name)
		}
	}
	for file, text := range monitoringFiles(t) {
		for _, name := range metricsIn(text) {
			if !slices.Contains(rows, name) && !slices.Contains(rows, seriesSuffix.ReplaceAllString(name, "")) {
				t.Errorf("%s asks for %s, which nothing makes", file, name)
			}
		}
	}
}

// monitoringFiles returns the alert rules and dashboards by file name.
func monitoringFiles(t testing.TB) map[string]string {
	t.Helper()
	out := map[string]string{"unibus.rules.yml": cluster.ReadRepositoryFile(t, "deploy/monitoring/unibus.rules.yml")}
	boards, err := filepath.Glob("../../deploy/monitoring/grafana/*.json")
	if err != nil || len(boards) < 3 {
		t.Fatalf("%d dashboards: %v", len(boards), err)
	}
	for _, path := range boards {
		out["grafana/"+filepath.Base(path)] = cluster.ReadRepositoryFile(t, "deploy/monitoring/grafana/"+filepath.Base(path))
	}
	return out
}

// dashboardExpressions returns the queries of all dashboards by panel.
func dashboardExpressions(t testing.TB) map[string]string {
	t.Helper()
	out := map[string]string{}
	for file, text := range monitoringFiles(t) {
		if !strings.HasSuffix(file, ".json") {
			continue
		}
		var board dashboard
		if err := json.Unmarshal([]byte(text), &board); err != nil {
			t.Fatalf("%s: %v", file, err)
		}
		for _, p := range board.Panels {
			for n, target := range p.Targets {
				out[fmt.Sprintf("%s: %s, %d", file, p.Title, n+1)] = target.Expr
			}
		}
	}
	return out
}

var dashboardVariables = strings.NewReplacer("$cluster", "unibus", "$account", ".*")

// dashboard has the fields of a Grafana dashboard that the tests need.
type dashboard struct {
	UID, Title string
	Panels     []struct {
		ID      int
		Title   string
		Targets []struct{ Expr string }

		Type        string
		FieldConfig struct {
			Defaults struct {
				NoValue    string
				Thresholds struct{ Steps []struct{ Color string } }
			}
		}
	}
}

// TestDashboards checks that every panel of every dashboard has a query, and that the
// query selects the chosen cluster.
func TestDashboards(t *testing.T) {
	uids := map[string]bool{}
	for file, text := range monitoringFiles(t) {
		if !strings.HasSuffix(file, ".json") {
			continue
		}
		var board dashboard
		if err := json.Unmarshal([]byte(text), &board); err != nil {
			t.Errorf("%s: %v", file, err)
			continue
		}
		if board.UID == "" || board.Title == "" || uids[board.UID] || len(board.Panels) == 0 {
			t.Errorf("%s: uid %q, title %q, %d panels", file, board.UID, board.Title, len(board.Panels))
		}
		uids[board.UID] = true
		for _, p := range board.Panels {
			if len(p.Targets) == 0 || p.Title == "" {
				t.Errorf("%s: panel %d %q asks for nothing", file, p.ID, p.Title)
			}
			for _, target := range p.Targets {
				if !strings.Contains(target.Expr, `cluster="$cluster"`) || len(metricsIn(target.Expr)) == 0 {
					t.Errorf("%s: %q asks for %q", file, p.Title, target.Expr)
				}
			}
		}
	}
}

// alertRule has the fields of an alert in unibus.rules.yml that the tests need.
type alertRule struct{ name, severity, summary, runbook string }

func alertRules(t testing.TB) (rules []alertRule) {
	t.Helper()
	for line := range strings.Lines(cluster.ReadRepositoryFile(t, "deploy/monitoring/unibus.rules.yml")) {
		key, value, ok := strings.Cut(strings.TrimSpace(line), ": ")
		if key == "- alert" {
			rules = append(rules, alertRule{name: value})
		}
		if !ok || len(rules) == 0 {
			continue
		}
		switch r := &rules[len(rules)-1]; key {
		case "severity":
			r.severity = value
		case "summary":
			r.summary = value
		case "runbook_url":
			// TestEveryConditionHasARunbook checks the other anchors that this template yields.
			r.runbook = strings.Replace(value, "{{ $labels.condition }}", "unclassified", 1)
		}
	}
	return rules
}

// isHeading reports whether a page has the heading that a link names, such as
// docs/operate/recover.md.
func isHeading(t *testing.T, link string) bool {
	page, anchor, _ := strings.Cut(link, "#")
	for line := range strings.Lines(cluster.ReadRepositoryFile(t, page)) {
		if line == `<a id="`+anchor+"\"></a>\n" { // the former anchor of a renamed heading
			return true
		}
		if h, ok := strings.CutPrefix(line, "#"); ok {
			h = strings.ToLower(strings.TrimSpace(strings.TrimLeft(h, "#")))
			if strings.ReplaceAll(regexp.MustCompile("[^a-z0-9 _-]").ReplaceAllString(h, ""), " ", "-") == anchor {
				return true
			}
		}
	}
	return false
}

// TestAlertRules checks that every alert has a severity, a summary, and a link to an
// existing heading of the runbook. Each needs a promtool test in which it fires, one
// in which it does not, and a fault in TestAlerts.
func TestAlertRules(t *testing.T) {
	tests := cluster.ReadRepositoryFile(t, "deploy/monitoring/unibus.rules.test.yml")
	live := []string{congestionAlert}
	live = append(live, lossAlerts...)
	live = append(live, siteAlerts...)
	live = append(live, overloadAlert, loginOverloadAlert, repeatingAlert, condition.RiskAlert)
	for _, f := range alertFaults() {
		live = append(live, f.allAlerts()...)
	}
	seen := map[string]bool{}
	for _, r := range alertRules(t) {
		for _, c := range []struct {
			wrong bool
			what  string
		}{
			{seen[r.name+" "+r.severity], "is there twice"},
			{r.severity != "critical" && r.severity != "warning", "has the severity " + r.severity},
			{r.summary == "", "says nothing"},
			{!isHeading(t, r.runbook), "names no heading: " + r.runbook},
			{!regexp.MustCompile(`alertname: ` + r.name + `\n +exp_alerts:\n`).MatchString(tests), "is not seen to fire by promtool"},
			{!strings.Contains(tests, "alertname: "+r.name+", exp_alerts: []"), "is not seen to be silent by promtool"},
			{!slices.Contains(live, r.name), "is not seen to fire on a live cluster"},
		} {
			if c.wrong {
				t.Errorf("%s %s", r.name, c.what)
			}
		}
		seen[r.name] = true
		seen[r.name+" "+r.severity] = true
	}
	for _, name := range live {
		if !seen[name] {
			t.Errorf("there is no alert %s", name)
		}
	}
}

// exposition returns the metrics page of one service of node i.
func (m *monitored) exposition(t testing.TB, i int, s cluster.Service) string {
	t.Helper()
	client := &http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{DialContext: m.From(i).DialContext, DisableKeepAlives: true}}
	resp, err := client.Get(m.AdminURL(i, s) + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	body, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != http.StatusOK {
		t.Fatalf("metrics of %s of n%d: %d %v", s, i, resp.StatusCode, err)
	}
	return string(body)
}

// exposedMetrics returns unibus's own metrics in an exposition, with the labels of their first series.
func exposedMetrics(exposition string) (names []string) {
	for _, m := range regexp.MustCompile(`(?m)^# TYPE (unibus_\w+) .*\n(.*)`).FindAllStringSubmatch(exposition, -1) {
		var labels []string
		for _, l := range regexp.MustCompile(`[{,](\w+)="`).FindAllStringSubmatch(m[2], -1) {
			if l[1] != "le" { // a bucket of a histogram
				labels = append(labels, l[1])
			}
		}
		names = append(names, withLabels(m[1], labels))
	}
	return names
}

// TestMonitoring checks what a Prometheus and a load balancer see of a running
// cluster.
func TestMonitoring(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	m := newMonitored(t, cluster.Options{Accounts: []string{"shop"}, Edit: external.BehindBalancer, Env: map[cluster.Service]map[string]string{
		// Rate limits have their own tests. The drain delay is the one of a rendered
		// configuration.
		cluster.Membership: {"UNIBUS_RATE_KEY": "100000:100000", "UNIBUS_RATE_ADDRESS": "100000:100000", "UNIBUS_DRAIN_DELAY": "15s"},
	}})
	t.Run("metrics", func(t *testing.T) { m.forSubtest(t).checkMetricsExposed(t) })
	t.Run("a dead server", func(t *testing.T) { m.forSubtest(t).checkScrapeOfDeadServer(t) })
	t.Run("prometheus", func(t *testing.T) { m.forSubtest(t).checkPrometheus(t) })
	t.Run("haproxy", func(t *testing.T) { m.forSubtest(t).checkDrain(t) })
}

// monitored is a cluster with a room.
type monitored struct {
	*team.World
	room        string
	hasNetworks bool
}

func newMonitored(t *testing.T, o cluster.Options) *monitored {
	t.Helper()
	m := &monitored{World: team.Start(t, o), room: "ops", hasNetworks: o.Networks}
	m.API(1, m.Admin).Want(t, http.StatusCreated, "POST", "/v1/rooms", dict{"room": m.room})
	return m
}

// addUser adds a user, also while the cluster still recovers. A conflict counts as
// success, because an earlier attempt without an answer may have been stored.
func (m *monitored) addUser(name string) *team.Person {
	m.T.Helper()
	p := team.NewPerson(m.T, name)
	cluster.WaitFor(m.T, 30*time.Second, name+" to be added", func() error {
		_, err := m.Store.AddUser(m.T.Context(), p.Key(), bus.Handle(name), bus.Member)
		if bus.CodeOf(err) == bus.Conflict {
			return nil
		}
		return err
	})
	return p
}

// checkMetricsExposed checks that each service shows exactly the metrics that
// docs/reference/metrics.md lists for it, in a format that promtool accepts, and without names,
// keys or addresses.
func (m *monitored) checkMetricsExposed(t *testing.T) {
	promtool := ""
	if _, err := os.Stat("../../bin/tools/promtool"); err == nil {
		promtool = external.Find(t, "promtool", "prometheus")
	}
	someone := m.addUser("someone")
	m.WaitForLogin(someone, m.Nodes()...)
	rows := documentedMetrics(t)
	leaderMetrics := []string{"unibus_kv_followers_current{stream}", "unibus_kv_max_follower_lag{stream}"} // a node may lead nothing
	var ofAnyNode []string
	for _, i := range m.Nodes() {
		m.API(i, someone).Want(t, http.StatusOK, "GET", "/v1/me", nil)
		for _, s := range []cluster.Service{cluster.Membership, cluster.Authcallout} {
			want := slices.Concat(rows["Both services"], rows["unibus-"+string(s)])
			text := m.exposition(t, i, s)
			got := exposedMetrics(text)
			ofAnyNode = append(ofAnyNode, got...)
			slices.Sort(want)
			slices.Sort(got)
			for _, name := range want {
				// This cluster has no company accounts, no streams in its application account, no refused machine, no
				// remote sites and no backups.
				isOptional := strings.HasPrefix(name, "unibus_account") || strings.HasPrefix(name, "unibus_app_") ||
					strings.HasPrefix(name, "unibus_machine_") || strings.HasPrefix(name, "unibus_backup_") ||
					strings.HasPrefix(name, "unibus_site_")
				if !slices.Contains(got, name) && !isOptional && !slices.Contains(leaderMetrics, name) {
					t.Errorf("%s of n%d does not show %s", s, i, name)
				}
			}
			for _, name := range got {
				if !slices.Contains(want, name) {
					t.Errorf("%s of n%d shows %s, which docs/reference/metrics.md does not list for it", s, i, name)
				}
			}
			for _, name := range []string{"go_goroutines", "process_resident_memory_bytes", "process_open_fds", "process_start_time_seconds"} {
				if !strings.Contains(text, "\n"+name+" ") {
					t.Errorf("%s of n%d does not show %s", s, i, name)
				}
			}
			for _, secret := range []string{someone.Key().NKey(), someone.Key().String(), "someone", "127.0.0.1"} {
				if strings.Contains(text, secret) {
					t.Errorf("%s of n%d shows %q", s, i, secret)
				}
			}
			if promtool == "" {
				continue
			}
			cmd := exec.CommandContext(t.Context(), promtool, "check", "metrics")
			cmd.Stdin = strings.NewReader(text)
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Errorf("promtool about %s of n%d: %v\n%s", s, i, err, out)
			}
		}
	}
	for _, name := range leaderMetrics {
		if !slices.Contains(ofAnyNode, name) {
			t.Errorf("no node shows %s", name)
		}
	}
	if n := m.Metric(cluster.Membership, "unibus_nats_meta_leader"); n != 1 {
		t.Errorf("%v nodes lead JetStream", n)
	}
	for name, want := range map[string]float64{
		"unibus_nats_up": 3, "unibus_nats_healthy": 3, "unibus_nats_routes": 6, "unibus_nats_routes_wanted": 6, "unibus_nats_meta_leader_known": 3,
		`unibus_rooms{durable="false",encrypted="false",status="active"}`: 3,
	} {
		if got := m.Metric(cluster.Membership, name); got != want {
			t.Errorf("%s adds up to %v, want %v", name, got, want)
		}
	}
}

// checkScrapeOfDeadServer checks that a scrape of a node is answered in time, and reports the
// server as down, if that server hangs or is dead.
func (m *monitored) checkScrapeOfDeadServer(t *testing.T) {
	up := func(want string) {
		t.Helper()
		began := time.Now()
		text := m.exposition(t, 3, cluster.Membership)
		if took := time.Since(began); took > 4*time.Second {
			t.Errorf("a scrape took %s", took)
		}
		if !strings.Contains(text, "\nunibus_nats_up "+want+"\n") || !strings.Contains(text, "\nunibus_nats_healthy "+want+"\n") {
			t.Errorf("unibus_nats_up and unibus_nats_healthy are not %s", want)
		}
		if there := slices.Contains(exposedMetrics(text), "unibus_nats_connections{}"); there != (want == "1") {
			t.Errorf("unibus_nats_connections is there: %t", there)
		}
	}
	up("1")
	m.Pause(3, cluster.NATS)
	up("0")
	m.Resume(3, cluster.NATS)
	m.Kill(3, cluster.NATS)
	up("0")
	m.StartNode(3, cluster.NATS)
	m.WaitHealthy(time.Minute)
	up("1")
}

// checkPrometheus checks that a real Prometheus can answer every query of the dashboards, and
// that it raises and ends the alerts for a dead server. TestAlerts has the other
// faults, which take minutes.
func (m *monitored) checkPrometheus(t *testing.T) {
	p := m.prometheus(t, shortForDuration)
	m.startShopProgram(t, "shopper").startHealthyLoad() // for the dashboard of accounts
	cluster.WaitReady(t, time.Minute, "all targets to be scraped", func() error { return p.targetsUp(6) })
	for where, expr := range dashboardExpressions(t) {
		expr = dashboardVariables.Replace(expr)
		cluster.WaitFor(t, 20*time.Second, where, func() error { // a rate needs two scrapes
			n, err := p.query(expr)
			if err == nil && n == 0 && !strings.HasSuffix(expr, " > 0") {
				err = fmt.Errorf("nothing answers %s", expr)
			}
			return err
		})
	}
	cluster.WaitFor(t, 20*time.Second, "no alert while nothing is wrong", func() error { return p.checkNoAlerts() })
	alerts := []string{"UnibusNATSDown", "UnibusRouteMissing", "UnibusReplicaBehind"}
	m.Kill(3, cluster.NATS)
	for _, name := range alerts {
		cluster.WaitFor(t, time.Minute, name, func() error { return p.checkFiring(name) })
	}
	m.StartNode(3, cluster.NATS)
	m.WaitHealthy(time.Minute)
	for _, name := range alerts {
		cluster.WaitFor(t, time.Minute, name+" to end", func() error { return p.checkResolved(name) })
	}
}

// forwardPort returns a loopback address that leads to a loopback address of node i until
// the test ends, because the node may be in its own network namespace.
func (m *monitored) forwardPort(t testing.TB, i int, to string) string {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = ln.Close() })
	go func() {
		for {
			in, err := ln.Accept()
			if err != nil {
				return
			}
			go func() {
				defer func() { _ = in.Close() }()
				out, err := m.From(i).Dial("tcp", strings.TrimPrefix(to, "http://"))
				if err != nil {
					return
				}
				defer func() { _ = out.Close() }()
				go func() { _, _ = io.Copy(out, in) }()
				_, _ = io.Copy(in, out)
			}()
		}
	}()
	return ln.Addr().String()
}

// prometheus is a running Prometheus with the rules of deploy/monitoring.
type prometheus struct {
	url     string
	targets string // file with the list of targets
	groups  []scrapeGroup
}

type scrapeGroup struct {
	Targets []string          `json:"targets"`
	Labels  map[string]string `json:"labels"`
}

// How long a fault must last in these tests before an alert fires.
const (
	shippedForDuration = "$2"
	shortForDuration   = "2s"
)

func (m *monitored) prometheus(t *testing.T, patience string, moreConfig ...string) *prometheus {
	t.Helper()
	path := external.Find(t, "prometheus", "prometheus")
	dir := t.TempDir()
	p := &prometheus{
		url:     "http://" + cluster.Loopback(cluster.ReservePorts(t)),
		targets: filepath.Join(dir, "targets.json"),
	}
	for _, i := range m.Nodes() {
		for _, s := range []cluster.Service{cluster.Membership, cluster.Authcallout} {
			p.groups = append(p.groups, scrapeGroup{
				[]string{m.forwardPort(t, i, m.AdminURL(i, s))},
				map[string]string{"job": "unibus-" + string(s), "cluster": "unibus", "node": m.Node(i)},
			})
		}
	}
	p.setTargets(t, p.groups)
	rules := regexp.MustCompile(`(?m)^(\s+for:) (.*)$`).ReplaceAllString(cluster.ReadRepositoryFile(t, "deploy/monitoring/unibus.rules.yml"), "$1 "+patience)
	if !m.hasNetworks { // only a busy machine delays these links, and the alert would outlast such a moment by a minute
		rules = regexp.MustCompile(`(alert: `+congestionAlert+`\n.*\n +for:) .*`).ReplaceAllString(rules, "$1 10m")
	}
	config := fmt.Sprintf("global: {scrape_interval: 2s, scrape_timeout: 2s, evaluation_interval: 1s}\nrule_files: [rules.yml]\n"+
		"scrape_configs:\n  - job_name: unibus\n    file_sd_configs:\n      - {files: [%q], refresh_interval: 1s}\n", p.targets)
	for name, text := range map[string]string{"rules.yml": rules, "prometheus.yml": config + strings.Join(moreConfig, "")} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	external.Start(t, path, "--config.file="+filepath.Join(dir, "prometheus.yml"), "--storage.tsdb.path="+filepath.Join(dir, "data"),
		"--web.listen-address="+strings.TrimPrefix(p.url, "http://"), "--log.level=warn")
	return p
}

// setTargets replaces the list of targets.
func (p *prometheus) setTargets(t testing.TB, groups []scrapeGroup) {
	t.Helper()
	text, err := json.Marshal(groups)
	if err != nil {
		t.Fatal(err)
	}
	if err := cluster.WriteFile(p.targets, text, 0o600); err != nil {
		t.Fatal(err)
	}
}

func (p *prometheus) get(path string, into any) error {
	client := &http.Client{Timeout: 5 * time.Second}
	resp, err := client.Get(p.url + path)
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %d", path, resp.StatusCode)
	}
	return json.NewDecoder(resp.Body).Decode(into)
}

func (p *prometheus) targetsUp(want int) error {
	var answer struct {
		Data struct {
			Active []struct{ Health, LastError string } `json:"activeTargets"`
		}
	}
	if err := p.get("/api/v1/targets", &answer); err != nil {
		return err
	}
	up := 0
	for _, target := range answer.Data.Active {
		if target.Health == "up" {
			up++
		}
	}
	if up != want {
		return fmt.Errorf("%d of %d targets are up", up, want)
	}
	return nil
}

// query evaluates an expression and returns the number of series in the result.
func (p *prometheus) query(expr string) (series int, err error) {
	var answer struct {
		Data struct{ Result []json.RawMessage }
	}
	err = p.get("/api/v1/query?query="+url.QueryEscape(expr), &answer)
	return len(answer.Data.Result), err
}

// firing returns the summaries of all firing alerts by name.
func (p *prometheus) firing() (map[string][]string, error) {
	var answer struct {
		Data struct {
			Alerts []struct {
				State       string
				Labels      map[string]string
				Annotations map[string]string
			}
		}
	}
	if err := p.get("/api/v1/alerts", &answer); err != nil {
		return nil, err
	}
	out := map[string][]string{}
	for _, a := range answer.Data.Alerts {
		if a.State == "firing" {
			out[a.Labels["alertname"]] = append(out[a.Labels["alertname"]], a.Annotations["summary"])
		}
	}
	return out, nil
}

func (p *prometheus) checkFiring(name string) error {
	firing, err := p.firing()
	if err == nil && len(firing[name]) == 0 {
		err = fmt.Errorf("firing are %v", slices.Sorted(maps.Keys(firing)))
	}
	return err
}

func (p *prometheus) checkResolved(name string) error {
	firing, err := p.firing()
	if err == nil && len(firing[name]) > 0 {
		err = errors.New(strings.Join(firing[name], "; "))
	}
	return err
}

func (p *prometheus) checkNoAlerts() error {
	firing, err := p.firing()
	if err == nil && len(firing) > 0 {
		err = fmt.Errorf("%v", firing)
	}
	return err
}

// checkDrain sends requests through HAProxy while a node stops and starts again. No
// request may fail, and HAProxy must stop using the node before it exits.
func (m *monitored) checkDrain(t *testing.T) {
	port, socket, _ := external.HAProxy(t, m.Cluster)
	through := func(p *team.Person) *team.Client {
		c := m.API(1, p)
		c.URL = "https://" + cluster.Loopback(port)
		return c
	}
	cluster.WaitReady(t, 10*time.Second, "haproxy to answer", func() error {
		resp, err := through(m.Admin).Send(t.Context(), team.Request{Method: "GET", Path: "/v1/me", Host: external.BalancerName})
		if err == nil && resp.Status != http.StatusOK {
			err = errors.New(resp.String())
		}
		return err
	})

	ctx, stop := context.WithCancel(t.Context())
	var users sync.WaitGroup
	var done, failed atomic.Int64
	ask := func(c *team.Client, method, path string, body []byte) {
		// A request that has begun may finish, so that the end of the test makes none
		// fail.
		resp, err := c.Send(context.WithoutCancel(ctx), team.Request{Method: method, Path: path, Host: external.BalancerName, Body: body})
		if err == nil && resp.Status/100 != 2 {
			err = errors.New(resp.String())
		}
		if done.Add(1); err != nil && failed.Add(1) <= 5 {
			t.Errorf("%s %s: %v", method, path, err)
		}
	}
	guest := m.addUser("guest")
	for range 4 {
		users.Go(func() {
			for ctx.Err() == nil {
				ask(through(m.Admin), "GET", "/v1/rooms/"+m.room, nil)
			}
		})
	}
	users.Go(func() {
		for n := 0; ctx.Err() == nil; n++ {
			role := []string{"reader", "writer"}[n%2]
			ask(through(m.Admin), "PUT", "/v1/rooms/"+m.room+"/members/"+guest.Key().NKey(), []byte(`{"role":"`+role+`"}`))
		}
	})
	began := time.Now()
	cluster.Wait(ctx, time.Second)
	if err := syscall.Kill(m.PID(2, cluster.Membership), syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	cluster.WaitWithin(t, 14*time.Second, "haproxy to turn away from the node that stops", func() error {
		state, _, err := external.HAProxyState(socket, "n2")
		if err == nil && state != "DOWN" {
			err = errors.New(state)
		}
		return err
	})
	if !m.Alive(2, cluster.Membership) {
		t.Error("the node stopped before haproxy had turned away")
	}
	cluster.WaitFor(t, 30*time.Second, "the node to stop", func() error {
		if m.Alive(2, cluster.Membership) {
			return errors.New("it runs")
		}
		return nil
	})
	cluster.Wait(ctx, time.Second)
	m.StartNode(2, cluster.Membership)
	m.WaitHealthy(time.Minute)
	cluster.WaitFor(t, 15*time.Second, "haproxy to take it back", func() error {
		state, _, err := external.HAProxyState(socket, "n2")
		if err == nil && state != "UP" {
			err = errors.New(state)
		}
		return err
	})
	cluster.Wait(ctx, time.Second)
	stop()
	users.Wait()
	t.Logf("%d requests in %s, %d failed", done.Load(), time.Since(began).Round(time.Second), failed.Load())
	if done.Load() < 200 {
		t.Error("too few requests to show anything")
	}
}
