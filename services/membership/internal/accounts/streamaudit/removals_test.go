package streamaudit

import (
	"fmt"
	"testing"
	"time"
)

// Each stream counts once, in its own account, and only while its removal is recent.
func TestRemovalsAreCounted(t *testing.T) {
	var r removals
	for second := range int64(24) {
		r.add(Removal{At: time.Unix(second, 0), Account: "shop", Stream: fmt.Sprint("S", second%12)})
	}
	for n := range 1000 {
		r.add(Removal{At: time.Unix(5, 0), Account: "ci", Stream: fmt.Sprint("T", n)})
	}
	for since, want := range map[int64]string{0: "S11+11 T999+199 ", 20: "S11+2 ", 22: "S11+0 ", 23: ""} {
		got := ""
		for _, s := range r.summarize(time.Unix(since, 0)) {
			got += fmt.Sprintf("%s+%d ", s.Stream, s.Others)
		}
		if got != want {
			t.Errorf("since second %d: %q, want %q", since, got, want)
		}
	}
}
