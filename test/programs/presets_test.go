package programs

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nats.go/micro"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// presetOfJob has the only right of each user of these tests.
var presetOfJob = map[string]string{
	"publish": "publish:orders.>", "consume": "consume:ORDERS/worker",
	"write-bucket": "write-bucket:carts", "read-bucket": "read-bucket:carts", "watch": "read-bucket:large",
	"write-objects": "write-objects:files", "read-objects": "read-objects:files",
	"serve": "serve:prices", "call": "call:prices",
}

// The bucket "large" has this many values of this size, and then the empty key "last". A watch of it needs flow control.
const largeValues, largeValueSize = 200, 100 << 10

// The nodes of the users. A service is on another node than its caller.
const presetNode, serviceNode = 1, 2

// Each preset lets nats.go, nats.js and the nats CLI do its job, with the default inbox and with a private one, and nothing else.
func TestPresets(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	script := nodeScript(t, "presets/presets.cjs")
	cluster.NatsCLI(t) // compiled before a cluster waits for it
	shared := startAccount(t)
	createPresetTargets(shared)
	for _, inbox := range []string{"default", "private"} {
		users := addPresetUsers(shared, inbox)
		t.Run(inbox+" inbox/nats.go", func(t *testing.T) { checkPresetsWithGo(shared.in(t), users) })
		t.Run(inbox+" inbox/nats.js", func(t *testing.T) { checkPresetsWithJS(shared.in(t), users, script) })
		t.Run(inbox+" inbox/nats CLI", func(t *testing.T) { checkPresetsWithCLI(shared.in(t), users) })
		t.Run(inbox+" inbox/refusals", func(t *testing.T) { checkPresetRefusals(shared.in(t), users) })
	}
	shared.checkNoAlerts(bus.AttentionConsumerStalled) // its workers have ended
}

func createPresetTargets(a *account) {
	ctx, js := a.t.Context(), a.jetStream()
	cluster.WaitFor(a.t, waitTimeout, "the streams and buckets", func() error {
		_, streamErr := js.CreateOrUpdateStream(ctx, jetstream.StreamConfig{
			Name: "ORDERS", Subjects: []string{"orders.>"}, Replicas: 3, AllowAtomicPublish: true,
		})
		_, consumerErr := js.CreateOrUpdateConsumer(ctx, "ORDERS", jetstream.ConsumerConfig{Durable: "worker"})
		_, bucketErr := js.CreateOrUpdateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "carts", History: 5})
		_, largeErr := js.CreateOrUpdateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "large"})
		_, storeErr := js.CreateOrUpdateObjectStore(ctx, jetstream.ObjectStoreConfig{Bucket: "files"})
		return errors.Join(streamErr, consumerErr, bucketErr, largeErr, storeErr)
	})
	large, err := js.KeyValue(ctx, "large")
	a.must(err)
	for i := range largeValues {
		_, err := large.PutString(ctx, fmt.Sprint("key-", i), strings.Repeat("x", largeValueSize))
		a.must(err)
	}
	_, err = large.Put(ctx, "last", nil)
	a.must(err)
}

// presetUser is a machine with one preset.
type presetUser struct {
	token string
	inbox string // empty: the default
	node  int
}

func addPresetUsers(a *account, inbox string) map[string]presetUser {
	users := map[string]presetUser{}
	for job, preset := range presetOfJob {
		users[job] = addPresetUser(a, inbox, job, "--preset", preset)
	}
	return users
}

func addPresetUser(a *account, inbox, job string, rights ...string) presetUser {
	name := inbox + "-" + job
	u := presetUser{node: presetNode}
	grant := append([]string{"account", "grant", string(accountName), name}, rights...)
	if inbox == "private" {
		u.inbox = "_INBOX." + name
	} else if job != "serve" { // a service receives no replies
		grant = append(grant, "--allow-subscribe", "_INBOX.>")
	}
	if job == "serve" {
		u.node = serviceNode
	}
	a.administer("user", "add", "--machine", name, team.NewPerson(a.t, name).Key().NKey())
	a.administer(grant...)
	u.token = strings.TrimSpace(a.administer("token", "create", "--account", string(accountName), "--user", name))
	return u
}

func (u presetUser) cli(a *account) program {
	cli := natsCLI(a.t, u.login(a))
	if u.inbox != "" {
		cli.args = []string{"--inbox-prefix", u.inbox}
	}
	return cli
}

func (u presetUser) login(a *account) []string {
	return []string{"NATS_URL=" + a.NATSURL(u.node), "NATS_CA=" + a.CA(), "NATS_TOKEN=" + u.token, "NATS_INBOX_PREFIX=" + u.inbox}
}

func (u presetUser) connect(a *account) (nc *nats.Conn) {
	a.t.Helper()
	options := []nats.Option{nats.Token(u.token), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})}
	if u.inbox != "" {
		options = append(options, nats.CustomInboxPrefix(u.inbox))
	}
	cluster.WaitFor(a.t, waitTimeout, "a login with a preset", func() (err error) {
		nc, err = a.Dial(u.node, options...)
		return err
	})
	a.t.Cleanup(nc.Close)
	return nc
}

