package accounts

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// Random streams, whose settings have changed since they stored their messages, are the same after a backup and a restore. Each
// consumer then gets what it would have got, and beyond that only messages that it has had before.
func TestRandomStreamsSurviveARestore(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const streams = 24
	seed := tier.Seed(t)
	s := startBackupSite(t, "shop streams=100")
	shop := s.enter(t, 1, "shop")
	var all []*randomStream
	for n := range uint64(streams) {
		r := &randomStream{t: t, js: shop, random: rand.New(rand.NewPCG(seed, n))}
		r.live(fmt.Sprint("S", n))
		all = append(all, r)
	}
	// The second backup is of restored streams, whose consumers are younger than their messages.
	for _, file := range []string{"first.backup", "second.backup"} {
		for _, r := range all {
			r.before = r.dump()
		}
		s.want(t, 0, s.create(file))
		for _, r := range all {
			if file == "first.backup" {
				r.learnWhatIsDue()
			}
			noError(t, shop.DeleteStream(t.Context(), r.config.Name))
		}
		s.want(t, 0, s.restore(file, "--account", "shop"))
		for _, r := range all {
			if after := r.dump(); !slices.Equal(after, r.before) {
				t.Errorf("after %q, %s has restored\n%s\nwant\n%s", r.steps, file, strings.Join(after, "\n"), strings.Join(r.before, "\n"))
			}
		}
	}
	for _, r := range all {
		r.checkDeliveries(false)
		noError(t, shop.DeleteStream(t.Context(), r.config.Name))
	}
	s.want(t, 0, s.restore("first.backup", "--account", "shop"))
	for _, r := range all {
		r.checkDeliveries(true)
	}
}

// randomStream is a stream with a random life.
type randomStream struct {
	t      *testing.T
	js     jetstream.JetStream
	random *rand.Rand

	config    jetstream.StreamConfig
	stream    jetstream.Stream
	lastSeq   uint64
	consumers []*randomConsumer
	steps     []string
	before    []string
}

type randomConsumer struct {
	config         jetstream.ConsumerConfig
	had            []uint64
	unacknowledged []uint64
	due            []uint64 // what it would get without a restore

	hasSeenDeletion bool
}

func oneOf[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }

func (r *randomStream) live(name string) {
	r.config = jetstream.StreamConfig{
		Name: name, Subjects: []string{name + ".>"}, Replicas: oneOf(r.random, 1, 3, 3),
		Retention:   oneOf(r.random, jetstream.LimitsPolicy, jetstream.LimitsPolicy, jetstream.LimitsPolicy, jetstream.InterestPolicy, jetstream.WorkQueuePolicy),
		Compression: oneOf(r.random, jetstream.NoCompression, jetstream.S2Compression), FirstSeq: oneOf[uint64](r.random, 0, 0, 20),
		AllowMsgTTL: oneOf(r.random, false, true), MaxMsgsPerSubject: oneOf[int64](r.random, -1, -1, 1, 5),
	}
	var err error
	r.stream, err = r.js.CreateStream(r.t.Context(), r.config)
	noError(r.t, err)
	r.publish()
	for range 8 {
		oneOf(r.random, r.publish, r.publish, r.addConsumer, r.addConsumer, r.addConsumer, r.consume, r.deleteMessage, r.change)()
	}
	r.publish()
	r.consume()
	for range 3 {
		r.change()
	}
}

func (r *randomStream) log(format string, args ...any) {
	r.steps = append(r.steps, fmt.Sprintf(format, args...))
}

// isRefusal reports whether the servers have refused a request, as they do with some random ones. Any other error ends the test.
func (r *randomStream) isRefusal(err error) bool {
	r.t.Helper()
	var refusal jetstream.JetStreamError
	if err != nil && !errors.As(err, &refusal) {
		r.t.Fatalf("%s after %q: %v", r.config.Name, r.steps, err)
	}
	return err != nil
}

func (r *randomStream) publish() {
	for range 1 + r.random.IntN(10) {
		m := nats.NewMsg(r.config.Name + "." + oneOf(r.random, "a", "a", "b", "c"))
		m.Data = make([]byte, oneOf(r.random, 0, 10, 100, 3000))
		if r.config.AllowMsgTTL && r.random.IntN(3) == 0 {
			m.Header.Set("Nats-TTL", oneOf(r.random, "never", "24h"))
		}
		if ack, err := r.js.PublishMsg(r.t.Context(), m); !r.isRefusal(err) {
			r.lastSeq = ack.Sequence
		}
	}
	r.log("publish up to %d", r.lastSeq)
}

func (r *randomStream) deleteMessage() {
	seq := r.lastSeq - min(r.lastSeq, r.random.Uint64N(5))
	if !r.isRefusal(r.stream.DeleteMsg(r.t.Context(), seq)) {
		r.log("delete %d", seq)
		for _, c := range r.consumers {
			c.hasSeenDeletion = true
		}
	}
}

