package upgrades

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// A cluster of level 9 goes to this build, back and forward again, one whole node at a time, while a program works in an account.
// Nothing is refused, lost or doubled meanwhile, and what the release has stored works in every mix.
func TestUpgradeFromLevel9(t *testing.T) {
	tier.Long(t, tier.Timed)
	t.Parallel()
	old, now := cluster.Released(t, cluster.Release9), cluster.Binaries(t)
	w := team.Start(t, cluster.Options{Bin: old, Long: true, Accounts: []string{"shop"}})
	w.WriteAdminSeed(w.Admin)
	useEverything(t, w)
	checks := []func(){useLevel7(t, w), useLevel8(t, w), useLevel9(t, w), func() { wantDeclaredConnections(t, w) }}
	program := startShopProgram(t, w)
	sender := w.AddUser("sender")
	w.Join("counted", sender, bus.Writer)
	checkLaterGrants := useGrantsOfLevel9(team.GrantWorld{World: w, T: t}, now)
	requestDelete, checkStreamAudit := useStreamAudit(t, w)
	before := readableState(t, w, old)

	rollThereAndBack(t, w, old, now, sender, append(checks, requestDelete, program.checkProgress)...)
	wantLevel(t, w, stream.Level9)
	refill := []string{"cluster", "refill", "n1", "--stream", "shop/ORDERS", "--yes"}
	if r := w.CLI(refill...); r.Code != 1 || !strings.Contains(r.Stderr, "level 10") || !strings.Contains(r.Stderr, "cluster rollout finish") {
		t.Errorf("the repair of a stream of an account at level 9: %+v", r)
	}
	limit := []string{"account", "grant", "shop", "sender", "--max-connections", "5"}
	if r := team.RetryCommand(func() cluster.Result { return w.CLI(limit...) }); r.Code != 1 || !strings.Contains(r.Stderr, "level 10") {
		t.Errorf("a grant's limit of connections at level 9: %+v", r)
	}
	team.GrantWorld{World: w, T: t}.Want(1, "account grant shop revoked --subscribe-only --expires 1h", "level 10")
	checkExtendedRights := refuseExtendedRights(team.GrantWorld{World: w, T: t}, old)

	checkLaterWorkload := refuseWorkloadAtLevel9(t, w)
	checkLaterShare := refuseShareAtLevel9(t, w)

	team.MustSucceed(t, team.RetryCommand(func() cluster.Result { return w.CLI("cluster", "rollout", "finish", "--yes") }))
	wantLevel(t, w, stream.NewestLevel)
	if after := readableState(t, w, old); after != before {
		t.Errorf("gone: %q\nnew: %q", linesMissingFrom(before, after), linesMissingFrom(after, before))
	}
	for _, check := range checks {
		check()
	}
	program.checkProgress()
	program.stopAndCheck()
	team.MustSucceed(t, team.RetryCommand(func() cluster.Result { return w.CLI(refill...) }))
	team.MustSucceed(t, team.RetryCommand(func() cluster.Result { return w.CLI(limit...) }))
	checkLaterGrants()
	checkExtendedRights()
	checkLaterWorkload()
	checkStreamAudit()
	checkLaterShare()
}

// useGrantsOfLevel9 lets the older services store a revoke of a group's member, and a short grant that the unibusctl in the
// directory now asks for. The returned function checks what level 10 adds to them.
func useGrantsOfLevel9(w team.GrantWorld, now string) (check func()) {
	w.T.Helper()
	w.SetUpGroups()
	revoked := w.AddMember("revoked")
	w.AddUser("on-call")
	w.Want(0, "account revoke shop revoked --yes")
	w.Want(0, "account grant shop on-call --subscribe-only")
	defer func(old string) { w.Bin = old }(w.Bin)
	w.Bin = now
	w.Want(0, "account grant shop on-call --full --expires 2h", "has no access")
	return func() {
		w.T.Helper()
		w.WaitForRights(team.KeyOfPerson(revoked), "refused")
		w.Want(0, "account grant shop revoked --subscribe-only --expires 1h")
		w.Want(0, "account grant shop on-call --subscribe-only --expires never")
		w.Want(0, "account grant shop on-call --full --expires 1h", "user on-call will have these permissions: subscribe-only")
	}
}

