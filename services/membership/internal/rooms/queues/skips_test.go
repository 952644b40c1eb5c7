package queues

import (
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/services/membership/internal/guard/storecheck"
)

// A consumer is rewound only if it has passed a lost message while the damaged node may have led it.
func TestPassedRanges(t *testing.T) {
	verified := time.Unix(1000, 0)
	before, after := verified.Add(-time.Minute), verified.Add(time.Second)
	lost := []storecheck.SeqRange{{First: 20, Last: 29}}
	for name, c := range map[string]struct {
		leader      string
		leaderSince time.Time
		cursor      storecheck.Cursor
		checked     *checkedConsumer
		delivered   uint64
		want        []storecheck.SeqRange
	}{
		"the damaged node leads":     {"n3", before, storecheck.Cursor{After: 10, Since: verified}, nil, 40, lost},
		"it may have led":            {"n1", after, storecheck.Cursor{After: 10, Since: verified}, nil, 40, lost},
		"nobody knows since when":    {"n1", before, storecheck.Cursor{After: 10}, nil, 40, lost},
		"another has led all along":  {"n1", before, storecheck.Cursor{After: 10, Since: verified}, nil, 40, nil},
		"it had read them intact":    {"n3", before, storecheck.Cursor{After: 29, Since: verified}, nil, 40, nil},
		"it has not reached them":    {"n3", before, storecheck.Cursor{After: 10, Since: verified}, nil, 19, nil},
		"it is among them":           {"n3", before, storecheck.Cursor{After: 21}, nil, 24, []storecheck.SeqRange{{First: 22, Last: 24}}},
		"it was rewound already":     {"n1", after, storecheck.Cursor{After: 10}, &checkedConsumer{after: 19, leaderSince: after}, 40, nil},
		"its leader has since moved": {"n2", after, storecheck.Cursor{After: 10}, &checkedConsumer{after: 19, leaderSince: before}, 40, lost},
	} {
		d := &Damage{Node: "n3", Exposure: &storecheck.Exposure{Lost: lost, Consumers: map[string]storecheck.Cursor{"c": c.cursor}}}
		if c.checked != nil {
			d.consumers = map[string]checkedConsumer{"c": *c.checked}
		}
		info := &jetstream.ConsumerInfo{Name: "c", Cluster: &jetstream.ClusterInfo{Leader: c.leader, LeaderSince: &c.leaderSince}}
		if info.Delivered.Stream = c.delivered; !slices.Equal(d.possiblySkipped(info), c.want) {
			t.Errorf("%s: %v, want %v", name, d.possiblySkipped(info), c.want)
		}
	}
}

// A node that was off for a day must not make a queue repeat that day.
func TestPassedRangesEndWhereTheNodeStopped(t *testing.T) {
	d := &Damage{Node: "n3", Exposure: &storecheck.Exposure{
		Lost: []storecheck.SeqRange{{First: 20, Last: 29}}, Reached: map[string]uint64{"c": 19},
	}}
	info := &jetstream.ConsumerInfo{Name: "c", Cluster: &jetstream.ClusterInfo{Leader: "n1"}}
	if info.Delivered.Stream = 5000; len(d.possiblySkipped(info)) > 0 {
		t.Errorf("%v", d.possiblySkipped(info))
	}
}