func (r *randomStream) addConsumer() {
	config := jetstream.ConsumerConfig{
		Durable: fmt.Sprint("c", len(r.consumers)), AckWait: time.Hour, FilterSubject: r.config.Name + "." + oneOf(r.random, "a", "b", ">", ">"),
		AckPolicy: oneOf(r.random, jetstream.AckExplicitPolicy, jetstream.AckExplicitPolicy, jetstream.AckAllPolicy),
		DeliverPolicy: oneOf(r.random, jetstream.DeliverAllPolicy, jetstream.DeliverNewPolicy, jetstream.DeliverLastPolicy,
			jetstream.DeliverLastPerSubjectPolicy, jetstream.DeliverByStartSequencePolicy, jetstream.DeliverByStartTimePolicy),
		Replicas: oneOf(r.random, 0, 0, 1, r.config.Replicas),
	}
	switch {
	case r.config.Retention == jetstream.WorkQueuePolicy:
		config.DeliverPolicy, config.AckPolicy = jetstream.DeliverAllPolicy, jetstream.AckExplicitPolicy
	case config.DeliverPolicy == jetstream.DeliverByStartSequencePolicy:
		config.OptStartSeq = 1 + r.random.Uint64N(r.lastSeq+10)
	case config.DeliverPolicy == jetstream.DeliverByStartTimePolicy:
		config.OptStartTime = new(time.Now().Add(oneOf(r.random, 0, time.Hour)))
		if m, err := r.stream.GetMsg(r.t.Context(), r.lastSeq-min(r.lastSeq, r.random.Uint64N(8))); !r.isRefusal(err) {
			config.OptStartTime = &m.Time
		}
	}
	if _, err := r.stream.CreateConsumer(r.t.Context(), config); !r.isRefusal(err) {
		r.consumers = append(r.consumers, &randomConsumer{config: config})
		r.log("add %s: %s %d of %s", config.Durable, config.DeliverPolicy, config.OptStartSeq, config.FilterSubject)
	}
}

// fetch calls each for at most limit messages that a consumer has ready.
//
// FetchNoWait wouldn't do, because it silently gives up after a second. On a busy machine, the server could then deliver
// messages that the test never learns about.
func (r *randomStream) fetch(c *randomConsumer, limit int, each func(m *nats.Msg, seq uint64)) {
	r.t.Helper()
	_, err := r.stream.Consumer(r.t.Context(), c.config.Durable) // fails if the consumer is missing
	noError(r.t, err)

	nc := r.js.Conn()
	sub, err := nc.SubscribeSync(nc.NewInbox())
	noError(r.t, err)
	defer func() { _ = sub.Unsubscribe() }()
	subject := "$JS.API.CONSUMER.MSG.NEXT." + r.config.Name + "." + c.config.Durable
	noError(r.t, nc.PublishRequest(subject, sub.Subject, fmt.Appendf(nil, `{"batch":%d,"no_wait":true}`, limit)))

	for range limit {
		m, err := sub.NextMsg(cluster.Patience)
		if err != nil { // nobody answers during an election
			r.t.Logf("a fetch from %s of %s has failed: %v", c.config.Durable, r.config.Name, err)
			return
		}
		if m.Header.Get("Status") != "" { // no more messages are ready
			return
		}
		meta, err := m.Metadata()
		noError(r.t, err)
		each(m, meta.Sequence.Stream)
	}
}

func (r *randomStream) consume() {
	for _, c := range r.consumers {
		if r.random.IntN(4) == 0 {
			continue
		}
		// The servers may remove such a message although it is pending, without any backup: see
		// TestFollowersForgetTheLastValueOfASubject in test/upstream.
		isLastPerSubject := c.config.DeliverPolicy == jetstream.DeliverLastPerSubjectPolicy
		mayForgetPending := isLastPerSubject && r.config.Retention == jetstream.InterestPolicy && r.config.Replicas > 1
		r.fetch(c, 1+r.random.IntN(3), func(m *nats.Msg, seq uint64) {
			c.had = append(c.had, seq)
			if r.random.IntN(3) > 0 && !mayForgetPending {
				c.unacknowledged = append(c.unacknowledged, seq)
				return
			}
			noError(r.t, m.AckSync(nats.AckWait(cluster.Patience)))
			if c.config.AckPolicy == jetstream.AckAllPolicy {
				c.unacknowledged = nil
			}
		})
		r.log("%s has had %d, and not acknowledged %d", c.config.Durable, c.had, c.unacknowledged)
	}
}