func (a *account) waitForPrices() {
	a.t.Helper()
	for _, subject := range []string{"$SRV.PING.prices", "$SRV.INFO.prices", "prices.echo"} {
		a.waitForSubscription(presetNode, subject)
	}
}

// wantAcknowledged fails the test unless the consumer has got the ack of every order.
func (a *account) wantAcknowledged() {
	a.t.Helper()
	js := a.jetStream()
	cluster.WaitFor(a.t, waitTimeout, "the ack of the order", func() error {
		consumer, err := js.Consumer(a.t.Context(), "ORDERS", "worker")
		if err == nil && consumer.CachedInfo().NumAckPending > 0 {
			err = errors.New("it is pending")
		}
		return err
	})
}

func checkPresetsWithGo(a *account, users map[string]presetUser) {
	ctx, text := a.t.Context(), a.t.Name()
	as := func(job string) jetstream.JetStream {
		js, err := jetstream.New(users[job].connect(a), jetstream.WithDefaultTimeout(waitTimeout))
		a.must(err)
		a.t.Cleanup(func() { // a library may go on after a refusal, and leave something behind
			if err := errors.Join(js.Conn().Flush(), js.Conn().LastError()); err != nil {
				a.t.Errorf("%s: %v", job, err)
			}
		})
		return js
	}
	want := func(job, got string, err error) {
		if err != nil || got != text {
			a.t.Errorf("%s: %q, %v", job, got, err)
		}
	}

	_, err := as("publish").Publish(ctx, "orders.new", []byte(text))
	a.must(err)
	stream, err := as("consume").Stream(ctx, "ORDERS")
	a.must(err)
	consumer, err := stream.Consumer(ctx, "worker")
	a.must(err)
	order, err := consumer.Next()
	a.must(err)
	want("consume", string(order.Data()), order.DoubleAck(ctx))

	written, err := as("write-bucket").KeyValue(ctx, "carts")
	a.must(err)
	_, err = written.PutString(ctx, "ann", text)
	a.must(errors.Join(err, written.Delete(ctx, "gone"), written.Purge(ctx, "gone")))
	read, err := as("read-bucket").KeyValue(ctx, "carts")
	a.must(err)
	entry, getErr := read.Get(ctx, "ann")
	_, historyErr := read.History(ctx, "ann")
	_, keysErr := read.Keys(ctx)
	a.must(getErr)
	want("read-bucket", string(entry.Value()), errors.Join(historyErr, keysErr))
	checkLargeWatch(a, as("watch"))

	store, err := as("write-objects").ObjectStore(ctx, "files")
	a.must(err)
	_, putErr := store.PutBytes(ctx, "note", make([]byte, 300_000))
	_, replaceErr := store.PutString(ctx, "note", text)
	a.must(errors.Join(putErr, replaceErr))
	store, err = as("read-objects").ObjectStore(ctx, "files")
	a.must(err)
	_, listErr := store.List(ctx)
	note, err := store.GetString(ctx, "note")
	want("read-objects", note, errors.Join(err, listErr))

	_, err = micro.AddService(as("serve").Conn(), echoService("prices.echo"))
	a.must(err)
	a.waitForPrices()
	caller := as("call").Conn()
	_, pingErr := caller.Request("$SRV.PING.prices", nil, waitTimeout)
	response, err := caller.Request("prices.echo", []byte(text), waitTimeout)
	a.must(err)
	want("call", string(response.Data), pingErr)
}

func checkLargeWatch(a *account, js jetstream.JetStream) {
	bucket, err := js.KeyValue(a.t.Context(), "large")
	a.must(err)
	watcher, err := bucket.WatchAll(a.t.Context())
	a.must(err)
	size := 0
	cluster.WaitFor(a.t, waitTimeout, "a watch of 20 MB", func() error {
		for len(watcher.Updates()) > 0 {
			if entry := <-watcher.Updates(); entry != nil {
				size += len(entry.Value())
			}
		}
		if size != largeValues*largeValueSize {
			return fmt.Errorf("it has %d bytes", size)
		}
		return nil
	})
	a.must(watcher.Stop())
}

// foreignCall is a request that no preset of these tests allows.
const foreignCall = "$JS.API.STREAM.INFO.KV_other"

func checkPresetsWithJS(a *account, users map[string]presetUser, script program) {
	text := a.t.Name()
	script.t = a.t
	as := func(job string) program { return script.with(users[job].login(a)...) }
	as("publish").want("ORDERS", "publish", text)
	as("consume").want(text, "consume")
	a.wantAcknowledged()
	as("write-bucket").run("write-bucket", text)
	as("read-bucket").want(text, "read-bucket")
	as("watch").want(fmt.Sprint(largeValues*largeValueSize), "watch")
	as("write-objects").want("note", "write-objects", text)
	as("read-objects").want(text, "read-objects")
	as("serve").start("serve")
	a.waitForPrices()
	as("call").want(text, "call", text)
	for job := range users {
		if got := as(job).run("request", foreignCall); !strings.Contains(got, "Permissions Violation") {
			a.t.Errorf("%s asks about another bucket: %s", job, got)
		}
	}
}

