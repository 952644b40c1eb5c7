package monitoring

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// oddName would clear a terminal, and end a shell's command.
const oddName = "A\x1b[2J;<b'"

// watched is a cluster whose account shop has healthy load, and all incidents at once.
type watched struct {
	*monitored
	program *watchedProgram
	began   time.Time // of the incidents
}

// An operator who starts with status finds what is wrong in an account, and nothing that is healthy. Prometheus agrees.
func TestAccountIncidents(t *testing.T) {
	tier.Long(t, tier.Timed)
	t.Parallel()
	m := newMonitored(t, cluster.Options{Accounts: []string{"shop disk=100MB", "other"}, Long: true})
	w := &watched{monitored: m, program: m.startShopProgram(t, "shopper")}
	p := m.prometheus(t, shortForDuration)
	w.program.startHealthyLoad()
	w.program.call("STREAM.CREATE."+oddName, dict{"name": oddName, "subjects": []string{"odd"}})
	w.program.call("CONSUMER.CREATE."+oddName+"."+oddName, dict{"stream_name": oddName, "config": dict{"durable_name": oddName, "ack_policy": "explicit"}})
	w.program.startIncidents()
	w.program.addStream(jetstream.StreamConfig{Name: "BUSY", Storage: jetstream.MemoryStorage, Replicas: 1}, 0)
	w.program.keepConsuming(w.program.addConsumer("BUSY", jetstream.ConsumerConfig{Durable: "slow"}), 1)
	w.program.keepPublishing("BUSY", 100*time.Millisecond)
	w.began = time.Now()
	for _, step := range []struct {
		name string
		run  func(w *watched, t *testing.T)
	}{
		{"status", (*watched).checkStatus},
		{"alerts", func(w *watched, t *testing.T) { w.checkAlerts(t, p) }},
		{"commands", (*watched).checkCommands},
		{"who sees what", (*watched).checkVisibility},
		{"a frozen node", (*watched).checkFrozenNode},
		{"balance", (*watched).checkBalance},
	} {
		t.Run(step.name, func(t *testing.T) { step.run(&watched{m.forSubtest(t), w.program, w.began}, t) })
	}
}

// attention returns the items of status about streams and accounts, each as its kind and stream.
func (m *monitored) attention() (found []string, err error) {
	r := m.CLI("status", "--json")
	var status struct{ Attention *bus.Attention }
	if err := json.Unmarshal([]byte(r.Stdout), &status); err != nil || status.Attention == nil {
		return nil, fmt.Errorf("status lists nothing: %+v", r)
	}
	for _, item := range status.Attention.Items {
		found = append(found, strings.TrimSpace(string(item.Kind)+" "+item.Stream))
	}
	slices.Sort(found)
	return found, nil
}

var wantedAttention = []string{"account_reserved", "consumer_behind BUSY", "consumer_losing SHORT", "consumer_stalled STUCK", "stream_full FULL"}

func (w *watched) checkStatus(t *testing.T) {
	cluster.WaitWithin(t, tier.Limit(2*time.Minute, 4*time.Minute)-time.Since(w.began), "status to list the incidents", func() error {
		cluster.Wait(t.Context(), 3*time.Second)
		found, err := w.attention()
		if err == nil && !slices.Equal(found, wantedAttention) {
			err = fmt.Errorf("it lists %q", found)
		}
		return err
	})
	t.Logf("all were listed after %s", time.Since(w.began).Round(time.Second))
	r := w.CLI("status")
	if r.Code != 0 || strings.Contains(r.Stdout, "STUCK") || !strings.Contains(r.Stderr, "unibusctl stream show shop/STUCK") {
		t.Errorf("a pipe must get the released lines and exit code, and stderr the list: %+v", r)
	}
	t.Log(r.Stderr)
}

