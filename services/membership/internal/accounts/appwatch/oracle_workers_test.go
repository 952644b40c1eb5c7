package appwatch

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
)

// habit is how a worker treats its messages.
type habit string

const (
	healthy   habit = "healthy"
	slow      habit = "slow"      // takes longJob for each, and says "in progress" if its ack wait is shorter
	batch     habit = "batch"     // rests between its runs, as its metadata says
	delaying  habit = "delaying"  // puts each message off once
	failing   habit = "failing"   // refuses every message
	hanging   habit = "hanging"   // takes every message, and never answers
	choking   habit = "choking"   // never answers to every fifth message
	dead      habit = "dead"      // ends after its lifetime, with one message taken
	paused    habit = "paused"    // its consumer is
	vanishing habit = "vanishing" // like dead, and then its consumer is deleted
	mistyped  habit = "mistyped"  // its filter matches no job of its work queue

	retrying  habit = "retrying"  // works on one message for over a reading, and then puts it off for as long, for ever
	repeating habit = "repeating" // lets the ack wait of each message pass three times
	skipping  habit = "skipping"  // like vanishing, and then its consumer is created again, for new messages
	resuming  habit = "resuming"  // the same, for all messages
	restoring habit = "restoring" // healthy, but a restore of its stream was interrupted
)

var habits = []habit{
	healthy, slow, batch, delaying, failing, hanging, choking, dead, paused, vanishing, mistyped,
	retrying, repeating, skipping, resuming, restoring,
}

func (h habit) deletesConsumer() bool { return h == vanishing || h == skipping || h == resuming }

const (
	longJob  = 80 * time.Second
	lifetime = 30 * time.Second
)

// settings are those of one stream, its consumer, its publisher and its worker.
type settings struct {
	Habit                          habit
	Retention, Storage, Mark       string
	Replicas, MaxMsgs              int
	MaxDeliver, MaxUnacked         int
	MaxAge, AckWait, Period, Delay time.Duration
	IsFiltered, IsPush, HasBackoff bool
}

func pick[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }

func pickSettings(random *rand.Rand, h habit) settings {
	s := settings{
		Habit:      h,
		Retention:  pick(random, "limits", "interest", "workqueue"),
		Storage:    pick(random, "file", "memory"),
		Replicas:   pick(random, 1, 3),
		MaxMsgs:    pick(random, 0, 0, 0, 25),
		MaxDeliver: pick(random, -1, -1, 1, 2, 3, 5),
		MaxUnacked: pick(random, 1000, 1000, 10),
		MaxAge:     pick(random, 0, 0, 45*time.Second, 75*time.Second, 150*time.Second),
		AckWait:    pick(random, 15*time.Second, 30*time.Second, 100*time.Second),
		Period:     pick(random, 4*time.Second, 7*time.Second, 23*time.Second),
		Delay:      pick(random, longJob, time.Hour),
		IsFiltered: pick(random, false, true),
		IsPush:     pick(random, false, false, true) && h != slow && h != batch,
	}
	s.HasBackoff = pick(random, false, true) && (s.MaxDeliver < 0 || s.MaxDeliver > 2)
	switch h {
	case mistyped:
		s.Retention = "workqueue"
	case retrying:
		s.keepMessages()
		s.MaxUnacked = 1
		s.AckWait = 30 * time.Second
	case repeating:
		s.keepMessages()
		s.AckWait = 15 * time.Second
		s.Period = 4 * time.Second
		s.IsFiltered = false // the guide says that a filter hides repeats
	case skipping:
		s.keepMessages()
		s.Retention = "limits" // a work queue refuses such a consumer
	case resuming:
		s.keepMessages()
	case restoring:
		s.Mark = pick(random, "unibus.restoring", "unibus.deferred-settings")
	}
	return s
}

// keepMessages lifts the limits, so that no loss is reported in place of the habit.
func (s *settings) keepMessages() {
	s.MaxMsgs, s.MaxAge, s.MaxDeliver, s.MaxUnacked, s.HasBackoff = 0, 0, -1, 1000, false
}

// fate is what became of one message.
type fate struct {
	publishedAt, ackedAt time.Time
	deliveries           int
	isDropped            bool // the server's advisory says that it was given up, or removed unacknowledged
}