func checkPresetsWithCLI(a *account, users map[string]presetUser) {
	text := a.t.Name()
	as := func(job string) program { return users[job].cli(a) }
	wantLine := func(job, line string, args ...string) {
		if got := as(job).run(args...); !strings.Contains(got, line) {
			a.t.Errorf("%s prints %q", args, got)
		}
	}
	as("publish").run("publish", "--jetstream", "orders.new", text)
	as("consume").want(text, "consumer", "next", "ORDERS", "worker", "--raw")
	a.wantAcknowledged()

	as("write-bucket").run("kv", "put", "carts", "ann", text)
	as("write-bucket").run("kv", "del", "carts", "gone", "--force")
	as("read-bucket").want(text, "kv", "get", "carts", "ann", "--raw")
	wantLine("read-bucket", "ann", "kv", "ls", "carts")
	watch := as("watch").start("kv", "watch", "large")
	cluster.WaitFor(a.t, waitTimeout, "a watch of 20 MB", func() error {
		if output := watch.output(); len(output) < largeValues*largeValueSize || !strings.Contains(output, "> last") {
			return fmt.Errorf("it has printed %d bytes, the last of them %q", len(output), output[max(0, len(output)-200):])
		}
		return nil
	})

	file := filepath.Join(a.t.TempDir(), "note")
	a.must(os.WriteFile(file, []byte(text), 0o600))
	as("write-objects").run("object", "put", "files", file, "--name", "note", "--no-progress", "--force")
	wantObject(as("read-objects"), "files", "note", []byte(text))
	wantLine("read-objects", "note", "object", "ls", "files")

	as("serve").start("service", "serve", "prices")
	a.waitForPrices()
	wantLine("call", text, "request", "prices.echo", text, "--raw")

	for job := range users {
		refused := as(job).start("publish", foreignCall, "")
		if <-refused.ended; !strings.Contains(refused.output(), "Permissions Violation") {
			a.t.Errorf("%s asks about another bucket: %s", job, refused.output())
		}
	}
}

func checkPresetRefusals(a *account, users map[string]presetUser) {
	foreign := []string{
		foreignCall, "$JS.API.DIRECT.GET.KV_other.$KV.other.key", "$JS.API.STREAM.MSG.GET.KV_other", "$JS.API.CONSUMER.CREATE.KV_other.c",
		"$KV.other.key", "$O.other.C.chunk", "$JS.API.CONSUMER.CREATE.OBJ_other.c", "payments.new", "$JS.API.STREAM.LIST",
		"$JS.API.CONSUMER.MSG.NEXT.ORDERS.other", "$JS.ACK.ORDERS.other.1.1.1.1.0", "$JS.API.CONSUMER.CREATE.ORDERS.c",
		"$JS.API.CONSUMER.DELETE.ORDERS.worker", "$JS.API.STREAM.MSG.GET.ORDERS", "$JS.API.STREAM.CREATE.mine", "$SYS.REQ.ACCOUNT.PING.CONNZ",
		"$JS.API.STREAM.DELETE.ORDERS", "$JS.API.STREAM.DELETE.KV_carts", "$JS.API.STREAM.DELETE.OBJ_files",
		"$JS.API.STREAM.PURGE.KV_carts", "$JS.API.STREAM.UPDATE.KV_carts",
	}
	onlyFor := map[string]string{
		"orders.new": "publish", "$KV.carts.ann": "write-bucket", "$O.files.M.note": "write-objects",
		"$JS.API.STREAM.PURGE.OBJ_files": "write-objects", "prices.echo": "call", "_INBOX.somebody.1": "serve",
	}
	for job, u := range users {
		nc := u.connect(a)
		wantRefused := func(subject string, err error) {
			if err = errors.Join(err, nc.Flush(), nc.LastError()); !strings.Contains(fmt.Sprint(err), `"`+subject+`"`) {
				a.t.Errorf("%s is not refused %s: %v", job, subject, err)
			}
		}
		subjects := slices.Clone(foreign)
		if slices.Contains([]string{"publish", "serve", "call"}, job) {
			subjects = append(subjects, "$JS.API.STREAM.NAMES")
		}
		for subject, owner := range onlyFor {
			if owner != job {
				subjects = append(subjects, subject)
			}
		}
		for _, subject := range subjects {
			wantRefused(subject, nc.Publish(subject, nil))
		}
		filters := []string{">", "orders.>", "$KV.carts.>", "$JS.API.>"}
		if u.inbox != "" || job == "serve" {
			filters = append(filters, "_INBOX.>", "_INBOX.somebody.>")
		}
		for _, filter := range filters {
			_, err := nc.SubscribeSync(filter)
			wantRefused(filter, err)
		}
	}
}
