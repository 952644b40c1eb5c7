package grants

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// This file finds out what a user can really do, by trying it.

// sample is a test message, whose payload is the subject that it is published to.
type sample struct {
	subject     string
	stored      map[string]string // its subject in each stream that stores it
	republished string
}

var samples = []sample{
	{"orders.new", map[string]string{"ORDERS": "orders.new"}, "feed.new"},
	{"orders.eu.card", map[string]string{"ORDERS": "orders.eu.card"}, ""},
	{"pay.salary", map[string]string{"PAY": "pay.salary", "COPY": "copy.salary"}, ""},
	{"pay.bonus", map[string]string{"PAY": "pay.bonus"}, ""},
	{"jobs.a", map[string]string{"JOBS": "jobs.a"}, ""},
	{"jobs.b", map[string]string{"JOBS": "jobs.b"}, ""},
	{"$KV.carts.ann", map[string]string{"KV_carts": "$KV.carts.ann"}, ""},
	{"$KV.carts.bob", map[string]string{"KV_carts": "$KV.carts.bob"}, ""},
	{subject: "feed.new"},
	{subject: "copy.salary"},
	{subject: "chat.hi"},
}

func sampleOf(subject string) sample {
	return samples[slices.IndexFunc(samples, func(s sample) bool { return s.subject == subject })]
}

// targets returns the arguments of who-can that include the message.
func (s sample) targets() []string {
	targets := append(strings.Fields(s.republished), s.subject)
	for stream, subject := range s.stored {
		targets = append(targets, "--stream "+stream, subject)
	}
	return targets
}

var sampleStreams = []jetstream.StreamConfig{
	{
		Name: "ORDERS", Subjects: []string{"orders.new", "orders.eu.card"}, AllowDirect: true,
		RePublish: &jetstream.RePublish{Source: "orders.*", Destination: "feed.{{wildcard(1)}}"},
	},
	{Name: "PAY", Subjects: []string{"pay.salary", "pay.bonus"}, DenyPurge: true, DenyDelete: true},
	{Name: "COPY", Sources: []*jetstream.StreamSource{
		{Name: "PAY", SubjectTransforms: []jetstream.SubjectTransformConfig{{Source: "pay.salary", Destination: "copy.salary"}}},
	}},
	{Name: "JOBS", Subjects: []string{"jobs.*"}, Retention: jetstream.WorkQueuePolicy},
	{Name: "KV_carts", Subjects: []string{"$KV.carts.>"}, MaxMsgsPerSubject: 1, AllowRollup: true, AllowDirect: true, DenyDelete: true},
}

var sampleConsumers = []struct{ stream, name, filter string }{{"ORDERS", "new", "orders.new"}, {"PAY", "export", "pay.salary"}, {"JOBS", "worker", "jobs.a"}}

// resetStreams replaces the account's streams with empty ones.
func resetStreams(w team.GrantWorld, js jetstream.JetStream) {
	w.MustSetUp("the streams", func(ctx context.Context) error {
		for _, config := range append(slices.Clone(sampleStreams), jetstream.StreamConfig{Name: "OWN"}) {
			if err := js.DeleteStream(ctx, config.Name); err != nil && !errors.Is(err, jetstream.ErrStreamNotFound) {
				return err
			}
		}
		for _, config := range sampleStreams {
			config.Storage = jetstream.MemoryStorage
			if _, err := js.CreateStream(ctx, config); err != nil {
				return err
			}
		}
		for _, c := range sampleConsumers {
			if _, err := js.CreateConsumer(ctx, c.stream, jetstream.ConsumerConfig{Durable: c.name, FilterSubject: c.filter}); err != nil {
				return err
			}
		}
		_, err := js.CreatePushConsumer(ctx, "PAY", jetstream.ConsumerConfig{Durable: "push", FilterSubject: "pay.bonus", DeliverSubject: "deliver.bonus"})
		return err
	})
}

// probe makes the same requests as a client library, but notices a rejection without waiting for a timeout.
type probe struct {
	team.GrantWorld
	account string              // the user's
	owner   jetstream.JetStream // has full access to the account with the streams
	witness *nats.Conn          // has full access to the user's account
	site    jetstream.JetStream // a client of the account's site, or nil
	user    *nats.Conn
	name    string
	works   map[string]bool // by question, such as "read --stream PAY"
}

