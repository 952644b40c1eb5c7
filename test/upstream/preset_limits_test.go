package upstream

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/control/natsperm"
	"unibus.internal/test/cluster"
)

// presetTrial is a server with the stream ORDERS, and the buckets own and other, each of which has the key "old".
type presetTrial struct {
	*servers
	t          *testing.T
	full       jetstream.JetStream
	own, other jetstream.KeyValue
}

func presets(names ...bus.Preset) bus.AccountRights {
	return bus.AccountRights{Mode: bus.AccountPatterns, Presets: names}
}

// startPresetTrial gives the users u0, u1, ... these rights.
func startPresetTrial(t *testing.T, rights ...bus.AccountRights) presetTrial {
	t.Helper()
	var permissions []bus.SubjectPermissions
	for _, r := range rights {
		permissions = append(permissions, natsperm.ForCredential(r))
	}
	p := presetTrial{servers: startWithUsers(t, permissions...), t: t}
	p.full = p.as("bus")
	_, err := p.full.CreateStream(t.Context(), jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}})
	p.must(err)
	for name, bucket := range map[string]*jetstream.KeyValue{"own": &p.own, "other": &p.other} {
		*bucket, err = p.full.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: name})
		p.must(err)
		_, err = (*bucket).PutString(t.Context(), "old", "value")
		p.must(err)
	}
	return p
}

func (p presetTrial) must(err error) {
	p.t.Helper()
	if err != nil {
		p.t.Fatal(err)
	}
}

func (p presetTrial) as(user string, options ...nats.Option) jetstream.JetStream {
	p.t.Helper()
	js, err := jetstream.New(p.connect(p.t, 0, user, append(options, nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))...))
	p.must(err)
	return js
}

func (p presetTrial) waitForKeys(bucket jetstream.KeyValue, want ...string) {
	p.t.Helper()
	cluster.WaitFor(p.t, cluster.Patience, fmt.Sprint("the keys ", want), func() error {
		keys, err := bucket.Keys(p.t.Context())
		if slices.Sort(keys); err == nil && !slices.Equal(keys, want) {
			err = fmt.Errorf("they are %q", keys)
		}
		return err
	})
}

func (p presetTrial) waitForRefusal(nc *nats.Conn, subject string) {
	p.t.Helper()
	cluster.WaitFor(p.t, cluster.Patience, "a refusal of "+subject, func() error {
		if err := nc.LastError(); !errors.Is(err, nats.ErrPermissionViolation) || !strings.Contains(err.Error(), subject) {
			return errors.Join(errors.New("there is none"), err)
		}
		return nil
	})
}

// onlyKeys returns patterns for getting, putting and watching the keys u.> of the bucket own. They lack flow control.
func onlyKeys() bus.AccountRights {
	return bus.AccountRights{Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Allow: []string{
		"$JS.API.STREAM.INFO.KV_own", "$JS.API.DIRECT.GET.KV_own.$KV.own.u.>", "$JS.API.CONSUMER.CREATE.KV_own.*.$KV.own.u.>", "$KV.own.u.>",
	}}}
}

// Each subtest is a limit of presets and patterns that the manual states, or the reason for a subject of a preset.
func TestLimitsOfPresets(t *testing.T) {
	t.Parallel()
	for name, check := range map[string]func(*testing.T){
		"reply subjects": checkReplySubjects, "direct get": checkDirectGet, "responders": checkResponders,
		"consumer create": checkConsumerCreate, "filters": checkFilters, "key prefixes": checkKeyPrefixes,
		"deduplication": checkDeduplication, "flow control": checkFlowControl, "acks": checkAckSubjects,
		"account info": checkAccountInfo, "inbox names": checkInboxNames,
	} {
		t.Run(name, check)
	}
}

func checkReplySubjects(t *testing.T) {
	p := startPresetTrial(t, presets("publish:orders.>"), presets("read-bucket:own"))
	p.must(p.as("u0").Conn().PublishRequest("orders.new", "$KV.other.ack", nil))
	p.must(p.as("u1").Conn().PublishRequest("$JS.API.STREAM.INFO.KV_own", "$KV.other.info", nil))
	p.waitForKeys(p.other, "ack", "info", "old")
}

