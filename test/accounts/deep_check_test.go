package accounts

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// oddStreamName is what a program may call its stream. It has the greatest length, and a shell would run parts of it.
var oddStreamName = "a'b\"$(id)`id`;|&ü" + strings.Repeat("x", 255-18)

// deepReport is the JSON of cluster check --deep.
type deepReport struct {
	Code        int
	Line        string
	NotJudged   []string        `json:"not_judged"`
	AppReplicas []appComparison `json:"app_replicas"`
	Unread      []struct{ Stream, Why string }
}

func (r deepReport) unreadStreams() (names []string) {
	for _, u := range r.Unread {
		names = append(names, u.Stream)
	}
	return names
}

type appComparison struct {
	Stream, Compared, Why string
	Leaderless            bool
	Differences           []struct {
		Node, Holder, Found string
		Lags                bool
	}
}

func (r deepReport) of(name string) appComparison {
	i := slices.IndexFunc(r.AppReplicas, func(c appComparison) bool { return c.Stream == "shop/"+name })
	if i < 0 {
		return appComparison{}
	}
	return r.AppReplicas[i]
}

// accused returns the node of each certain difference.
func (c appComparison) accused() (nodes []string) {
	for _, d := range c.Differences {
		if !d.Lags {
			nodes = append(nodes, d.Node)
		}
	}
	return nodes
}

func (w loginWorld) checkDeep() (report deepReport) {
	w.t.Helper()
	began := time.Now()
	r := w.CLI("cluster", "check", "--deep", "--json")
	decode(w.t, r.Stdout, &report)
	w.t.Logf("after %s: %s", time.Since(began).Round(time.Millisecond), report.Line)
	return report
}

// fillBlocks creates a stream with 100 messages in four blocks, on the subject given. Without a number of replicas it has three.
func fillBlocks(t *testing.T, js jetstream.JetStream, config jetstream.StreamConfig, subject string, header nats.Header) {
	t.Helper()
	config.Subjects = []string{subject}
	config.MaxBytes = 127_000 // the server then makes blocks of 32 kB
	if config.Replicas == 0 {
		config.Replicas = 3
	}
	createStream(t, js, config, 0)
	for n := range 100 {
		eventually(t, "a message", func(ctx context.Context) error {
			m := nats.NewMsg(subject)
			m.Data = []byte(strings.Repeat("x", 1000))
			maps.Copy(m.Header, header)
			_, err := js.PublishMsg(ctx, m, jetstream.WithMsgID(fmt.Sprint(n)))
			return err
		})
	}
}

// messageFile returns a file with messages of a stream of shop, in the store_dir of a server.
func messageFile(store, name, file string) string {
	return filepath.Join(store, "jetstream", "APP_shop", "streams", name, "msgs", file)
}

func flipBit(t *testing.T, path string) {
	t.Helper()
	data, err := os.ReadFile(path)
	noError(t, err)
	middle := len(data) / 2
	data[middle+strings.Index(string(data[middle:]), "xxxxxxxx")] ^= 1
	noError(t, os.WriteFile(path, data, 0o600))
}

// startUnchecked starts node i without the check of its store, which would repair what the test has damaged. That check is the
// program of the membership service, and starts with the server.
func (w loginWorld) startUnchecked(i int) {
	w.t.Helper()
	w.StartNode(i, cluster.Membership, cluster.Authcallout)
	w.SetBinary(i, cluster.Membership, "/bin/true")
	w.StartNode(i, cluster.NATS)
}

func (w loginWorld) stopNode(i int) {
	w.Term(i, cluster.Membership, cluster.Authcallout)
	w.Term(i, cluster.NATS)
}