// trial is a stream with one worker, and the record of its messages.
type trial struct {
	settings
	name   string
	nc     *nats.Conn
	clock  fastClock
	config dict // of its consumer

	mu    sync.Mutex
	fates map[uint64]*fate
}

func (tr *trial) note(seq uint64, change func(*fate)) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	if tr.fates[seq] == nil {
		tr.fates[seq] = &fate{}
	}
	change(tr.fates[seq])
}

func (tr *trial) create(t *testing.T) {
	stream := dict{
		"name": tr.name, "subjects": []string{tr.name + ".*"}, "retention": tr.Retention, "storage": tr.Storage,
		"num_replicas": tr.Replicas, "max_msgs": tr.MaxMsgs, "max_age": tr.clock.real(tr.MaxAge),
	}
	if tr.Mark != "" {
		stream["metadata"] = dict{tr.Mark: "{}"}
	}
	retry(t, func() error { return request(tr.nc, "$JS.API.STREAM.CREATE."+tr.name, stream, &dict{}) })
	config := dict{"ack_wait": tr.clock.real(tr.AckWait), "max_deliver": tr.MaxDeliver, "max_ack_pending": tr.MaxUnacked}
	if tr.HasBackoff {
		config["backoff"] = []time.Duration{tr.clock.real(tr.AckWait), tr.clock.real(time.Hour)}
	}
	if tr.IsPush {
		config["deliver_subject"] = "to." + tr.name
	}
	if tr.IsFiltered { // a healthy neighbour takes the other messages
		config["filter_subject"] = tr.name + ".job"
		tr.subscribe(t, "other."+tr.name, func(m *nats.Msg) { _ = m.Ack() })
		tr.addConsumer(t, "neighbour", dict{"filter_subject": tr.name + ".other", "deliver_subject": "other." + tr.name})
	}
	switch tr.Habit {
	case batch:
		config["metadata"] = dict{"unibus.max_rest": "2m"}
	case paused:
		config["pause_until"] = time.Now().Add(time.Hour)
	case mistyped:
		config["filter_subject"] = tr.name + ".jbo"
	}
	tr.config = config
	tr.addConsumer(t, "worker", config)
	tr.subscribe(t, "$JS.EVENT.ADVISORY.CONSUMER.*."+tr.name+".worker", func(m *nats.Msg) {
		var advisory struct {
			Seq uint64 `json:"stream_seq"`
		}
		isDrop := strings.Contains(m.Subject, "MAX_DELIVERIES") || strings.Contains(m.Subject, "MSG_TERMINATED")
		if isDrop && json.Unmarshal(m.Data, &advisory) == nil {
			tr.note(advisory.Seq, func(f *fate) { f.isDropped = true })
		}
	})
}

func (tr *trial) subscribe(t *testing.T, subject string, handle nats.MsgHandler) {
	_, err := tr.nc.Subscribe(subject, handle)
	must(t, err)
}

func (tr *trial) addConsumer(t *testing.T, name string, config dict) {
	config["durable_name"] = name
	config["ack_policy"] = "explicit"
	body := dict{"stream_name": tr.name, "config": config}
	retry(t, func() error { return request(tr.nc, "$JS.API.CONSUMER.CREATE."+tr.name+"."+name, body, &dict{}) })
}

func (tr *trial) publish(ctx context.Context) error {
	for tr.clock.pass(ctx, tr.Period) {
		var stored struct{ Seq uint64 }
		at := tr.clock.now()
		if err := request(tr.nc, tr.name+".job", nil, &stored); err != nil {
			return err
		}
		tr.note(stored.Seq, func(f *fate) { f.publishedAt = at })
		if !tr.IsFiltered {
			continue
		}
		if err := tr.nc.Publish(tr.name+".other", nil); err != nil {
			return err
		}
	}
	return nil
}

