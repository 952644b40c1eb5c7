package snapshot

import (
	"testing"
	"time"
)

func TestWindowFillsTheLinkAndNoQueue(t *testing.T) {
	const distance = 100 * time.Millisecond
	// The keys are the times for which one chunk occupies the link or the disk.
	for perChunk, want := range map[time.Duration][2]int{time.Millisecond: {64, 64}, 25 * time.Millisecond: {4, 15}, 2 * time.Second: {1, 1}} {
		size := adaptiveWindow{4, distance}
		for range 200 {
			size.observe(max(distance, time.Duration(size.chunks)*perChunk))
		}
		if size.chunks < want[0] || size.chunks > want[1] {
			t.Errorf("%s for each: %d chunks, want %d", perChunk, size.chunks, want)
		}
	}
}
