package links

import (
	"fmt"
	"testing"
	"time"
)

// lost is a delay that stands for reports that do not come.
const lost = -1

// phase is a time in which the messages from one node to another, such as "12", take so many milliseconds.
type phase struct {
	seconds int
	delays  map[string]int64
}

func TestFaults(t *testing.T) {
	slow := map[string]int64{"21": 8000}
	cut := map[string]int64{"23": lost, "32": lost}
	for name, c := range map[string]struct {
		phases []phase
		want   string
	}{
		"distance":            {[]phase{{60, map[string]int64{"12": 200, "21": 200}}}, "[]"},
		"a wrong clock":       {[]phase{{60, map[string]int64{"12": 9000, "21": -9000}}}, "[]"},
		"a short queue":       {[]phase{{4, slow}}, "[]"},
		"short queues":        {[]phase{{4, slow}, {10, nil}, {4, slow}}, "[]"},
		"a lasting queue":     {[]phase{{10, slow}}, "[{2 1 congested 8000}]"},
		"batches":             {[]phase{{4, slow}, {2, nil}, {4, slow}}, "[{2 1 congested 8000}]"},
		"a growing queue":     {[]phase{{10, slow}, {16, map[string]int64{"21": lost}}}, "[{2 1 congested 8000}]"},
		"a drained queue":     {[]phase{{10, slow}, {8, nil}}, "[]"},
		"a short cut":         {[]phase{{8, cut}}, "[]"},
		"a cut":               {[]phase{{16, cut}}, "[{2 3 cut 0}]"},
		"a cut after a queue": {[]phase{{10, map[string]int64{"23": 8000}}, {24, cut}}, "[{2 3 cut 0}]"},
		"a mended cut":        {[]phase{{16, cut}, {2, nil}}, "[]"},
		"a dead node":         {[]phase{{60, map[string]int64{"31": lost, "32": lost, "13": lost, "23": lost}}}, "[]"},
	} {
		nodes := []string{"1", "2", "3"}
		for _, self := range nodes {
			var w Watcher
			now := time.Unix(1e9, 0)
			for _, p := range c.phases {
				var reports []Report
				for _, node := range nodes {
					r := Report{Node: node, Ahead: map[string]int64{}, IsFresh: p.delays[node+self] != lost}
					for _, from := range nodes {
						if delay := p.delays[from+node]; from != node && delay != lost {
							r.Ahead[from] = -delay
						}
					}
					reports = append(reports, r)
				}
				for range p.seconds / 2 {
					now = now.Add(2 * time.Second)
					w.Observe(reports, now)
				}
			}
			if got := fmt.Sprint(w.Faults()); got != c.want {
				t.Errorf("%s: node %s finds %s, want %s", name, self, got, c.want)
			}
		}
	}
}