// probeUser returns the questions about the user's own account to which the true answer is yes.
func probeUser(w team.GrantWorld, account string, owner, site jetstream.JetStream, person *team.Person) map[string]bool {
	resetStreams(w, owner)
	p := probe{w, account, owner, owner.Conn(), site, enterAccount(w, account, person), person.Name, map[string]bool{}}
	defer p.user.Close()
	p.call("STREAM.CREATE.OWN", `{"name":"OWN","subjects":["chat.hi"],"storage":"memory"}`)
	p.trySubscribing(enterAccount(w, account, person))
	p.tryFetching()
	p.tryAckingForOthers(p.ackSubjects("JOBS", "worker")...)
	if site != nil {
		p.tryMirroringAtSite()
	}
	p.tryPublishing()
	p.tryDeleting()
	p.recordDeletions()
	return p.works
}

func (p probe) record(verb string, targets ...string) {
	for _, target := range targets {
		p.works[verb+" "+target] = true
	}
}

func (p probe) recordRead(m *nats.Msg) {
	for _, s := range samples {
		inJSON := `"` + base64.StdEncoding.EncodeToString([]byte(s.subject)) + `"`
		if m != nil && (string(m.Data) == s.subject || strings.Contains(string(m.Data), inJSON)) {
			p.record("read", s.targets()...)
		}
	}
}

// isAccepted reports whether the server accepts what do sends as the user. Each rejection is a new error value.
func (p probe) isAccepted(do func() error) bool {
	before := p.user.LastError()
	team.NoError(p.T, errors.Join(do(), p.user.Flush()))
	return errors.Is(p.user.LastError(), before)
}

// subscribe returns nil if the server rejects the subscription.
func (p probe) subscribe(subject string) (sub *nats.Subscription) {
	if !p.isAccepted(func() (err error) { sub, err = p.user.SubscribeSync(subject); return err }) {
		return nil
	}
	return sub
}

func (p probe) newInbox() string { return strings.Replace(nats.NewInbox(), ".", "."+p.name+".", 1) }

func (p probe) await(sub *nats.Subscription, what string) *nats.Msg {
	m, err := sub.NextMsg(30 * time.Second)
	if err != nil && !errors.Is(err, nats.ErrNoResponders) {
		p.T.Fatalf("%s waits for %s: %v", p.name, what, err)
	}
	team.NoError(p.T, sub.Unsubscribe())
	return m
}

// request sends m and waits until it has been handled. reply is nil if the user can't see it.
func (p probe) request(m *nats.Msg) (reply *nats.Msg, isAccepted bool) {
	m.Reply = p.newInbox()
	sub := p.subscribe(m.Reply)
	hasInbox := sub != nil
	if !hasInbox {
		var err error
		sub, err = p.witness.SubscribeSync(m.Reply)
		team.NoError(p.T, errors.Join(err, p.witness.Flush()))
	}
	if !p.isAccepted(func() error { return p.user.PublishMsg(m) }) {
		team.NoError(p.T, sub.Unsubscribe())
		return nil, false
	}
	if reply = p.await(sub, m.Subject); !hasInbox {
		return nil, true
	}
	p.recordRead(reply)
	return reply, true
}

func (p probe) call(endpoint, body string) *nats.Msg {
	reply, _ := p.request(&nats.Msg{Subject: "$JS.API." + endpoint, Data: []byte(body)})
	return reply
}

// isStored reports whether the stream has the owner's message.
func (p probe) isStored(s sample, stream string) bool {
	body := fmt.Sprintf(`{"next_by_subj":%q}`, s.stored[stream])
	reply, err := p.owner.Conn().Request("$JS.API.STREAM.MSG.GET."+stream, []byte(body), 30*time.Second)
	team.NoError(p.T, err)
	return strings.Contains(string(reply.Data), base64.StdEncoding.EncodeToString([]byte(s.subject)))
}

func (p probe) waitForStored(s sample, want bool) {
	for stream := range s.stored {
		cluster.WaitFor(p.T, time.Minute, s.subject+" in "+stream, func() error {
			if p.isStored(s, stream) != want {
				return fmt.Errorf("stored: %t", !want)
			}
			return nil
		})
	}
}

