package streamio

import (
	"testing"
	"time"

	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/sys"
)

func TestRestoreWaitsForEachReplicaThatAnswers(t *testing.T) {
	for name, c := range map[string]struct {
		whole, replicas, answeringNodes int
		isReplicated                    bool
	}{
		"all three":             {3, 3, 3, true},
		"one is still copying":  {2, 3, 3, false},
		"a node is down":        {2, 3, 2, true},
		"one down, one copying": {1, 3, 2, false},
		"no majority":           {1, 3, 1, false},
		"one of two":            {1, 2, 1, false},
		"no answer":             {0, 3, 0, false},
	} {
		if got := hasEnoughReplicas(c.whole, c.replicas, c.answeringNodes); got != c.isReplicated {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestEachReplicaMustBeWhole(t *testing.T) {
	for name, c := range map[string]struct {
		edit    func(*sys.JszStream)
		isWhole bool
	}{
		"equal":             {func(*sys.JszStream) {}, true},
		"ahead by a source": {func(h *sys.JszStream) { h.State = jsapi.StreamState{Messages: 12, LastSeq: 12} }, true},
		"copying":           {func(h *sys.JszStream) { h.State = jsapi.StreamState{Messages: 9, LastSeq: 9} }, false},
		"emptied":           {func(h *sys.JszStream) { h.State.Messages = 0 }, false},
		"another identity":  {func(h *sys.JszStream) { h.Created = time.Unix(1, 0) }, false},
		"a lost position":   {func(h *sys.JszStream) { h.Consumers = []jsapi.ConsumerInfo{{Name: "c"}} }, false},
	} {
		w := testWriter(t, "")
		at := jsapi.Position{Delivered: pair(3, 3)}
		w.plannedStates = map[string]jsapi.ConsumerState{"c": {Position: at}}
		good := sys.JszStream{State: jsapi.StreamState{Messages: 10, LastSeq: 10}, Consumers: []jsapi.ConsumerInfo{{Name: "c", Position: at}}}
		third := good
		c.edit(&third)
		if err := w.CompareReplicas(map[string]map[string]sys.JszStream{"n1": {"S": good}, "n2": {"S": good}, "n3": {"S": third}}); (err == nil) != c.isWhole {
			t.Errorf("%s: %v", name, err)
		}
	}
}
