package rollout

import (
	"regexp"
	"time"
)

// progressInterval is how often a wait repeats a reason in which only the progress of a copy has changed.
const progressInterval = 15 * time.Second

// progressPattern matches the parts of a reason that change all the time while a node copies: a clause that ends with a size, and
// nats-server's own error.
var progressPattern = regexp.MustCompile(`[^;]*[0-9] [KMG]iB|JetStream stream '.*`)

// WaitLog decides which reasons of a wait are printed. The zero value is ready for use.
type WaitLog struct {
	last      string
	printedAt time.Time
}

// IsDue reports whether a reason is to be printed now.
func (l *WaitLog) IsDue(reason string, now time.Time) bool {
	isProgress := progressPattern.ReplaceAllString(reason, "") == progressPattern.ReplaceAllString(l.last, "")
	if reason == l.last || (isProgress && now.Sub(l.printedAt) < progressInterval) {
		return false
	}
	l.last = reason
	l.printedAt = now
	return true
}
