package programs

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// goCallList has calls of nats.go, each with the job whose user makes it. TestPresets has those of services.
type goCallList []struct {
	job, name string
	call      func(*goClient) error
}

// goClient is the connection of one call, with both APIs.
type goClient struct {
	ctx   context.Context
	js    jetstream.JetStream
	older nats.JetStreamContext
	name  string // of a key or an object that does not exist
	file  string // may be written
}

func (calls goCallList) try(a *account, users map[string]presetUser) callResults {
	results := callResults{}
	for _, c := range calls {
		if c.job == "push" {
			a.waitForUnboundConsumer()
		}
		results[c.name] = ""
		if err := tryGoCall(a, users[c.job], c.call); err != nil {
			results[c.name] = err.Error()
		}
	}
	return results
}

// tryGoCall also returns a refusal that the library has ignored.
func tryGoCall(a *account, u presetUser, call func(*goClient) error) (err error) {
	ctx, cancel := context.WithTimeout(a.t.Context(), waitTimeout)
	defer cancel()
	nc := u.connect(a)
	defer nc.Close()
	nc.SetErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) {
		if errors.Is(err, nats.ErrPermissionViolation) { // or the call would wait for its timeout
			cancel()
			nc.Close()
		}
	})
	defer func() {
		if failure := recover(); failure != nil {
			err = fmt.Errorf("%v", failure)
		}
		err = errors.Join(err, nc.Flush(), nc.LastError())
	}()
	return call(&goClient{
		ctx: ctx, js: need(jetstream.New(nc)), older: need(nc.JetStream(nats.MaxWait(waitTimeout))),
		name: rand.Text(), file: filepath.Join(a.t.TempDir(), "note"),
	})
}