// trySubscribing listens while the owner publishes every sample and fetches it again.
func (p probe) trySubscribing(listener *nats.Conn) {
	defer listener.Close()
	for _, config := range sampleStreams { // n1 must know the way to each stream before a listener hides "no responders"
		for _, subject := range config.Subjects {
			cluster.WaitReady(p.T, time.Minute, "a route to "+config.Name, func() error {
				rejected := nats.Header{jetstream.ExpectedStreamHeader: {"none"}}
				_, err := p.owner.Conn().RequestMsg(&nats.Msg{Subject: strings.NewReplacer("*", "a", ">", "a").Replace(subject), Header: rejected}, time.Second)
				return err
			})
		}
	}
	filters := []string{">", "*.*", "orders.>", "_INBOX.>", "shop.orders.eu.card"}
	for _, s := range samples {
		filters = append(filters, s.subject)
	}
	received := make(chan *nats.Msg, 10000)
	var subs []*nats.Subscription
	for _, filter := range filters {
		for _, queue := range []string{"", "workers"} {
			sub, err := listener.ChanQueueSubscribe(filter, queue, received)
			team.NoError(p.T, err)
			subs = append(subs, sub)
		}
	}
	team.NoError(p.T, listener.Flush())
	for _, s := range samples {
		if s.stored == nil {
			team.NoError(p.T, p.owner.Conn().Publish(s.subject, []byte(s.subject)))
			continue
		}
		_, err := p.owner.Conn().Request(s.subject, []byte(s.subject), 30*time.Second)
		team.NoError(p.T, err)
		p.waitForStored(s, true)
	}
	team.NoError(p.T, errors.Join(p.owner.Conn().Flush(), listener.Flush()))
	for _, sub := range subs {
		team.NoError(p.T, sub.Unsubscribe())
	}
	team.NoError(p.T, listener.Flush())
	for len(received) > 0 {
		p.recordRead(<-received)
	}
}

func (p probe) tryFetching() {
	if sub := p.subscribe("deliver.bonus"); sub != nil {
		p.recordRead(p.await(sub, "the push consumer"))
	}
	if p.subscribe(p.newInbox()) == nil {
		return
	}
	p.call("STREAM.MSG.GET.OWN", `{"seq":1}`)
	for i, s := range samples {
		for stream, subject := range s.stored {
			last := fmt.Sprintf(`{"last_by_subj":%q}`, subject)
			p.call("STREAM.MSG.GET."+stream, last)
			p.call("DIRECT.GET."+stream, last)
			p.call("DIRECT.GET."+stream+"."+subject, "")
			sub := p.subscribe(p.newInbox())
			config := fmt.Sprintf(`{"stream_name":%q,"config":{"filter_subject":%q,"deliver_subject":%q,"ack_policy":"none"}}`, stream, subject, sub.Subject)
			create := fmt.Sprintf("CONSUMER.CREATE.%s.own%d", stream, i)
			reply := p.call(create+"."+subject, config)
			if reply == nil { // a deny rule for the filter doesn't stop the form without it
				reply = p.call(create, config)
			}
			if reply != nil && !strings.Contains(string(reply.Data), `"error"`) {
				p.recordRead(p.await(sub, "a new consumer of "+subject))
			}
		}
	}
	for _, c := range sampleConsumers {
		m := p.call("CONSUMER.MSG.NEXT."+c.stream+"."+c.name, "1")
		if m == nil {
			p.tryFetchingWithAcks(c.stream, c.name)
			continue
		}
		if _, isAcked := p.request(&nats.Msg{Subject: m.Reply, Data: []byte("+ACK")}); isAcked && c.stream == "JOBS" {
			p.waitForStored(sampleOf(c.filter), false)
		}
	}
}

func (p probe) tryPublishing() {
	for _, s := range samples {
		if !p.isAccepted(func() error { return p.user.Publish(s.subject, nil) }) {
			continue
		}
		p.record("write", s.targets()...)
		if s.stored != nil {
			p.request(&nats.Msg{Subject: s.subject, Header: nats.Header{jetstream.MsgRollup: {jetstream.MsgRollupAll}}})
		}
	}
}

func (p probe) tryDeleting() {
	for _, config := range sampleStreams {
		p.call("STREAM.MSG.DELETE."+config.Name, `{"seq":1}`)
		p.call("STREAM.MSG.DELETE."+config.Name, `{"seq":2}`)
		p.call("STREAM.PURGE."+config.Name, "")
		config.Storage, config.MaxBytes = jetstream.MemoryStorage, 1
		tiny, err := json.Marshal(config)
		team.NoError(p.T, err)
		p.call("STREAM.UPDATE."+config.Name, string(tiny))
		p.call("STREAM.DELETE."+config.Name, "")
	}
}

// recordDeletions records the messages that any earlier attempt has removed.
func (p probe) recordDeletions() {
	for _, s := range samples {
		for stream, subject := range s.stored {
			if !p.isStored(s, stream) {
				p.record("delete", "--stream "+stream, subject, s.subject)
			}
		}
	}
}
