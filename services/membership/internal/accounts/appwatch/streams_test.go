package appwatch

import (
	"slices"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/jsapi"
)

// change edits the first stream on all nodes.
func (tr *trio) change(edit func(*serverStream)) {
	for _, server := range tr.servers {
		edit(&server.held.Streams[0])
	}
}

func startVanishing(t *testing.T, retention string) *trio {
	tr := newTrio(t)
	tr.replicate("n1")
	tr.change(func(s *serverStream) { s.Config.Retention = retention })
	tr.run(3, trioNodes...)
	tr.change(func(s *serverStream) { s.Consumers = nil })
	tr.run(4, trioNodes...)
	tr.want("n2", "ORDERS consumer_vanished")
	return tr
}

func TestVanishedConsumerIsListedForADay(t *testing.T) {
	tr := startVanishing(t, "interest")
	for _, node := range trioNodes {
		tr.restart(node)
		tr.run(2, trioNodes...)
	}
	tr.want("n1", "ORDERS consumer_vanished")
	for range 23 {
		tr.skip(time.Hour)
	}
	tr.want("n1", "ORDERS consumer_vanished")
	tr.skip(time.Hour)
	tr.want("n1", "ORDERS ok")
}

// skip lets time pass in which no node has read its server.
func (tr *trio) skip(d time.Duration) {
	tr.now = tr.now.Add(d)
	tr.run(1, trioNodes...)
}

// A new consumer ends the notice at once if it gets the backlog, and otherwise 15 minutes after its creation.
func TestNewConsumerEndsTheNotice(t *testing.T) {
	for _, tt := range []struct {
		retention, policy string
		deliveries        uint64
		want              string
	}{
		{"limits", "all", 5, "ok"},
		{"interest", "all", 5, "consumer_vanished"},
		{"limits", "new", 500, "consumer_vanished"},
		{"limits", "last", 500, "consumer_vanished"},
		{"limits", "by_start_sequence", 4, "ok"},
		{"limits", "by_start_time", 1, "consumer_vanished"},
	} {
		tr := startVanishing(t, tt.retention)
		tr.skip(time.Hour)
		again := newConsumer("billing")
		again.Created, again.Config.DeliverPolicy, again.Delivered.Deliveries = tr.now, tt.policy, tt.deliveries
		for range 2 {
			tr.change(func(s *serverStream) { s.Consumers = []serverConsumer{*again} })
			tr.run(1, trioNodes...)
			tr.want("n2", "ORDERS "+tt.want+", billing idle 0")
			again.Delivered.Deliveries += 100
		}
		tr.skip(15 * time.Minute)
		tr.want("n2", "ORDERS ok, billing idle 0")
	}
}

func TestWhatHasNotVanished(t *testing.T) {
	remove := func(tr *trio) {
		tr.run(1, trioNodes...)
		tr.change(func(s *serverStream) { s.Consumers = nil })
		tr.run(6, trioNodes...)
	}
	for name, happen := range map[string]func(*trio){
		"its leader's service is down": func(tr *trio) {
			tr.change(func(s *serverStream) { s.Group.Leader = "n2" })
			tr.run(20, "n2", "n3")
		},
		"the account is too large to read": func(tr *trio) { tr.servers["n1"].isTooLarge = true; remove(tr) },
		"its program was about to finish": func(tr *trio) {
			tr.change(func(s *serverStream) { s.Consumers[0].Delivered.Deliveries = 100 })
			remove(tr)
		},
		"its losses are intended": func(tr *trio) {
			tr.change(func(s *serverStream) { s.Consumers[0].Config.Metadata.Losses = "intended" })
			remove(tr)
		},
		"its stream was created again": func(tr *trio) {
			tr.change(func(s *serverStream) { s.Consumers, s.Created = nil, tr.now.Add(time.Second) })
			remove(tr)
		},
	} {
		tr := newTrio(t)
		tr.replicate("n1")
		tr.run(3, trioNodes...)
		happen(tr)
		if items, _ := tr.watchers["n2"].Attention(all); len(items) > 0 {
			t.Errorf("%s: %+v", name, items)
		}
	}
}

