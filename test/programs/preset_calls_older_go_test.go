package programs

import (
	"errors"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
)

func (c *goClient) pull() *nats.Subscription {
	return need(c.older.PullSubscribe("orders.>", "worker"))
}

func (c *goClient) olderBucket(name string) nats.KeyValue { return need(c.older.KeyValue(name)) }

func (c *goClient) olderStore() nats.ObjectStore { return need(c.older.ObjectStore("files")) }

// olderGoCalls returns the calls of nats.JetStreamContext.
func olderGoCalls() goCallList {
	return slices.Concat(olderGoStreamCalls(), olderGoBucketCalls(), olderGoObjectCalls())
}

func olderGoStreamCalls() goCallList {
	return goCallList{
		{"publish", "Publish", func(c *goClient) error { return errorOf(c.older.Publish("orders.new", nil)) }},
		{"publish", "PublishMsg", func(c *goClient) error { return errorOf(c.older.PublishMsg(nats.NewMsg("orders.new"))) }},
		{"publish", "PublishAsync", func(c *goClient) error { return receive(c, need(c.older.PublishAsync("orders.new", nil)).Ok()) }},
		{"publish", "PublishMsgAsync", func(c *goClient) error {
			return receive(c, need(c.older.PublishMsgAsync(nats.NewMsg("orders.new"))).Ok())
		}},
		{"publish", "AccountInfo", func(c *goClient) error { return errorOf(c.older.AccountInfo()) }},
		{"consume", "StreamNameBySubject", func(c *goClient) error { return errorOf(c.older.StreamNameBySubject("orders.new")) }},
		{"consume", "StreamNames", func(c *goClient) error { return receive(c, c.older.StreamNames()) }},
		{"consume", "PullSubscribe", func(c *goClient) error { return errorOf(c.pull().Fetch(1)) }},
		{"consume", "PullSubscribe with Bind", func(c *goClient) error {
			return errorOf(need(c.older.PullSubscribe("", "", nats.Bind("ORDERS", "worker"))).Fetch(1))
		}},
		{"consume", "sub.FetchBatch", func(c *goClient) error { return receive(c, need(c.pull().FetchBatch(1)).Messages()) }},
		{"consume", "sub.ConsumerInfo", func(c *goClient) error { return errorOf(c.pull().ConsumerInfo()) }},
		{"consume", "sub.Unsubscribe", func(c *goClient) error { return c.pull().Unsubscribe() }},
		{"consume", "sub.Drain", func(c *goClient) error { return c.pull().Drain() }},
		{"consume", "msg.Ack", func(c *goClient) error { return need(c.pull().Fetch(1))[0].Ack() }},
		{"consume", "msg.AckSync", func(c *goClient) error { return need(c.pull().Fetch(1))[0].AckSync() }},
		{"consume", "msg.Nak", func(c *goClient) error { return need(c.pull().Fetch(1))[0].Nak() }},
		{"consume", "msg.NakWithDelay", func(c *goClient) error { return need(c.pull().Fetch(1))[0].NakWithDelay(time.Second) }},
		{"consume", "msg.InProgress", func(c *goClient) error { return need(c.pull().Fetch(1))[0].InProgress() }},
		{"consume", "msg.Term", func(c *goClient) error { return need(c.pull().Fetch(1))[0].Term() }},
		{"consume", "StreamInfo", func(c *goClient) error { return errorOf(c.older.StreamInfo("ORDERS")) }},
		{"consume", "ConsumerInfo", func(c *goClient) error { return errorOf(c.older.ConsumerInfo("ORDERS", "worker")) }},
		{"consume", "GetMsg", func(c *goClient) error { return errorOf(c.older.GetMsg("ORDERS", 1)) }},
		{"consume", "GetLastMsg", func(c *goClient) error { return errorOf(c.older.GetLastMsg("ORDERS", "orders.new")) }},
		{"consume", "AddConsumer", func(c *goClient) error {
			return errorOf(c.older.AddConsumer("ORDERS", &nats.ConsumerConfig{Durable: "worker", AckPolicy: nats.AckExplicitPolicy}))
		}},
		{"consume", "SubscribeSync(subject)", func(c *goClient) error { return errorOf(c.older.SubscribeSync("orders.>")) }},
		{"consume", "Streams", func(c *goClient) error { return receive(c, c.older.Streams()) }},
		{"consume", "Consumers", func(c *goClient) error { return receive(c, c.older.Consumers("ORDERS")) }},
		{"consume", "ConsumerNames", func(c *goClient) error { return receive(c, c.older.ConsumerNames("ORDERS")) }},
		{"push", "SubscribeSync", func(c *goClient) error {
			return need(need(c.older.SubscribeSync("orders.>", nats.Durable("pushed"))).NextMsg(waitTimeout)).AckSync()
		}},
		{"push", "Subscribe", func(c *goClient) error {
			handler, handled := firstMessage[*nats.Msg]()
			need(c.older.Subscribe("orders.>", handler, nats.Durable("pushed"), nats.ManualAck()))
			return receive(c, handled)
		}},
		{"push", "ChanSubscribe", func(c *goClient) error {
			messages := make(chan *nats.Msg, 100)
			need(c.older.ChanSubscribe("orders.>", messages, nats.Durable("pushed")))
			return receive(c, messages)
		}},
		{"push", "QueueSubscribeSync", func(c *goClient) error {
			return need(need(c.older.QueueSubscribeSync("orders.>", "queued")).NextMsg(waitTimeout)).AckSync()
		}},
		{"push", "QueueSubscribe", func(c *goClient) error {
			handler, handled := firstMessage[*nats.Msg]()
			need(c.older.QueueSubscribe("orders.>", "queued", handler, nats.ManualAck()))
			return receive(c, handled)
		}},
		{"push", "ChanQueueSubscribe", func(c *goClient) error {
			messages := make(chan *nats.Msg, 100)
			need(c.older.ChanQueueSubscribe("orders.>", "queued", messages))
			return receive(c, messages)
		}},
	}
}

