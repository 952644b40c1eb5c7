package streamaudit

import (
	"testing"
	"time"

	"unibus.internal/bus"
)

// reportedOrders is what nats-server reports for a stream that was created with only its name.
const reportedOrders = `{"name":"ORDERS","subjects":["ORDERS"],"retention":"limits","max_consumers":-1,"max_msgs":-1,"max_bytes":-1,` +
	`"max_age":0,"max_msgs_per_subject":-1,"max_msg_size":-1,"discard":"old","storage":"file","num_replicas":1,` +
	`"duplicate_window":120000000000,"compression":"none","allow_direct":false,"mirror_direct":false,"sealed":false,` +
	`"deny_delete":false,"deny_purge":false,"allow_rollup_hdrs":false,"consumer_limits":{},"allow_msg_ttl":false,` +
	`"metadata":{"_nats.level":"4","_nats.req.level":"0","_nats.ver":"2.15.4"}}`

// oneNode is the memory of a node whose servers have reported the stream ORDERS and its durable consumer "old".
type oneNode struct {
	*knownState
	t   *testing.T
	now time.Time
}

func newOneNode(t *testing.T) *oneNode {
	isOld := func(_ bus.AppAccount, _, consumer string) bool { return consumer == "old" }
	n := &oneNode{knownState: newKnownState(isOld), t: t, now: time.Unix(1_800_000_000, 0)}
	n.report(reportedOrders)
	return n
}

func (n *oneNode) report(config string) {
	current, err := parseSettings([]byte(config))
	if err != nil {
		n.t.Fatal(err)
	}
	n.load(map[streamKey]settings{{"shop", "ORDERS"}: current}, n.now)
}

// want passes a JetStream call through the node, and checks the detail of its audit entry. It is "" without an entry.
func (n *oneNode) want(call, body, detail string) {
	n.t.Helper()
	requests, _ := parseAll(delivery(callPrefix+call, "", body))
	if len(requests) != 1 {
		n.t.Fatalf("%s is parsed as %+v", call, requests)
	}

	got := ""
	if r := requests[0]; n.observe(&r, []byte(body), n.now) {
		r.client = ""
		got = r.entry(n.now, 0).Detail
	}
	if got != detail {
		n.t.Errorf("%s %s gives the entry %q, want %q", call, body, got, detail)
	}
}

// An edit is audited with what it changes, even if it is undone at once. A request that changes nothing isn't.
func TestOnlyRealEditsAreAudited(t *testing.T) {
	const edit, orders = "STREAM.UPDATE.ORDERS", "account shop, stream ORDERS, "
	n := newOneNode(t)
	n.want(edit, `{"name":"ORDERS"}`, "")
	n.want(edit, `{"name":"ORDERS","max_msgs":0,"num_replicas":0,"placement":{"cluster":""},"metadata":{}}`, "")
	n.want(edit, reportedOrders, "")
	n.want(edit, `{"name":"ORDERS","MAX_MSGS":1}`, orders+"max_msgs unlimited to 1")
	n.want(edit, `{"name":"ORDERS","max_msgs":1}`, "")
	n.want(edit, `{"name":"ORDERS"}`, orders+"max_msgs 1 to unlimited")
	n.want(edit, `{"name":"ORDERS","max_age":1000000000,"discard":"new","subjects":["secret.>"]}`,
		orders+"max_age unlimited to 1s; discard old to new; subjects")
	n.want(edit, `{"name":"ORDERS",`, orders+notCompared)

	n.want("STREAM.UPDATE.NEW", `{"name":"NEW"}`, "")
	n.want("STREAM.CREATE.NEW", `{"name":"NEW"}`, "")
	n.want("STREAM.CREATE.NEW", `{"name":"NEW","max_bytes":9}`, "") // the server rejects this
	n.want("STREAM.UPDATE.NEW", `{"name":"NEW","max_bytes":9}`, "account shop, stream NEW, max_bytes unlimited to 9")
	n.want("STREAM.RESTORE.BACK", `{"config":{"name":"BACK","max_msgs":5}}`, "")
	n.want("STREAM.UPDATE.BACK", `{"name":"BACK","max_msgs":4}`, "account shop, stream BACK, max_msgs 5 to 4")
}

// The servers' report corrects a request that has failed, but not one that they may still be applying.
func TestSurveyCorrectsFailedEdit(t *testing.T) {
	const edit, lower = "STREAM.UPDATE.ORDERS", `{"name":"ORDERS","max_msgs":1}`
	n := newOneNode(t)
	n.want(edit, lower, "account shop, stream ORDERS, max_msgs unlimited to 1")
	n.report(reportedOrders)
	n.want(edit, lower, "")
	if !n.takeDoubtful()["shop"] {
		t.Error("the account isn't read again")
	}

	n.now = n.now.Add(settleTime)
	n.report(reportedOrders)
	n.want(edit, lower, "account shop, stream ORDERS, max_msgs unlimited to 1")
}

func TestOnlyDurableConsumersAreAudited(t *testing.T) {
	n := newOneNode(t)
	n.want("CONSUMER.CREATE.ORDERS.a.orders.*", `{"config":{"durable_name":"a"}}`, "")
	n.want("CONSUMER.DURABLE.CREATE.ORDERS.b", `{"config":{"durable_name":"b"}}`, "")
	n.want("CONSUMER.CREATE.ORDERS.ordered_1", `{"config":{"name":"ordered_1","inactive_threshold":300000000000}}`, "")
	for _, name := range []string{"a", "b", "old"} {
		n.want("CONSUMER.DELETE.ORDERS."+name, "", "account shop, stream ORDERS, consumer "+name)
	}
	for _, name := range []string{"a", "ordered_1", "unknown"} {
		n.want("CONSUMER.DELETE.ORDERS."+name, "", "")
	}
}