func (w *watched) checkAlerts(t *testing.T, p *prometheus) {
	for _, name := range accountIncidentAlerts {
		cluster.WaitFor(t, time.Minute, name, func() error { return p.checkFiring(name) })
	}
	firing, err := p.firing()
	if text := fmt.Sprint(firing); err != nil || strings.Contains(text, "RING") || strings.Contains(text, "JOBS") || !strings.Contains(text, "shop/STUCK") {
		t.Errorf("firing are %s: %v", text, err)
	}
	for where, expr := range dashboardExpressions(t) {
		if !strings.Contains(where, "accounts.json") || strings.HasSuffix(expr, " > 0") {
			continue
		}
		if n, err := p.query(dashboardVariables.Replace(expr)); n == 0 {
			t.Errorf("nothing answers %s: %v", where, err)
		}
	}
	for _, i := range w.Nodes() {
		text := w.exposition(t, i, cluster.Membership)
		for _, unwanted := range []string{"\x1b", secretPayload, "left-behind", `"watcher"`} {
			if strings.Contains(text, unwanted) {
				t.Errorf("the metrics of n%d have %q", i, unwanted)
			}
		}
		if want := `unibus_app_consumer_pending{app_account="shop",consumer="billing",stream="STUCK"} 5`; !strings.Contains(text, want) {
			t.Errorf("the metrics of n%d lack %s", i, want)
		}
	}
}

func (w *watched) checkCommands(t *testing.T) {
	for _, c := range []struct {
		line string
		code int
		want []string
	}{
		{"stream ls", 0, []string{"REPLICAS CONSUMERS LEADER shop/SHORT 1 losing", "shop/FULL full 3", "84.0 MiB 3/3", "shop/KV_carts ok"}},
		{"stream list other", 0, []string{"No application account that you may see has a stream"}},
		{"stream list nowhere", 1, []string{"no account nowhere"}},
		{"stream show STUCK", 0, []string{"billing stalled 5 0 0 never", "reserves 84.0 MiB", "has no program"}},
		{"stream info shop/FULL", 0, []string{"3 of 3", "refuses new messages", "stream edit --max-msgs=N"}},
		{"stream show carts", 1, []string{"stream show shop/KV_carts"}},
		{"stream show shop/GONE", 1, []string{"audit list"}},
		{"stream show shop/" + oddName, 0, []string{`$'A\x1b[2J;<b\x27'`}},
		{"consumer list", 0, []string{"DELIVERED shop/SHORT late losing", "slow behind", "paused paused", "idle idle", "left-behind ok"}},
		{"consumer list STUCK", 0, []string{"billing stalled"}},
		{"consumer list --account shop --limit 1", 0, []string{"the worst 1 of 12"}},
		{"consumer list shop", 1, []string{"consumer list --account shop"}},
		{"account show shop", 0, []string{"reserve 87.0 MiB of its 100.0 MiB"}},
	} {
		r := w.CLI(strings.Split(c.line, " ")...)
		text := strings.Join(strings.Fields(r.Stdout+r.Stderr), " ")
		isMissing := func(want string) bool { return !strings.Contains(text, want) }
		if r.Code != c.code || slices.ContainsFunc(c.want, isMissing) || strings.Contains(text, "\x1b") || strings.Contains(text, secretPayload) {
			t.Errorf("unibusctl %q: exit code %d, want %d and %q:\n%s%s", c.line, r.Code, c.code, c.want, r.Stdout, r.Stderr)
		}
	}
}

