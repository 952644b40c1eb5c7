package tier

import (
	"os"
	"time"
)

// Timed is for a test that asserts a promised time. make verify and make soak run it with the machine for itself, and with
// TimedEnv set.
const Timed Option = "Timed"

// TimedEnv is the environment variable that makes tests judge promised times.
const TimedEnv = "UNIBUS_TIMED"

// IsTimed reports whether this run judges promised times.
func IsTimed() bool { return os.Getenv(TimedEnv) != "" }

// Limit returns how long something may take: the promised time if this run judges it, and otherwise the generous time,
// which a slow machine meets too. The generous time must be shorter than any fallback that would hide the fault.
func Limit(promised, generous time.Duration) time.Duration {
	if IsTimed() {
		return promised
	}
	return generous
}
