package appwatch

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/sys"
)

// heldServer stands for a server with the account shop, because these tests need minutes to pass and sizes that take long to create.
// test/monitoring has the real one.
type heldServer struct {
	held       serverAccount
	isTooLarge bool // with consumers
	fullReads  int
	queued     map[string]sys.Queue
	linked     []siteLink
}

func (h *heldServer) accounts(context.Context) (sys.AppAccounts, map[bus.AppAccount]int, error) {
	return sys.AppAccounts{"shop": {Disk: 1000}}, nil, nil
}

func (h *heldServer) account(_ context.Context, _ bus.AppAccount, withConsumers bool) (serverAccount, error) {
	if withConsumers {
		h.fullReads++
	}
	if withConsumers && h.isTooLarge {
		return serverAccount{}, errTooLarge
	}
	return h.held, nil
}

func (h *heldServer) queues(context.Context) (map[string]sys.Queue, error) { return h.queued, nil }

// trio has the watchers of three nodes.
type trio struct {
	t        *testing.T
	now      time.Time
	servers  map[string]*heldServer
	watchers map[string]*Watcher
	sites    []KnownSite
}

var trioNodes = []string{"n1", "n2", "n3"}

func newTrio(t *testing.T) *trio {
	tr := &trio{t: t, now: start, servers: map[string]*heldServer{}, watchers: map[string]*Watcher{}}
	for _, node := range trioNodes {
		tr.servers[node] = &heldServer{}
		tr.restart(node)
	}
	return tr
}

func (tr *trio) restart(node string) {
	w := New(Config{
		Node: node, Now: func() time.Time { return tr.now }, Reservations: func(bus.AppAccount) *bus.AppReservations { return nil },
		Sites: func() []KnownSite { return tr.sites },
		Cluster: func() bus.Cluster {
			return bus.Cluster{Nodes: []bus.ClusterNode{{Node: "n1"}, {Node: "n2"}, {Node: "n3"}}}
		},
	})
	w.server = tr.servers[node]
	w.links = tr.servers[node]
	tr.watchers[node] = w
}

// run lets the named nodes read and send for some rounds.
func (tr *trio) run(rounds int, running ...string) {
	tr.t.Helper()
	for range rounds {
		tr.now = tr.now.Add(pollInterval)
		for _, node := range running {
			r, err := tr.watchers[node].pollServer(tr.t.Context())
			if err != nil {
				tr.t.Fatal(err)
			}
			for _, other := range running {
				if other != node {
					tr.watchers[other].receive(node, transmit(tr.t, r))
				}
			}
		}
	}
}

func transmit(t *testing.T, r report) (arrived report) {
	t.Helper()
	messages, err := encodeReport(r)
	var pages reportAssembler
	isWhole := false
	for _, m := range messages {
		arrived, isWhole = pages.add(m)
	}
	if err != nil || !isWhole {
		t.Fatalf("the report has not arrived: %v", err)
	}
	return arrived
}

// replicate gives all nodes the stream ORDERS, with a consumer that has five messages.
func (tr *trio) replicate(leader string) {
	var group jsapi.Cluster
	if err := json.Unmarshal([]byte(`{"replicas":[{"name":"n1"},{"name":"n2"},{"name":"n3"}]}`), &group); err != nil {
		tr.t.Fatal(err)
	}
	group.Leader = leader
	for node, server := range tr.servers {
		s, c := newStream(), newConsumer("billing")
		s.Group, c.Group, s.Config.Replicas = group, group, 3
		s.State.Messages, s.State.LastSeq = 5, 5
		if node == leader {
			c.Pending = 5
		}
		s.Consumers = []serverConsumer{*c}
		server.held.Streams = []serverStream{*s}
	}
}

func all(bus.AppAccount) bool { return true }

