package monitoring

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

const (
	nightWait     = 15 * time.Second // the guide's five minutes would make the night last for hours
	takeoverTime  = 7 * time.Second
	outageTimeout = time.Minute // until the person on call knows of a lost quorum
	stormSize     = 3000
)

// night is a cluster with a real Alertmanager, ntfy and identity provider, set up by the text of the guides. Ann signs in
// through the provider and is on call. Bob is her backup, cat is on the team, and gus is a guest. The admin never
// subscribes.
type night struct {
	*team.World
	model        pagingModel
	ntfy         external.NtfyServer
	settings     string
	phones       map[string]*external.Phone
	pagers       []*external.Pager
	secret       string // of the webhook
	alertmanager string // its URL
	// Alertmanager holds a new group back for groupWait, and a change of a group for groupInterval.
	groupWait, groupInterval time.Duration
	letAnnLapse              func()
}

// One night with everything that has kept a pager silent. The script only acts and waits; the model judges at the end.
func TestPagerNight(t *testing.T) {
	tier.Long(t, tier.Timed)
	n := &night{World: team.Start(t, cluster.Options{Long: true}), phones: map[string]*external.Phone{}}
	n.model = pagingModel{wait: nightWait, slack: 8 * time.Second}
	n.setUp(t)
	for _, scene := range []struct {
		name string
		play func(*testing.T)
	}{
		{"quick alerts", n.playQuickAlerts},
		{"a guest, a silence and a second outage", n.playSecondOutage},
		{"a storm", n.playStorm},
		{"a deleted message", n.playDeletedMessage},
		{"a killed pager", n.playKilledPager},
		{"a lapsed account", n.playLapsedAccount},
		{"a lost quorum", n.playLostQuorum},
		{"a restart without a quorum", n.playRestartWithoutQuorum},
	} {
		t.Logf("%s: %s", time.Now().Format(time.TimeOnly), scene.name)
		scene.play(t)
	}
	received, count := map[string][]external.Notification{}, 0
	for who, phone := range n.phones {
		received[who] = phone.Since(time.Time{})
		count += len(received[who])
	}
	broken, due := n.model.check(received)
	for _, text := range broken {
		t.Error(text)
	}
	t.Logf("%d outages, %d pages that were due, %d notifications, %d broken promises", len(n.model.episodes), due, count, len(broken))

	received["cat"] = nil // the model can fail
	if broken, _ := n.model.check(received); len(broken) == 0 {
		t.Error("the model does not notice a silent phone")
	}
}

func (n *night) mustRun(t *testing.T, env map[string]string, args ...string) string {
	t.Helper()
	r := n.CLIEnvironment(env, nil, args...)
	if r.Code != 0 {
		t.Fatalf("%q: %+v", args, r)
	}
	return r.Stdout
}

func (n *night) setUp(t *testing.T) {
	n.WriteAdminSeed(n.Admin)
	n.signInAnn(t)
	for _, name := range []string{"bob", "cat"} {
		n.AddUser(name)
	}
	_, commands, _ := strings.Cut(cluster.ReadRepositoryFile(t, "docs/rooms/paging.md"), "```console\n")
	commands, _, _ = strings.Cut(commands, "```")
	printed := ""
	for line := range strings.Lines(commands) {
		line, isCommand := strings.CutPrefix(line, "$ unibusctl ")
		if !isCommand {
			continue
		}
		args := strings.Fields(line)
		if args[0] == "join" { // the invite has printed the beginning
			args = append(strings.Fields(regexp.MustCompile(`unibusctl (join .*)`).FindStringSubmatch(printed)[1]), args[len(args)-2:]...)
		}
		printed = n.mustRun(t, nil, args...)
	}
	for _, line := range []string{"alerts bob --role writer", "alerts cat --role writer", "oncall bob"} {
		n.mustRun(t, nil, append([]string{"room", "add"}, strings.Fields(line)...)...)
	}
	n.model.duties = []duty{{time.Now(), []string{"ann"}, []string{"ann", "bob", "cat"}}}

	n.ntfy = external.StartNtfy(t)
	n.settings = n.ntfy.WritePagerSettings(t, "WAIT="+nightWait.String(), "QUOTA=0")
	n.startPager(t)
	n.startPager(t)
	for _, who := range []string{"ann", "bob", "cat"} {
		n.subscribe(t, who).Press(t, "")
	}
	n.awaitStatus(t, bus.ForwarderActive, "")
	n.activePager(t).AwaitOutput(t, "No confirmed phone: admin\n")
	n.phones["ann"].AwaitSilent(t, time.Time{}, "The access of ann expires")
	var hook bus.HookCreated
	if err := json.Unmarshal([]byte(n.mustRun(t, nil, "hook", "create", "alerts", "--name", "am", "--json")), &hook); err != nil {
		t.Fatal(err)
	}
	n.secret = hook.Secret
	n.startAlertmanager(t)
}

