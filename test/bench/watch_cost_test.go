package bench

import (
	"fmt"
	"os"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/tick"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// BenchmarkWatchingCost compares what it costs this build and the last release to watch 10,000 consumers, of which a quarter have
// a backlog. Both clusters run at once, and are scraped alike. It runs once, regardless of b.N.
func BenchmarkWatchingCost(b *testing.B) {
	streams, consumersEach := sized(40, 4), sized(250, 10)
	user := team.NewPerson(b, "app")
	sides := []*watchedSide{startWatchedSide(b, "", user), startWatchedSide(b, cluster.Released(b, olderRelease), user)}
	for _, s := range sides {
		s.fill(b, streams, consumersEach, 1)
		for n := range streams / 4 {
			must(b, errorOf(s.conns["n1"].Request(fmt.Sprint("S", n), nil, stallTimeout)))
		}
	}
	for _, s := range sides {
		s.waitForConsumers(b, streams*consumersEach)
	}
	var services, servers [2][]float64
	readings := [2]map[time.Time]bool{{}, {}}
	for round := range sized(5, 1) {
		for i, s := range sides {
			services[i] = append(services[i], -s.usage().cpu(cluster.Membership))
			servers[i] = append(servers[i], -s.usage().cpu(cluster.NATS))
		}
		for range sized(4, 1) {
			<-tick.NextTick(time.Now(), 10*time.Second)
			cluster.Wait(b.Context(), 5*time.Second) // between two readings
			for i, s := range sides {
				must(b, s.scrape(b.Context()))
				found, err := s.SDK(b, s.Admin).Attention(b.Context())
				must(b, err)
				readings[i][found.MeasuredAt] = true
			}
		}
		for i, s := range sides {
			services[i][round] += s.usage().cpu(cluster.Membership)
			servers[i][round] += s.usage().cpu(cluster.NATS)
		}
	}
	out := table{os.Stdout}
	out.head("Watching %d consumers: this / %s.", streams*consumersEach, olderRelease)
	out.ratioRow("processor time of the membership services", "at most 1 within the range", services[0], services[1])
	out.ratioRow("processor time of the servers", "at most 1 within the range", servers[0], servers[1])
	out.row("memory of a membership service", "", "%.2fx", sides[0].usage().memory(cluster.Membership)/sides[1].usage().memory(cluster.Membership))
	out.row("readings, which are fewer if they take long", "", "%d, %d", len(readings[0]), len(readings[1]))
}

func (s *watchedSide) usage() *world { return &world{s.World} }

func (s *watchedSide) waitForConsumers(b *testing.B, want int) {
	api := s.SDK(b, s.Admin)
	cluster.WaitFor(b, 3*time.Minute, "all consumers to be listed", func() error {
		list, err := api.AppConsumers(b.Context(), bus.AppFiguresQuery{Limit: 1})
		if err == nil && list.Total != want {
			err = fmt.Errorf("%d are, and incomplete are %v", list.Total, list.Incomplete)
		}
		return err
	})
}