// wantDeclaredConnections fails the test unless shop shows its declared limit, which only older servers have as max_connections.
func wantDeclaredConnections(t *testing.T, w *team.World) {
	t.Helper()
	if r := team.RetryCommand(func() cluster.Result { return w.CLI("account", "list") }); !strings.Contains(r.Stdout, "/500") {
		t.Errorf("account list: %+v", r)
	}
}

// rollThereAndBack takes a cluster from the release old to now, back, and forward again, while people and programs use it. It runs
// the checks in each mix of releases.
func rollThereAndBack(t *testing.T, w *team.World, old, now string, sender *team.Person, checks ...func()) {
	t.Helper()
	var restarting atomic.Int64
	roll := func(bin string, nodes ...int) {
		t.Helper()
		w.Bin = bin
		if err := w.Prepare(t.Context()); err != nil {
			t.Fatal(err)
		}
		stop := keepUsing(t, w, old, sender, &restarting)
		restartNodes(w, &restarting, nodes...)
		t.Logf("longest silence while %v restart: %s", nodes, stop())
		for _, check := range checks {
			check()
		}
		team.MustSucceed(t, team.RetryCommand(func() cluster.Result { return w.CLI("cluster", "status") }))
	}
	roll(now, 1)
	roll(now, 2, 3)
	roll(old, w.Nodes()...)
	roll(now, w.Nodes()...)
}

// useLevel9 stores what level 9 has added, apart from the data of accounts. The returned function checks that it is still there.
func useLevel9(t *testing.T, w *team.World) (check func()) {
	t.Helper()
	w.AddUser("audrey")
	for _, args := range [][]string{
		{"user", "set", "audrey", "--role", "auditor", "--yes"},
		{"room", "create", "builds", "--jobs"},
		{"token", "create", "--rooms", "--name", "laptop"},
		{"invite", "create", "--uses", "2", "--handles", "app-*", "--account", "shop"},
	} {
		team.MustSucceed(t, w.CLI(args...))
	}
	return func() {
		t.Helper()
		for want, args := range map[string][]string{
			`"role": "auditor"`: {"user", "show", "audrey", "--json"},
			`"jobs": true`:      {"room", "show", "builds", "--json"},
			"laptop":            {"token", "list", "--json"},
			`"shop"`:            {"invite", "list", "--json"},
		} {
			if got := team.MustSucceed(t, team.RetryCommand(func() cluster.Result { return w.CLI(args...) })); !strings.Contains(got, want) {
				t.Errorf("unibusctl %s lacks %s:\n%s", strings.Join(args, " "), want, got)
			}
		}
	}
}

// shopProgram is a stock client with a login token for the account shop. For each order it writes to a stream, a work queue and a
// bucket, and takes the job from the queue again. Like any program on NATS, it repeats what gets no answer.
type shopProgram struct {
	t      *testing.T
	js     jetstream.JetStream
	worker jetstream.Consumer
	stock  jetstream.KeyValue
	done   atomic.Uint64 // the number of finished orders
	stop   func()
}

func startShopProgram(t *testing.T, w *team.World) *shopProgram {
	t.Helper()
	team.MustSucceed(t, w.CLI("account", "grant", "shop", w.Admin.Name))
	token := strings.TrimSpace(team.MustSucceed(t, w.CLI("token", "create", "--account", "shop")))
	p := &shopProgram{t: t}
	cluster.WaitFor(t, time.Minute, "a login with the token", func() error {
		nc, err := nats.Connect(w.NATSURL(1)+","+w.NATSURL(2)+","+w.NATSURL(3), nats.Token(token), nats.RootCAs(w.CA()),
			nats.MaxReconnects(-1), nats.ReconnectWait(100*time.Millisecond), nats.IgnoreAuthErrorAbort())
		if err == nil {
			t.Cleanup(nc.Close)
			p.js, err = jetstream.New(nc)
		}
		return err
	})
	cluster.WaitFor(t, time.Minute, "the program's streams", func() error { return p.createStreams(t.Context()) })
	ctx, cancel := context.WithCancel(t.Context())
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		for ; ctx.Err() == nil; cluster.Wait(ctx, 100*time.Millisecond) {
			if p.placeOrder(p.done.Load()+1) == nil {
				p.done.Add(1)
			}
		}
	}()
	p.stop = func() { cancel(); <-stopped }
	t.Cleanup(p.stop)
	return p
}