func (tr *trio) want(node, want string) {
	tr.t.Helper()
	streams, _ := tr.watchers[node].Streams(bus.AppFiguresQuery{}, all)
	consumers, _ := tr.watchers[node].Consumers(bus.AppFiguresQuery{}, all)
	var words []string
	for _, s := range streams.Streams {
		words = append(words, fmt.Sprintf("%s %s", s.Name, s.Condition))
	}
	for _, c := range consumers.Consumers {
		words = append(words, fmt.Sprintf("%s %s %d", c.Name, c.Condition, c.Pending))
	}
	if got := strings.Join(append(words, streams.Missing...), ", "); got != want {
		tr.t.Errorf("%s has %q, want %q", node, got, want)
	}
}

func TestVerdictSurvivesTheLeader(t *testing.T) {
	tr := newTrio(t)
	tr.replicate("n1")
	tr.run(7, trioNodes...)
	tr.want("n3", "ORDERS ok, billing stalled 5")
	tr.replicate("") // n1 dies
	tr.run(1, "n2", "n3")
	tr.replicate("n2")
	tr.run(4, "n2", "n3")
	tr.want("n3", "ORDERS ok, billing stalled 5, n1")
	tr.restart("n1")
	tr.run(1, trioNodes...)
	tr.want("n1", "ORDERS ok, billing stalled 5")
}

func TestStreamsOfADeadNode(t *testing.T) {
	tr := newTrio(t)
	tr.replicate("n1")
	single := newStream()
	single.Name = "SINGLE"
	single.Consumers = []serverConsumer{*newConsumer("mailer")}
	tr.servers["n1"].held.Streams = append(tr.servers["n1"].held.Streams, *single)
	tr.run(1, trioNodes...)
	tr.want("n2", "ORDERS ok, SINGLE ok, billing ok 5, mailer idle 0")
	tr.servers["n2"].held, tr.servers["n3"].held = serverAccount{}, serverAccount{} // ORDERS is deleted while n1 is down
	tr.run(4, "n2", "n3")
	tr.want("n2", "SINGLE unavailable, mailer unavailable 0, n1")
	if items, _ := tr.watchers["n2"].Attention(all); len(items) != 1 || !strings.Contains(items[0].What, "only replica is on n1") {
		t.Errorf("%+v", items)
	}
}

func TestOversizedAccountIsLeftAlone(t *testing.T) {
	tr := newTrio(t)
	tr.replicate("n1")
	tr.servers["n1"].isTooLarge = true
	tr.run(30, trioNodes...)
	list, _ := tr.watchers["n2"].Streams(bus.AppFiguresQuery{}, all)
	if n := tr.servers["n1"].fullReads; n != 1 || len(list.Streams) != 1 || !slices.Equal(list.Incomplete, []bus.AppAccount{"shop"}) {
		t.Errorf("after %d large responses: %+v", n, list)
	}
	tr.servers["n1"].isTooLarge = false
	tr.run(35, trioNodes...)
	if list, _ = tr.watchers["n2"].Streams(bus.AppFiguresQuery{}, all); len(list.Incomplete) > 0 {
		t.Errorf("it stays incomplete: %+v", list)
	}
}

func TestHiddenAccountShowsNothing(t *testing.T) {
	tr := newTrio(t)
	tr.replicate("n1")
	tr.run(7, trioNodes...)
	none := func(bus.AppAccount) bool { return false }
	w := tr.watchers["n1"]
	streams, _ := w.Streams(bus.AppFiguresQuery{}, none)
	consumers, _ := w.Consumers(bus.AppFiguresQuery{}, none)
	if items, _ := w.Attention(none); streams.Total+consumers.Total+len(items) > 0 {
		t.Errorf("%+v %+v %+v", streams, consumers, items)
	}
	if items, _ := w.Attention(all); len(items) != 1 {
		t.Errorf("%+v", items)
	}
}

// countSeries also fails if two series are equal, or a label has a control character.
func countSeries(t *testing.T, w *Watcher) (count int, text string) {
	t.Helper()
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(w)
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	var labels strings.Builder
	for _, f := range families {
		for _, m := range f.GetMetric() {
			count++
			for _, l := range m.GetLabel() {
				labels.WriteString(l.GetValue() + " ")
			}
		}
	}
	if strings.ContainsAny(labels.String(), "\x1b\u202e") {
		t.Error("a label can control a terminal")
	}
	return count, labels.String()
}