func rollup(subject string) *nats.Msg {
	return &nats.Msg{Subject: subject, Data: []byte("mine"), Header: nats.Header{jetstream.MsgRollup: {jetstream.MsgRollupAll}}}
}

func checkDirectGet(t *testing.T) {
	p := startPresetTrial(t, presets("write-bucket:own"))
	js := p.as("u0")
	_, err := js.PublishMsg(t.Context(), rollup("$KV.own.key"))
	p.must(errors.Join(err, js.Conn().PublishRequest("$JS.API.DIRECT.GET.KV_own.$KV.own.key", "$KV.other.left", nil)))
	p.waitForKeys(p.other, "left")
}

// Each responder can be made to write a key, except the one that has nothing but its preset.
func checkResponders(t *testing.T) {
	responses := bus.AccountRights{Mode: bus.AccountPatterns, Responses: bus.NewResponses(0, 0), Publish: bus.SubjectPatterns{Deny: []string{"$KV.>"}}}
	p := startPresetTrial(t, presets("serve:u0"), presets("serve:u1", "write-bucket:other"), responses)
	for _, user := range []string{"u0", "u1", "u2"} {
		nc := p.as(user).Conn()
		requests, err := nc.SubscribeSync(user)
		p.must(errors.Join(err, nc.Flush(), p.full.Conn().PublishRequest(user, "$KV.other."+user, nil)))
		request, err := requests.NextMsg(cluster.Patience)
		p.must(err)
		p.must(errors.Join(request.Respond([]byte("response")), nc.Flush()))
	}
	p.waitForKeys(p.other, "old", "u1", "u2")
}

func checkConsumerCreate(t *testing.T) {
	p := startPresetTrial(t, presets("read-bucket:own"))
	commands, err := p.full.Conn().SubscribeSync("cmd.reboot")
	p.must(err)
	_, err = p.full.CreateConsumer(t.Context(), "KV_own", jetstream.ConsumerConfig{Durable: "foreign"})
	p.must(err)
	js := p.as("u0")
	_, err = js.CreatePushConsumer(t.Context(), "KV_own", jetstream.ConsumerConfig{DeliverSubject: "cmd.reboot"})
	p.must(errors.Join(err, js.DeleteConsumer(t.Context(), "KV_own", "foreign")))
	_, err = commands.NextMsg(cluster.Patience)
	p.must(err)
}

// The server holds a consumer to the filter in the subject of its request. A request for a consumer with several
// filters has no filter in its subject.
func checkFilters(t *testing.T) {
	p := startPresetTrial(t, onlyKeys(), presets("read-bucket:own"))
	nc := p.as("u0").Conn()
	const wider = `{"stream_name":"KV_own","config":{"name":"c","filter_subject":"$KV.own.>"}}`
	response, err := nc.Request("$JS.API.CONSUMER.CREATE.KV_own.c.$KV.own.u.>", []byte(wider), cluster.Patience)
	if err != nil || !strings.Contains(string(response.Data), `"error"`) {
		t.Errorf("a filter in the body overrules the subject: %v", err)
	}
	p.must(nc.Publish("$JS.API.CONSUMER.CREATE.KV_own.c", nil))
	p.waitForRefusal(nc, "CREATE.KV_own.c")
	bucket, err := p.as("u1").KeyValue(t.Context(), "own")
	p.must(err)
	_, err = bucket.WatchFiltered(t.Context(), []string{"u.a", "u.b"})
	p.must(err)
}

func checkKeyPrefixes(t *testing.T) {
	p := startPresetTrial(t, onlyKeys())
	js := p.as("u0")
	info, err := js.Conn().Request("$JS.API.STREAM.INFO.KV_own", []byte(`{"subjects_filter":">"}`), cluster.Patience)
	if err != nil || !strings.Contains(string(info.Data), "$KV.own.old") {
		t.Errorf("the keys of others are no longer listed: %v", err)
	}
	_, err = js.PublishMsg(t.Context(), rollup("$KV.own.u.key"))
	p.must(err)
	p.waitForKeys(p.own, "u.key")
}

