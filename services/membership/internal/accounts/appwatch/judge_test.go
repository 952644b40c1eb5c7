package appwatch

import (
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/jsapi"
)

var start = time.Date(2027, 1, 31, 12, 0, 0, 0, time.UTC)

func newStream() *serverStream {
	s := &serverStream{Name: "ORDERS", Created: start, Group: jsapi.Cluster{Leader: "n1"}}
	s.Config.Retention, s.Config.Discard, s.Config.Replicas = "limits", "old", 1
	s.State.FirstSeq, s.State.FirstTime = 1, start
	return s
}

func newConsumer(name string) *serverConsumer {
	c := &serverConsumer{Name: name, Created: start, Group: jsapi.Cluster{Leader: "n1"}}
	c.Config.AckWait = 30 * time.Second
	c.Config.AckPolicy = "explicit"
	return c
}

// scene is a stream with a consumer that a test changes between two readings.
type scene struct {
	s   *serverStream
	c   *serverConsumer
	now time.Time
}

// publish stores messages, of which the consumer's filter matches some.
func (sc *scene) publish(all, matching uint64) {
	sc.s.State.LastSeq += all
	sc.s.State.Messages += all
	sc.c.Pending += matching
	sc.c.Config.Filter = sc.c.Config.Filter || matching < all
}

// keep removes all but the newest messages, of which the consumer has yet to read pending.
func (sc *scene) keep(messages, pending uint64) {
	sc.s.State.Messages = min(sc.s.State.Messages, messages)
	sc.s.State.FirstSeq = sc.s.State.LastSeq - sc.s.State.Messages + 1
	sc.c.Pending = min(sc.c.Pending, pending)
}

// finish delivers and acknowledges messages of a consumer without a filter.
func (sc *scene) finish(n uint64) {
	sc.c.Pending -= n
	sc.c.Delivered = serverPosition{sc.c.Delivered.Deliveries + n, sc.s.State.LastSeq - sc.c.Pending, sc.now}
	sc.c.AckFloor = sc.c.Delivered
}

// take publishes messages, and delivers them at once.
func (sc *scene) take(n uint64) {
	sc.publish(n, n)
	sc.c.Pending -= n
	sc.c.Unacked += int(n)
	sc.c.Delivered = serverPosition{sc.c.Delivered.Deliveries + n, sc.s.State.LastSeq, sc.now}
}

// giveUp publishes messages that fail three times.
func (sc *scene) giveUp(n uint64) {
	sc.c.Config.MaxDeliver = 3
	sc.take(n)
	sc.c.Delivered.Deliveries += 2 * n
	sc.c.Unacked -= int(n)
	sc.c.Redelivered += int(n)
}

// bursts publishes once a minute, and finishes some messages at each reading.
func bursts(size, finished uint64) func(*scene) {
	return func(sc *scene) {
		if sc.now.Second() == 10 {
			sc.publish(size, size)
		}
		sc.finish(finished)
	}
}

// repeats finishes messages at each reading, after so many deliveries of each.
func repeats(messages, deliveries uint64) func(*scene) {
	return func(sc *scene) {
		sc.publish(messages, messages)
		sc.c.Delivered.Deliveries += messages * (deliveries - 1)
		sc.finish(messages)
	}
}

// onceAfter does something at one reading.
func onceAfter(d time.Duration, do func(*scene)) func(*scene) {
	return func(sc *scene) {
		if sc.now.Sub(start) == d {
			do(sc)
		}
	}
}

// settleAt shows all messages as acknowledged at one time, once the stream has removed them.
func settleAt(acked, removed time.Duration) func(*scene) {
	return func(sc *scene) {
		if sc.now.Sub(start) > removed {
			sc.keep(0, 0)
			sc.c.Unacked = 0
			sc.c.AckFloor = sc.c.Delivered
			sc.c.AckFloor.At = start.Add(acked)
		}
	}
}

