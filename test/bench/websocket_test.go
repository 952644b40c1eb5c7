package bench

import (
	"os"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
)

// BenchmarkWebSocket compares the latency over WebSocket with that of the NATS port. Both clients are on the same
// node, and take turns. It runs once, regardless of b.N.
func BenchmarkWebSocket(b *testing.B) {
	const rounds = 2000
	w, out := newWorld(b, cluster.Options{}), table{os.Stdout}
	out.head("%d messages of 256 bytes on each route, from Publish to the sender's own subscription.", rounds)
	urls := []string{w.NATSURL(1), "wss://" + strings.TrimPrefix(w.APIURL(1), "https://")}
	for _, kind := range []string{"plain", "durable"} {
		var sends []func()
		for i, url := range urls {
			id := bus.RoomID(kind + "-" + strings.Repeat("x", i+1))
			sends = append(sends, w.echoOver(b, url, id, bus.RoomOptions{Durable: kind == "durable"}))
		}
		took := make([][]time.Duration, len(sends))
		for range rounds {
			for i, send := range sends {
				began := time.Now()
				send()
				took[i] = append(took[i], time.Since(began))
			}
		}
		direct, bridged := quantile(took[0], 0.5), quantile(took[1], 0.5)
		out.row("median latency over WebSocket, "+kind+" room", "<= 1.3x", "%.2fx: %s, and %s on the NATS port",
			float64(bridged)/float64(direct), bridged.Round(time.Microsecond), direct.Round(time.Microsecond))
	}
}

// echoOver returns a function that publishes in a new room over a URL, and waits for the message.
func (w *world) echoOver(b *testing.B, url string, id bus.RoomID, options bus.RoomOptions) func() {
	p := w.AddUser("of-" + string(id))
	w.AddRoom(id, p, options)
	room, err := w.Connect(b, p, func(cfg *sdk.DialConfig) { cfg.URLs = []string{url} }).Room(b.Context(), id)
	if err != nil {
		b.Fatal(err)
	}
	arrived, payload := make(chan struct{}, 1), make([]byte, 256)
	if _, err := room.Subscribe(b.Context(), sdk.SubscribeOptions{}, func(sdk.Message) { arrived <- struct{}{} }); err != nil {
		b.Fatal(err)
	}
	return func() {
		if _, err := room.Publish(b.Context(), "t", payload); err != nil {
			b.Fatal(err)
		}
		select {
		case <-arrived:
		case <-time.After(time.Minute):
			b.Fatal("a message does not arrive")
		}
	}
}