func (w *watched) checkVisibility(t *testing.T) {
	auditor := w.RegisterViaAPI(t, "audrey", bus.Auditor)
	limited, foreign := w.addUser("limited"), w.addUser("foreign")
	team.MustSucceed(t, w.CLI("account", "grant", "shop", "limited", "--subscribe-only"))
	team.MustSucceed(t, w.CLI("account", "grant", "other", "foreign"))
	for p, maySee := range map[*team.Person]bool{w.Admin: true, auditor: true, w.program.person: true, limited: false, foreign: false} {
		for _, path := range []string{"/v1/app-streams", "/v1/app-consumers", "/v1/attention", "/v1/app-accounts"} {
			body := string(w.API(2, p).Want(t, http.StatusOK, "GET", path, nil).Body)
			if strings.Contains(body, "STUCK") != maySee {
				t.Errorf("the figures are not for exactly those who may see them: %s for %s: %s", path, p.Name, body)
			}
			if strings.Contains(body, secretPayload) {
				t.Errorf("%s has content for %s: %s", path, p.Name, body)
			}
		}
		want := http.StatusForbidden
		if maySee {
			want = http.StatusOK
		}
		for _, path := range []string{"/v1/app-streams", "/v1/app-consumers"} {
			if r := w.API(2, p).Want(t, want, "GET", path+"?app_account=shop&stream=KV_carts", nil); strings.Contains(string(r.Body), secretPayload) {
				t.Errorf("%s has content for %s: %s", path, p.Name, r.Body)
			}
		}
	}
}

func (m *monitored) appStreams(t *testing.T, node int) (byName map[string]bus.AppStreamInfo, missing []string) {
	var list bus.AppStreamList
	m.API(node, m.Admin).Want(t, http.StatusOK, "GET", "/v1/app-streams", nil).Decode(t, &list)
	byName = map[string]bus.AppStreamInfo{}
	for _, s := range list.Streams {
		byName[s.Name] = s
	}
	return byName, list.Missing
}

// While a node is frozen, its only replica is unavailable, and the verdicts about the others stay.
func (w *watched) checkFrozenNode(t *testing.T) {
	streams, _ := w.appStreams(t, 1)
	frozen := slices.IndexFunc(w.Nodes(), func(i int) bool { return w.Node(i) == streams[oddName].Leader }) + 1
	other := frozen%3 + 1
	w.Pause(frozen)
	defer func() {
		w.Resume(frozen)
		w.WaitHealthy(2 * time.Minute)
	}()
	cluster.WaitFor(t, 2*time.Minute, "the figures without that node", func() error {
		cluster.Wait(t.Context(), 2*time.Second)
		var list bus.AppStreamList
		r, err := w.API(other, w.Admin).Send(t.Context(), team.Request{Method: "GET", Path: "/v1/app-streams"})
		if err != nil || r.Status != http.StatusOK {
			return fmt.Errorf("%v: %w", r, err)
		}
		r.Decode(t, &list)
		isLost := func(s bus.AppStreamInfo) bool {
			return s.Name == oddName && s.Condition == bus.AppUnavailable && s.Consumers == 1
		}
		isStalled := func(s bus.AppStreamInfo) bool {
			return s.Name == "STUCK" && s.StalledConsumers == 1 && s.CurrentReplicas == 2
		}
		if !slices.Equal(list.Missing, []string{w.Node(frozen)}) || !slices.ContainsFunc(list.Streams, isLost) || !slices.ContainsFunc(list.Streams, isStalled) {
			return fmt.Errorf("they are %+v", list)
		}
		return nil
	})
}

// After a restart a node leads nothing. One command gives it streams of the control plane, of the rooms and of the account.
func (w *watched) checkBalance(t *testing.T) {
	for _, room := range []string{"a", "b", "c"} {
		team.MustSucceed(t, team.RetryCommand(func() cluster.Result {
			return w.CLI("room", "create", "spread-"+room, "--durable", "--max-bytes", "1MiB")
		}))
	}
	w.Term(3)
	if r := w.CLI("cluster", "balance", "--yes"); r.Code != 3 {
		t.Errorf("while a node is down: %+v", r)
	}
	w.StartNode(3)
	w.WaitHealthy(2 * time.Minute)
	team.MustSucceed(t, w.CLI("cluster", "balance", "--dry-run"))
	cluster.WaitReady(t, 2*time.Minute, "n3 to lead streams of each account", func() error {
		r := w.CLI("cluster", "balance", "--yes")
		t.Log(r.Stdout, r.Stderr)
		var jsz struct {
			Accounts []struct {
				Name    string
				Streams []struct {
					Cluster struct {
						Group string `json:"raft_group"`
					}
				} `json:"stream_detail"`
			} `json:"account_details"`
		}
		resp, err := http.Get(w.MonitorURL(3) + "/jsz?streams=true&stream-leader-only=true")
		if err != nil {
			return err
		}
		defer func() { _ = resp.Body.Close() }()
		err = json.NewDecoder(resp.Body).Decode(&jsz)
		led := map[string]bool{}
		for _, a := range jsz.Accounts {
			for _, s := range a.Streams {
				led[a.Name] = led[a.Name] || s.Cluster.Group != ""
			}
		}
		if err == nil && (r.Code != 0 || !led["CTRL"] || !led["BUS"] || !led["APP_shop"]) {
			err = fmt.Errorf("it leads in %v after exit code %d", led, r.Code)
		}
		return err
	})
	if r := w.CLI("cluster", "balance", "--yes"); r.Code != 0 || !strings.Contains(r.Stderr, "spread as evenly") {
		t.Errorf("a second run: %+v", r)
	}
}