// signInAnn registers ann through single sign-on. Her access is refreshed until letAnnLapse is called.
func (n *night) signInAnn(t *testing.T) {
	provider, ann := external.NewOIDCProvider(t), n.NewNewcomer(t)
	n.ApplyProvider(t, provider.Issuer, "  params: prompt=consent\n  sign_in: 1h\n  lasts: 40s\n")
	provider.SetNextUser(t, "1", "ann", "dev")
	ann.Join(t, 0, "ann, member")
	ctx, cancel := context.WithCancel(t.Context())
	var refreshing sync.WaitGroup
	refreshing.Go(func() {
		for ; ctx.Err() == nil; cluster.Wait(ctx, 3*time.Second) {
			_ = n.CLICommand(ann.Env(""), "whoami").Run()
		}
	})
	n.letAnnLapse = func() {
		cancel()
		refreshing.Wait()
	}
	t.Cleanup(n.letAnnLapse)
}

func (n *night) pagerCommand(args ...string) *exec.Cmd {
	return n.CLICommand(nil, append([]string{"--profile", "pager", "room", "pager", "alerts", "--env-file", n.settings}, args...)...)
}

func (n *night) startPager(t *testing.T) {
	n.pagers = append(n.pagers, external.StartPager(t, n.pagerCommand()))
}

func (n *night) activePager(t *testing.T) (p *external.Pager) {
	t.Helper()
	cluster.WaitReady(t, time.Minute, "an active pager", func() error {
		i := slices.IndexFunc(n.pagers, (*external.Pager).IsActive)
		if i < 0 {
			return errors.New("there is none")
		}
		p = n.pagers[i]
		return nil
	})
	return p
}

// subscribe subscribes a person's phone, and returns the notification that asks to confirm it.
func (n *night) subscribe(t *testing.T, who string) external.Notification {
	t.Helper()
	out, err := n.pagerCommand("--link", who, "--json").Output()
	var link struct{ Page string }
	if err := errors.Join(err, json.Unmarshal(out, &link)); err != nil {
		t.Fatal(err)
	}
	n.phones[who] = n.ntfy.Subscribe(t, link.Page)
	return n.phones[who].AwaitSilent(t, time.Time{}, "Press Confirm")
}

func (n *night) awaitStatus(t *testing.T, status, why string) {
	t.Helper()
	cluster.WaitFor(t, 90*time.Second, "the status "+status, func() error {
		var list struct{ Forwards []bus.ForwardInfo }
		cluster.Wait(t.Context(), time.Second) // within the rate limit
		out := n.CLI("room", "forwarders", "alerts", "--json").Stdout
		if json.Unmarshal([]byte(out), &list) != nil || len(list.Forwards) != 1 || list.Forwards[0].Is != status ||
			!strings.Contains(list.Forwards[0].Why, why) {
			return errors.New(out)
		}
		return nil
	})
}

