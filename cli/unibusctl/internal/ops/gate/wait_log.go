package gate

import (
	"regexp"
	"time"
)

// progressInterval is how often a wait prints its reason again if only the progress of a copy has changed.
const progressInterval = 15 * time.Second

// progressPattern matches the parts of a reason that change all the time while a node copies replicas: a clause that
// ends with a size, and nats-server's own error.
var progressPattern = regexp.MustCompile(`[^;]*[0-9] [KMG]iB|JetStream stream '.*`)

// WaitLog limits how often a polling loop prints the reason why it is still waiting. The zero value is ready for use.
type WaitLog struct {
	last      string
	printedAt time.Time
}

// IsDue reports whether reason, the cause of a wait, should be printed now, and if so records it as printed. A new
// reason is always due, and an unchanged one never is. If only the progress figures in its text have changed, it is due
// at most once per progressInterval.
func (l *WaitLog) IsDue(reason string, now time.Time) bool {
	onlyProgressChanged := progressPattern.ReplaceAllString(reason, "") == progressPattern.ReplaceAllString(l.last, "")
	if reason == l.last || (onlyProgressChanged && now.Sub(l.printedAt) < progressInterval) {
		return false
	}
	l.last = reason
	l.printedAt = now
	return true
}
