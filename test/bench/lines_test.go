package bench

import (
	"fmt"
	"os"
	"strconv"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
)

// BenchmarkLines compares a durable room with its bare stream, with the default limits: how
// many messages are stored, and how many one subscriber hears. It takes a few minutes, and
// runs once, regardless of b.N.
func BenchmarkLines(b *testing.B) {
	runBenchLines(b, roomScale{rounds: 7, clients: 32, crowd: 6400})
}

func runBenchLines(t testing.TB, s roomScale) {
	b := &roomBench{roomScale: s, table: table{os.Stdout}, t: t, w: newWorld(t, cluster.Options{}), kept: "kept"}
	b.ear = b.member("ear", 2)
	for c := range b.clients {
		b.mouths = append(b.mouths, b.member("mouth-"+strconv.Itoa(c), c%3+1))
		b.service(c)
	}
	b.room(b.kept, bus.RoomOptions{Durable: true, Retention: bus.Retention{MaxBytes: 256 << 20, MinAgeSeconds: 1}})
	b.bareEar = b.dialBare(2, b.ear)
	b.head("%d rounds of %d messages of 256 bytes.", s.rounds, s.crowd)
	payload := make([]byte, 256)
	bare := func(_, c int) error { return b.storeBare(c%b.clients, payload) }
	room := func(_, c int) error {
		_, err := b.mouths[c%b.clients].rooms[b.kept].Publish(b.t.Context(), "c", payload)
		return err
	}
	for _, m := range []struct {
		inFlight int
		aim      string
	}{{1, ">= 0.95x"}, {16, ">= 0.65x"}} {
		all := func(ask func(int, int) error) func() load {
			return func() load { return loading(b.t, b.clients*m.inFlight, b.crowd, ask) }
		}
		b.compare(fmt.Sprintf("stored a second, %d senders, %d in flight each", b.clients, m.inFlight), m.aim, all(bare), all(room))
	}
	ways := b.ways()[3:5] // bare JetStream, and the durable room
	hears := func(w *passage) func() load {
		return func() load {
			heard := *ways[0] // both have the same publishers
			heard.hear = w.hear
			return b.together(&heard)
		}
	}
	b.compare("heard a second, of bare publishers", ">= 0.8x", hears(ways[0]), hears(ways[1]))
	b.compare("published and heard a second", "", func() load { return b.together(ways[0]) }, func() load { return b.together(ways[1]) })
}

// compare measures something bare and in a room, in turn, and prints both rates, their ratio,
// and the processor time of each message.
func (b *roomBench) compare(name, aim string, bare, room func() load) {
	type way struct {
		who     string
		measure func() load
		loads   []load
		spent   [3][]float64
	}
	ways := []*way{{who: "bare", measure: bare}, {who: "durable room", measure: room}}
	room() // opens the lines
	for round := range b.rounds {
		for n := range ways {
			w, before := ways[(n+round)%2], b.cpu()
			w.loads = append(w.loads, w.measure())
			spent := b.cpu().since(before, b.crowd)
			for i, us := range []float64{spent.servers, spent.recorders, spent.clients} {
				w.spent[i] = append(w.spent[i], us)
			}
		}
	}
	for i, w := range ways {
		if i == 0 {
			b.row(name+", "+w.who, "", "%.0f", rateOf(w.loads))
		} else {
			b.row(name+", "+w.who, aim, "%.0f, %.2fx", rateOf(w.loads), medianRatio(w.loads, ways[0].loads, func(l load) float64 { return l.rate }))
		}
		b.row("  CPU of each: servers / recorders / clients", "", "%.0f / %.0f / %.0f us", median(w.spent[0]), median(w.spent[1]), median(w.spent[2]))
	}
}