// startAlertmanager starts Alertmanager with the configuration of the guide, and an inhibition.
func (n *night) startAlertmanager(t *testing.T) {
	program, dir := external.Find(t, "alertmanager", "prometheus-alertmanager"), t.TempDir()
	balancer, _, _ := external.HAProxy(t, n.Cluster)
	_, config, _ := strings.Cut(cluster.ReadRepositoryFile(t, "docs/rooms/webhooks.md"), "```yaml\n")
	config, _, _ = strings.Cut(config, "```")
	config = strings.NewReplacer("https://bus.example.org", "https://"+cluster.Loopback(balancer),
		"/etc/alertmanager/hook.token", filepath.Join(dir, "hook.token"), "/etc/alertmanager/client-ca.crt", n.CA()).Replace(config) +
		"inhibit_rules:\n  - {source_matchers: [alertname=NodeDown], target_matchers: [alertname=ServiceDown], equal: [instance]}\n"
	for name, to := range map[string]*time.Duration{"group_wait": &n.groupWait, "group_interval": &n.groupInterval} {
		match := regexp.MustCompile(name + `: (\w+)`).FindStringSubmatch(config)
		if match == nil {
			t.Fatalf("the guide sets no %s", name)
		}
		*to, _ = time.ParseDuration(match[1])
	}
	for name, text := range map[string]string{"hook.token": n.secret, "alertmanager.yml": config} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	address := cluster.Loopback(cluster.FreePort(t))
	external.Start(t, program, "--config.file="+filepath.Join(dir, "alertmanager.yml"), "--storage.path="+dir,
		"--web.listen-address="+address, "--cluster.listen-address=")
	n.alertmanager = "http://" + address
	cluster.WaitReady(t, 30*time.Second, "Alertmanager", func() error {
		_, _, err := cluster.Get(t.Context(), n.alertmanager+"/-/ready")
		return err
	})
}

// request sends JSON or text to Alertmanager or the webhook, and returns the response.
func (n *night) request(t *testing.T, method, url string, body any) []byte {
	t.Helper()
	text, isText := body.(string)
	raw := []byte(text)
	if !isText {
		raw, _ = json.Marshal(body)
	}
	r, err := http.NewRequestWithContext(t.Context(), method, url, bytes.NewReader(raw))
	if err != nil {
		t.Fatal(err)
	}
	if isText {
		r.Header.Set("Authorization", "Bearer "+n.secret)
	} else {
		r.Header.Set("Content-Type", "application/json")
	}
	resp, err := n.HTTP.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close() //nolint:errcheck // it is only read
	if raw, err = io.ReadAll(resp.Body); err != nil || resp.StatusCode/100 != 2 {
		t.Fatalf("%s %s: %s %s, %v", method, url, resp.Status, raw, err)
	}
	return raw
}

// promAlert returns an alert as Prometheus sends it, firing from now on.
func promAlert(name, severity, instance string) dict {
	return dict{
		"labels":      dict{"alertname": name, "severity": severity, "instance": instance},
		"annotations": dict{"summary": "something is wrong", "description": strings.Repeat("A long description. ", 40)},
		"startsAt":    time.Now(), "endsAt": time.Now().Add(time.Hour),
	}
}

func (n *night) fire(t *testing.T, all ...dict) {
	t.Helper()
	n.request(t, http.MethodPost, n.alertmanager+"/api/v2/alerts", all)
}

// silence silences an alert, and returns the function that ends the silence.
func (n *night) silence(t *testing.T, name string) (end func()) {
	t.Helper()
	var made struct{ SilenceID string }
	if err := json.Unmarshal(n.request(t, http.MethodPost, n.alertmanager+"/api/v2/silences", dict{
		"matchers": []dict{{"name": "alertname", "value": name, "isRegex": false}}, "createdBy": "ann", "comment": "repair",
		"startsAt": time.Now(), "endsAt": time.Now().Add(time.Hour),
	}), &made); err != nil {
		t.Fatal(err)
	}
	return func() { n.request(t, http.MethodDelete, n.alertmanager+"/api/v2/silence/"+made.SilenceID, dict{}) }
}

// post sends an alert to the webhook, as a script would, and returns its sequence number.
func (n *night) post(t *testing.T, text string) (seq string) {
	t.Helper()
	return regexp.MustCompile(`\d+`).FindString(string(n.request(t, http.MethodPost, n.APIURL(1)+"/hooks?topic=alert", text)))
}

// acknowledge waits until an outage rings for a person, who then presses the button.
func (n *night) acknowledge(t *testing.T, who string, e *episode) external.Notification {
	t.Helper()
	page := n.phones[who].AwaitRing(t, e.start, e.marks[0])
	page.Press(t, "")
	for _, other := range n.model.episodes {
		if other.ackedAt.IsZero() && other.isIn(page) {
			other.ackedAt = time.Now()
		}
	}
	n.phones[who].AwaitSilent(t, page.At, "Acknowledged by "+who)
	return page
}