func olderGoBucketCalls() goCallList {
	return goCallList{
		{"read-bucket", "kv.Get", func(c *goClient) error { return errorOf(c.olderBucket("carts").Get("ann")) }},
		{"read-bucket", "kv.GetRevision", func(c *goClient) error { return errorOf(c.olderBucket("carts").GetRevision("ann", 1)) }},
		{"read-bucket", "kv.History", func(c *goClient) error { return errorOf(c.olderBucket("carts").History("ann")) }},
		{"read-bucket", "kv.Keys", func(c *goClient) error { return errorOf(c.olderBucket("carts").Keys()) }},
		{"read-bucket", "kv.Status", func(c *goClient) error { return errorOf(c.olderBucket("carts").Status()) }},
		{"read-bucket", "kv.ListKeys", func(c *goClient) error { return receive(c, need(c.olderBucket("carts").ListKeys()).Keys()) }},
		{"read-bucket", "kv.Watch", func(c *goClient) error {
			w := need(c.olderBucket("carts").Watch("ann"))
			return errors.Join(receive(c, w.Updates()), w.Stop())
		}},
		{"read-bucket", "kv.WatchFiltered", func(c *goClient) error {
			w := need(c.olderBucket("carts").WatchFiltered([]string{"ann", "bob"}))
			return errors.Join(receive(c, w.Updates()), w.Stop())
		}},
		{"watch", "kv.WatchAll", func(c *goClient) error { return receiveLarge(c, need(c.olderBucket("large").WatchAll()).Updates()) }},
		{"read-bucket", "KeyValueStoreNames", func(c *goClient) error { return receive(c, c.older.KeyValueStoreNames()) }},
		{"read-bucket", "KeyValueStores", func(c *goClient) error { return receive(c, c.older.KeyValueStores()) }},
		{"write-bucket", "kv.Put", func(c *goClient) error { return errorOf(c.olderBucket("carts").Put(c.name, nil)) }},
		{"write-bucket", "kv.PutString", func(c *goClient) error { return errorOf(c.olderBucket("carts").PutString(c.name, "text")) }},
		{"write-bucket", "kv.Create", func(c *goClient) error { return errorOf(c.olderBucket("carts").Create(c.name, nil)) }},
		{"write-bucket", "kv.Update", func(c *goClient) error { return errorOf(c.olderBucket("carts").Update(c.name, nil, 0)) }},
		{"write-bucket", "kv.Delete", func(c *goClient) error { return c.olderBucket("carts").Delete(c.name) }},
		{"write-bucket", "kv.Purge", func(c *goClient) error { return c.olderBucket("carts").Purge(c.name) }},
		{"write-bucket", "kv.PurgeDeletes", func(c *goClient) error { return c.olderBucket("carts").PurgeDeletes() }},
		{"write-bucket", "CreateKeyValue", func(c *goClient) error { return errorOf(c.older.CreateKeyValue(&nats.KeyValueConfig{Bucket: "carts"})) }},
	}
}

