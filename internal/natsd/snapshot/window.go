package snapshot

import (
	"math"
	"time"
)

// Window limits how much of an upload may await the server's response.
type Window interface {
	// isFull reports whether the next chunk must wait. chunks are in flight, and messages is the number of
	// unacknowledged messages up to the end of the next one.
	isFull(chunks int, messages uint64) bool
	// observe is told the round trip of each chunk.
	observe(roundTrip time.Duration)
}

// FixedWindow limits messages as well as chunks. That suits a server which syncs each restored message to its disk, and
// reads nothing else from that connection or route meanwhile.
type FixedWindow struct {
	Chunks   int // at most 64
	Messages uint64
}

func (w FixedWindow) isFull(chunks int, messages uint64) bool {
	return chunks >= w.Chunks || (chunks > 0 && messages > w.Messages)
}

func (FixedWindow) observe(time.Duration) {}

const (
	// maxChunksInFlight is enough to fill a 300 Mbit/s link with a round trip of 100 ms.
	maxChunksInFlight = 64
	// maxQueueDelay limits how long a chunk may wait behind others. The server reads nothing else from a route while it
	// stores a chunk, so the lease traffic of unibus's services is delayed just as long.
	maxQueueDelay = 250 * time.Millisecond
)

// NewAdaptiveWindow returns a window that keeps as many chunks in flight as the network and the server can handle.
func NewAdaptiveWindow() Window {
	return &adaptiveWindow{chunks: 1, fastest: math.MaxInt64}
}

// adaptiveWindow grows until the chunks begin to queue.
type adaptiveWindow struct {
	chunks  int
	fastest time.Duration // the shortest round trip so far
}

func (w *adaptiveWindow) isFull(chunks int, _ uint64) bool { return chunks >= w.chunks }

// observe grows or shrinks the window by one chunk, depending on how long the latest chunk was queued.
func (w *adaptiveWindow) observe(roundTrip time.Duration) {
	w.fastest = min(w.fastest, roundTrip)
	if roundTrip-w.fastest < maxQueueDelay {
		w.chunks = min(w.chunks+1, maxChunksInFlight)
	} else {
		w.chunks = max(w.chunks-1, 1)
	}
}