func (n *night) playQuickAlerts(t *testing.T) {
	var took []time.Duration
	for i := range 21 {
		e := n.model.begin(loud, 0, fmt.Sprintf("job %02d has failed", i))
		n.post(t, e.marks[0])
		took = append(took, n.acknowledge(t, "ann", e).At.Sub(e.start))
	}
	slices.Sort(took)
	median := took[len(took)/2]
	if t.Logf("from POST to notification: median %s, longest %s", median, took[len(took)-1]); median > time.Second {
		t.Error("the median is over a second")
	}
}

// With a guest in the room, an alert still reaches the team. Somebody silences and repairs it, so Alertmanager never reports
// its end. Its second outage rings, and what is silenced, inhibited or info does not.
func (n *night) playSecondOutage(t *testing.T) {
	gus := map[string]string{"UNIBUS_IDENTITY": n.AddUser("gus").SeedFile(t)}
	n.mustRun(t, gus, "room", "request", "alerts", "--for", "2h", "--why", "look at a graph")
	n.mustRun(t, nil, "room", "approve", "alerts", "gus")
	n.subscribe(t, "gus")

	first := n.model.begin(loud, n.groupWait, "DiskFull", "instance=db1")
	disk := promAlert("DiskFull", "critical", "db1")
	n.fire(t, disk)
	page := n.phones["bob"].AwaitRing(t, first.start, "DiskFull")
	n.phones["bob"].AwaitRing(t, page.At.Add(1), "DiskFull") // everybody sleeps, until the model demands the second step
	n.acknowledge(t, "cat", first)
	endSilence := n.silence(t, "DiskFull")
	disk["endsAt"] = time.Now()
	n.fire(t, disk)

	n.silence(t, "UnderMaintenance")
	n.model.begin(muted, 0, "UnderMaintenance")
	n.model.begin(muted, 0, "ServiceDown")
	n.model.begin(silent, n.groupWait, "CertificateIn30Days")
	node := n.model.begin(loud, n.groupWait, "NodeDown", "instance=web1")
	n.fire(t, promAlert("NodeDown", "critical", "web1"), promAlert("ServiceDown", "critical", "web1"),
		promAlert("UnderMaintenance", "critical", "web2"), promAlert("CertificateIn30Days", "info", "web3"))
	n.acknowledge(t, "ann", node)
	cluster.Hold(t, time.Until(first.start.Add(n.groupWait+n.groupInterval+2*time.Second)), "the silence to hide the end", func() error {
		if strings.Contains(fmt.Sprint(n.phones["cat"].Since(first.start)), "Resolved") {
			return errors.New("Alertmanager has reported it")
		}
		return nil
	})

	// Alertmanager believes that db1 was reported already, and would wait for its repeat_interval if db2 did not fail too.
	endSilence()
	second := n.model.begin(loud, n.groupInterval, "DiskFull", "instance=db1")
	n.fire(t, promAlert("DiskFull", "critical", "db1"), promAlert("DiskFull", "critical", "db2"))
	n.acknowledge(t, "ann", second)
}

// A storm rings in one line, and does not hide the critical alert that follows.
func (n *night) playStorm(t *testing.T) {
	storm := n.model.begin(loud, n.groupWait+5*time.Second, "PodDown", fmt.Sprint(stormSize, " alerts"))
	var all []dict
	for i := range stormSize {
		all = append(all, promAlert("PodDown", "warning", fmt.Sprint("pod-", i)))
	}
	n.fire(t, all...)
	page := n.phones["ann"].AwaitRing(t, storm.start, "PodDown")
	t.Logf("the storm rings after %s, of which Alertmanager waits %s", page.At.Sub(storm.start), n.groupWait)
	power := n.model.begin(loud, n.groupWait, "DatacenterDown")
	n.fire(t, promAlert("DatacenterDown", "critical", "rack2"))
	if page := n.acknowledge(t, "ann", power); !strings.HasPrefix(page.Message, "[critical] DatacenterDown") || !storm.isIn(page) {
		t.Errorf("the page is\n%s", page.Message)
	}
}