// COPY has mirrored 50 messages of ORDERS. The leader changes half-way.
func TestMirrorConditions(t *testing.T) {
	later := start.Add(time.Second)
	again := func(origin *serverStream, messages uint64) {
		origin.Created = later
		origin.State = jsapi.StreamState{Messages: messages, FirstSeq: 1, FirstTime: later, LastSeq: messages, LastTime: later}
	}
	for _, tt := range []struct {
		name string
		each func(mirror, origin *serverStream)
		want bus.AppCondition
	}{
		{"current", func(_, _ *serverStream) {}, bus.AppOK},
		{"never heard of", func(m, _ *serverStream) { m.Mirror.Silence = -1 }, bus.AppSilent},
		{"no more heartbeats", func(m, _ *serverStream) { m.Mirror.Silence += pollInterval }, bus.AppSilent},
		{"may rest", func(m, _ *serverStream) { m.Mirror.Silence, m.Config.Metadata.MaxRest = -1, "1h" }, bus.AppOK},
		{"one of two sources is silent", func(m, _ *serverStream) {
			m.Mirror, m.Sources = nil, []serverOrigin{{Name: "ORDERS", Silence: -1}, {Name: "ORDERS"}}
		}, bus.AppSilent},
		{"a growing lag", func(m, _ *serverStream) { m.Mirror.Lag += 50 }, bus.AppBehind},
		{"a steady lag", func(m, _ *serverStream) { m.Mirror.Lag = 5000 }, bus.AppOK},
		{"a new origin with fewer messages", func(_, o *serverStream) { again(o, 20) }, bus.AppDiverged},
		{"a new origin that has caught up", func(m, o *serverStream) { again(o, 76); m.State.LastSeq, m.State.LastTime = 76, later }, bus.AppDiverged},
		{"a namesake of an origin elsewhere", func(m, o *serverStream) { again(o, 20); m.Mirror.External = &jsapi.External{} }, bus.AppOK},
		{"a restored origin", func(_, o *serverStream) { o.Created = later }, bus.AppOK},
		{"a restored origin that keeps less", func(_, o *serverStream) { again(o, 60); o.State.FirstSeq = 51 }, bus.AppOK},
		{"an unfinished restore", func(m, _ *serverStream) { m.Config.Metadata.IsRestoring = true }, appRestoring},
		{"a restore without its last step", func(m, _ *serverStream) { m.Config.Metadata.HasDeferredSettings = true }, appRestoring},
	} {
		tr := newTrio(t)
		origin := newStream()
		origin.State = jsapi.StreamState{Messages: 50, FirstSeq: 1, FirstTime: start, LastSeq: 50, LastTime: start}
		mirror := *origin
		mirror.Name, mirror.Mirror = "COPY", &serverOrigin{Name: "ORDERS"}
		for round := range 8 {
			tt.each(&mirror, origin)
			mirror.Group.Leader = trioNodes[round/4]
			for _, server := range tr.servers {
				server.held.Streams = []serverStream{mirror, *origin}
			}
			tr.run(1, trioNodes...)
		}
		if list, _ := tr.watchers["n3"].Streams(bus.AppFiguresQuery{Stream: "COPY"}, all); list.Streams[0].Condition != tt.want {
			t.Errorf("%s: %+v", tt.name, list.Streams[0])
		}
		if sent := tr.watchers["n2"].pollers["shop"].lastPoll.Streams[0].Condition; sent != bus.AppOK {
			t.Errorf("%s: the report has the condition %s, which only the merge may add", tt.name, sent)
		}
	}
}

func TestWorkQueueWithoutConsumers(t *testing.T) {
	tr := newTrio(t)
	tr.replicate("n1")
	tr.change(func(s *serverStream) {
		s.Config.Retention, s.Config.MaxAge, s.Consumers = "workqueue", 75*time.Second, nil
	})
	tr.run(6, trioNodes...)
	tr.want("n2", "ORDERS ok")
	tr.run(1, trioNodes...)
	tr.want("n2", "ORDERS unmatched")
	tr.change(func(s *serverStream) { s.State.Messages, s.State.FirstSeq = 0, 6 })
	tr.run(1, trioNodes...)
	if list, _ := tr.watchers["n2"].Streams(bus.AppFiguresQuery{}, all); list.Streams[0].Condition != bus.AppLosing || list.Streams[0].Lost != 5 {
		t.Errorf("%+v", list)
	}
}

func TestReplicaWithAMessageOnItsWayIsCurrent(t *testing.T) {
	for peer, want := range map[jsapi.Peer]int{
		{Silence: time.Millisecond, Lag: 1}: 2, {Silence: time.Millisecond, Lag: 5000}: 1, {Silence: time.Minute}: 1, {}: 1,
	} {
		if _, current := groupMembers(jsapi.Cluster{Replicas: []jsapi.Peer{peer}}, "n1"); current != want {
			t.Errorf("with %+v, %d are current", peer, current)
		}
	}
}

// The list of streams, its graph and the list of consumers give one backlog, which is no larger than the stream.
func TestFiguresAgree(t *testing.T) {
	tr := newTrio(t)
	tr.replicate("n1")
	tr.run(3, trioNodes...)
	q := bus.AppFiguresQuery{Account: "shop"}
	before, _ := tr.watchers["n1"].Streams(q, all)
	tr.change(func(s *serverStream) { s.State.Messages, s.Consumers[0].Pending = 7, 8 })
	tr.run(1, trioNodes...)
	streams, _ := tr.watchers["n1"].Streams(q, all)
	consumers, _ := tr.watchers["n2"].Consumers(q, all)
	got := []uint64{streams.Streams[0].MaxPending, streams.History[len(streams.History)-1].MaxPending, consumers.Consumers[0].Pending}
	if !slices.Equal(got, []uint64{7, 7, 7}) || streams.Revision != consumers.Revision || streams.Revision == before.Revision {
		t.Errorf("%v at the revisions %s and %s, after %s", got, streams.Revision, consumers.Revision, before.Revision)
	}
}

func TestSeriesKeepsTheLastHour(t *testing.T) {
	var s series
	var want []uint64
	for minute := range uint64(200) {
		value := min(minute/3, 30)
		s, want = s.withValue(value), appendSample(want, value)
		if !slices.Equal(s.values(), want) {
			t.Fatalf("minute %d: %v, want %v", minute, s.values(), want)
		}
	}
}
