package programs

import (
	"encoding/json"
	"errors"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nats.go/micro"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/tier"
)

// callResults has the error of each call of a client, by the call's name in the manual. It is empty for a call that has worked.
type callResults map[string]string

// Each call that a client has for the job of a preset works with that preset, or else the server refuses it and the manual lists it.
// The manual lists no other call.
func TestPresetCalls(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	js := nodeScript(t, "presets/calls.cjs")
	cluster.NatsCLI(t) // compiled before a cluster waits for it
	clients := map[string]func(*account, map[string]presetUser) callResults{
		"nats.go jetstream":        goCalls().try,
		"nats.go JetStreamContext": olderGoCalls().try,
		"nats.js 2":                js.with("MAJOR_VERSION=2").tryCalls,
		"nats.js 3":                js.with("MAJOR_VERSION=3").tryCalls,
		"nats CLI":                 tryCLICalls,
	}
	if searchPath := os.Getenv("UNIBUS_NATS_PY"); searchPath != "" {
		python := program{path: external.Find(t, "python3", "python3"), args: []string{"-B", "testdata/presets/calls.py"}}
		clients["nats.py"] = python.with("PYTHONPATH=" + searchPath).tryCalls
	} else {
		t.Log("SKIP nats.py is not installed here: see NATS_PY in the Makefile")
	}
	o := cluster.Options{Accounts: []string{"stats"}, Shares: []string{"from=shop to=stats consumer=ORDERS/to-stats"}}
	shared := startAccountWith(t, o, "consumers=500") // the server removes those of closed connections only later
	createPresetTargets(shared)
	fillPresetTargets(shared)
	for _, inbox := range []string{"default", "private"} {
		users := addPresetUsers(shared, inbox)
		users["push"] = addPresetUser(shared, inbox, "push",
			"--preset", "consume:ORDERS/pushed", "--preset", "consume:ORDERS/queued", "--allow-subscribe", "deliver.>")
		for _, client := range slices.Sorted(maps.Keys(clients)) {
			t.Run(inbox+" inbox/"+client, func(t *testing.T) {
				a := shared.in(t)
				a.waitForUnboundConsumer()
				compareWithManual(t, clients[client](a, users), listedCalls(t, client))
			})
		}
	}
	t.Run("denied lookup", func(t *testing.T) { checkDeniedLookup(shared.in(t)) })
	t.Run("shared consumer", func(t *testing.T) { checkSharedConsumer(shared.in(t)) })
}

// A deny hides the names of streams, and a program that names its stream still works.
func checkDeniedLookup(a *account) {
	u := addPresetUser(a, "default", "denied", "--preset", presetOfJob["consume"], "--deny-publish", "$JS.API.STREAM.NAMES")
	if err := tryGoCall(a, u, func(c *goClient) error { return errorOf(c.pull().Fetch(1)) }); !errors.Is(err, nats.ErrPermissionViolation) {
		a.t.Errorf("the lookup is not refused: %v", err)
	}
	a.must(tryGoCall(a, u, func(c *goClient) error {
		return errorOf(need(c.older.PullSubscribe("orders.>", "worker", nats.BindStream("ORDERS"))).Fetch(1))
	}))
}

// The consumer of another account needs the preset consume-shared.
func checkSharedConsumer(a *account) {
	a.must(errorOf(a.jetStream().CreateConsumer(a.t.Context(), "ORDERS", jetstream.ConsumerConfig{Durable: "to-stats"})))
	a.administer("account", "grant", "stats", "app", "--preset", "consume:ORDERS/to-stats")
	token := strings.TrimSpace(a.administer("token", "create", "--account", "stats", "--user", "app"))
	u := presetUser{node: presetNode, token: token, inbox: "_INBOX.app"}
	consume := func(c *goClient) error {
		js := need(jetstream.NewWithAPIPrefix(c.js.Conn(), "$JS.shop.API"))
		return need(need(js.Consumer(c.ctx, "ORDERS", "to-stats")).Next()).DoubleAck(c.ctx)
	}
	if err := tryGoCall(a, u, consume); !errors.Is(err, nats.ErrPermissionViolation) {
		a.t.Errorf("the preset alone is not refused: %v", err)
	}
	a.administer("account", "grant", "stats", "app", "--preset", "consume-shared:shop/ORDERS/to-stats")
	a.must(tryGoCall(a, u, consume))
}