func (n *night) playDeletedMessage(t *testing.T) {
	leak := n.model.begin(loud, 0, "hunter2")
	seq := n.post(t, "login failed with password hunter2")
	n.phones["ann"].AwaitRing(t, leak.start, "hunter2")
	n.mustRun(t, nil, "room", "delete-message", "alerts", seq, "--yes")
	leak.deletedAt = time.Now()
	cluster.WaitFor(t, time.Minute, "the text to leave the phone", func() error {
		if all := n.phones["ann"].Since(leak.start); leak.isIn(all[len(all)-1]) {
			return errors.New("it is there")
		}
		return nil
	})
}

// One pager is killed before an alert, and the next one while that alert escalates.
func (n *night) playKilledPager(t *testing.T) {
	n.activePager(t).Kill()
	e := n.model.begin(loud, takeoverTime, "the cron job has failed")
	e.takeover = takeoverTime
	n.post(t, e.marks[0])
	page := n.phones["ann"].AwaitRing(t, e.start, e.marks[0])
	t.Logf("with a killed pager, the alert rings after %s", page.At.Sub(e.start))
	second := n.activePager(t)
	n.startPager(t)
	n.pagers[len(n.pagers)-1].AwaitOutput(t, "waiting to take over")
	second.Kill()
	n.phones["bob"].AwaitRing(t, e.start, e.marks[0])
	n.acknowledge(t, "cat", e)
	n.startPager(t)
}

func (n *night) playLapsedAccount(t *testing.T) {
	start := time.Now()
	n.letAnnLapse()
	n.awaitStatus(t, bus.ForwarderStalled, "ann is on call, and is not paged: access expired")
	n.model.duties = append(n.model.duties, duty{time.Now(), []string{"bob"}, []string{"bob", "cat"}})
	for _, who := range []string{"ann", "bob"} {
		n.phones[who].AwaitSilent(t, start, "ann is not paged for room alerts: access expired")
	}
	e := n.model.begin(loud, n.groupWait, "QueueStuck")
	n.fire(t, promAlert("QueueStuck", "critical", "mq1"))
	if page := n.acknowledge(t, "bob", e); !strings.Contains(page.Message, "Not paged: ann (access expired)") {
		t.Errorf("the page is\n%s", page.Message)
	}
}

// Two nodes die. The person on call is told once, although two pagers run. An alert of that time rings afterwards.
func (n *night) playLostQuorum(t *testing.T) {
	start := time.Now()
	n.Kill(2)
	n.Kill(3)
	e := n.model.begin(loud, 0, "RackDown")
	n.fire(t, promAlert("RackDown", "critical", "rack3"))
	notice := n.phones["bob"].AwaitRing(t, start, "has not reached the cluster")
	took := notice.At.Sub(start)
	if t.Logf("without a quorum, the person on call is told after %s", took); took > outageTimeout || len(notice.Actions) > 0 {
		t.Errorf("the notice is %+v", notice)
	}
	for _, p := range n.pagers {
		if !p.HasEnded() {
			p.AwaitOutput(t, "the pager has lost the cluster")
		}
	}
	n.StartNode(2)
	n.StartNode(3)
	n.WaitHealthy(2 * time.Minute)
	e.delay = time.Since(e.start) + n.groupInterval
	n.phones["bob"].AwaitSilent(t, start, "reaches the cluster again")
	n.acknowledge(t, "bob", e)
	for who, want := range map[string]int{"ann": 0, "bob": 1, "cat": 0, "gus": 0} {
		if got := strings.Count(fmt.Sprint(n.phones[who].Since(time.Time{})), "has not reached the cluster"); got != want {
			t.Errorf("%s is told of an outage %d times, want %d", who, got, want)
		}
	}
}

// As after a power failure, a pager starts while the cluster does not. It still knows whom to tell.
func (n *night) playRestartWithoutQuorum(t *testing.T) {
	for _, p := range n.pagers {
		p.Kill()
	}
	n.Kill(1)
	n.Kill(2)
	start := time.Now()
	n.startPager(t)
	took := n.phones["bob"].AwaitRing(t, start, "has not reached the cluster").At.Sub(start)
	if t.Logf("a pager that starts without a quorum tells the person on call after %s", took); took > outageTimeout {
		t.Error("that is too late")
	}
	n.StartNode(1)
	n.StartNode(2)
	n.WaitHealthy(2 * time.Minute)
	n.phones["bob"].AwaitSilent(t, start, "reaches the cluster again")
}