func olderGoObjectCalls() goCallList {
	return goCallList{
		{"read-objects", "store.Get", func(c *goClient) error { return errorOf(io.ReadAll(need(c.olderStore().Get("note")))) }},
		{"read-objects", "store.GetBytes", func(c *goClient) error { return errorOf(c.olderStore().GetBytes("note")) }},
		{"read-objects", "store.GetString", func(c *goClient) error { return errorOf(c.olderStore().GetString("note")) }},
		{"read-objects", "store.GetFile", func(c *goClient) error { return c.olderStore().GetFile("note", c.file) }},
		{"read-objects", "store.GetInfo", func(c *goClient) error { return errorOf(c.olderStore().GetInfo("note")) }},
		{"read-objects", "store.List", func(c *goClient) error { return errorOf(c.olderStore().List()) }},
		{"read-objects", "store.Status", func(c *goClient) error { return errorOf(c.olderStore().Status()) }},
		{"read-objects", "store.Watch", func(c *goClient) error {
			w := need(c.olderStore().Watch())
			return errors.Join(receive(c, w.Updates()), w.Stop())
		}},
		{"read-objects", "ObjectStoreNames", func(c *goClient) error { return receive(c, c.older.ObjectStoreNames()) }},
		{"read-objects", "ObjectStores", func(c *goClient) error { return receive(c, c.older.ObjectStores()) }},
		{"write-objects", "store.Put", func(c *goClient) error {
			return errorOf(c.olderStore().Put(&nats.ObjectMeta{Name: "replaced"}, strings.NewReader("text")))
		}},
		{"write-objects", "store.PutBytes", func(c *goClient) error { return errorOf(c.olderStore().PutBytes("replaced", make([]byte, 300_000))) }},
		{"write-objects", "store.PutString", func(c *goClient) error { return errorOf(c.olderStore().PutString("replaced", "text")) }},
		{"write-objects", "store.PutFile", func(c *goClient) error { return errorOf(c.olderStore().PutFile("testdata/presets/package.json")) }},
		{"write-objects", "store.UpdateMeta", func(c *goClient) error {
			need(c.olderStore().PutString(c.name, "text"))
			return c.olderStore().UpdateMeta(c.name, &nats.ObjectMeta{Name: c.name + "-renamed"})
		}},
		{"write-objects", "store.Delete", func(c *goClient) error {
			need(c.olderStore().PutString(c.name, "text"))
			return c.olderStore().Delete(c.name)
		}},
		{"write-objects", "store.AddLink", func(c *goClient) error {
			return errorOf(c.olderStore().AddLink(c.name, need(c.olderStore().GetInfo("note"))))
		}},
		{"write-objects", "store.AddBucketLink", func(c *goClient) error { return errorOf(c.olderStore().AddBucketLink(c.name, c.olderStore())) }},
		{"write-objects", "store.Seal", func(c *goClient) error { return c.olderStore().Seal() }},
		{"write-objects", "CreateObjectStore", func(c *goClient) error {
			return errorOf(c.older.CreateObjectStore(&nats.ObjectStoreConfig{Bucket: "files"}))
		}},
	}
}