// The deep check finds a flipped bit, a cut block and a deleted block in the streams of an account, and names node and repair.
func TestDeepCheckFindsDamageInAccounts(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	w := startShop(t, "", cluster.Options{Long: true})
	js := w.jetStream(1)
	flip := func(name string) { flipBit(t, messageFile(w.StoreDir(3), name, "2.blk")) }
	cut := func(name string) { noError(t, os.Truncate(messageFile(w.StoreDir(3), name, "2.blk"), 15_000)) }
	remove := func(name string) { noError(t, os.Remove(messageFile(w.StoreDir(3), name, "2.blk"))) }
	limits := jetstream.StreamConsumerLimits{InactiveThreshold: 5 * time.Second, MaxAckPending: 10}
	cases := []struct {
		config   jetstream.StreamConfig
		header   nats.Header
		damage   func(name string)
		compared string
	}{
		{jetstream.StreamConfig{Name: "CUT"}, nil, cut, "messages"},
		{jetstream.StreamConfig{Name: "DELETED"}, nil, remove, "messages"},
		{jetstream.StreamConfig{Name: "FLIPPED"}, nil, flip, "messages"},
		{jetstream.StreamConfig{Name: "FLIPPED_ON_LEADER"}, nil, flip, "messages"},
		{jetstream.StreamConfig{Name: "STATUS"}, nats.Header{"Status": {"503"}}, flip, "messages"},
		{jetstream.StreamConfig{Name: "LIMITED", ConsumerLimits: limits}, nil, flip, "messages"},
		{jetstream.StreamConfig{Name: "KEPT", AllowMsgTTL: true, MaxAge: 5 * time.Second}, nats.Header{"Nats-TTL": {"never"}}, flip, "messages"},
		{jetstream.StreamConfig{Name: oddStreamName}, nil, flip, "messages"},
		{jetstream.StreamConfig{Name: "JOBS", Retention: jetstream.WorkQueuePolicy}, nil, remove, "counts"},
		{jetstream.StreamConfig{Name: "AGED_JOBS", Retention: jetstream.WorkQueuePolicy, MaxAge: time.Hour}, nil, cut, "counts"},
		{jetstream.StreamConfig{Name: "CROWDED", MaxConsumers: 2}, nil, cut, "counts"},
	}
	for i, c := range cases {
		fillBlocks(t, js, c.config, fmt.Sprint("case", i), c.header)
	}
	fillBlocks(t, js, jetstream.StreamConfig{Name: "WHOLE"}, "whole", nil)
	w.waitForOutput(0, "cluster gate")
	want := "only counts were compared in shop/AGED_JOBS, shop/CROWDED, shop/JOBS"
	if r := w.checkDeep(); r.Code != 0 || !strings.HasSuffix(r.Line, want) || strings.Contains(r.Line, "all nodes") {
		t.Fatalf("before the damage: %+v", r)
	}

	w.stopNode(3)
	for _, c := range cases {
		c.damage(c.config.Name)
	}
	w.startUnchecked(3)
	w.WaitHealthy(2 * time.Minute)
	moveLeader(t, js, "FLIPPED_ON_LEADER", "n3")
	w.waitForOutput(0, "cluster gate")
	r := w.checkDeep()
	for _, c := range cases {
		if got := r.of(c.config.Name); got.Compared != c.compared || !slices.Equal(got.accused(), []string{"n3"}) {
			t.Errorf("the damage of %s is not found: %+v", c.config.Name, got)
		}
	}
	if got := r.of("WHOLE"); got.Compared != "messages" || got.Why != "" || len(got.Differences) > 0 {
		t.Errorf("a whole stream: %+v", got)
	}
	if r.Code != 2 || !strings.HasSuffix(r.Line, "fix: unibusctl cluster refill n3 --stream shop/AGED_JOBS") {
		t.Errorf("code %d: %s", r.Code, r.Line)
	}
}