func compareWithManual(t *testing.T, results callResults, listed []string) {
	t.Helper()
	t.Logf("%d calls, of which the manual lists %d", len(results), len(listed))
	for _, call := range slices.Sorted(maps.Keys(results)) {
		if results[call] != "" && !slices.Contains(listed, call) {
			t.Errorf("the manual does not list %s: %s", call, results[call])
		}
	}
	for _, call := range listed {
		if result, isTried := results[call]; !isViolation(result) {
			t.Errorf("the manual lists %s, which the server has not refused (tried: %t) %s", call, isTried, result)
		}
	}
}

func isViolation(text string) bool {
	return strings.Contains(strings.ToLower(text), "permissions violation")
}

// listedCalls returns the calls of a client that fail according to the manual.
func listedCalls(t *testing.T, client string) (calls []string) {
	t.Helper()
	page, err := os.ReadFile(cluster.RepositoryFile("docs/reference/access-rules.md"))
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "\n### Calls that presets don't allow\n")
	section, _, _ = strings.Cut(section, "\n#")
	code := regexp.MustCompile("`([^`]+)`")
	for line := range strings.Lines(section) {
		first, rest, _ := strings.Cut(line, " | ")
		if strings.ReplaceAll(first, "`", "") != "| "+client {
			continue
		}
		for _, match := range code.FindAllStringSubmatch(rest, -1) {
			calls = append(calls, match[1])
		}
	}
	return calls
}

// fillPresetTargets gives every call something to find, in whatever order they run. No call changes the key "ann" or the object "note".
func fillPresetTargets(a *account) {
	ctx, js := a.t.Context(), a.jetStream()
	for name, group := range map[string]string{"pushed": "", "queued": "queued"} {
		a.must(errorOf(js.CreatePushConsumer(ctx, "ORDERS", jetstream.ConsumerConfig{
			Durable: name, DeliverSubject: "deliver." + name, DeliverGroup: group, MaxAckPending: 1, AckWait: 200 * time.Millisecond,
		})))
	}
	for range 1000 {
		a.must(errorOf(js.Publish(ctx, "orders.new", []byte("text"))))
	}
	bucket, err := js.KeyValue(ctx, "carts")
	a.must(err)
	a.must(errorOf(bucket.PutString(ctx, "ann", "text")))
	a.must(bucket.Delete(ctx, "deleted"))
	store, err := js.ObjectStore(ctx, "files")
	a.must(err)
	a.must(errorOf(store.PutString(ctx, "note", "text")))
	a.must(errorOf(micro.AddService(js.Conn(), echoService("prices.echo"))))
	a.waitForPrices()
}

func echoService(subject string) micro.Config {
	echo := micro.HandlerFunc(func(request micro.Request) { _ = request.Respond(request.Data()) })
	return micro.Config{Name: "prices", Version: "1.0.0", Endpoint: &micro.EndpointConfig{Subject: subject, Handler: echo}}
}

// waitForUnboundConsumer waits until the push consumer has lost its last subscriber, because libraries refuse to be the second.
func (a *account) waitForUnboundConsumer() {
	a.t.Helper()
	js := a.jetStream()
	defer js.Conn().Close()
	cluster.WaitReady(a.t, waitTimeout, "a push consumer without a subscriber", func() error {
		consumer, err := js.PushConsumer(a.t.Context(), "ORDERS", "pushed")
		if err == nil && consumer.CachedInfo().PushBound {
			err = errors.New("it has one")
		}
		return err
	})
}

// tryCalls runs a script that gets the login of each job, and prints callResults. All logins go to one node, so that a service is
// known after a flush.
func (p program) tryCalls(a *account, users map[string]presetUser) (results callResults) {
	logins := map[string]map[string]string{}
	for job, u := range users {
		logins[job] = map[string]string{"token": u.token, "inbox": u.inbox}
	}
	encoded, err := json.Marshal(logins)
	a.must(err)
	p.t = a.t
	output := p.with("NATS_URL="+a.NATSURL(presetNode), "NATS_CA="+a.CA(), "LOGINS="+string(encoded)).run()
	a.must(json.Unmarshal([]byte(output), &results))
	return results
}

func errorOf[T any](_ T, err error) error { return err }