// Healthy load and restarts raise no alert about accounts, and status finds no fault in a stream or consumer.
func TestHealthyAccountRaisesNoAlert(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	checkHealthyAccount(t, 90*time.Second, 40*time.Second)
}

func TestHealthyAccountForAnHour(t *testing.T) {
	tier.Long(t, tier.Rotation)
	t.Parallel()
	checkHealthyAccount(t, time.Hour, 5*time.Minute)
}

// checkHealthyAccount restarts the nodes in turn, by turns gracefully and with a kill.
func checkHealthyAccount(t *testing.T, duration, restartInterval time.Duration) {
	m := newMonitored(t, cluster.Options{Accounts: []string{"shop"}, Long: true})
	m.startShopProgram(t, "shopper").startHealthyLoad()
	p := m.prometheus(t, shippedForDuration)
	restarts := 0
	for began := time.Now(); time.Since(began) < duration; cluster.Wait(t.Context(), 10*time.Second) {
		if time.Since(began) > time.Duration(restarts+1)*restartInterval {
			node := restarts%3 + 1
			[]func(int, ...cluster.Service){m.Term, m.Kill}[restarts%2](node)
			cluster.Wait(t.Context(), 10*time.Second) // as long as a machine takes to boot
			m.StartNode(node)
			m.WaitHealthy(5 * time.Minute)
			restarts++
			t.Logf("%s: n%d has restarted", time.Since(began).Round(time.Second), node)
		}
		found, err := m.attention()
		if err != nil {
			t.Log(err)
		}
		for _, item := range found {
			if !strings.HasPrefix(item, string(bus.AttentionStreamUnavailable)) { // a stream really is unavailable during a long election
				t.Errorf("%s: status lists %s", time.Since(began).Round(time.Second), item)
			}
		}
	}
	window := fmt.Sprintf("[%dm]", int(2*duration.Minutes())+10)
	for expr, want := range map[string]int{
		`count by (alertname) (count_over_time(ALERTS{alertstate="firing",alertname=~"UnibusApp.*"}` + window + `))`: 0,
		`max(max_over_time(unibus_app_stream_faulty_consumers` + window + `)) > 0`:                                   0,
		`max(max_over_time(unibus_app_stream_fill_ratio{stream="RING"}` + window + `)) == 1`:                         1,
		`max(increase(unibus_app_stream_stored_total{stream="RING"}` + window + `)) > 10`:                            1,
		`max(max_over_time(unibus_app_consumer_lost_total{stream="RING",consumer="paused"}` + window + `)) > 0`:      1,
		`max(max_over_time(unibus_app_consumer_lost_total{consumer=~"reader|idle|worker"}` + window + `)) == 0`:      1,
	} {
		if n, err := p.query(expr); err != nil || n != want {
			t.Errorf("%s has %d series, want %d: %v", expr, n, want, err)
		}
	}
	others, err := p.query(`count by (alertname) (count_over_time(ALERTS{alertstate="firing"}` + window + `))`)
	t.Logf("%d restarts; %d alerts of any kind have fired: %v", restarts, others, err)
}