func TestConsumerConditions(t *testing.T) {
	waiting := func(sc *scene) { sc.publish(50, 50) }
	taken := func(sc *scene) { sc.publish(1, 0); sc.c.Unacked, sc.c.Delivered = 1, serverPosition{1, 1, start} }
	expiring := func(sc *scene) { sc.take(1); sc.s.Config.MaxAge = 45 * time.Second }
	limited := func(sc *scene) { sc.s.Config.MaxMsgs = 50; sc.publish(50, 50) }
	for _, tt := range []struct {
		name        string
		first, each func(*scene)
		seconds     int
		want        bus.AppCondition
		lost        uint64
	}{
		{"no messages", nil, nil, 600, bus.AppIdle, 0},
		{"nobody takes its messages yet", waiting, nil, 50, bus.AppOK, 0},
		{"nobody takes its messages", waiting, nil, 60, bus.AppStalled, 0},
		{"paused", func(sc *scene) { waiting(sc); sc.c.IsPaused = true }, nil, 600, bus.AppPaused, 0},
		{"ephemeral", func(sc *scene) { waiting(sc); sc.c.Config.InactiveThreshold = time.Hour }, nil, 600, bus.AppOK, 0},
		{"steady backlog", waiting, func(sc *scene) { sc.publish(500, 500); sc.finish(500) }, 600, bus.AppOK, 0},
		{"growing backlog", nil, func(sc *scene) { sc.publish(30, 30); sc.finish(10) }, 70, bus.AppBehind, 0},
		{"slowly growing backlog", nil, func(sc *scene) { sc.publish(11, 11); sc.finish(10) }, 300, bus.AppOK, 0},
		{"works off a burst", func(sc *scene) { sc.publish(9000, 9000) }, func(sc *scene) { sc.finish(10) }, 600, bus.AppOK, 0},
		{"the leader keeps changing", waiting, func(sc *scene) {
			sc.c.Group.Leader += "x"
			sc.c.AckFloor.At = sc.now
		}, 60, bus.AppStalled, 0},
		{"acknowledges out of order", waiting, func(sc *scene) { sc.c.AckFloor.At = sc.now }, 600, bus.AppOK, 0},
		{"its worker has died", taken, nil, 60, bus.AppStalled, 0},
		{"a long job within its ack wait", func(sc *scene) { taken(sc); sc.c.Config.AckWait = 10 * time.Minute }, nil, 590, bus.AppOK, 0},
		{"a job beyond its ack wait", func(sc *scene) { taken(sc); sc.c.Config.AckWait = 10 * time.Minute }, nil, 600, bus.AppStalled, 0},
		{"named, and kept for a day", func(sc *scene) { waiting(sc); sc.c.Config.InactiveThreshold = 24 * time.Hour }, nil, 60, bus.AppStalled, 0},
		{"rests as it has said", func(sc *scene) { waiting(sc); sc.c.Config.Metadata.MaxRest = "15m" }, nil, 890, bus.AppOK, 0},
		{"rests as its stream has said", func(sc *scene) { waiting(sc); sc.s.Config.Metadata.MaxRest = "1d" }, nil, 890, bus.AppOK, 0},
		{"rests for longer", func(sc *scene) { waiting(sc); sc.c.Config.Metadata.MaxRest = "15m" }, nil, 900, bus.AppStalled, 0},
		{"a mistyped rest", func(sc *scene) { waiting(sc); sc.c.Config.Metadata.MaxRest = "15" }, nil, 60, bus.AppStalled, 0},
		{"delays every message", func(sc *scene) { sc.c.WaitingPulls = 1 }, func(sc *scene) { sc.take(20) }, 600, bus.AppOK, 0},
		{"a backlog that grows in bursts", nil, bursts(300, 5), 250, bus.AppBehind, 0},
		{"the same, just before a burst", nil, bursts(300, 5), 600, bus.AppBehind, 0},
		{"bursts that it nearly works off", nil, bursts(300, 40), 600, bus.AppBehind, 0},
		{"bursts that it works off", waiting, bursts(300, 50), 600, bus.AppOK, 0},
		{"gives up every message", nil, func(sc *scene) { sc.giveUp(5) }, 100, bus.AppLosing, 50},
		{"gives up as many as leave the stream", nil, func(sc *scene) {
			sc.giveUp(5)
			sc.keep(20, 0)
			sc.c.Redelivered = int(sc.s.State.Messages)
		}, 2000, bus.AppLosing, 1000},
		{"gave up some before it was watched", func(sc *scene) { sc.giveUp(5); sc.c.Created = start.Add(-time.Hour) }, nil, 100, bus.AppIdle, 0},
		{"gave up some long ago", func(sc *scene) { sc.giveUp(5) }, nil, 900, bus.AppIdle, 5},
		{"gives up on purpose", func(sc *scene) { sc.c.Config.Metadata.Losses = "intended" }, func(sc *scene) { sc.giveUp(5) }, 100, bus.AppIdle, 50},
		{"a burst passes between two readings", func(sc *scene) { limited(sc); sc.finish(50) }, func(sc *scene) {
			sc.publish(80, 80)
			sc.keep(50, 50)
			sc.finish(50)
		}, 10, bus.AppLosing, 30},
		{"its job expires", expiring, settleAt(45*time.Second, 45*time.Second), 60, bus.AppLosing, 1},
		{"its job is done just in time", expiring, settleAt(43*time.Second, 45*time.Second), 60, bus.AppIdle, 0},
		{"its job is purged", expiring, settleAt(25*time.Second, 25*time.Second), 60, bus.AppIdle, 0},
		{"a long job in progress", taken, func(sc *scene) { sc.c.Delivered.At = sc.now }, 600, bus.AppOK, 0},
		{"a message that was put off", func(sc *scene) { taken(sc); sc.c.WaitingPulls = 1 }, nil, 600, bus.AppOK, 0},
		{"fails on each delivery", func(sc *scene) { taken(sc); sc.c.WaitingPulls = 1 }, func(sc *scene) {
			sc.c.Delivered.Deliveries++
			sc.c.Redelivered = 1
			sc.c.Delivered.At = sc.now
		}, 60, bus.AppStalled, 0},
		{"puts its only message off again and again", func(sc *scene) { taken(sc); sc.c.Redelivered = 1 }, func(sc *scene) {
			sc.c.Delivered.Deliveries += uint64(sc.now.Second() / 10 % 2)
			sc.c.Delivered.At = sc.now
		}, 80, bus.AppStalled, 0},
		{"a long job in progress at its second attempt", taken, func(sc *scene) {
			sc.c.Delivered, sc.c.Redelivered = serverPosition{2, 1, sc.now}, 1
		}, 600, bus.AppOK, 0},
		{"delivers each message four times", nil, repeats(5, 4), 40, bus.AppRepeating, 0},
		{"delivers each message twice", nil, repeats(500, 2), 600, bus.AppIdle, 0},
		{"has repeated a burst", nil, onceAfter(time.Minute, repeats(120, 5)), 950, bus.AppRepeating, 0},
		{"has repeated it long ago", nil, onceAfter(time.Minute, repeats(120, 5)), 960, bus.AppIdle, 0},
		{"has repeated one message", nil, onceAfter(time.Minute, repeats(1, 500)), 100, bus.AppIdle, 0},
		{"has repeated before it was watched", repeats(120, 5), nil, 100, bus.AppIdle, 0},
		{"repeats as it has said", func(sc *scene) { sc.c.Config.Metadata.MaxRest = "1h" }, repeats(50, 4), 100, bus.AppIdle, 0},
		{"retention overtakes it", limited, func(sc *scene) { sc.publish(10, 10); sc.keep(50, 50) }, 70, bus.AppLosing, 70},
		{"retention overtakes a slow one", limited, func(sc *scene) { sc.finish(4); sc.publish(10, 10); sc.keep(50, 50) }, 30, bus.AppLosing, 18},
		{"keeps up with a full stream", limited, func(sc *scene) { sc.finish(20); sc.publish(20, 20); sc.keep(50, 50) }, 600, bus.AppOK, 0},
		{"only other subjects are removed", limited, func(sc *scene) { sc.finish(sc.c.Pending); sc.publish(100, 1); sc.keep(50, 1) }, 600, bus.AppOK, 0},
		{
			"its filter's messages are removed", func(sc *scene) { sc.s.Config.MaxMsgs = 50; sc.publish(50, 5) },
			func(sc *scene) { sc.publish(10, 0); sc.keep(50, sc.c.Pending-1) }, 30, bus.AppLosing, 3,
		},
		{"its messages expire", func(sc *scene) { waiting(sc); sc.s.Config.MaxAge = 10 * time.Second }, func(sc *scene) { sc.keep(0, 0) }, 20, bus.AppLosing, 50},
		{"a loss is forgotten", func(sc *scene) { waiting(sc); sc.s.Config.MaxAge = 10 * time.Second }, func(sc *scene) { sc.keep(0, 0) }, 920, bus.AppIdle, 50},
		{"a purge", func(sc *scene) { limited(sc); sc.s.Config.MaxAge = time.Hour }, func(sc *scene) { sc.keep(0, 0) }, 20, bus.AppIdle, 0},
		{"a bucket replaces values", func(sc *scene) { limited(sc); sc.s.Config.MaxPerSubject = 1 }, func(sc *scene) { sc.publish(10, 10); sc.keep(50, 50) }, 30, bus.AppOK, 0},
		{"paused, and overtaken", func(sc *scene) { limited(sc); sc.c.IsPaused = true }, func(sc *scene) { sc.publish(10, 10); sc.keep(50, 50) }, 30, bus.AppLosing, 30},
	} {
		sc := &scene{newStream(), newConsumer("billing"), start}
		if tt.first != nil {
			tt.first(sc)
		}
		r := evaluateConsumer("shop", sc.s, sc.c, nil, sc.now)
		for range tt.seconds / 10 {
			sc.now = sc.now.Add(10 * time.Second)
			if tt.each != nil {
				tt.each(sc)
			}
			r = evaluateConsumer("shop", sc.s, sc.c, r, sc.now)
		}
		if r.Condition != tt.want || r.Lost != tt.lost {
			t.Errorf("%s: %s with %d lost, want %s with %d", tt.name, r.Condition, r.Lost, tt.want, tt.lost)
		}
	}
}