func (p *shopProgram) createStreams(ctx context.Context) (err error) {
	for name, retention := range map[string]jetstream.RetentionPolicy{"ORDERS": jetstream.LimitsPolicy, "JOBS": jetstream.WorkQueuePolicy} {
		config := jetstream.StreamConfig{Name: name, Retention: retention, Replicas: 3, Duplicates: time.Hour}
		if _, err := p.js.CreateStream(ctx, config); err != nil {
			return err
		}
	}
	if p.worker, err = p.js.CreateConsumer(ctx, "JOBS", jetstream.ConsumerConfig{Durable: "worker", AckWait: 2 * time.Second}); err != nil {
		return err
	}
	p.stock, err = p.js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "stock", Replicas: 3})
	return err
}

// placeOrder can be repeated with the same number.
func (p *shopProgram) placeOrder(number uint64) error {
	ctx, cancel := context.WithTimeout(p.t.Context(), 2*time.Second)
	defer cancel()
	id := fmt.Sprint(number)
	_, ordered := p.js.Publish(ctx, "ORDERS", []byte(id), jetstream.WithMsgID(id))
	_, queued := p.js.Publish(ctx, "JOBS", []byte(id), jetstream.WithMsgID(id))
	_, noted := p.stock.PutString(ctx, "last", id)
	p.takeJobs()
	return errors.Join(ordered, queued, noted)
}

// takeJobs finishes the jobs that the queue hands out now. One whose acknowledgement is lost comes again.
func (p *shopProgram) takeJobs() {
	if jobs, err := p.worker.FetchNoWait(100); err == nil {
		for job := range jobs.Messages() {
			_ = job.Ack()
		}
	}
}

func (p *shopProgram) checkProgress() {
	p.t.Helper()
	before := p.done.Load()
	cluster.WaitFor(p.t, time.Minute, "the program in the account to go on", func() error {
		if p.done.Load() == before {
			return fmt.Errorf("it stays at order %d", before)
		}
		return nil
	})
}

// stopAndCheck ends the program, and checks that each of its orders is stored once, and that each job is done.
func (p *shopProgram) stopAndCheck() {
	p.t.Helper()
	p.stop()
	last := p.done.Load() + 1 // which may have been placed in part
	cluster.WaitFor(p.t, time.Minute, "the last order", func() error { return p.placeOrder(last) })
	cluster.WaitFor(p.t, time.Minute, "each order once, and no job left", func() error {
		p.takeJobs()
		for name, messages := range map[string]uint64{"ORDERS": last, "JOBS": 0} {
			s, err := p.js.Stream(p.t.Context(), name)
			if err != nil {
				return err
			}
			if state := s.CachedInfo().State; state.Msgs != messages || state.LastSeq != last {
				return fmt.Errorf("after %d orders, %s has %d messages up to %d", last, name, state.Msgs, state.LastSeq)
			}
		}
		entry, err := p.stock.Get(p.t.Context(), "last")
		if err == nil && string(entry.Value()) != fmt.Sprint(last) {
			err = fmt.Errorf("after %d orders, the bucket has %s", last, entry.Value())
		}
		return err
	})
}

// refuseExtendedRights checks that level 9 refuses them. The returned function checks at level 10 that the unibusctl in the directory old
// neither misreads nor drops them.
func refuseExtendedRights(w team.GrantWorld, old string) (check func()) {
	w.T.Helper()
	const rights = " --preset publish:orders.new --allow-publish payments.new"
	w.Want(1, "account grant shop sender"+rights, "level 10")
	return func() {
		w.T.Helper()
		p := w.AddUser("with-preset")
		w.Want(0, "account grant shop with-preset"+rights)
		defer func(now string) { w.Bin = now }(w.Bin)
		now := w.Bin
		w.Bin = old
		w.Want(1, "acl can-i with-preset subscribe secrets --account shop", "extended")
		exported := w.WriteFile(w.Want(0, "access export", "access: extended"))
		w.Want(1, "apply --yes "+exported, "extended")
		w.Want(1, "apply --yes "+w.WriteFile("version: 3\naccounts: {shop: {users: {with-preset: {publish: {allow: [payments.new]}}}}}"), "would drop")
		w.Want(0, "account grant shop with-preset --expires 2h")
		w.Bin = now
		w.Want(1, "apply --yes "+exported, "older client")
		w.WaitForRights(team.KeyOfPerson(p), "orders.new payments.new")
	}
}
