package cmdutil

import (
	"maps"
	"sync"
	"time"

	"unibus.internal/bus/client"
)

// alertRepeatInterval is the shortest time between two identical warnings about an encrypted room.
const alertRepeatInterval = time.Minute

// newAlertPrinter returns a function that prints security warnings about encrypted rooms, suppressing repeats. Without that, a
// member who joined late would get the same warning for every earlier message.
func newAlertPrinter(a *App) func(client.Alert) {
	var mu sync.Mutex
	printedAt := map[string]time.Time{}

	return func(alert client.Alert) {
		mu.Lock()
		defer mu.Unlock()

		now := a.Now()
		text := alert.Err.Error()
		maps.DeleteFunc(printedAt, func(_ string, at time.Time) bool { return now.Sub(at) >= alertRepeatInterval })
		if _, repeated := printedAt[text]; !repeated {
			printedAt[text] = now
			a.Warn(alert.Err)
		}
	}
}
