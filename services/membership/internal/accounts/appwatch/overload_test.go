package appwatch

import (
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/sys"
)

const ordersQueue = "[ACC:APP_shop] stream 'ORDERS' messages"

func overloadItem(w *Watcher) bus.AttentionItem {
	items, _ := w.Attention(all)
	for _, item := range items {
		if item.Kind == bus.AttentionStreamOverloaded {
			return item
		}
	}
	return bus.AttentionItem{}
}

// A queue that fills is reported, and a drop only if the queue was seen full.
func TestOverload(t *testing.T) {
	const dropped = "has dropped messages"
	for _, c := range []struct {
		name   string
		queue  sys.Queue
		size   int64
		losses string
		want   string
	}{
		{ordersQueue, sys.Queue{Pending: 9999, InProgress: 9999}, 100, "", ""},
		{ordersQueue, sys.Queue{Pending: 10_000, InProgress: 0}, 100, "", "up to 10000 messages"},
		{ordersQueue, sys.Queue{Pending: 60_000, InProgress: 70_000}, 100, "", "up to 70000 messages"},
		{ordersQueue, sys.Queue{Pending: 100_000, InProgress: 5}, 100, "", dropped},
		{ordersQueue, sys.Queue{Pending: 0, InProgress: 100_000}, 100, "", dropped},
		{ordersQueue, sys.Queue{Pending: 63, InProgress: 0}, 1 << 20, "", ""},
		{ordersQueue, sys.Queue{Pending: 64, InProgress: 0}, 1 << 20, "", "up to 64 messages"},
		{ordersQueue, sys.Queue{Pending: 100_000, InProgress: 0}, 100, "intended", ""},
		{"[ACC:APP_stats] stream 'ORDERS' messages", sys.Queue{Pending: 100_000, InProgress: 0}, 100, "", ""},
		{"[ACC:APP_shop] stream 'ORDERS' acks", sys.Queue{Pending: 100_000, InProgress: 0}, 100, "", ""},
	} {
		tr := newTrio(t)
		tr.replicate("n1")
		leader := tr.servers["n1"]
		leader.held.Streams[0].State.Bytes = uint64(5 * c.size)
		leader.held.Streams[0].Config.Metadata.Losses = c.losses
		leader.queued = map[string]sys.Queue{c.name: c.queue}
		tr.run(1, trioNodes...)
		item := overloadItem(tr.watchers["n2"])
		if (item.What == "") != (c.want == "") || !strings.Contains(item.What, c.want) || item.Urgent != (c.want == dropped) {
			t.Errorf("%+v: %+v", c, item)
		}
	}
}

// The verdict outlasts the burst and the leader, and ends after 15 minutes. The merge adds it to the readings.
func TestOverloadIsRemembered(t *testing.T) {
	tr := newTrio(t)
	tr.replicate("n1")
	tr.servers["n1"].queued = map[string]sys.Queue{ordersQueue: {Pending: 100_000}}
	tr.run(1, trioNodes...)
	if sent := tr.watchers["n1"].pollers["shop"].lastPoll.Streams[0].Condition; sent != bus.AppOK {
		t.Errorf("the reading has the condition %s", sent)
	}
	tr.servers["n1"].queued = nil
	tr.run(int(7*time.Minute/pollInterval), trioNodes...)
	tr.replicate("n2")
	tr.run(int(7*time.Minute/pollInterval), "n2", "n3")
	if item := overloadItem(tr.watchers["n3"]); !strings.Contains(item.What, "full 14 min ago") {
		t.Errorf("after 14 minutes: %+v", item)
	}
	tr.run(int(time.Minute/pollInterval), "n2", "n3")
	if item := overloadItem(tr.watchers["n3"]); item.What != "" {
		t.Errorf("after 15 minutes: %+v", item)
	}
}
