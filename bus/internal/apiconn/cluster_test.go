package apiconn

import (
	"log/slog"
	"testing"
	"time"
)

// A request that was refused after two minutes on its way shows a wrong clock only if the node's time lies outside of them.
func TestDelayIsNoWrongClock(t *testing.T) {
	signed := time.Date(2027, 1, 31, 12, 0, 0, 0, time.UTC)
	for date, want := range map[time.Duration]bool{90 * time.Second: false, 2 * time.Minute: false, time.Hour: true, -time.Hour: true} {
		warned := false
		c := New([]string{"https://n1.invalid"}, Config{
			Log:     slog.New(slog.DiscardHandler),
			Now:     func() time.Time { return signed.Add(2 * time.Minute) },
			OnClock: func(time.Duration) { warned = true },
		})
		repeats := c.CorrectClock(0, &Response{signedAt: signed, date: signed.Add(date)})
		if isCorrected := c.clockOffsets[0] != 0; !repeats || warned != want || isCorrected != want {
			t.Errorf("dated %s after the signature: repeats %t, warned %t, offset %s", date, repeats, warned, c.clockOffsets[0])
		}
	}
}