func checkDeduplication(t *testing.T) {
	p := startPresetTrial(t, presets("publish:orders.eu"), presets("publish:orders.us"))
	_, err := p.as("u0").Publish(t.Context(), "orders.eu", nil, jetstream.WithMsgID("7"))
	p.must(err)
	if ack, err := p.as("u1").Publish(t.Context(), "orders.us", nil, jetstream.WithMsgID("7")); err != nil || !ack.Duplicate {
		t.Errorf("the message of another user is stored: %+v, %v", ack, err)
	}
}

// TestPresets in package programs has the watch that succeeds.
func checkFlowControl(t *testing.T) {
	p := startPresetTrial(t, onlyKeys())
	for i := range 40 {
		_, err := p.own.Put(t.Context(), fmt.Sprint("u.", i), make([]byte, 100<<10))
		p.must(err)
	}
	js := p.as("u0")
	bucket, err := js.KeyValue(t.Context(), "own")
	p.must(err)
	_, err = bucket.Watch(t.Context(), "u.>")
	p.must(err)
	p.waitForRefusal(js.Conn(), "$JS.FC.KV_own.")
}

func checkAckSubjects(t *testing.T) {
	worker := natsperm.ForCredential(presets("consume:ORDERS/worker"))
	p := startPresetTrial(t)
	_, err := p.full.Publish(t.Context(), "orders.new", nil)
	p.must(err)
	for _, name := range []string{"worker", "other"} {
		consumer, err := p.full.CreateConsumer(t.Context(), "ORDERS", jetstream.ConsumerConfig{Durable: name})
		p.must(err)
		order, err := consumer.Next()
		p.must(err)
		if got := natsperm.Decide(worker, bus.SubjectUse{Publish: true, Subject: order.Reply()}).Allowed; got != (name == "worker") {
			t.Errorf("the ack %s is allowed: %t", order.Reply(), got)
		}
	}
}

// The requests that libraries need in order to start also show the usage of the account, and the subjects of the whole stream.
func checkAccountInfo(t *testing.T) {
	p := startPresetTrial(t, presets("consume:ORDERS/worker"))
	_, err := p.full.Publish(t.Context(), "orders.ann", nil)
	p.must(err)
	js := p.as("u0")
	usage, usageErr := js.AccountInfo(t.Context())
	stream, err := js.Stream(t.Context(), "ORDERS")
	p.must(errors.Join(err, usageErr))
	info, err := stream.Info(t.Context(), jetstream.WithSubjectFilter(">"))
	if err != nil || usage.Streams != 3 || info.State.Subjects["orders.ann"] != 1 {
		t.Errorf("%d streams, %+v, %v", usage.Streams, info, err)
	}
}

// A private inbox is below _INBOX. So a responder's preset reaches it, subscribe-only does not read it, and the default inbox does.
func checkInboxNames(t *testing.T) {
	caller := presets("call:prices")
	caller.Inbox = bus.PrivateInbox
	p := startPresetTrial(t, caller.For("ann"), presets("serve:prices"), presets("call:other"), bus.AccountRights{Mode: bus.AccountSubscribeOnly})
	responder := p.as("u1").Conn()
	_, err := responder.Subscribe("prices", func(request *nats.Msg) { _ = request.Respond(nil) })
	p.must(errors.Join(err, responder.Flush()))
	withDefault, subscribeOnly := p.listen(t, "u2", "_INBOX.>"), p.listen(t, "u3", ">")
	_, err = p.as("u0", nats.CustomInboxPrefix("_INBOX.ann")).Conn().Request("prices", nil, cluster.Patience)
	p.must(errors.Join(err, responder.Flush()))
	isReply := func(subject string) bool { return strings.HasPrefix(subject, "_INBOX.ann.") }
	if !slices.ContainsFunc(withDefault(), isReply) || slices.ContainsFunc(subscribeOnly(), isReply) {
		t.Errorf("the default inbox reads %q, and subscribe-only %q", withDefault(), subscribeOnly())
	}
}