func (tr *trial) work(ctx context.Context, isMortal bool) error {
	inbox, err := tr.nc.SubscribeSync("to." + tr.name)
	if err != nil {
		return err
	}
	began := tr.clock.now()
	for {
		if !tr.IsPush {
			_ = tr.nc.PublishRequest("$JS.API.CONSUMER.MSG.NEXT."+tr.name+".worker", inbox.Subject, nil) // or the next call fails too
		}
		m, err := inbox.NextMsgWithContext(ctx)
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
		about, err := m.Metadata()
		if err != nil { // the pull has ended, as at a change of the leader
			tr.clock.pass(ctx, time.Second)
			continue
		}
		tr.note(about.Sequence.Stream, func(f *fate) { f.deliveries++ })
		if isMortal && tr.clock.now().Sub(began) > lifetime {
			return tr.die(ctx, inbox)
		}
		if err := tr.handle(ctx, m, about); err != nil {
			return err
		}
	}
}

func (tr *trial) die(ctx context.Context, inbox *nats.Subscription) error {
	if err := inbox.Unsubscribe(); err != nil || tr.Habit == dead {
		return err
	}
	tr.clock.pass(ctx, 2*lifetime)
	if err := request(tr.nc, "$JS.API.CONSUMER.DELETE."+tr.name+".worker", nil, &dict{}); err != nil || tr.Habit == vanishing {
		return err
	}
	if tr.Habit == skipping {
		tr.config["deliver_policy"] = "new"
	}
	if err := request(tr.nc, "$JS.API.CONSUMER.CREATE."+tr.name+".worker", dict{"stream_name": tr.name, "config": tr.config}, &dict{}); err != nil {
		return err
	}
	return tr.work(ctx, false)
}

func (tr *trial) handle(ctx context.Context, m *nats.Msg, about *nats.MsgMetadata) error {
	switch {
	case tr.Habit == hanging, tr.Habit == choking && about.Sequence.Stream%5 == 0:
		return nil
	case tr.Habit == repeating && about.NumDelivered <= 3:
		return nil
	case tr.Habit == retrying:
		tr.clock.pass(ctx, 12*time.Second)
		return m.NakWithDelay(tr.clock.real(12 * time.Second))
	case tr.Habit == failing:
		return m.NakWithDelay(tr.clock.real(8 * time.Second))
	case tr.Habit == delaying && about.NumDelivered == 1:
		return m.NakWithDelay(tr.clock.real(tr.Delay))
	case tr.Habit == slow:
		for end := tr.clock.now().Add(longJob); tr.clock.now().Before(end) && tr.clock.pass(ctx, 4*time.Second); {
			if tr.AckWait < longJob {
				_ = m.InProgress() // or the acknowledgement fails too
			}
		}
	}
	if err := m.Ack(); err != nil {
		return err
	}
	tr.note(about.Sequence.Stream, func(f *fate) { f.ackedAt = tr.clock.now() })
	if tr.Habit == batch && about.NumPending == 0 {
		tr.clock.pass(ctx, longJob)
	}
	return nil
}

// countLost returns how many of the worker's messages are lost by now.
func (tr *trial) countLost(t *testing.T) (lost uint64) {
	var info serverStream
	retry(t, func() error { return request(tr.nc, "$JS.API.STREAM.INFO."+tr.name, nil, &info) })
	tr.mu.Lock()
	defer tr.mu.Unlock()
	for seq, f := range tr.fates {
		isRemovedUnread := f.deliveries == 0 && seq < info.State.FirstSeq
		if f.isDropped || isRemovedUnread {
			lost++
		}
	}
	return lost
}

// countRepeats returns how often the worker has got a message that it had before.
func (tr *trial) countRepeats() (repeats int) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	for _, f := range tr.fates {
		repeats += max(f.deliveries-1, 0)
	}
	return repeats
}

// hasNearMiss reports whether a message was acknowledged within two readings of the moment at which a limit would remove it.
func (tr *trial) hasNearMiss() bool {
	ringTime := time.Duration(tr.MaxMsgs) * tr.Period
	if tr.IsFiltered && tr.Retention == "limits" {
		ringTime /= 2
	}
	tr.mu.Lock()
	defer tr.mu.Unlock()
	for _, f := range tr.fates {
		for _, kept := range []time.Duration{tr.MaxAge, ringTime} {
			if kept > 0 && !f.isDropped && f.ackedAt.Sub(f.publishedAt) > kept-2*pollInterval {
				return true
			}
		}
	}
	return false
}

func (tr *trial) String() string { return fmt.Sprintf("%s %+v", tr.name, tr.settings) }
