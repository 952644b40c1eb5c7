package tier

import (
	"os"
	"time"
)

// Timed is for a test that asserts a promised time. cmd/verify runs it with TimedEnv set, on a host that is idle apart
// from a few other Timed tests. If it is busy enough to disturb those, mark it Alone too.
const Timed Option = "Timed"

// TimedEnv is the environment variable that makes tests enforce promised times.
const TimedEnv = "UNIBUS_TIMED"

// IsTimed reports whether this run enforces promised times.
func IsTimed() bool { return os.Getenv(TimedEnv) != "" }

// Limit returns how long something may take: the promised time if this run enforces it, and otherwise the generous
// time, which a slow host also meets. The generous time must be shorter than any fallback that would hide the bug.
func Limit(promised, generous time.Duration) time.Duration {
	if IsTimed() {
		return promised
	}
	return generous
}