// Streams of every kind are written, emptied, scaled and deleted while the deep check runs. The check reports no damage, takes no
// job from a work queue, and says which it could not compare in full.
func TestDeepCheckAccusesNoBusyStream(t *testing.T) {
	tier.Long(t, tier.Alone) // its programs fill the processors, and a starved check compares only counts
	t.Parallel()
	w := startShop(t, "streams=30", cluster.Options{Long: true})
	js := w.jetStream(1)
	ctx, stop := context.WithCancel(t.Context())
	var programs sync.WaitGroup
	defer func() { stop(); programs.Wait() }()
	repeat := func(pause time.Duration, do func(ctx context.Context, n int)) {
		programs.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				step, cancel := context.WithTimeout(ctx, 5*time.Second)
				do(step, n)
				cancel()
				cluster.Wait(ctx, pause)
			}
		})
	}
	want := map[string]string{}
	for _, c := range []struct {
		config   jetstream.StreamConfig
		header   nats.Header
		compared string
	}{
		{jetstream.StreamConfig{Name: "RING", Replicas: 3, MaxMsgs: 50}, nil, "messages"},
		{jetstream.StreamConfig{Name: "BUCKET", Replicas: 3, MaxMsgsPerSubject: 1}, nil, "messages"},
		{jetstream.StreamConfig{Name: "AGED", Replicas: 3, MaxAge: 2 * time.Second}, nil, "messages"},
		{jetstream.StreamConfig{Name: "TTL", Replicas: 3, AllowMsgTTL: true}, nats.Header{"Nats-TTL": {"2"}}, "messages"},
		{jetstream.StreamConfig{Name: "ROLLUP", Replicas: 3, AllowRollup: true}, nats.Header{"Nats-Rollup": {"sub"}}, "messages"},
		{jetstream.StreamConfig{Name: "HEADERS", Replicas: 3}, nats.Header{"Status": {"100"}, "Nats-Last-Consumer": {"7"}}, "messages"},
		{jetstream.StreamConfig{Name: "MEMORY", Replicas: 3, Storage: jetstream.MemoryStorage, MaxMsgs: 500}, nil, "messages"},
		{jetstream.StreamConfig{Name: "PAIR", Replicas: 2, Compression: jetstream.S2Compression}, nil, "messages"},
		{jetstream.StreamConfig{Name: "SINGLE"}, nil, "nothing"},
		{jetstream.StreamConfig{Name: "UNTOUCHED", Replicas: 3, Retention: jetstream.WorkQueuePolicy}, nil, "counts"},
		{jetstream.StreamConfig{Name: "JOBS", Replicas: 3, Retention: jetstream.WorkQueuePolicy}, nil, "counts"},
		{jetstream.StreamConfig{Name: "EVENTS", Replicas: 3, Retention: jetstream.InterestPolicy}, nil, "counts"},
		{jetstream.StreamConfig{Name: "SCALED", Replicas: 3}, nil, ""},
		{jetstream.StreamConfig{Name: "PURGED", Replicas: 3}, nil, "messages"},
	} {
		name := c.config.Name
		c.config.Subjects = []string{name + ".*"}
		createStream(t, js, c.config, 0)
		want[name] = c.compared
		repeat(30*time.Millisecond, func(ctx context.Context, n int) {
			m := &nats.Msg{Subject: fmt.Sprint(name, ".", n%20), Header: c.header, Data: []byte("order")}
			for range 9 {
				_ = js.Conn().PublishMsg(m)
			}
			_, _ = js.PublishMsg(ctx, m)
		})
	}
	createStream(t, js, jetstream.StreamConfig{Name: "MIRROR", Replicas: 3, Mirror: &jetstream.StreamSource{Name: "RING"}}, 0)
	want["MIRROR"] = "messages"
	for _, name := range []string{"JOBS", "EVENTS"} {
		eventually(t, "a worker", func(ctx context.Context) error {
			consumer, err := js.CreateConsumer(ctx, name, jetstream.ConsumerConfig{Durable: "worker"})
			if err == nil {
				repeat(30*time.Millisecond, func(context.Context, int) { finishJobs(consumer, 5) }) // fewer than arrive
			}
			return err
		})
	}
	repeat(3*time.Second, func(ctx context.Context, n int) {
		_, _ = js.UpdateStream(ctx, jetstream.StreamConfig{Name: "SCALED", Subjects: []string{"SCALED.*"}, Replicas: 1 + 2*(n%2)})
		_, _ = js.Conn().RequestWithContext(ctx, "$JS.API.STREAM.PURGE.PURGED", nil)
	})
	repeat(time.Second, func(ctx context.Context, _ int) {
		_ = js.DeleteStream(ctx, "BRIEF")
		_, _ = js.CreateStream(ctx, jetstream.StreamConfig{Name: "BRIEF", Replicas: 3})
		_, _ = js.Publish(ctx, "BRIEF", nil)
	})

	for range 10 {
		r := w.checkDeep()
		if r.Code != 0 || !slices.Contains(r.NotJudged, "shop/SINGLE") || !strings.Contains(r.Line, "not judged") {
			t.Errorf("a healthy stream is accused, or one is not named: %+v", r)
		}
		for name, compared := range want {
			if got := r.of(name); got.Stream == "" || (compared != "" && got.Compared != compared) {
				t.Errorf("%s should be compared by %q: %+v", name, compared, got)
			}
		}
	}
	eventually(t, "the state of a work queue", func(ctx context.Context) error {
		s, err := js.Stream(ctx, "UNTOUCHED")
		if err == nil && s.CachedInfo().State.FirstSeq != 1 {
			t.Errorf("the check has taken jobs: %+v", s.CachedInfo().State)
		}
		return err
	})
}

func finishJobs(consumer jetstream.Consumer, most int) {
	if jobs, err := consumer.FetchNoWait(most); err == nil {
		for job := range jobs.Messages() {
			_ = job.Ack()
		}
	}
}

// The deep check needs no place in a full account. If the servers themselves have no connection left for it, as with a configuration
// of level 9, the account is compared by its counts, and the result is unknown.
func TestDeepCheckOfAFullAccount(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startShop(t, "connections=2", cluster.Options{})
	createStream(t, w.jetStream(1), jetstream.StreamConfig{Name: "ORDERS", Replicas: 3}, 3)
	w.connectShop(2)
	if got := w.checkDeep().of("ORDERS"); got.Compared != "messages" {
		t.Errorf("in a full account: %+v", got)
	}
	w.waitForShop("the check to leave", func(i bus.AppAccountInfo) bool { return i.Usage.Connections == 2 })
	removeBackstop(t, w.World, 24, 2)
	cluster.WaitReady(t, 2*time.Minute, "every server to know that the account is full", func() error {
		r := w.checkDeep()
		if got := r.of("ORDERS"); got.Compared != "counts" || !strings.Contains(got.Why, "no connection left") {
			return fmt.Errorf("%+v", got)
		}
		if r.Code != 3 || !strings.HasPrefix(r.Line, "UNKNOWN: not read: shop/ORDERS; ") {
			t.Errorf("%+v", r)
		}
		return nil
	})
}