func (r *randomStream) change() {
	c := r.config
	changes := []struct {
		name  string
		apply func()
	}{
		{"max_msg_size", func() { c.MaxMsgSize = 50 }},
		{"first_seq", func() { c.FirstSeq = 1000 }},
		{"max_consumers", func() { c.MaxConsumers = 1 }},
		{"consumer_limits", func() {
			c.ConsumerLimits = jetstream.StreamConsumerLimits{InactiveThreshold: time.Hour, MaxAckPending: 5000}
		}},
		{"max_msgs", func() { c.MaxMsgs = 12 }},
		{"max_bytes", func() { c.MaxBytes = 10_000 }},
		{"max_age", func() { c.MaxAge = 24 * time.Hour }},
		{"max_msgs_per_subject", func() { c.MaxMsgsPerSubject = oneOf[int64](r.random, -1, 2) }},
		{"discard", func() { c.Discard, c.DiscardNewPerSubject = jetstream.DiscardNew, c.MaxMsgsPerSubject > 0 }},
		{"compression", func() { c.Compression = 1 - c.Compression }},
		{"allow_msg_ttl", func() { c.AllowMsgTTL = true }},
		{"subject_delete_marker_ttl", func() { c.SubjectDeleteMarkerTTL, c.AllowMsgTTL, c.AllowRollup = time.Hour, true, true }},
		{"allow_msg_schedules", func() { c.AllowMsgSchedules, c.AllowRollup = true, true }},
		{"subjects", func() { c.Subjects = []string{c.Name + ".a", c.Name + ".b", c.Name + ".c", "other." + c.Name} }},
		{"republish", func() { c.RePublish = &jetstream.RePublish{Source: ">", Destination: "copies.>"} }},
		{"deny_delete", func() { c.DenyDelete = true }},
		{"metadata", func() { c.Metadata = map[string]string{"team": "shop"} }},
		{"retention", func() { c.Retention = jetstream.LimitsPolicy }},
		// The servers accept the seal of a stream with rollups, and then fail to apply it.
		{"sealed", func() { c.Sealed = !c.AllowRollup }},
	}
	// Prefer the first changes, because the servers check messages and consumers against these settings.
	change := changes[r.random.IntN(oneOf(r.random, 4, len(changes)))]
	if c.Sealed {
		return
	}
	change.apply()
	if changed, err := r.js.UpdateStream(r.t.Context(), c); !r.isRefusal(err) {
		r.config = changed.CachedInfo().Config
		r.log("change %s", change.name)
	}
}

// dump returns dumpStream, and the settings of the consumers.
func (r *randomStream) dump() []string {
	lines := dumpStream(r.t, r.js, r.config.Name)
	for _, c := range r.consumers {
		consumer, err := r.stream.Consumer(r.t.Context(), c.config.Durable)
		noError(r.t, err)
		config := consumer.CachedInfo().Config
		if config.DeliverPolicy == jetstream.DeliverLastPerSubjectPolicy { // a restore may pause it for a moment
			config.PauseUntil, config.Metadata = nil, nil
		}
		line, err := json.Marshal(config)
		noError(r.t, err)
		lines = append(lines, string(line))
	}
	return lines
}

// drain returns all that a consumer gets, which must include due.
func (r *randomStream) drain(c *randomConsumer, due []uint64) (got []uint64) {
	r.t.Helper()
	cluster.WaitFor(r.t, 3*cluster.Patience, "the messages of "+r.config.Name, func() error {
		had := len(got)
		for range 4 { // a fetch ends at a subject's last message if that has been deleted
			r.fetch(c, 100, func(_ *nats.Msg, seq uint64) { got = append(got, seq) })
		}
		isLacking := slices.ContainsFunc(due, func(seq uint64) bool { return !slices.Contains(got, seq) })
		if len(got) > had || isLacking {
			return fmt.Errorf("after %q, %s gets %d, want %d", r.steps, c.config.Durable, got, due)
		}
		return nil
	})
	return got
}

func (r *randomStream) learnWhatIsDue() {
	for _, c := range r.consumers {
		c.due = slices.DeleteFunc(slices.Clone(c.unacknowledged), func(seq uint64) bool {
			_, err := r.stream.GetMsg(r.t.Context(), seq)
			return r.isRefusal(err)
		})
		c.due = append(c.due, r.drain(c, nil)...)
	}
}

// checkDeliveries drains the consumers. A consumer that begins with the last message of each subject may get earlier messages
// after a second restore, or if such a message has been deleted.
func (r *randomStream) checkDeliveries(isFirstRestore bool) {
	for _, c := range r.consumers {
		got := r.drain(c, c.due)
		isNew := func(seq uint64) bool { return !slices.Contains(c.due, seq) && !slices.Contains(c.had, seq) }
		mayGetOthers := (!isFirstRestore || c.hasSeenDeletion) && c.config.DeliverPolicy == jetstream.DeliverLastPerSubjectPolicy
		if !slices.IsSorted(got) || (slices.ContainsFunc(got, isNew) && !mayGetOthers) {
			r.t.Errorf("%s after %q: %s gets %d, want %d", r.config.Name, r.steps, c.config.Durable, got, c.due)
		}
	}
}