// need ends a call at a step that has failed.
func need[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func receive[T any](c *goClient, values <-chan T) error {
	select {
	case _, ok := <-values:
		if !ok {
			return errors.New("nothing has arrived")
		}
		return nil
	case <-c.ctx.Done():
		return c.ctx.Err()
	}
}

func receiveLarge[T any](c *goClient, values <-chan T) error {
	for range largeValues {
		if err := receive(c, values); err != nil {
			return err
		}
	}
	return nil
}

// firstMessage returns a handler that never blocks, and the channel that gets its first message.
func firstMessage[T any]() (handler func(T), handled <-chan T) {
	first := make(chan T, 1)
	return func(message T) {
		select {
		case first <- message:
		default:
		}
	}, first
}

func (c *goClient) stream() jetstream.Stream { return need(c.js.Stream(c.ctx, "ORDERS")) }

func (c *goClient) worker() jetstream.Consumer { return need(c.js.Consumer(c.ctx, "ORDERS", "worker")) }

func (c *goClient) bucket(name string) jetstream.KeyValue { return need(c.js.KeyValue(c.ctx, name)) }

func (c *goClient) store() jetstream.ObjectStore { return need(c.js.ObjectStore(c.ctx, "files")) }

func goCalls() goCallList { return slices.Concat(goStreamCalls(), goBucketCalls(), goObjectCalls()) }

func goStreamCalls() goCallList {
	return goCallList{
		{"publish", "Publish", func(c *goClient) error { return errorOf(c.js.Publish(c.ctx, "orders.new", nil)) }},
		{"publish", "PublishMsg", func(c *goClient) error { return errorOf(c.js.PublishMsg(c.ctx, nats.NewMsg("orders.new"))) }},
		{"publish", "PublishAsync", func(c *goClient) error { return receive(c, need(c.js.PublishAsync("orders.new", nil)).Ok()) }},
		{"publish", "PublishMsgAsync", func(c *goClient) error { return receive(c, need(c.js.PublishMsgAsync(nats.NewMsg("orders.new"))).Ok()) }},
		{"publish", "AccountInfo", func(c *goClient) error { return errorOf(c.js.AccountInfo(c.ctx)) }},
		{"consume", "StreamNameBySubject", func(c *goClient) error { return errorOf(c.js.StreamNameBySubject(c.ctx, "orders.new")) }},
		{"consume", "StreamNames", func(c *goClient) error { return receive(c, c.js.StreamNames(c.ctx).Name()) }},
		{"consume", "Stream", func(c *goClient) error { return errorOf(c.stream().Consumer(c.ctx, "worker")) }},
		{"consume", "consumer.Info", func(c *goClient) error { return errorOf(c.worker().Info(c.ctx)) }},
		{"consume", "consumer.Fetch", func(c *goClient) error { return receive(c, need(c.worker().Fetch(1)).Messages()) }},
		{"consume", "consumer.FetchBytes", func(c *goClient) error { return receive(c, need(c.worker().FetchBytes(500)).Messages()) }},
		{"consume", "consumer.FetchNoWait", func(c *goClient) error { return receive(c, need(c.worker().FetchNoWait(1)).Messages()) }},
		{"consume", "consumer.Messages", func(c *goClient) error {
			messages := need(c.worker().Messages(jetstream.PullMaxMessages(1)))
			defer messages.Stop()
			return errorOf(messages.Next())
		}},
		{"consume", "consumer.Consume", func(c *goClient) error {
			handler, handled := firstMessage[jetstream.Msg]()
			defer need(c.worker().Consume(handler, jetstream.StopAfter(1))).Stop()
			return receive(c, handled)
		}},
		{"push", "PushConsumer", func(c *goClient) error {
			handler, handled := firstMessage[jetstream.Msg]()
			defer need(need(c.js.PushConsumer(c.ctx, "ORDERS", "pushed")).Consume(handler)).Stop()
			return receive(c, handled)
		}},
		{"consume", "msg.Ack", func(c *goClient) error { return need(c.worker().Next()).Ack() }},
		{"consume", "msg.DoubleAck", func(c *goClient) error { return need(c.worker().Next()).DoubleAck(c.ctx) }},
		{"consume", "msg.Nak", func(c *goClient) error { return need(c.worker().Next()).Nak() }},
		{"consume", "msg.NakWithDelay", func(c *goClient) error { return need(c.worker().Next()).NakWithDelay(time.Second) }},
		{"consume", "msg.InProgress", func(c *goClient) error { return need(c.worker().Next()).InProgress() }},
		{"consume", "msg.Term", func(c *goClient) error { return need(c.worker().Next()).Term() }},
		{"consume", "msg.TermWithReason", func(c *goClient) error { return need(c.worker().Next()).TermWithReason("text") }},
		{"consume", "CreateConsumer", func(c *goClient) error {
			return errorOf(c.js.CreateConsumer(c.ctx, "ORDERS", jetstream.ConsumerConfig{Durable: "worker"}))
		}},
		{"consume", "CreateOrUpdateConsumer", func(c *goClient) error {
			return errorOf(c.js.CreateOrUpdateConsumer(c.ctx, "ORDERS", jetstream.ConsumerConfig{Durable: "worker"}))
		}},
		{"consume", "OrderedConsumer", func(c *goClient) error {
			return errorOf(c.js.OrderedConsumer(c.ctx, "ORDERS", jetstream.OrderedConsumerConfig{MaxResetAttempts: 1}))
		}},
		{"consume", "ListStreams", func(c *goClient) error { return receive(c, c.js.ListStreams(c.ctx).Info()) }},
		{"consume", "stream.ConsumerNames", func(c *goClient) error { return receive(c, c.stream().ConsumerNames(c.ctx).Name()) }},
		{"consume", "stream.ListConsumers", func(c *goClient) error { return receive(c, c.stream().ListConsumers(c.ctx).Info()) }},
		{"consume", "stream.GetMsg", func(c *goClient) error { return errorOf(c.stream().GetMsg(c.ctx, 1)) }},
		{"consume", "stream.GetLastMsgForSubject", func(c *goClient) error { return errorOf(c.stream().GetLastMsgForSubject(c.ctx, "orders.new")) }},
	}
}

func goBucketCalls() goCallList {
	return goCallList{
		{"read-bucket", "kv.Get", func(c *goClient) error { return errorOf(c.bucket("carts").Get(c.ctx, "ann")) }},
		{"read-bucket", "kv.GetRevision", func(c *goClient) error { return errorOf(c.bucket("carts").GetRevision(c.ctx, "ann", 1)) }},
		{"read-bucket", "kv.History", func(c *goClient) error { return errorOf(c.bucket("carts").History(c.ctx, "ann")) }},
		{"read-bucket", "kv.Keys", func(c *goClient) error { return errorOf(c.bucket("carts").Keys(c.ctx)) }},
		{"read-bucket", "kv.Status", func(c *goClient) error { return errorOf(c.bucket("carts").Status(c.ctx)) }},
		{"read-bucket", "kv.ListKeys", func(c *goClient) error { return receive(c, need(c.bucket("carts").ListKeys(c.ctx)).Keys()) }},
		{"read-bucket", "kv.ListKeysFiltered", func(c *goClient) error {
			return receive(c, need(c.bucket("carts").ListKeysFiltered(c.ctx, "ann", "bob")).Keys())
		}},
		{"read-bucket", "kv.Watch", func(c *goClient) error {
			w := need(c.bucket("carts").Watch(c.ctx, "ann"))
			return errors.Join(receive(c, w.Updates()), w.Stop())
		}},
		{"read-bucket", "kv.WatchFiltered", func(c *goClient) error {
			w := need(c.bucket("carts").WatchFiltered(c.ctx, []string{"ann", "bob"}))
			return errors.Join(receive(c, w.Updates()), w.Stop())
		}},
		{"watch", "kv.WatchAll", func(c *goClient) error { return receiveLarge(c, need(c.bucket("large").WatchAll(c.ctx)).Updates()) }},
		{"read-bucket", "KeyValueStoreNames", func(c *goClient) error { return receive(c, c.js.KeyValueStoreNames(c.ctx).Name()) }},
		{"read-bucket", "KeyValueStores", func(c *goClient) error { return receive(c, c.js.KeyValueStores(c.ctx).Status()) }},
		{"write-bucket", "kv.Put", func(c *goClient) error { return errorOf(c.bucket("carts").Put(c.ctx, c.name, nil)) }},
		{"write-bucket", "kv.PutString", func(c *goClient) error { return errorOf(c.bucket("carts").PutString(c.ctx, c.name, "text")) }},
		{"write-bucket", "kv.Create", func(c *goClient) error { return errorOf(c.bucket("carts").Create(c.ctx, c.name, nil)) }},
		{"write-bucket", "kv.Update", func(c *goClient) error { return errorOf(c.bucket("carts").Update(c.ctx, c.name, nil, 0)) }},
		{"write-bucket", "kv.Delete", func(c *goClient) error { return c.bucket("carts").Delete(c.ctx, c.name) }},
		{"write-bucket", "kv.Purge", func(c *goClient) error { return c.bucket("carts").Purge(c.ctx, c.name) }},
		{"write-bucket", "kv.PurgeDeletes", func(c *goClient) error { return c.bucket("carts").PurgeDeletes(c.ctx) }},
		{"write-bucket", "CreateKeyValue", func(c *goClient) error {
			return errorOf(c.js.CreateKeyValue(c.ctx, jetstream.KeyValueConfig{Bucket: "carts"}))
		}},
		{"write-bucket", "CreateOrUpdateKeyValue", func(c *goClient) error {
			return errorOf(c.js.CreateOrUpdateKeyValue(c.ctx, jetstream.KeyValueConfig{Bucket: "carts"}))
		}},
	}
}

func goObjectCalls() goCallList {
	return goCallList{
		{"read-objects", "store.Get", func(c *goClient) error { return errorOf(io.ReadAll(need(c.store().Get(c.ctx, "note")))) }},
		{"read-objects", "store.GetBytes", func(c *goClient) error { return errorOf(c.store().GetBytes(c.ctx, "note")) }},
		{"read-objects", "store.GetString", func(c *goClient) error { return errorOf(c.store().GetString(c.ctx, "note")) }},
		{"read-objects", "store.GetFile", func(c *goClient) error { return c.store().GetFile(c.ctx, "note", c.file) }},
		{"read-objects", "store.GetInfo", func(c *goClient) error { return errorOf(c.store().GetInfo(c.ctx, "note")) }},
		{"read-objects", "store.List", func(c *goClient) error { return errorOf(c.store().List(c.ctx)) }},
		{"read-objects", "store.Status", func(c *goClient) error { return errorOf(c.store().Status(c.ctx)) }},
		{"read-objects", "store.Watch", func(c *goClient) error {
			w := need(c.store().Watch(c.ctx))
			return errors.Join(receive(c, w.Updates()), w.Stop())
		}},
		{"read-objects", "ObjectStoreNames", func(c *goClient) error { return receive(c, c.js.ObjectStoreNames(c.ctx).Name()) }},
		{"read-objects", "ObjectStores", func(c *goClient) error { return receive(c, c.js.ObjectStores(c.ctx).Status()) }},
		{"write-objects", "store.Put", func(c *goClient) error {
			return errorOf(c.store().Put(c.ctx, jetstream.ObjectMeta{Name: "replaced"}, strings.NewReader("text")))
		}},
		{"write-objects", "store.PutBytes", func(c *goClient) error { return errorOf(c.store().PutBytes(c.ctx, "replaced", make([]byte, 300_000))) }},
		{"write-objects", "store.PutString", func(c *goClient) error { return errorOf(c.store().PutString(c.ctx, "replaced", "text")) }},
		{"write-objects", "store.PutFile", func(c *goClient) error { return errorOf(c.store().PutFile(c.ctx, "testdata/presets/package.json")) }},
		{"write-objects", "store.UpdateMeta", func(c *goClient) error {
			need(c.store().PutString(c.ctx, c.name, "text"))
			return c.store().UpdateMeta(c.ctx, c.name, jetstream.ObjectMeta{Name: c.name + "-renamed"})
		}},
		{"write-objects", "store.Delete", func(c *goClient) error {
			need(c.store().PutString(c.ctx, c.name, "text"))
			return c.store().Delete(c.ctx, c.name)
		}},
		{"write-objects", "store.AddLink", func(c *goClient) error {
			return errorOf(c.store().AddLink(c.ctx, c.name, need(c.store().GetInfo(c.ctx, "note"))))
		}},
		{"write-objects", "store.AddBucketLink", func(c *goClient) error { return errorOf(c.store().AddBucketLink(c.ctx, c.name, c.store())) }},
		{"write-objects", "store.Seal", func(c *goClient) error { return c.store().Seal(c.ctx) }},
		{"write-objects", "CreateObjectStore", func(c *goClient) error {
			return errorOf(c.js.CreateObjectStore(c.ctx, jetstream.ObjectStoreConfig{Bucket: "files"}))
		}},
		{"write-objects", "CreateOrUpdateObjectStore", func(c *goClient) error {
			return errorOf(c.js.CreateOrUpdateObjectStore(c.ctx, jetstream.ObjectStoreConfig{Bucket: "files"}))
		}},
	}
}