func TestSeriesAreBounded(t *testing.T) {
	tr := newTrio(t)
	held := &tr.servers["n1"].held
	for _, name := range []string{"A\x1b[2J", `"A\x1b[2J"`, "A\u202e"} {
		s := newStream()
		s.Name = name
		held.Streams = append(held.Streams, *s)
	}
	tr.run(1, trioNodes...)
	few, _ := countSeries(t, tr.watchers["n2"])
	watcher := newConsumer("watcher")
	watcher.Config.InactiveThreshold = time.Minute
	held.Streams[0].Consumers = []serverConsumer{*watcher}
	tr.run(1, trioNodes...)
	if n, _ := countSeries(t, tr.watchers["n2"]); n != few {
		t.Errorf("an ephemeral consumer makes %d series of %d", n, few)
	}
	for i := range 150 {
		s := newStream()
		s.Name = fmt.Sprintf("S%03d", i)
		s.Consumers = []serverConsumer{*newConsumer("a"), *newConsumer("b")}
		held.Streams = append(held.Streams, *s)
	}
	held.Streams[len(held.Streams)-1].Consumers[1].Pending = 1
	held.Streams[len(held.Streams)-1].State.Messages = 1
	tr.run(1, trioNodes...)
	if _, labels := countSeries(t, tr.watchers["n2"]); !strings.Contains(labels, "shop b S149") {
		t.Error("the only consumer with a backlog has no series")
	}
	tr.run(6, trioNodes...)
	// The manual says 1,906 series without faults, which includes the two for the reserved space that package appmetrics exports.
	if n, labels := countSeries(t, tr.watchers["n2"]); n != 1904+1 || !strings.Contains(labels, "shop b S149") {
		t.Errorf("%d series, or none of the stalled consumer", n)
	}
	page, _ := tr.watchers["n2"].Consumers(bus.AppFiguresQuery{Name: "B", Offset: 0, Limit: 2}, all)
	if page.Total != 150 || len(page.Consumers) != 2 || page.Consumers[0].Stream != "S149" {
		t.Errorf("the worst is not first: %+v", page)
	}
}

func TestReportWithoutAPageIsDropped(t *testing.T) {
	large := &accountPoll{}
	for range 40_000 {
		large.Consumers = append(large.Consumers, &consumerRecord{Name: rand.Text()})
	}
	r := report{Accounts: map[bus.AppAccount]accountReport{"shop": {Poll: large}}}
	if n := len(transmit(t, r).Accounts["shop"].Poll.Consumers); n != 40_000 {
		t.Errorf("%d consumers have arrived", n)
	}
	messages, err := encodeReport(r)
	if err != nil || len(messages) < 3 {
		t.Fatalf("%d pages: %v", len(messages), err)
	}
	var pages reportAssembler
	for _, m := range slices.Delete(messages, 1, 2) {
		if _, isWhole := pages.add(m); isWhole {
			t.Error("it has arrived")
		}
	}
}

// Whatever programs make a server say, the figures can be merged and exported, and have no subject, description or metadata.
func FuzzServerAccount(f *testing.F) {
	f.Add(`{"stream_detail":[{"name":"KV_a","cluster":{"leader":"n1"},"state":{"messages":1,"bytes":9},` +
		`"config":{"max_bytes":-1,"subjects":["secret"],"description":"secret","metadata":{"a":"secret"}},"consumer_detail":[{"name":"c",` +
		`"cluster":{"leader":"n1"},"num_pending":1,"config":{"deliver_subject":"secret","filter_subject":"secret","backoff":[-1]}}]}]}`)
	f.Fuzz(func(t *testing.T, text string) {
		tr := newTrio(t)
		held := &tr.servers["n1"].held
		if json.Unmarshal([]byte(text), held) != nil {
			return
		}
		tr.run(2, trioNodes...)
		countSeries(t, tr.watchers["n2"])
		tr.watchers["n2"].Attention(all)
		if kept, _ := json.Marshal(held); strings.Contains(text, `"filter_subject":"secret"`) && strings.Count(string(kept), "secret") >= strings.Count(text, "secret") {
			t.Errorf("it keeps %s", kept)
		}
	})
}