// A worker hangs on both attempts, and each message leaves the stream soon after it was given up. So these never outnumber the
// unacknowledged ones, and their removal looks like acknowledgements.
func TestGivenUpMessagesThatLeaveSoon(t *testing.T) {
	sc := &scene{newStream(), newConsumer("billing"), start}
	sc.s.Config.MaxAge, sc.c.Config.MaxDeliver = 80*time.Second, 2
	var r *consumerRecord
	for reading := 1; reading <= 200; reading++ {
		sc.now = sc.now.Add(pollInterval)
		sc.take(5)
		sc.keep(40, 0)
		sc.c.Unacked = min(sc.c.Unacked, 30)
		sc.c.Redelivered = max(0, int(sc.s.State.Messages)-15)
		sc.c.AckFloor.At = sc.now
		if r = evaluateConsumer("shop", sc.s, sc.c, r, sc.now); (r.Condition == bus.AppLosing) != (reading > 8) {
			t.Fatalf("reading %d: %s", reading, r.Condition)
		}
	}
}

// Neither an outage nor the past of a deleted consumer with the same name counts against a consumer.
func TestStallBeginsAnew(t *testing.T) {
	s, c := newStream(), newConsumer("billing")
	c.Pending = 5
	first := evaluateConsumer("shop", s, c, nil, start)
	if r := evaluateConsumer("shop", s, c, first, start.Add(10*time.Minute)); r.Condition != bus.AppOK {
		t.Errorf("after an outage: %s", r.Condition)
	}
	c.Created = start.Add(time.Minute)
	if r := evaluateConsumer("shop", s, c, first, start.Add(time.Minute)); r.Condition != bus.AppOK {
		t.Errorf("created again: %s", r.Condition)
	}
}

func TestStreamConditions(t *testing.T) {
	for _, tt := range []struct {
		retention, discard string
		messages, bytes    uint64
		isSealed           bool
		want               bus.AppCondition
	}{
		{"limits", "old", 100, 1000, false, bus.AppOK},
		{"limits", "new", 80, 800, false, bus.AppOK},
		{"limits", "new", 81, 100, false, bus.AppNearlyFull},
		{"limits", "new", 100, 100, false, bus.AppFull},
		{"limits", "new", 3, 780, false, bus.AppFull}, // a fourth would not fit
		{"limits", "new", 100, 1000, true, bus.AppOK},
		{"workqueue", "old", 100, 1000, false, bus.AppNearlyFull},
		{"interest", "new", 0, 0, false, bus.AppOK},
	} {
		s := newStream()
		s.Config.MaxMsgs, s.Config.MaxBytes = 100, 1000
		s.Config.Retention, s.Config.Discard, s.Config.Sealed = tt.retention, tt.discard, tt.isSealed
		s.State.Messages, s.State.Bytes = tt.messages, uint64(tt.bytes)
		if got := s.condition(); got != tt.want {
			t.Errorf("%+v: %s", tt, got)
		}
	}
}
