package bench

import (
	"fmt"
	"os"
	"strconv"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
)

// BenchmarkLines compares a durable room with its bare stream, with the default limits: how many
// messages are stored, and how many one subscriber receives. It takes a few minutes, and runs once,
// regardless of b.N.
func BenchmarkLines(b *testing.B) {
	runBenchLines(b, roomScale{rounds: sized(7, 2), clients: 32, concurrent: 6400})
}

func runBenchLines(t testing.TB, s roomScale) {
	b := &roomBench{roomScale: s, table: table{os.Stdout}, t: t, w: newWorld(t, cluster.Options{}), durableRoom: "kept"}
	b.subscriber = b.member("ear", 2)
	for c := range b.clients {
		b.publishers = append(b.publishers, b.member("mouth-"+strconv.Itoa(c), c%3+1))
		b.service(c)
	}
	b.room(b.durableRoom, bus.RoomOptions{Durable: true, Retention: bus.Retention{MaxBytes: 256 << 20, MinAgeSeconds: 1}})
	b.bareSubscriber = b.dialBare(2, b.subscriber)
	b.head("%d rounds of %d messages of 256 bytes.", s.rounds, s.concurrent)
	payload := make([]byte, 256)
	bare := func(_, c int) error { return b.storeBare(c%b.clients, payload) }
	room := func(_, c int) error {
		_, err := b.publishers[c%b.clients].rooms[b.durableRoom].Publish(b.t.Context(), "c", payload)
		return err
	}
	for _, m := range []struct {
		inFlight int
		aim      string
	}{{1, ">= 1x"}, {16, ">= 0.65x"}} {
		all := func(ask func(int, int) error) func() loadResult {
			return func() loadResult { return runLoad(b.t, b.clients*m.inFlight, b.concurrent, ask) }
		}
		b.compare(fmt.Sprintf("stored a second, %d senders, %d in flight each", b.clients, m.inFlight), m.aim, all(bare), all(room))
	}
	ways := b.deliveryPaths()[3:5] // bare JetStream, and the durable room
	hears := func(w *deliveryPath) func() loadResult {
		return func() loadResult {
			heard := *ways[0] // both have the same publishers
			heard.subscribe = w.subscribe
			return b.sendConcurrently(&heard)
		}
	}
	b.compare("heard a second, of bare publishers", ">= 0.8x", hears(ways[0]), hears(ways[1]))
	b.compare("published and heard a second", ">= 0.75x",
		func() loadResult { return b.sendConcurrently(ways[0]) }, func() loadResult { return b.sendConcurrently(ways[1]) })
}

// compare measures something bare and in a room, in turn, and prints both rates, their ratio,
// and the processor time of each message.
func (b *roomBench) compare(name, aim string, bare, room func() loadResult) {
	type way struct {
		who     string
		measure func() loadResult
		loads   []loadResult
		spent   [3][]float64
	}
	ways := []*way{{who: "bare", measure: bare}, {who: "durable room", measure: room}}
	room() // opens the publish streams
	for round := range b.rounds {
		for n := range ways {
			w, before := ways[(n+round)%2], b.cpu()
			w.loads = append(w.loads, w.measure())
			spent := b.cpu().since(before, b.concurrent)
			for i, us := range []float64{spent.servers, spent.recorders, spent.clients} {
				w.spent[i] = append(w.spent[i], us)
			}
		}
	}
	for i, w := range ways {
		if i == 0 {
			b.row(name+", "+w.who, "", "%.0f", rateOf(w.loads))
		} else {
			b.row(name+", "+w.who, aim, "%.0f, %.2fx",
				rateOf(w.loads), medianRatio(w.loads, ways[0].loads, func(l loadResult) float64 { return l.rate }))
		}
		b.row("  CPU of each: servers / recorders / clients", "", "%.0f / %.0f / %.0f us",
			median(w.spent[0]), median(w.spent[1]), median(w.spent[2]))
	}
}
