package controls

import (
	"fmt"
	"slices"
)

// Points let a test delay a program at one point and move its wall clock, by its
// environment: UNIBUS_DELAY_REPLY=2s, UNIBUS_CLOCK_SKEW=-5s. One build has them all.
var Points = slices.Concat(
	[]Edit{
		environment("internal/control/lease/view.go"),
		{"internal/control/lease/view.go", "cfg.Now = time.Now", `skew, _ := time.ParseDuration(env.Getenv("UNIBUS_CLOCK_SKEW"))
		cfg.Now = func() time.Time { return time.Now().Add(skew) }`},
		environment("services/membership/internal/node/node.go"),
		{"services/membership/internal/node/node.go", "return now().Round(0)", `skew, _ := time.ParseDuration(env.Getenv("UNIBUS_CLOCK_SKEW"))
	return now().Round(0).Add(skew)`},
	},
	pause("services/authcallout/internal/callout/callout.go", "// The decision is valid only under the lease on the cached access records.", "REPLY", "true"),
	pause("services/membership/internal/rooms/recorder/store.go", "r.storeMessage(room, message, func", "RECORD", "true"),
	pause("internal/control/admin/live.go", "result, err := do()", "MUTATE", "true"),
	pause("services/membership/internal/api/blobs.go", "stored, err = upload.Commit(", "BLOB", "true"),
	// A View pauses before each record that it applies. Pausing at barriers too would keep
	// the feed from ever catching up.
	pause("internal/control/lease/feed_apply.go", "v.mu.Lock()\n\tv.data.advance(r)", "APPLY", "!strings.HasPrefix(r.Key, stream.BarrierPrefix)"),
)

// environment imports package os under a name that no source file uses.
func environment(file string) Edit { return Edit{file, "import (\n", "import (\n\tenv \"os\"\n"} }

// pause waits before a text of a file for the time in UNIBUS_DELAY_<point>.
func pause(file, text, point, condition string) []Edit {
	return []Edit{environment(file), before(file, text, fmt.Sprintf(
		"if d, err := time.ParseDuration(env.Getenv(%q)); err == nil && %s {\n<-time.After(d)\n}", "UNIBUS_DELAY_"+point, condition))}
}
